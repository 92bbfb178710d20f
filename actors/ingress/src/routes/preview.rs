//! What the controller would make of the Gateway API's objects, for a copy of a cluster in which it does not run.

use std::collections::{BTreeMap, BTreeSet};

use kactor_cache::{ClusterCache, CurrentValue};
use kactor_json::Value;
use kactor_model::meta;
use kactor_protocol::store::Key;
use kactor_protocol::{Revision, Timestamp, Uid};

use super::{
    IngressPorts, ReferencedData, Routing, RoutingInputs, RoutingObjects, SharedInputs, WATCHED,
    gateways, key_of, settings,
};
use crate::gateway_api::KeptRoutes;
use crate::host_owners::is_record;
use crate::route_table::Entrypoint;

#[derive(Debug, Default)]
pub struct GatewayPreview {
    /// The status that the controller would write.
    pub statuses: BTreeMap<Key, Value>,
    /// For each route, its hosts with the spec of the listener that has them. An empty host stands for every host.
    pub attachments: BTreeMap<Key, Vec<(String, Value)>>,
}

impl GatewayPreview {
    /// `list` returns the objects of a group and resource. The proxy is taken to listen on the ports 80 and 443.
    pub fn new(list: &dyn Fn(&str, &str) -> Vec<Value>) -> Self {
        let keyed = |resource: &'static str| {
            list("", resource)
                .into_iter()
                .filter_map(move |it| Some((key_of("", resource, &it)?, it)))
        };
        let contents: BTreeMap<Key, Value> = keyed("secrets").chain(keyed("configmaps")).collect();
        let records = keyed("configmaps").filter(|it| is_record(&it.0));
        let mut cache = ClusterCache::default();
        for (key, object) in
            ["namespaces", "nodes", "services"].into_iter().flat_map(keyed).chain(records)
        {
            let (uid, body) = (Uid::from(meta::uid(&object)), object.to_serde());
            let current = CurrentValue { uid: &uid, modified: Revision(1), body: &body };
            cache.apply(Revision(1), &key, Some(current));
        }
        let mut objects = RoutingObjects::default();
        for &(group, resource) in WATCHED {
            objects.put(resource, list(group, resource));
        }
        let (mut data, mut needed) = (BTreeMap::new(), vec![settings::key()]);
        // As in the controller, a translation names the Secrets and ConfigMaps that the next one needs.
        loop {
            for key in needed {
                data.extend(
                    contents.get(&key).map(|it| (key.clone(), ReferencedData::parse(&key, it))),
                );
            }
            let (routing, kept) = translate(&cache, &objects, &data);
            let is_unread = |it: &Key| contents.contains_key(it) && !data.contains_key(it);
            needed = routing.data_keys.into_iter().filter(is_unread).collect();
            if needed.is_empty() {
                return Self {
                    statuses: routing.statuses.into_iter().map(|it| (it.key, it.status)).collect(),
                    attachments: kept.attachments().map(|it| (it.0.clone(), it.1)).collect(),
                };
            }
        }
    }
}

fn translate(
    cache: &ClusterCache,
    objects: &RoutingObjects,
    data: &BTreeMap<Key, ReferencedData>,
) -> (Routing, KeptRoutes) {
    let inputs = RoutingInputs {
        cache,
        objects,
        data,
        open_entrypoints: &BTreeSet::from(Entrypoint::ALL),
        ports: IngressPorts { http: 80, https: 443 },
        local_addresses: &BTreeSet::new(),
        cluster_domain: "", // Only Ingresses use it.
        now: Timestamp::EPOCH,
    };
    let (mut routing, mut kept) =
        (Routing::new(&SharedInputs::new(&inputs)), KeptRoutes::default());
    gateways::build(&inputs, &mut routing, &mut kept);
    (routing, kept)
}
