//! Claims of dynamic resources: their drivers prepare them before the first pod here uses them, and take that back after the last.
//!
//! Follows the kubelet's dra manager. A claim is asked for again with each start of this node, as drivers expect: what they made
//! for containers may be gone with the host's last life.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};

use async_trait::async_trait;
use kactor_plugins::book::Book;
use kactor_plugins::registry::{LOOK_EVERY, PluginInfo, Registry, Taker};
use kactor_plugins::{Plugin, Turns};
use kactor_runtime::env::{Env, Lane};
use prost::Message;
use serde::{Deserialize, Serialize};

use crate::Times;
use crate::messages::{
    CdiDevice, ClaimName, ClaimsRequest, NodePrepareResourcesResponse,
    NodeUnprepareResourcesResponse,
};
use crate::pod_resources::messages::{ClaimResource, DynamicResource};

/// What a driver says that it speaks.
const SERVICE: &str = "v1.DRAPlugin";

/// A pod's claim that has devices here.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Claim {
    /// What the pod calls it.
    pub alias: String,
    pub namespace: String,
    pub name: String,
    pub uid: String,
    /// Whose devices it has.
    pub drivers: BTreeSet<String>,
}

/// By the claims' uids.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
struct Held(BTreeMap<String, HeldClaim>);

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
struct HeldClaim {
    namespace: String,
    name: String,
    drivers: BTreeSet<String>,
    /// With what they call the claim.
    pods: BTreeMap<String, BTreeSet<String>>,
    /// `None` until all drivers have said, in this life of the node.
    #[serde(skip)]
    devices: Option<Vec<Prepared>>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Prepared {
    driver: String,
    pool: String,
    device: String,
    /// Empty: all of the claim.
    requests: Vec<String>,
    cdi_devices: Vec<String>,
}

impl Held {
    /// Whether the claim is prepared already.
    fn hold(&mut self, pod: &str, claim: &Claim) -> bool {
        let held = self.0.entry(claim.uid.clone()).or_default();
        (held.namespace, held.name) = (claim.namespace.clone(), claim.name.clone());
        held.drivers.extend(claim.drivers.iter().cloned());
        held.pods.entry(pod.to_owned()).or_default().insert(claim.alias.clone());
        held.devices.is_some()
    }

    fn of_pod(&self, pod: &str) -> Vec<String> {
        let of = self.0.iter().filter(|(_, it)| it.pods.contains_key(pod));
        of.map(|(uid, _)| uid.clone()).collect()
    }
}

/// Takes drivers that introduce themselves.
struct Drivers;

#[async_trait]
impl Taker for Drivers {
    type Taken = (String, Plugin);
    const KIND: &'static str = "DRAPlugin";

    async fn meet(&self, plugin: Plugin, info: &PluginInfo) -> Result<(String, Plugin), String> {
        match info.supported_versions.iter().any(|it| it == SERVICE) {
            true => Ok((info.name.clone(), plugin)),
            false => {
                let versions = info.supported_versions.join(", ");
                Err(format!("it speaks {versions:?}; {SERVICE} is known here"))
            }
        }
    }
}

pub struct Claims {
    env: Env,
    times: Times,
    book: Book<Held>,
    drivers: Mutex<BTreeMap<String, Plugin>>,
    turns: Turns,
}

impl Claims {
    pub(crate) fn start(
        env: &Env,
        registry: &Path,
        ledger: &Path,
        times: Times,
    ) -> io::Result<Arc<Self>> {
        let claims = Arc::new(Self {
            env: env.clone(),
            times,
            book: Book::open(env.clone(), ledger.to_owned())?,
            drivers: Mutex::default(),
            turns: Turns::default(),
        });
        let registry = Registry::new(env.clone(), registry.to_owned(), Drivers);
        env.spawn(Lane::Node, claims.clone().follow_drivers(registry));
        Ok(claims)
    }

    async fn follow_drivers(self: Arc<Self>, mut registry: Registry<Drivers>) {
        loop {
            registry.look().await;
            let drivers = registry.taken().into_iter().cloned().collect();
            *self.drivers.lock().unwrap_or_else(PoisonError::into_inner) = drivers;
            self.env.sleep(LOOK_EVERY).await;
        }
    }

    /// The uids of pods that have claims.
    pub fn pods(&self) -> BTreeSet<String> {
        self.book.look(|it| it.0.values().flat_map(|it| it.pods.keys().cloned()).collect())
    }

    /// Has the pod's claims prepared, those that are not yet.
    pub async fn prepare(&self, pod: &str, claims: &[Claim]) -> Result<(), String> {
        // Nothing is written of a pod that could not be helped anyway.
        for driver in claims.iter().flat_map(|it| &it.drivers) {
            self.driver(driver)?;
        }
        for claim in claims {
            self.prepare_one(pod, claim).await?;
        }
        Ok(())
    }

    async fn prepare_one(&self, pod: &str, claim: &Claim) -> Result<(), String> {
        let _turn = self.turns.take(&claim.uid).await;
        if self.change(|it| it.hold(pod, claim)).await? {
            return Ok(());
        }
        let mut devices = Vec::new();
        for driver in &claim.drivers {
            const METHOD: &str = "NodePrepareResources";
            let name = ClaimName {
                namespace: claim.namespace.clone(),
                uid: claim.uid.clone(),
                name: claim.name.clone(),
            };
            let mut answer: NodePrepareResourcesResponse = self.call(driver, METHOD, name).await?;
            let said = answer.claims.remove(&claim.uid).ok_or_else(|| skipped(METHOD))?;
            check(METHOD, &claim.name, &said.error)?;
            devices.extend(said.devices.into_iter().map(|it| Prepared {
                driver: driver.clone(),
                pool: it.pool_name,
                device: it.device_name,
                requests: it.request_names,
                cdi_devices: it.cdi_device_ids,
            }));
        }
        self.book.prepare(|it| it.0.entry(claim.uid.clone()).or_default().devices = Some(devices));
        Ok(())
    }

    /// What a container gets that names the claim, and perhaps one of its requests.
    pub fn cdi_devices(
        &self,
        pod: &str,
        alias: &str,
        request: &str,
    ) -> Result<Vec<String>, String> {
        self.book.look(|it| {
            let mut all = it.0.values();
            let claim = all.find(|it| it.pods.get(pod).is_some_and(|it| it.contains(alias)));
            let devices = claim.and_then(|it| it.devices.as_ref());
            let devices = devices
                .ok_or_else(|| format!("unable to get information for ResourceClaim {alias}"))?;
            let is_meant = |it: &&Prepared| {
                request.is_empty()
                    || it.requests.is_empty()
                    || it.requests.iter().any(|it| it == request)
            };
            let named =
                devices.iter().filter(is_meant).flat_map(|it| it.cdi_devices.iter().cloned());
            Ok(named.collect())
        })
    }

    /// The claims that a pod calls so, each with all devices that its drivers have named.
    pub(crate) fn prepared(&self, pod: &str, aliases: &BTreeSet<String>) -> Vec<DynamicResource> {
        let resource = |it: &Prepared| ClaimResource {
            cdi_devices: it.cdi_devices.iter().map(|it| CdiDevice { name: it.clone() }).collect(),
            driver_name: it.driver.clone(),
            pool_name: it.pool.clone(),
            device_name: it.device.clone(),
        };
        let is_named =
            |it: &&HeldClaim| it.pods.get(pod).is_some_and(|it| !it.is_disjoint(aliases));
        self.book.look(|held| {
            let claims = held.0.values().filter(is_named).map(|it| DynamicResource {
                claim_name: it.name.clone(),
                claim_namespace: it.namespace.clone(),
                claim_resources: it.devices.iter().flatten().map(resource).collect(),
            });
            claims.collect()
        })
    }

    /// Takes back what was prepared for this pod alone. Doing it again does nothing.
    pub async fn take_back(&self, pod: &str) -> Result<(), String> {
        for uid in self.book.look(|it| it.of_pod(pod)) {
            let _turn = self.turns.take(&uid).await;
            let Some(held) = self.book.look(|it| it.0.get(&uid).cloned()) else { continue };
            if held.pods.len() == 1 {
                self.unprepare(&uid, &held).await?;
            }
            self.change(|it| match it.0.get_mut(&uid) {
                Some(held) if held.pods.len() > 1 => drop(held.pods.remove(pod)),
                _ => drop(it.0.remove(&uid)),
            })
            .await?;
        }
        Ok(())
    }

    async fn unprepare(&self, uid: &str, held: &HeldClaim) -> Result<(), String> {
        const METHOD: &str = "NodeUnprepareResources";
        for driver in &held.drivers {
            let name = ClaimName {
                namespace: held.namespace.clone(),
                uid: uid.to_owned(),
                name: held.name.clone(),
            };
            let answer: NodeUnprepareResourcesResponse = self.call(driver, METHOD, name).await?;
            let said = answer.claims.get(uid).ok_or_else(|| skipped(METHOD))?;
            check(METHOD, &held.name, &said.error)?;
        }
        Ok(())
    }

    async fn change<T>(&self, change: impl FnOnce(&mut Held) -> T) -> Result<T, String> {
        self.book.change(change).await.map_err(|it| format!("writing down who uses claims: {it}"))
    }

    fn driver(&self, name: &str) -> Result<Plugin, String> {
        let drivers = self.drivers.lock().unwrap_or_else(PoisonError::into_inner);
        drivers.get(name).cloned().ok_or_else(|| format!("DRA driver {name} is not registered"))
    }

    async fn call<A: Message + Default>(
        &self,
        driver: &str,
        method: &str,
        claim: ClaimName,
    ) -> Result<A, String> {
        let request = ClaimsRequest { claims: vec![claim] };
        let path = format!("/k8s.io.kubelet.pkg.apis.dra.{SERVICE}/{method}");
        let answer = self.driver(driver)?.call(&path, &request, self.times.call_max).await;
        answer.map_err(|it| format!("{method}: {it}"))
    }
}

fn skipped(method: &str) -> String {
    format!("{method} skipped 1 ResourceClaims")
}

fn check(method: &str, claim: &str, error: &str) -> Result<(), String> {
    match error {
        "" => Ok(()),
        why => Err(format!("{method} failed for ResourceClaim {claim}: {why}")),
    }
}

#[cfg(test)]
mod tests {
    use kactor_plugins::versioned;

    use super::*;

    #[test]
    fn the_first_version_is_written_and_read() {
        const GOLDEN: &str = r#"{"version":1,"cu":{"namespace":"d","name":"c","drivers":["x.io"],"pods":{"pu":["gpu"]}}}"#;
        let text = |it: &str| it.to_owned();
        let claim = Claim {
            alias: text("gpu"),
            namespace: text("d"),
            name: text("c"),
            uid: text("cu"),
            drivers: [text("x.io")].into(),
        };
        let mut held = Held::default();
        held.hold("pu", &claim);
        assert_eq!(String::from_utf8(versioned::print(&held).unwrap()).unwrap(), GOLDEN);
        let read: Held = versioned::parse(Path::new("claims.json"), GOLDEN.as_bytes()).unwrap();
        assert_eq!(read, held);
    }
}
