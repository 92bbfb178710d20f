//! Finds and deletes the objects that cannot be decrypted. One of them makes every list of its kind fail. So does an
//! Event that is damaged on this host's disk, which can be deleted in the same way.
//!
//! The deletion follows Kubernetes (KEP-3926, registry/generic/registry/corrupt_obj_deleter.go). It skips finalizers
//! and admission, which need the object, so it has its own authorization verb and refuses a readable object.

use std::collections::BTreeSet;

use kactor_objects::registry::Kind;
use kactor_objects::status::Status;
use kactor_protocol::store::{Key, Precondition, Write};
use kactor_store::{MirrorEvent, MirrorWatch};

use crate::api::Api;
use crate::authorize::attributes::Attributes;
use crate::commit::{Transaction, WritePlan};
use crate::invalid_field::invalid_options;
use crate::request::{ApiResponseBody, Options, Request, Response};

/// Secrets are the only encrypted objects.
pub(crate) const SECRETS_PREFIX: &str = "//secrets/";
/// The field of `DeleteOptions` that deletes an object that cannot be read.
pub const IGNORE_READ_ERROR_OPTION: &str = "ignoreStoreReadErrorWithClusterBreakingPotential";
const UNSAFE_DELETE_VERB: &str = "unsafe-delete-ignore-read-errors";
const PAGE_LEN: usize = 64;

/// Tracks the Secrets that cannot be decrypted. Each version of a Secret is tried once.
pub struct UndecryptableSecrets {
    mirror: MirrorWatch,
    keys: BTreeSet<Key>,
}

impl Default for UndecryptableSecrets {
    fn default() -> Self {
        Self { mirror: MirrorWatch::new(SECRETS_PREFIX), keys: BTreeSet::new() }
    }
}

impl UndecryptableSecrets {
    /// Returns the Secrets that this replica cannot decrypt now.
    pub fn refresh(&mut self, api: &Api) -> &BTreeSet<Key> {
        // Without the keys, nothing can be said about a Secret. The changes wait in the watch until they are back.
        if api.keyring().current().is_err() {
            return &self.keys;
        }
        self.mirror.drain(api.store(), |event| match event {
            MirrorEvent::Reset => self.keys.clear(),
            MirrorEvent::Put(it) if api.keyring().is_undecryptable(it) => {
                self.keys.insert(it.key.clone());
            }
            MirrorEvent::Put(it) => _ = self.keys.remove(&it.key),
            MirrorEvent::Delete(key) => _ = self.keys.remove(key),
        });
        &self.keys
    }
}

struct UnsafeDelete<'a> {
    api: &'a Api,
    kind: &'a Kind,
    key: &'a Key,
}

impl Transaction for UnsafeDelete<'_> {
    /// The object's UID.
    type Output = String;

    async fn plan(&self) -> Result<(WritePlan, String), Status> {
        let stored = self.api.store().get(self.key);
        let stored = stored.ok_or_else(|| Status::not_found(self.kind, self.key.name()))?;
        if stored.verify_body().is_ok() && !self.api.keyring().is_undecryptable(&stored) {
            return Err(invalid_option(
                "is exclusively used to delete corrupt object(s), try again by removing this option",
            ));
        }
        let precondition = Precondition::UidAndRevision(stored.value.uid.clone(), stored.modified);
        let writes = vec![Write::Delete { key: stored.key.clone(), precondition }];
        Ok((WritePlan { guards: Vec::new(), writes }, stored.value.uid.as_str().to_owned()))
    }
}

impl Api {
    /// Whether there are Secrets and none of them can be decrypted.
    pub fn decrypts_no_secret(&self) -> bool {
        let mut after: Option<Key> = None;
        while let Ok(page) = self.store().range(SECRETS_PREFIX, after.as_ref(), PAGE_LEN, None) {
            let Some(last) = page.items.last() else { return after.is_some() };
            if page.items.iter().any(|it| !self.keyring().is_undecryptable(it)) {
                break;
            }
            after = Some(last.key.clone());
        }
        false
    }

    /// Handles a delete request with `IGNORE_READ_ERROR_OPTION`.
    pub(crate) async fn delete_undecryptable(
        &self,
        request: &Request,
        kind: &Kind,
        key: &Key,
        options: &Options,
    ) -> Result<Response, Status> {
        let preconditions = &options.preconditions;
        for (field, is_set) in [
            ("propagationPolicy", options.propagation.is_some()),
            ("gracePeriodSeconds", options.grace_period_seconds.is_some()),
            (
                "preconditions",
                preconditions.uid.is_some() || preconditions.resource_version.is_some(),
            ),
        ] {
            if is_set {
                return Err(invalid_option(&format!("cannot be set together with .{field}")));
            }
        }
        let attributes =
            Attributes::new(&request.caller.user, UNSAFE_DELETE_VERB, &request.resource);
        let decision = self.authorize_with_webhooks(&attributes, request.deadline).await;
        if decision.to_result(&attributes).is_err() {
            let reason = format!("not permitted to do {UNSAFE_DELETE_VERB:?}");
            return Err(Status::forbidden(kind, key.name(), &reason));
        }
        let mut request = request.clone();
        request.options.dry_run = options.dry_run;
        let (uid, outcome) =
            self.commit(&request, kind, &UnsafeDelete { api: self, kind, key }).await?;
        let status = ApiResponseBody::from_json(&Status::deleted(kind, key.name(), &uid).to_json());
        Ok(Response { revision: outcome.first_revision(), ..Response::new(200, status) })
    }
}

fn invalid_option(problem: &str) -> Status {
    let problem = format!("Invalid value: true: {problem}");
    invalid_options("DeleteOptions", IGNORE_READ_ERROR_OPTION, &problem)
}
