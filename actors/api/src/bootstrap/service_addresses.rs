//! Bootstraps the `kubernetes` ServiceCIDR and repairs the IPAddress objects of Services.
//!
//! Normally an IPAddress is created and deleted with its Service (`allocate/ip_address.rs`). At each start, this
//! creates those that are missing because the Service predates them or because they were deleted. It also deletes those
//! leaked by a host that ran an earlier release, which would otherwise block their addresses forever.

use std::collections::BTreeSet;
use std::net::IpAddr;

use kactor_json::{Value, json};
use kactor_objects::status::{Status, StatusReason};
use kactor_objects::{json, meta};
use kactor_protocol::ids::TraceId;
use kactor_protocol::store::{Guard, Key};
use kactor_protocol::time::Deadline;

use crate::allocate::{addresses, ip_address};
use crate::api::Api;
use crate::request::{
    Body, Caller, Operation, Options, PatchType, Preconditions, Request, Resource, User,
};

impl Api {
    pub(super) async fn repair_ip_addresses(&self, deadline: Deadline) -> Result<(), Status> {
        self.ensure_service_cidr(deadline).await?;
        // List these before the Services, so that the IPAddress of a Service created in between is not seen as leaked.
        let existing = ip_address::list(&self.admission_deps().allocator);
        let services = Resource::new("", "v1", "services");
        let service_list = self
            .request_as_api_server(Operation::List, &services, None, deadline)
            .await?
            .object
            .to_json();
        let services = json::list(&service_list, "items");
        self.delete_leaked_addresses(&existing, services, deadline).await?;
        for service in services {
            for address in addresses(service) {
                if ip_address::find(&self.admission_deps().allocator, address).is_none() {
                    self.create_ip_address(service, address, deadline).await?;
                }
            }
        }
        Ok(())
    }

    async fn ensure_service_cidr(&self, deadline: Deadline) -> Result<(), Status> {
        let cidrs: Value =
            self.config().service_range.families().map(|it| it.to_string()).collect();
        let desired = json!({
            "apiVersion": "networking.k8s.io/v1",
            "kind": "ServiceCIDR",
            "metadata": {
                "name": "kubernetes",
                "finalizers": ["networking.k8s.io/service-cidr-finalizer"],
            },
            "spec": {"cidrs": cidrs},
        });
        self.ensure_object(&desired, deadline).await?;
        let service_cidr =
            Resource::new("networking.k8s.io", "v1", "servicecidrs").named("kubernetes");
        let existing = self
            .request_as_api_server(Operation::Get, &service_cidr, None, deadline)
            .await?
            .object
            .to_json();
        let has_conditions = !json::list(&existing, "status.conditions").is_empty();
        if has_conditions || json::get(&existing, "spec.cidrs") != &cidrs {
            return Ok(());
        }
        let condition = json!({
            "type": "Ready",
            "status": "True",
            "reason": "",
            "message": "Kubernetes default Service CIDR is ready",
            "lastTransitionTime": self.env().wall().rfc3339(),
        });
        let patch = json!({"status": {"conditions": [condition]}});
        let merge = Operation::Patch(PatchType::Merge);
        self.request_as_api_server(
            merge,
            &service_cidr.subresource("status"),
            Some(patch),
            deadline,
        )
        .await
        .map(drop)
    }

    /// Deletes managed IPAddresses whose Service no longer has the address.
    async fn delete_leaked_addresses(
        &self,
        existing: &[Value],
        services: &[Value],
        deadline: Deadline,
    ) -> Result<(), Status> {
        let mut in_use = BTreeSet::new();
        for it in services {
            let (namespace, name) = (meta::namespace(it), meta::name(it));
            in_use.extend(addresses(it).into_iter().map(|address| (namespace, name, address)));
        }
        let is_leaked =
            |it: &&Value| ip_address::service_ref(it).is_some_and(|it| !in_use.contains(&it));
        let leaked: Vec<&Value> = existing.iter().filter(is_leaked).collect();
        for leaked in leaked {
            let uid = Some(meta::uid(leaked).to_owned());
            let preconditions = Preconditions { uid, ..Preconditions::default() };
            let address = Resource::new("networking.k8s.io", "v1", "ipaddresses");
            let deleted = self.handle(Request {
                caller: Caller::internal(User::api_server(), "kactor-api", TraceId::NONE),
                resource: address.named(meta::name(leaked)),
                operation: Operation::Delete,
                options: Options { preconditions, ..Options::default() },
                body: None,
                deadline,
            });
            match deleted.await {
                Err(it) if matches!(it.reason, StatusReason::Conflict | StatusReason::NotFound) => {
                }
                outcome => drop(outcome?),
            }
        }
        Ok(())
    }

    /// Creates the IPAddress only if the Service is unchanged, because the IPAddress would leak if the Service had just
    /// been deleted.
    async fn create_ip_address(
        &self,
        service: &Value,
        address: IpAddr,
        deadline: Deadline,
    ) -> Result<(), Status> {
        let key = Key::new("", "services", meta::namespace(service), meta::name(service)).ok();
        let service_revision = key.zip(meta::resource_version(service));
        let guards = service_revision.map(|(key, revision)| Guard::Revision { key, revision });
        let created = self.handle(Request {
            caller: Caller::internal(User::api_server(), "kactor-api", TraceId::NONE),
            resource: Resource::new("networking.k8s.io", "v1", "ipaddresses"),
            operation: Operation::Create,
            options: Options { guards: guards.into_iter().collect(), ..Options::default() },
            body: Some(Body::Json(ip_address::build_object(service, address))),
            deadline,
        });
        match created.await {
            Err(it)
                if matches!(it.reason, StatusReason::Conflict | StatusReason::AlreadyExists) =>
            {
                Ok(())
            }
            outcome => outcome.map(drop),
        }
    }
}
