//! What clients see of the addresses that Services get: the ServiceCIDR `kubernetes`, and an IPAddress for each in use.
//!
//! Services take their IPAddresses along and give them back (`allocate/ip_address.rs`). Those that an earlier release gave an
//! address, and those whose IPAddress somebody deleted, get theirs at the next start. What a host of such a release left behind,
//! as it deleted Services without their IPAddresses, goes then: nobody else would get these addresses.

use std::collections::BTreeSet;
use std::net::IpAddr;

use kactor_objects::status::{Reason, Status};
use kactor_objects::{meta, tree};
use kactor_protocol::ids::TraceId;
use kactor_protocol::store::{Guard, Key};
use kactor_protocol::time::Deadline;
use serde_json::{Value, json};

use crate::allocate::{addresses, ip_address};
use crate::api::Api;
use crate::request::{
    Body, Caller, Operation, Options, PatchType, Preconditions, Request, Resource, User,
};

impl Api {
    pub(super) async fn show_addresses(&self, deadline: Deadline) -> Result<(), Status> {
        self.show_range(deadline).await?;
        // Before the Services: one that is made meanwhile brings an IPAddress that is not among these.
        let shown = ip_address::all(self);
        let services = Resource::new("", "v1", "services");
        let listed = self.own(Operation::List, &services, None, deadline).await?.object.to_tree();
        let services = tree::list(&listed, "items");
        self.forget_addresses(&shown, services, deadline).await?;
        for service in services {
            for address in addresses(service) {
                if ip_address::find(self, address).is_none() {
                    self.name_address(service, address, deadline).await?;
                }
            }
        }
        Ok(())
    }

    async fn show_range(&self, deadline: Deadline) -> Result<(), Status> {
        let cidrs: Value =
            self.config().service_range.families().map(|it| it.to_string()).collect();
        let wanted = json!({
            "apiVersion": "networking.k8s.io/v1",
            "kind": "ServiceCIDR",
            "metadata": {
                "name": "kubernetes",
                "finalizers": ["networking.k8s.io/service-cidr-finalizer"],
            },
            "spec": {"cidrs": cidrs},
        });
        self.ensure(&wanted, deadline).await?;
        let range = Resource::new("networking.k8s.io", "v1", "servicecidrs").named("kubernetes");
        let present = self.own(Operation::Get, &range, None, deadline).await?.object.to_tree();
        let is_told = !tree::list(&present, "status.conditions").is_empty();
        if is_told || tree::at(&present, "spec.cidrs") != &cidrs {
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
        self.own(merge, &range.subresource("status"), Some(patch), deadline).await.map(drop)
    }

    /// Deletes those that came with a Service which does not have the address any more.
    async fn forget_addresses(
        &self,
        shown: &[Value],
        services: &[Value],
        deadline: Deadline,
    ) -> Result<(), Status> {
        let mut taken = BTreeSet::new();
        for it in services {
            let (namespace, name) = (meta::namespace(it), meta::name(it));
            taken.extend(addresses(it).into_iter().map(|address| (namespace, name, address)));
        }
        let is_left = |it: &&Value| ip_address::place(it).is_some_and(|it| !taken.contains(&it));
        let left: Vec<&Value> = shown.iter().filter(is_left).collect();
        for left in left {
            let uid = Some(meta::uid(left).to_owned());
            let preconditions = Preconditions { uid, ..Preconditions::default() };
            let address = Resource::new("networking.k8s.io", "v1", "ipaddresses");
            let deleted = self.handle(Request {
                caller: Caller::internal(User::api(), "kactor-api", TraceId::NONE),
                resource: address.named(meta::name(left)),
                operation: Operation::Delete,
                options: Options { preconditions, ..Options::default() },
                body: None,
                deadline,
            });
            match deleted.await {
                Err(it) if matches!(it.reason, Reason::Conflict | Reason::NotFound) => {}
                outcome => drop(outcome?),
            }
        }
        Ok(())
    }

    /// Makes the IPAddress, if the Service is still what it was: nobody would remove it behind one that went.
    async fn name_address(
        &self,
        service: &Value,
        address: IpAddr,
        deadline: Deadline,
    ) -> Result<(), Status> {
        let key = Key::new("", "services", meta::namespace(service), meta::name(service)).ok();
        let guard = key.zip(meta::resource_version(service));
        let guards = guard.map(|(key, revision)| Guard::Revision { key, revision });
        let made = self.handle(Request {
            caller: Caller::internal(User::api(), "kactor-api", TraceId::NONE),
            resource: Resource::new("networking.k8s.io", "v1", "ipaddresses"),
            operation: Operation::Create,
            options: Options { guards: guards.into_iter().collect(), ..Options::default() },
            body: Some(Body::Tree(ip_address::object(service, address))),
            deadline,
        });
        match made.await {
            Err(it) if matches!(it.reason, Reason::Conflict | Reason::AlreadyExists) => Ok(()),
            outcome => outcome.map(drop),
        }
    }
}
