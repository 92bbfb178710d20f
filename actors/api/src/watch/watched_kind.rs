//! Tracks the kind of a watch, because its CRD may be changed or deleted while the watch runs.

use std::sync::Arc;

use kactor_objects::registry::Kind;
use kactor_objects::status::Status;
use kactor_protocol::time::Deadline;
use kactor_store::{Watch, WatchClosed, WatchItem};

use crate::api::Api;
use crate::kinds::CRD_PREFIX;
use crate::request::Resource;

pub(super) struct WatchedKind {
    pub kind: Arc<Kind>,
    /// A watch on CRDs. `None` for a built-in kind.
    crds: Option<Watch>,
    /// Whether the kind is no longer served.
    pub is_removed: bool,
}

impl WatchedKind {
    pub async fn resolve(
        api: &Api,
        resource: &Resource,
        deadline: Deadline,
    ) -> Result<Self, Status> {
        // Read the revision before the lookup, so that no later CRD change is missed.
        let start_revision = api.store().revision();
        let kind = api.resolve_kind(resource, deadline).await?;
        let crds = match kind.custom {
            None => None,
            Some(_) => {
                let expired = |_| {
                    Status::resource_version_too_old(start_revision.0, api.store().compacted().0)
                };
                Some(api.store().watch(CRD_PREFIX, start_revision).map_err(expired)?)
            }
        };
        Ok(Self { kind, crds, is_removed: false })
    }

    /// Waits for the next CRD change. Never completes for a built-in kind. Cancel-safe.
    pub async fn changed(&mut self) -> Result<WatchItem, WatchClosed> {
        match &mut self.crds {
            Some(crds) => crds.next().await,
            None => std::future::pending().await,
        }
    }

    /// Updates the kind after a CRD change.
    pub fn update(&mut self, api: &Api, item: &Result<WatchItem, WatchClosed>) {
        let change = match item {
            Ok(WatchItem::Progress(_)) => return,
            Ok(WatchItem::Change(change)) => change,
            Err(_) => {
                self.is_removed = true; // End the watch. The client reconnects and gets the current kind.
                return;
            }
        };
        let Kind { group, version, resource, .. } = &*self.kind;
        if change.key.name() != format!("{resource}.{group}") {
            return;
        }
        match api.kinds().by_resource(group, version, resource) {
            // After a deletion, a recreated CRD with the same name is a different CRD.
            Some(kind) if change.current.is_some() => self.kind = kind.clone(),
            _ => self.is_removed = true,
        }
    }
}
