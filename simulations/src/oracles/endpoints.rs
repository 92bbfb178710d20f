//! Service endpoints never point at a pod that reused another pod's IP.
//!
//! An endpoint names its pod in `targetRef`. IPs are reused, so once that pod has lost its IP and another running pod
//! has the IP, traffic goes to the wrong pod. The controllers get `CORRECTION_TIMEOUT` to fix this, counted while there
//! is no fault, host crash or start, or leader change. It is not a violation if the other pod is an endpoint of the
//! same EndpointSlice. At the end, every endpoint must name a running pod that has its IP. Slices that the
//! EndpointSlice controller does not manage are ignored.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use kactor_json::Value;
use kactor_objects::{json, meta};
use kactor_protocol::ids::Revision;
use kactor_protocol::store::Key;

use super::new_changes;
use super::stability::StabilityTracker;
use crate::events::{FinalState, ObservedChange, ObservedEvent};
use crate::oracle::{EventRef, Oracle, Violation};

/// How long an endpoint may be wrong while there are no faults, host restarts or leader changes.
const CORRECTION_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Default)]
pub struct EndpointsOracle {
    last_revision: Revision,
    /// The pods that have an IP, by UID.
    pods: BTreeMap<Arc<str>, PodAddresses>,
    /// For each IP, the UIDs of the pods that own it.
    pods_by_ip: BTreeMap<String, BTreeSet<Arc<str>>>,
    /// The endpoints of managed slices, as (IP, target pod UID).
    slices: BTreeMap<Key, Vec<(String, String)>>,
    /// For each IP, the slices that contain it.
    slices_by_ip: BTreeMap<String, BTreeSet<Key>>,
    /// The wrong endpoints, with when each became wrong.
    wrong_endpoints: BTreeMap<(Key, String), EventRef>,
    stability: StabilityTracker,
}

struct PodAddresses {
    name: Arc<str>,
    addresses: Vec<String>,
}

impl Oracle for EndpointsOracle {
    fn name(&self) -> &'static str {
        "endpoints-of-own-pods"
    }

    fn invariant(&self) -> &'static str {
        "A Service never sends traffic to a pod that merely reused the IP of one of its pods."
    }

    fn survives_restore(&self) -> bool {
        false
    }

    fn on_event(&mut self, observed: &ObservedEvent) -> Result<(), Violation> {
        self.stability.on_event(observed);
        let mut last_revision = self.last_revision;
        for change in new_changes(&mut last_revision, observed) {
            if change.is_resource("", "pods") {
                self.on_pod_changed(change, observed);
            } else if change.is_resource("discovery.k8s.io", "endpointslices") {
                self.on_slice_changed(change, observed);
            }
        }
        self.last_revision = last_revision;
        self.check(observed)
    }

    fn check_final(&mut self, _: &FinalState) -> Result<(), Violation> {
        for (slice, endpoints) in &self.slices {
            for (address, uid) in endpoints.iter().filter(|it| !it.1.is_empty()) {
                let pod = self.pods.get(uid.as_str());
                if pod.is_none_or(|it| !it.addresses.contains(address)) {
                    let name = pod.map_or(uid.as_str(), |it| &it.name);
                    let message = format!(
                        "{} points at {address}, which pod {name} does not have",
                        slice.name()
                    );
                    return Err(Violation::new(self, message));
                }
            }
        }
        Ok(())
    }
}

impl EndpointsOracle {
    fn on_pod_changed(&mut self, change: &ObservedChange, observed: &ObservedEvent) {
        let object = change.after();
        let is_finished = matches!(json::text(object, "status.phase"), "Succeeded" | "Failed");
        let addresses = if is_finished { Vec::new() } else { addresses(object) };
        let uid: Arc<str> = match object.is_null() {
            true => meta::uid(change.before()).into(),
            false => meta::uid(object).into(),
        };
        let before = self.pods.get(&uid).map_or(&[][..], |it| &it.addresses);
        if before == addresses {
            return;
        }
        let changed_ips: BTreeSet<String> = before.iter().chain(&addresses).cloned().collect();
        for address in before {
            remove_from_index(&mut self.pods_by_ip, address, &uid);
        }
        // A host-network pod shares its node's IP and does not own it.
        for address in addresses.iter().filter(|_| !json::is_true(object, "spec.hostNetwork")) {
            self.pods_by_ip.entry(address.clone()).or_default().insert(uid.clone());
        }
        match addresses.is_empty() {
            true => drop(self.pods.remove(&uid)),
            false => {
                let pod = PodAddresses { name: change.key().name().into(), addresses };
                self.pods.insert(uid, pod);
            }
        }
        let affected = changed_ips.iter().filter_map(|it| self.slices_by_ip.get(it)).flatten();
        let affected: BTreeSet<Key> = affected.cloned().collect();
        affected.iter().for_each(|it| self.recheck_slice(it, observed));
    }

    fn on_slice_changed(&mut self, change: &ObservedChange, observed: &ObservedEvent) {
        let (key, slice) = (change.key(), change.after());
        for (address, _) in self.slices.remove(key).unwrap_or_default() {
            remove_from_index(&mut self.slices_by_ip, &address, key);
        }
        let managed = meta::label(slice, "endpointslice.kubernetes.io/managed-by");
        if managed == Some("endpointslice-controller.k8s.io") {
            let endpoints = json::list(slice, "endpoints").iter().flat_map(|it| {
                let uid = json::text(it, "targetRef.uid").to_owned();
                let all = json::list(it, "addresses").iter().filter_map(Value::as_str);
                all.map(move |address| (address.to_owned(), uid.clone()))
            });
            let endpoints: Vec<_> = endpoints.collect();
            for (address, _) in &endpoints {
                self.slices_by_ip.entry(address.clone()).or_default().insert(key.clone());
            }
            self.slices.insert(key.clone(), endpoints);
        }
        self.recheck_slice(key, observed);
    }

    /// Updates the set of wrong endpoints for a slice.
    fn recheck_slice(&mut self, slice: &Key, observed: &ObservedEvent) {
        let empty = Vec::new();
        let endpoints = self.slices.get(slice).unwrap_or(&empty);
        let has_address = |uid: &str, address: &String| {
            self.pods.get(uid).is_some_and(|it| it.addresses.contains(address))
        };
        let is_wrong = |(address, uid): &&(String, String)| {
            let targets = |other: &str| endpoints.iter().any(|it| it.1 == other);
            let mut owners = self.pods_by_ip.get(address).into_iter().flatten();
            !has_address(uid, address) && owners.any(|it| !targets(it))
        };
        let wrong: Vec<String> = endpoints.iter().filter(is_wrong).map(|it| it.0.clone()).collect();
        self.wrong_endpoints.retain(|(key, address), _| key != slice || wrong.contains(address));
        for address in wrong {
            self.wrong_endpoints
                .entry((slice.clone(), address))
                .or_insert_with(|| EventRef::of(observed));
        }
    }

    fn check(&self, observed: &ObservedEvent) -> Result<(), Violation> {
        let is_overdue = |it: &(&(Key, String), &EventRef)| {
            self.stability.is_overdue(it.1, CORRECTION_TIMEOUT, observed.at)
        };
        let Some(((slice, address), event_ref)) = self.wrong_endpoints.iter().find(is_overdue)
        else {
            return Ok(());
        };
        let other_pod = self.pods.values().find(|it| it.addresses.contains(address));
        let other_pod = other_pod.map_or("another pod", |it| &it.name);
        let message = format!(
            "{} routes traffic for a deleted pod to {other_pod}, which reused {address}",
            slice.name()
        );
        let evidence = format!("{other_pod} had {address} while the slice targeted another pod");
        Err(Violation::new(self, message).with_earlier(event_ref, evidence).with_event(observed))
    }
}

/// Removes one entry from an IP's set.
fn remove_from_index<T: Ord>(index: &mut BTreeMap<String, BTreeSet<T>>, address: &str, entry: &T) {
    if let Some(entries) = index.get_mut(address) {
        entries.remove(entry);
        if entries.is_empty() {
            index.remove(address);
        }
    }
}

fn addresses(pod: &Value) -> Vec<String> {
    let listed = json::list(pod, "status.podIPs").iter().map(|it| json::text(it, "ip").to_owned());
    let mut all: Vec<String> = listed.filter(|it| !it.is_empty()).collect();
    let primary = json::text(pod, "status.podIP");
    if !primary.is_empty() && !all.iter().any(|it| it == primary) {
        all.push(primary.to_owned());
    }
    all
}

#[cfg(test)]
mod tests {
    use super::super::harness::OracleHarness;
    use super::*;
    use crate::events::SimEvent;
    use kactor_json::json;

    const SLICE: &str = "/discovery.k8s.io/endpointslices/d/web";

    fn pod(harness: &mut OracleHarness<EndpointsOracle>, name: &str, address: &str) {
        let body = json!({"status": {"phase": "Running", "podIP": address}});
        harness.put(&format!("//pods/d/{name}"), body).unwrap();
    }

    fn slice(
        harness: &mut OracleHarness<EndpointsOracle>,
        uid: &str,
        address: &str,
    ) -> Result<(), Violation> {
        let labels =
            json!({"endpointslice.kubernetes.io/managed-by": "endpointslice-controller.k8s.io"});
        let endpoint = json!({"addresses": [address], "targetRef": {"uid": uid}});
        harness.put(SLICE, json!({"metadata": {"labels": labels}, "endpoints": [endpoint]}))
    }

    /// Creates a slice whose target's IP was reused by another pod, then advances time by `elapsed`.
    fn with_reused_ip(elapsed: Duration) -> OracleHarness<EndpointsOracle> {
        let mut harness = OracleHarness::new(EndpointsOracle::default());
        pod(&mut harness, "a", "10.0.0.1");
        slice(&mut harness, "a", "10.0.0.1").unwrap();
        harness.delete("//pods/d/a").unwrap();
        pod(&mut harness, "b", "10.0.0.1");
        harness.now += elapsed;
        harness
    }

    fn tick(harness: &mut OracleHarness<EndpointsOracle>) -> Result<(), Violation> {
        harness.put("//configmaps/d/x", json!({"n": harness.now.as_millis() as u64}))
    }

    #[test]
    fn host_network_pod_has_node_ip() {
        let mut harness = OracleHarness::new(EndpointsOracle::default());
        let body = json!({"spec": {"hostNetwork": true}, "status": {"podIP": "192.0.2.1"}});
        harness.put("//pods/d/a", body).unwrap();
        slice(&mut harness, "a", "192.0.2.1").unwrap();
        let final_state = harness.final_state(&["h1"]);
        harness.oracle.check_final(&final_state).unwrap();
    }

    #[test]
    fn reused_ip_is_tolerated_only_briefly() {
        let mut harness = with_reused_ip(CORRECTION_TIMEOUT / 2);
        tick(&mut harness).unwrap();
        slice(&mut harness, "b", "10.0.0.1").unwrap();
        harness.now += CORRECTION_TIMEOUT * 2;
        tick(&mut harness).unwrap();
        harness.oracle.check_final(&FinalState::default()).unwrap();
        let mut harness = with_reused_ip(CORRECTION_TIMEOUT * 2);
        let violation = tick(&mut harness).unwrap_err();
        assert_eq!(
            violation.message,
            "web routes traffic for a deleted pod to b, which reused 10.0.0.1"
        );
    }

    #[test]
    fn deadline_is_suspended_during_and_after_faults() {
        let mut harness = with_reused_ip(Duration::ZERO);
        harness.emit("net", SimEvent::FaultStarted("cut".into())).unwrap();
        harness.now += CORRECTION_TIMEOUT * 2;
        tick(&mut harness).unwrap();
        harness.emit("net", SimEvent::FaultEnded("cut".into())).unwrap();
        tick(&mut harness).unwrap();
        harness.now += CORRECTION_TIMEOUT * 2;
        tick(&mut harness).unwrap_err();
    }

    #[test]
    fn final_endpoints_must_match_running_pods() {
        let mut harness = with_reused_ip(Duration::ZERO);
        let violation = harness.oracle.check_final(&FinalState::default()).unwrap_err();
        assert_eq!(violation.message, "web points at 10.0.0.1, which pod a does not have");
        harness.delete(SLICE).unwrap();
        harness.oracle.check_final(&FinalState::default()).unwrap();
    }
}
