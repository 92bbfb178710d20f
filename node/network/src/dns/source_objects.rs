//! The Services and EndpointSlices that the cluster zone is built from, in the form that is sent to a DNS server in
//! another process and saved on disk.
//!
//! No IO. The objects keep the API's JSON format, so that different kactor versions can read them, but omit the fields
//! that DNS does not use. A change to such a field is therefore neither sent nor saved.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kactor_json::{Value, json};
use kactor_model::well_known::SERVICE_NAME_LABEL;
use kactor_protocol::node::NodeWatchKind;
use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};

/// The Service whose annotations hold the DNS configuration.
const CONFIG_SERVICE: &str = "kube-system/kube-dns";

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ZoneObjectKind {
    Service,
    EndpointSlice,
}

impl ZoneObjectKind {
    pub(super) const ALL: [Self; 2] = [Self::Service, Self::EndpointSlice];

    fn of(watch_kind: NodeWatchKind) -> Option<Self> {
        Self::ALL.into_iter().find(|it| it.watch_kind() == watch_kind)
    }

    pub(super) fn watch_kind(self) -> NodeWatchKind {
        match self {
            Self::Service => NodeWatchKind::Services,
            Self::EndpointSlice => NodeWatchKind::EndpointSlices,
        }
    }
}

/// Objects by kind and `NAMESPACE/NAME`.
pub type ZoneObjects = BTreeMap<ZoneObjectKind, BTreeMap<String, Arc<RawValue>>>;

/// The cluster's settings that determine the zone and the server's address.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ZoneSettings {
    pub domain: String,
    pub service_cidr: String,
    pub service_cidr6: Option<String>,
}

/// A complete zone.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ZoneSnapshot {
    pub settings: ZoneSettings,
    pub objects: ZoneObjects,
}

impl ZoneSnapshot {
    pub fn apply_change(&mut self, ZoneChange { kind, key, object }: ZoneChange) {
        let objects = self.objects.entry(kind).or_default();
        match object {
            Some(object) => objects.insert(key, object),
            None => objects.remove(&key),
        };
    }
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ZoneChange {
    pub kind: ZoneObjectKind,
    /// `NAMESPACE/NAME`
    pub key: String,
    /// `None` if the object was deleted.
    pub object: Option<Arc<RawValue>>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum ZoneUpdate {
    Replace(ZoneSnapshot),
    Changes(Vec<ZoneChange>),
}

/// Follows a node's watches and tracks what the DNS server has not received yet.
#[derive(Debug)]
pub(crate) struct ZoneTracker {
    zone: ZoneSnapshot,
    /// For each kind that is being relisted, the objects received so far.
    relisted: BTreeMap<ZoneObjectKind, BTreeSet<String>>,
    synced: BTreeSet<ZoneObjectKind>,
    /// `None` if the server needs the whole zone.
    unsent: Option<BTreeSet<(ZoneObjectKind, String)>>,
}

impl ZoneTracker {
    pub fn new(settings: ZoneSettings) -> Self {
        let zone = ZoneSnapshot { settings, objects: ZoneObjects::new() };
        Self { zone, relisted: BTreeMap::new(), synced: BTreeSet::new(), unsent: None }
    }

    pub fn begin_relist(&mut self, watch_kind: NodeWatchKind) {
        self.relisted.extend(ZoneObjectKind::of(watch_kind).map(|it| (it, BTreeSet::new())));
    }

    pub fn apply_change(&mut self, watch_kind: NodeWatchKind, key: String, object: Option<&Value>) {
        let Some(kind) = ZoneObjectKind::of(watch_kind) else { return };
        if let Some(listed) = self.relisted.get_mut(&kind) {
            listed.insert(key.clone());
        }
        let trimmed = object.map(|it| match kind {
            ZoneObjectKind::Service => trim_service(it, key == CONFIG_SERVICE),
            ZoneObjectKind::EndpointSlice => trim_slice(it),
        });
        let encode = |it: Value| to_raw_value(&it).expect("a JSON tree can be encoded").into();
        self.put(kind, key, trimmed.map(encode));
    }

    pub fn finish_relist(&mut self, watch_kind: NodeWatchKind) {
        let Some(kind) = ZoneObjectKind::of(watch_kind) else { return };
        self.synced.insert(kind);
        let Some(listed) = self.relisted.remove(&kind) else { return };
        let keys = self.zone.objects.entry(kind).or_default().keys();
        let deleted: Vec<String> = keys.filter(|it| !listed.contains(*it)).cloned().collect();
        deleted.into_iter().for_each(|it| self.put(kind, it, None));
    }

    fn put(&mut self, kind: ZoneObjectKind, key: String, object: Option<Arc<RawValue>>) {
        let objects = self.zone.objects.entry(kind).or_default();
        if objects.get(&key).map(|it| it.get()) == object.as_ref().map(|it| it.get()) {
            return;
        }
        match object {
            Some(object) => objects.insert(key.clone(), object),
            None => objects.remove(&key),
        };
        if let Some(unsent) = &mut self.unsent {
            unsent.insert((kind, key));
        }
    }

    /// Makes the next update a complete zone. Call it when the connection to the server is lost.
    pub fn reset(&mut self) {
        self.unsent = None;
    }

    /// Returns `None` if there is nothing to send. That includes the time before the first complete list, because a
    /// partial zone must not replace the zone that the server has from an earlier run.
    pub fn take_update(&mut self) -> Option<ZoneUpdate> {
        if self.synced.len() < ZoneObjectKind::ALL.len() {
            return None;
        }
        let Some(unsent) = self.unsent.replace(BTreeSet::new()) else {
            return Some(ZoneUpdate::Replace(self.zone.clone()));
        };
        let change = |(kind, key): (ZoneObjectKind, String)| {
            let object = self.zone.objects.get(&kind).and_then(|it| it.get(&key)).cloned();
            ZoneChange { kind, key, object }
        };
        let changes: Vec<ZoneChange> = unsent.into_iter().map(change).collect();
        (!changes.is_empty()).then_some(ZoneUpdate::Changes(changes))
    }
}

/// Returns an object that contains only the listed `fields`, omitting any that are unset.
fn pick(object: &Value, fields: &[&str]) -> Value {
    let present = fields.iter().filter(|it| !object[**it].is_null());
    Value::Object(present.map(|it| ((*it).to_owned(), object[*it].clone())).collect())
}

fn trim_ports(ports: &Value) -> Value {
    let ports = ports.as_array().into_iter().flatten();
    ports.map(|it| pick(it, &["name", "protocol", "port"])).collect()
}

fn trim_service(service: &Value, keeps_annotations: bool) -> Value {
    let fields = ["type", "clusterIP", "clusterIPs", "externalName", "publishNotReadyAddresses"];
    let mut trimmed = json!({"spec": pick(&service["spec"], &fields)});
    trimmed["spec"]["ports"] = trim_ports(&service["spec"]["ports"]);
    if keeps_annotations {
        trimmed["metadata"] = pick(&service["metadata"], &["annotations"]);
    }
    trimmed
}

fn trim_slice(slice: &Value) -> Value {
    let trim_endpoint = |endpoint: &Value| {
        let mut trimmed = pick(endpoint, &["addresses", "hostname"]);
        if endpoint["conditions"]["ready"] == false {
            trimmed["conditions"] = json!({"ready": false});
        }
        trimmed
    };
    let mut trimmed = pick(slice, &["addressType"]);
    trimmed["metadata"] =
        json!({"labels": pick(&slice["metadata"]["labels"], &[SERVICE_NAME_LABEL])});
    trimmed["ports"] = trim_ports(&slice["ports"]);
    trimmed["endpoints"] =
        slice["endpoints"].as_array().into_iter().flatten().map(trim_endpoint).collect();
    trimmed
}

#[cfg(test)]
mod tests {
    use super::*;

    fn describe(update: Option<ZoneUpdate>) -> String {
        match update {
            None => "nothing".to_owned(),
            Some(ZoneUpdate::Replace(zone)) => {
                format!("all {}", zone.objects.values().flatten().count())
            }
            Some(ZoneUpdate::Changes(changes)) => {
                let sign = |it: &ZoneChange| if it.object.is_some() { '+' } else { '-' };
                changes.iter().map(|it| format!("{}{}", sign(it), it.key)).collect()
            }
        }
    }

    #[test]
    fn sends_only_complete_zones_and_relevant_changes() {
        let mut tracker = ZoneTracker::new(ZoneSettings {
            domain: "cluster.local".to_owned(),
            service_cidr: "10.96.0.0/16".to_owned(),
            service_cidr6: None,
        });
        let put = |tracker: &mut ZoneTracker, key: &str, address: &str, label: &str| {
            let service =
                json!({"metadata": {"labels": {"a": label}}, "spec": {"clusterIP": address}});
            tracker.apply_change(NodeWatchKind::Services, key.to_owned(), Some(&service));
        };
        tracker.begin_relist(NodeWatchKind::Services);
        put(&mut tracker, "shop/a", "10.96.0.2", "");
        put(&mut tracker, "shop/b", "10.96.0.3", "");
        tracker.finish_relist(NodeWatchKind::Services);
        assert_eq!(describe(tracker.take_update()), "nothing", "EndpointSlices are not listed yet");
        tracker.finish_relist(NodeWatchKind::EndpointSlices);
        assert_eq!(describe(tracker.take_update()), "all 2");

        put(&mut tracker, "shop/a", "10.96.0.2", "changed");
        assert_eq!(describe(tracker.take_update()), "nothing", "DNS does not use labels");
        tracker.begin_relist(NodeWatchKind::Services);
        put(&mut tracker, "shop/a", "10.96.0.4", "");
        assert_eq!(describe(tracker.take_update()), "+shop/a");
        tracker.finish_relist(NodeWatchKind::Services);
        assert_eq!(describe(tracker.take_update()), "-shop/b");
        tracker.reset();
        assert_eq!(describe(tracker.take_update()), "all 1");
    }
}
