//! The ServiceAccount admission plugin: injects the service account into every new Pod.
//!
//! This file does the lookup; the mutation is in the `admission` module of kactor-objects. Reference: Kubernetes
//! plugin/pkg/admission/serviceaccount.

use std::time::Duration;

use kactor_json::Value;
use kactor_model::well_known::MIRROR_POD_ANNOTATION;
use kactor_objects::admission as mutations;
use kactor_objects::status::Status;
use kactor_objects::{json, meta};
use kactor_protocol::store::Key;
use kactor_store::StoredObject;

use super::deps::AdmissionDeps;
use super::plugin::{AdmissionContext, AdmissionPlugin};
use crate::field_masks::parse_without_managed_fields;
use crate::generated_name::random_suffix;
use crate::request::Request;

/// kube-apiserver waits one to two seconds for a namespace's default service account.
const DEFAULT_ACCOUNT_POLLS: u32 = 40;
const DEFAULT_ACCOUNT_POLL_INTERVAL: Duration = Duration::from_millis(50);

pub(super) struct ServiceAccountAdmission;

impl AdmissionPlugin for ServiceAccountAdmission {
    fn mutate(&self, admission: &AdmissionContext<'_>, new: &mut Value) -> Result<(), Status> {
        match admission.old {
            None if admission.is_kind("", "Pod") => inject(admission, new),
            _ => Ok(()),
        }
    }
}

fn inject(admission: &AdmissionContext<'_>, pod: &mut Value) -> Result<(), Status> {
    if meta::annotation(pod, MIRROR_POD_ANNOTATION).is_none() {
        let deprecated_field_value = json::text(pod, "spec.serviceAccount").to_owned();
        if !deprecated_field_value.is_empty() {
            json::default_if_empty(pod, "spec.serviceAccountName", deprecated_field_value);
        }
        let account = parse_account(&get_account(admission, pod)?);
        let new_suffix = random_suffix(&admission.deps.env);
        let suffix = admission.name_suffix.get_or_init(|| new_suffix);
        mutations::inject_service_account(pod, &account, suffix);
    }
    Ok(())
}

pub(super) fn get_account(
    admission: &AdmissionContext<'_>,
    pod: &Value,
) -> Result<StoredObject, Status> {
    let name = mutations::service_account_of(pod);
    let namespace = admission.request.resource.namespace.as_deref().unwrap_or_default();
    let reject = || {
        let message = format!(
            "error looking up service account {namespace}/{name}: serviceaccount {name:?} not found"
        );
        admission.forbid_object(pod, &message)
    };
    let key = Key::new("", "serviceaccounts", namespace, name).map_err(|_| reject())?;
    admission.deps.store.get(&key).ok_or_else(reject)
}

pub(super) fn parse_account(stored: &StoredObject) -> Value {
    parse_without_managed_fields(&stored.value.body).unwrap_or_default()
}

/// Gives the controller time to create the default service account, so that one manifest can hold a new namespace and
/// its pods. If the account does not appear, admission rejects the pod.
pub(crate) async fn wait_for_default_service_account(
    deps: &AdmissionDeps,
    request: &Request,
    pod: &Value,
) {
    let name = mutations::service_account_of(pod);
    if name != mutations::DEFAULT_SERVICE_ACCOUNT
        || meta::annotation(pod, MIRROR_POD_ANNOTATION).is_some()
    {
        return;
    }
    let namespace = request.resource.namespace.as_deref().unwrap_or_default();
    let (Ok(namespace_key), Ok(account_key)) = (
        Key::new("", "namespaces", "", namespace),
        Key::new("", "serviceaccounts", namespace, name),
    ) else {
        return;
    };
    let should_wait =
        || deps.store.get(&account_key).is_none() && deps.store.get(&namespace_key).is_some();
    for _ in 0..DEFAULT_ACCOUNT_POLLS {
        let remaining = request.deadline.remaining(deps.env.monotonic());
        if !should_wait() || remaining <= DEFAULT_ACCOUNT_POLL_INTERVAL {
            return;
        }
        deps.env.sleep(DEFAULT_ACCOUNT_POLL_INTERVAL).await;
    }
}
