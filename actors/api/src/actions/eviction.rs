//! `pods/NAME/eviction`: deletes the pod, honoring preconditions and the grace period, if its PodDisruptionBudget
//! allows it.
//!
//! One transaction marks the pod for deletion, adds the `DisruptionTarget` condition and decrements the budget, so two
//! evictions never consume the same disruption. Reference: Kubernetes pkg/registry/core/pod/storage/eviction.go.

use kactor_json::{Value, json};
use kactor_objects::registry::Kind;
use kactor_objects::status::Status;
use kactor_objects::{json, meta};

use super::{action_response, set_pod_condition};
use crate::api::Api;
use crate::body;
use crate::delete::{self, DeleteAdmission, DeleteParams};
use crate::disruption;
use crate::identity;
use crate::request::{Body, Request, Response};

/// Converts a `policy/v1beta1` body to `policy/v1`, which has the same fields. Returns `None` for any other body. The
/// beta version is not served, but client-go's `Evict` still sends it.
pub(super) fn convert_to_v1(request: &Request) -> Option<Request> {
    let mut eviction = body::parse(request.body.as_ref()?).ok()?.value;
    if meta::api_version(&eviction) != "policy/v1beta1" {
        return None;
    }
    json::set(&mut eviction, "apiVersion", "policy/v1");
    Some(Request { body: Some(Body::Json(eviction)), ..request.clone() })
}

impl Api {
    pub(crate) async fn evict(
        &self,
        request: &Request,
        kind: &Kind,
        eviction: &Value,
    ) -> Result<Response, Status> {
        identity::check_action(&request.resource, eviction)?;
        let mut options = request.options.clone();
        delete::merge_delete_options(&mut options, json::get(eviction, "deleteOptions"))?;
        let key = self.object_key(request, kind)?;
        // No precondition in the log covers a PodDisruptionBudget that this host has not seen yet.
        self.catch_up(request.deadline).await?;
        let deletion = DeleteParams {
            key: &key,
            options: &options,
            on_mark_deleted: &|pod| {
                let condition = json!({
                    "type": "DisruptionTarget",
                    "status": "True",
                    "observedGeneration": meta::generation(pod),
                    "reason": "EvictionByEvictionAPI",
                    "message": "Eviction API: evicting",
                });
                set_pod_condition(pod, condition, &self.env().wall().rfc3339());
            },
            extend_transaction: &|pod| disruption::check_disruption_budget(self, request, pod),
            admission: DeleteAdmission::Skip,
        };
        let (_, outcome) = self.commit_delete(request, kind, &deletion).await?;
        Ok(action_response(outcome.first_revision()))
    }
}
