//! Points the Service of the source's CoreDNS at the built-in DNS server.

use kactor_model::well_known::SERVICE_NAME_LABEL;
use kactor_objects::{json, meta};

use crate::inventory::{Inventory, ObjectId};
use crate::plan::Outcome;

pub(crate) const BUILT_IN_DNS: &str = "every node serves cluster DNS";
const NAMESPACE: &str = "kube-system";

/// Hands the Service `kube-dns` to kactor, which leaves it alone while it has a selector.
pub(crate) fn use_built_in_dns(inventory: &mut Inventory) {
    let service_id = ObjectId::new("", "services", NAMESPACE, "kube-dns");
    let Some(mut service) = inventory.get(&service_id) else { return };
    if json::remove(&mut service, "spec.selector").is_none() {
        return;
    }
    inventory.update(&service_id, &service);
    let reason = "its selector is removed, so that it leads to the built-in DNS server";
    inventory.report(Outcome::Changed, &service_id.to_string(), reason);
    inventory.exclude(
        &ObjectId::new("", "endpoints", NAMESPACE, "kube-dns"),
        Outcome::Replaced,
        BUILT_IN_DNS,
    );
    let slices = inventory.ids("discovery.k8s.io", "endpointslices");
    for id in slices.iter().filter(|it| it.namespace == NAMESPACE) {
        if inventory
            .get(id)
            .is_some_and(|it| meta::label(&it, SERVICE_NAME_LABEL) == Some("kube-dns"))
        {
            inventory.exclude(id, Outcome::Replaced, BUILT_IN_DNS);
        }
    }
}
