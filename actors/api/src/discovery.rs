//! Looks up what the API serves: kinds, their CRDs, and aggregated APIs.

use std::sync::Arc;

use kactor_objects::registry::{Kind, Registry, registry};
use kactor_objects::status::Status;
use kactor_protocol::time::Deadline;
use kactor_store::StoredObject;

use crate::api::Api;
use crate::api_services::{AggregatedApi, ApiServices};
use crate::kinds::crd_key;
use crate::request::Resource;
use crate::resource_version::RequestedVersion;

impl Api {
    /// Returns a snapshot of the served kinds, including custom resources. A request takes one snapshot.
    pub fn kinds(&self) -> Arc<Registry> {
        self.kind_cache().current()
    }

    /// Returns the local copy of a custom resource's CRD.
    pub fn stored_crd(&self, group: &str, resource: &str) -> Option<StoredObject> {
        self.store().get(&crd_key(group, resource)?)
    }

    /// Looks up a resource's kind in the local state. Built-in kinds cannot be shadowed, so they are found without
    /// consulting CRDs.
    pub fn local_kind(&self, resource: &Resource) -> Result<Arc<Kind>, Status> {
        let Resource { group, version, resource, .. } = resource;
        if let Some(built_in) = registry().by_resource(group, version, resource) {
            return Ok(built_in.clone());
        }
        self.kinds()
            .by_resource(group, version, resource)
            .cloned()
            .ok_or_else(Status::path_not_found)
    }

    /// Looks up a request's kind. A lagging host may not have the CRD or its subresource yet, so it catches up with the
    /// leader before a 404. It skips that for a group without a dot, which cannot belong to a CRD.
    pub(crate) async fn resolve_kind(
        &self,
        resource: &Resource,
        deadline: Deadline,
    ) -> Result<Arc<Kind>, Status> {
        let local = self.local_kind(resource);
        let subresource = resource.subresource.as_deref();
        let may_be_outdated = match &local {
            Ok(kind) => {
                kind.custom.is_some()
                    && subresource.is_some_and(|it| kind.subresource(it).is_none())
            }
            Err(_) => resource.group.contains('.'),
        };
        if !may_be_outdated {
            return local;
        }
        self.wait_for_version(RequestedVersion::Latest, deadline).await?;
        self.local_kind(resource)
    }

    /// Returns the current APIServices.
    pub fn api_services(&self) -> Arc<ApiServices> {
        self.kind_cache().api_services()
    }

    /// Returns the aggregated API for a group version, if there is one.
    pub fn aggregated_api(&self, group: &str, version: &str) -> Option<Arc<AggregatedApi>> {
        if group.is_empty() {
            return None; // The core group cannot be aggregated.
        }
        self.api_services().find(group, version).cloned()
    }

    /// Returns the built-in group versions, which get a local APIService at bootstrap.
    ///
    /// metrics.k8s.io is excluded, because kactor serves it only as a fallback. Its APIService belongs to the Helm
    /// chart of the real server, such as metrics-server, and Helm does not adopt an existing object.
    pub fn built_in_versions(&self) -> Vec<(String, String)> {
        let built_in = registry().group_versions().into_iter();
        let built_in = built_in.filter(|it| it.0 != "apiregistration.k8s.io");
        built_in.map(|(group, version)| (group.to_owned(), version.to_owned())).collect()
    }
}
