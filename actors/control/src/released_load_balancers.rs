//! Adds the ownership record to load balancers that earlier versions made without one.
//!
//! The load balancer controller does that itself while it is enabled. This covers an upgrade that also hands load
//! balancers to another controller: the Services would otherwise keep kactor's addresses and finalizer. Their
//! `managedFields` tell who wrote those.
//! The record is written as an annotation, which a leader of any version since 0.3 reads and removes.

use kactor_api::internal_client::InternalClient;
use kactor_api::{Api, Resource, Status};
use kactor_controllers::load_balancer::{
    FIELD_MANAGER, OWNER_ANNOTATION, OWNER_CONDITION, owner_record,
};
use kactor_json::{Value, json};
use kactor_model::well_known::LOAD_BALANCER_FINALIZER;
use kactor_objects::{json, meta};
use kactor_runtime::env::Executor;
use kactor_runtime::task::{Next, TaskError, TaskSpec};

const TASK: TaskSpec = TaskSpec::new(
    "load-balancer-owners",
    Executor::Control,
    "records which load balancers are kactor's",
);

pub fn record_ownership(api: Api) {
    api.env().clone().start_task_fn(TASK, async move || {
        let client = InternalClient { api: api.clone(), name: "kactor-up", leader_epoch: None };
        let failed = TaskError::context("failed to record which load balancers are kactor's");
        annotate_services(&client).await.map_err(failed)?;
        Ok(Next::Stop)
    });
}

async fn annotate_services(client: &InternalClient) -> Result<(), Status> {
    let services = || Resource::new("", "v1", "services");
    let list = client.list(services(), String::new()).await?;
    for service in json::list(&list, "items") {
        let Some(record) = missing_record(service) else { continue };
        let patch = json!({ "metadata": { "annotations": { OWNER_ANNOTATION: record } } });
        let target = services().in_namespace(meta::namespace(service)).named(meta::name(service));
        client.merge_patch(target.subresource("status"), patch).await?;
    }
    Ok(())
}

fn missing_record(service: &Value) -> Option<String> {
    let ingress = json::list(service, "status.loadBalancer.ingress");
    let written = match ingress.is_empty() {
        true => "/f:metadata/f:finalizers",
        false => "/f:status/f:loadBalancer/f:ingress",
    };
    let is_writer =
        |it: &Value| it["manager"] == FIELD_MANAGER && it["fieldsV1"].pointer(written).is_some();
    let is_missing = meta::annotation(service, OWNER_ANNOTATION).is_none()
        && json::list(service, "status.conditions").iter().all(|it| it["type"] != OWNER_CONDITION)
        && meta::finalizers(service).contains(&LOAD_BALANCER_FINALIZER)
        && json::list(service, "metadata.managedFields").iter().any(is_writer);
    let addresses: Vec<&str> = ingress.iter().map(|it| json::text(it, "ip")).collect();
    is_missing.then(|| owner_record(meta::uid(service), &addresses))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_only_a_status_that_kactor_wrote() {
        for (manager, expected) in
            [(FIELD_MANAGER, Some("u/192.0.2.1")), ("cloud-controller-manager", None)]
        {
            let fields = json!({ "f:status": { "f:loadBalancer": { "f:ingress": {} } } });
            let service = json!({
                "metadata": {
                    "uid": "u",
                    "finalizers": [LOAD_BALANCER_FINALIZER],
                    "managedFields": [{ "manager": manager, "fieldsV1": fields }],
                },
                "status": { "loadBalancer": { "ingress": [{ "ip": "192.0.2.1" }] } },
            });
            assert_eq!(missing_record(&service).as_deref(), expected);
        }
    }
}
