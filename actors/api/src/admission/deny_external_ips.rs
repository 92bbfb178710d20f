//! The optional plugin DenyServiceExternalIPs. With `externalIPs`, a Service can capture the traffic to any address.
//!
//! A Service may keep or remove the addresses that it has. Reference: Kubernetes
//! plugin/pkg/admission/network/denyserviceexternalips.

use std::collections::BTreeSet;

use kactor_json::Value;
use kactor_objects::status::Status;
use kactor_objects::{json, meta};

use super::plugin::{AdmissionContext, AdmissionPlugin};
use super::settings::OptionalPlugin;
use crate::admission_output::AdmissionOutput;

pub(super) struct DenyServiceExternalIps;

impl AdmissionPlugin for DenyServiceExternalIps {
    fn validate(
        &self,
        admission: &AdmissionContext<'_>,
        new: Option<&Value>,
        _: &mut AdmissionOutput,
    ) -> Result<(), Status> {
        let applies = admission.deps.settings.is_enabled(OptionalPlugin::DenyServiceExternalIps)
            && admission.is_kind("", "Service")
            && admission.subresource.is_none();
        let Some(service) = new.filter(|_| applies) else {
            return Ok(());
        };
        if external_ips(service).is_subset(&admission.old.map(external_ips).unwrap_or_default()) {
            return Ok(());
        }
        let message = "Use of external IPs is denied by admission control";
        Err(admission.forbid(meta::name(service), message))
    }
}

fn external_ips(service: &Value) -> BTreeSet<&str> {
    json::list(service, "spec.externalIPs").iter().filter_map(Value::as_str).collect()
}
