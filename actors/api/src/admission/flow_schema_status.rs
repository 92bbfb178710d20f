//! Gives a new FlowSchema its `Dangling` condition, so that the first read has it. The FlowSchema controller maintains
//! the condition afterwards.

use kactor_json::{Value, json};
use kactor_objects::json;
use kactor_objects::kinds::flow_schema::{DANGLING, GROUP, dangling_condition};
use kactor_objects::status::Status;

use super::classes;
use super::plugin::{AdmissionContext, AdmissionPlugin};
use crate::request::{DryRun, User};

pub(super) struct FlowSchemaStatus;

impl AdmissionPlugin for FlowSchemaStatus {
    fn complete(&self, admission: &AdmissionContext<'_>, new: &mut Value) -> Result<(), Status> {
        // Kubernetes sets the condition after the write, so a dry run has none. Bootstrap creates its FlowSchemas
        // together with their priority levels, which may not exist yet.
        if admission.old.is_some()
            || !admission.is_kind(GROUP, "FlowSchema")
            || admission.request.options.dry_run == DryRun::All
            || admission.request.caller.user.name == User::api_server().name
        {
            return Ok(());
        }
        let (store, name) =
            (&admission.deps.store, json::text(new, "spec.priorityLevelConfiguration.name"));
        let level = classes::get_cluster_scoped(store, GROUP, "prioritylevelconfigurations", name);
        let (status, reason, message) = dangling_condition(name, level.is_some());
        let condition = json!({
            "type": DANGLING, "status": status, "reason": reason, "message": message,
            "lastTransitionTime": json::text(new, "metadata.creationTimestamp"),
        });
        json::set(new, "status.conditions", vec![condition]);
        Ok(())
    }
}
