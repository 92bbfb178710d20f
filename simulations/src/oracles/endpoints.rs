//! Service endpoints never point at a pod that took another pod's address.
//!
//! A slice's endpoint names the pod that it means (`targetRef`). Addresses come again: once the pod it means no longer has
//! the address and another living pod has it, traffic goes to a stranger. The controllers need a moment to take it out;
//! allowed is `UNDISTURBED_MAX` in which no fault is on, no host crashes or starts and nobody's leadership changes. A
//! stranger that is itself an endpoint of the same slice is none. At the end it must be exact: every endpoint names a living
//! pod that has this very address. Slices that the endpointslice controller does not manage are their users' business.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use kactor_objects::{meta, tree};
use kactor_protocol::ids::Revision;
use kactor_protocol::store::Key;
use serde_json::Value;

use super::calm::Calm;
use super::fresh;
use crate::events::{Picture, Seen, SeenChange};
use crate::oracle::{Broken, Mark, Oracle};

/// How long an endpoint may be wrong while nothing disturbs the cluster.
const UNDISTURBED_MAX: Duration = Duration::from_secs(30);

#[derive(Default)]
pub struct Endpoints {
    newest: Revision,
    /// Those that have an address, by uid.
    pods: BTreeMap<Arc<str>, Pod>,
    /// The uids of the pods that have an address of their own.
    holders: BTreeMap<String, BTreeSet<Arc<str>>>,
    /// Endpoints of managed slices: address and the uid of the pod that is meant.
    slices: BTreeMap<Key, Vec<(String, String)>>,
    /// The slices that name an address.
    naming: BTreeMap<String, BTreeSet<Key>>,
    /// Wrong endpoints, since when.
    wrong: BTreeMap<(Key, String), Mark>,
    calm: Calm,
}

struct Pod {
    name: Arc<str>,
    addresses: Vec<String>,
}

impl Oracle for Endpoints {
    fn name(&self) -> &'static str {
        "endpoints-of-own-pods"
    }

    fn promise(&self) -> &'static str {
        "A service never sends traffic to a pod that only took the address of one of its pods."
    }

    fn outlives_restores(&self) -> bool {
        false
    }

    fn see(&mut self, seen: &Seen) -> Result<(), Broken> {
        self.calm.see(seen);
        let mut newest = self.newest;
        for change in fresh(&mut newest, seen) {
            if change.is_of("", "pods") {
                self.pod_changed(change, seen);
            } else if change.is_of("discovery.k8s.io", "endpointslices") {
                self.slice_changed(change, seen);
            }
        }
        self.newest = newest;
        self.check(seen)
    }

    fn end(&mut self, _: &Picture) -> Result<(), Broken> {
        for (slice, endpoints) in &self.slices {
            for (address, uid) in endpoints.iter().filter(|it| !it.1.is_empty()) {
                let pod = self.pods.get(uid.as_str());
                if pod.is_none_or(|it| !it.addresses.contains(address)) {
                    let name = pod.map_or(uid.as_str(), |it| &it.name);
                    let what = format!(
                        "{} points at {address}, which pod {name} does not have",
                        slice.name()
                    );
                    return Err(Broken::of(self, what));
                }
            }
        }
        Ok(())
    }
}

impl Endpoints {
    fn pod_changed(&mut self, change: &SeenChange, seen: &Seen) {
        let object = change.after();
        let ended = matches!(tree::text(object, "status.phase"), "Succeeded" | "Failed");
        let addresses = if ended { Vec::new() } else { addresses(object) };
        let uid: Arc<str> = match object.is_null() {
            true => meta::uid(change.before()).into(),
            false => meta::uid(object).into(),
        };
        let before = self.pods.get(&uid).map_or(&[][..], |it| &it.addresses);
        if before == addresses {
            return;
        }
        let touched: BTreeSet<String> = before.iter().chain(&addresses).cloned().collect();
        for address in before {
            leave(&mut self.holders, address, &uid);
        }
        // One in its host's network shares the address, and takes it from nobody.
        for address in addresses.iter().filter(|_| !tree::is_true(object, "spec.hostNetwork")) {
            self.holders.entry(address.clone()).or_default().insert(uid.clone());
        }
        match addresses.is_empty() {
            true => drop(self.pods.remove(&uid)),
            false => {
                let pod = Pod { name: change.key().name().into(), addresses };
                self.pods.insert(uid, pod);
            }
        }
        let concerned = touched.iter().filter_map(|it| self.naming.get(it)).flatten();
        let concerned: BTreeSet<Key> = concerned.cloned().collect();
        concerned.iter().for_each(|it| self.look(it, seen));
    }

    fn slice_changed(&mut self, change: &SeenChange, seen: &Seen) {
        let (key, slice) = (change.key(), change.after());
        for (address, _) in self.slices.remove(key).unwrap_or_default() {
            leave(&mut self.naming, &address, key);
        }
        let managed = meta::label(slice, "endpointslice.kubernetes.io/managed-by");
        if managed == Some("endpointslice-controller.k8s.io") {
            let endpoints = tree::list(slice, "endpoints").iter().flat_map(|it| {
                let uid = tree::text(it, "targetRef.uid").to_owned();
                let all = tree::list(it, "addresses").iter().filter_map(Value::as_str);
                all.map(move |address| (address.to_owned(), uid.clone()))
            });
            let endpoints: Vec<_> = endpoints.collect();
            for (address, _) in &endpoints {
                self.naming.entry(address.clone()).or_default().insert(key.clone());
            }
            self.slices.insert(key.clone(), endpoints);
        }
        self.look(key, seen);
    }

    /// Notes which endpoints of a slice are wrong from now on, and which no longer are.
    fn look(&mut self, slice: &Key, seen: &Seen) {
        let none = Vec::new();
        let endpoints = self.slices.get(slice).unwrap_or(&none);
        let has = |uid: &str, address: &String| {
            self.pods.get(uid).is_some_and(|it| it.addresses.contains(address))
        };
        let is_wrong = |(address, uid): &&(String, String)| {
            let means = |other: &str| endpoints.iter().any(|it| it.1 == other);
            let mut holders = self.holders.get(address).into_iter().flatten();
            !has(uid, address) && holders.any(|it| !means(it))
        };
        let wrong: Vec<String> = endpoints.iter().filter(is_wrong).map(|it| it.0.clone()).collect();
        self.wrong.retain(|(of, address), _| of != slice || wrong.contains(address));
        for address in wrong {
            self.wrong.entry((slice.clone(), address)).or_insert_with(|| Mark::of(seen));
        }
    }

    fn check(&self, seen: &Seen) -> Result<(), Broken> {
        let late = |it: &(&(Key, String), &Mark)| self.calm.is_late(it.1, UNDISTURBED_MAX, seen.at);
        let Some(((slice, address), mark)) = self.wrong.iter().find(late) else { return Ok(()) };
        let stranger = self.pods.values().find(|it| it.addresses.contains(address));
        let stranger = stranger.map_or("another pod", |it| &it.name);
        let what = format!(
            "{} sends traffic for a pod that is gone to {stranger} at {address}",
            slice.name()
        );
        let began = format!("{stranger} had {address} while the slice meant another pod");
        Err(Broken::of(self, what).after(mark, began).by(seen))
    }
}

/// Takes one of those that have to do with an address away.
fn leave<T: Ord>(all: &mut BTreeMap<String, BTreeSet<T>>, address: &str, one: &T) {
    if let Some(those) = all.get_mut(address) {
        those.remove(one);
        if those.is_empty() {
            all.remove(address);
        }
    }
}

fn addresses(pod: &Value) -> Vec<String> {
    let listed = tree::list(pod, "status.podIPs").iter().map(|it| tree::text(it, "ip").to_owned());
    let mut all: Vec<String> = listed.filter(|it| !it.is_empty()).collect();
    let one = tree::text(pod, "status.podIP");
    if !one.is_empty() && !all.iter().any(|it| it == one) {
        all.push(one.to_owned());
    }
    all
}

#[cfg(test)]
mod tests {
    use super::super::bench::Bench;
    use super::*;
    use crate::events::SimEvent;
    use serde_json::json;

    const SLICE: &str = "/discovery.k8s.io/endpointslices/d/web";

    fn pod(bench: &mut Bench<Endpoints>, name: &str, address: &str) {
        let body = json!({"status": {"phase": "Running", "podIP": address}});
        bench.put(&format!("//pods/d/{name}"), body).unwrap();
    }

    fn slice(bench: &mut Bench<Endpoints>, uid: &str, address: &str) -> Result<(), Broken> {
        let labels =
            json!({"endpointslice.kubernetes.io/managed-by": "endpointslice-controller.k8s.io"});
        let endpoint = json!({"addresses": [address], "targetRef": {"uid": uid}});
        bench.put(SLICE, json!({"metadata": {"labels": labels}, "endpoints": [endpoint]}))
    }

    /// A slice that means a pod whose address another one took; then `later` passes.
    fn taken(later: Duration) -> Bench<Endpoints> {
        let mut bench = Bench::new(Endpoints::default());
        pod(&mut bench, "a", "10.0.0.1");
        slice(&mut bench, "a", "10.0.0.1").unwrap();
        bench.delete("//pods/d/a").unwrap();
        pod(&mut bench, "b", "10.0.0.1");
        bench.at += later;
        bench
    }

    fn tick(bench: &mut Bench<Endpoints>) -> Result<(), Broken> {
        bench.put("//configmaps/d/x", json!({"n": bench.at.as_millis() as u64}))
    }

    #[test]
    fn a_pod_in_its_hosts_network_has_the_hosts_address() {
        let mut bench = Bench::new(Endpoints::default());
        let body = json!({"spec": {"hostNetwork": true}, "status": {"podIP": "192.0.2.1"}});
        bench.put("//pods/d/a", body).unwrap();
        slice(&mut bench, "a", "192.0.2.1").unwrap();
        let picture = bench.picture(&["h1"]);
        bench.oracle.end(&picture).unwrap();
    }

    #[test]
    fn an_address_of_another_pod_may_stand_for_a_moment_only() {
        let mut bench = taken(UNDISTURBED_MAX / 2);
        tick(&mut bench).unwrap();
        slice(&mut bench, "b", "10.0.0.1").unwrap();
        bench.at += UNDISTURBED_MAX * 2;
        tick(&mut bench).unwrap();
        bench.oracle.end(&Picture::default()).unwrap();
        let mut bench = taken(UNDISTURBED_MAX * 2);
        let broken = tick(&mut bench).unwrap_err();
        assert_eq!(broken.what, "web sends traffic for a pod that is gone to b at 10.0.0.1");
    }

    #[test]
    fn while_faults_are_on_and_shortly_after_nobody_is_blamed() {
        let mut bench = taken(Duration::ZERO);
        bench.note("net", SimEvent::FaultBegan("cut".into())).unwrap();
        bench.at += UNDISTURBED_MAX * 2;
        tick(&mut bench).unwrap();
        bench.note("net", SimEvent::FaultEnded("cut".into())).unwrap();
        tick(&mut bench).unwrap();
        bench.at += UNDISTURBED_MAX * 2;
        tick(&mut bench).unwrap_err();
    }

    #[test]
    fn at_the_end_every_endpoint_is_a_living_pod_with_its_address() {
        let mut bench = taken(Duration::ZERO);
        let broken = bench.oracle.end(&Picture::default()).unwrap_err();
        assert_eq!(broken.what, "web points at 10.0.0.1, which pod a does not have");
        bench.delete(SLICE).unwrap();
        bench.oracle.end(&Picture::default()).unwrap();
    }
}
