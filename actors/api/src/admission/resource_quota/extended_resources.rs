//! Charges ResourceClaims to the extended resources of their DeviceClasses, so that a limit on
//! `requests.example.com/gpu` holds however a pod asks for its devices.
//!
//! The claim that the scheduler creates for a pod's extended resources has the devices that the pod is already charged
//! for. Such claims count only as far as they exceed their pod's requests, so a forged annotation gains nothing. That
//! usage changes with the pod as well as with the claims. Reference: Kubernetes pkg/quota/v1/evaluator/core,
//! `claimEvaluator`.

use std::collections::{BTreeMap, BTreeSet};

use kactor_json::Value;
use kactor_objects::quantity::Quantity;
use kactor_objects::{json, meta};
use kactor_protocol::store::Key;
use kactor_protocol::time::Timestamp;
use kactor_store::StoredObject;

use super::usage::{self, DEVICE_CLASS_PREFIX, DEVICE_CLASS_SUFFIX, ResourceKey};
use crate::admission::classes;
use crate::admission::resource_list::{self, ResourceList};
use crate::store_reader::StoreReader;

const PODS: ResourceKey<'static> = ("", "pods");
const CLAIMS: ResourceKey<'static> = ("resource.k8s.io", "resourceclaims");
const CLAIM_ANNOTATION: &str = "resource.kubernetes.io/extended-resource-claim";

/// A pod's name and UID.
type PodId<'a> = (&'a str, &'a str);

/// What claims add to the extended resources before and after a write.
#[derive(Default)]
pub(super) struct ClaimUsageChange {
    pub before: ResourceList,
    pub after: ResourceList,
    /// The names that the claims count against, even if their pod covers all of it.
    pub names: BTreeSet<String>,
}

/// Counts the claims of one quota's namespace.
pub(super) struct ClaimCounter<'a> {
    store: &'a StoreReader,
    namespace: &'a str,
    overdue_cutoff: Option<Timestamp>,
}

impl<'a> ClaimCounter<'a> {
    /// Returns `None` if the quota limits no extended resource, or has scopes, which never match a claim.
    pub fn for_quota(
        store: &'a StoreReader,
        quota: &'a Value,
        overdue_cutoff: Option<Timestamp>,
    ) -> Option<Self> {
        let mut limits =
            json::entries(quota, "spec.hard").chain(json::entries(quota, "status.hard"));
        let applies = limits.any(|(name, _)| name.starts_with("requests.") && name.contains('/'))
            && json::list(quota, "spec.scopes").is_empty()
            && json::list(quota, "spec.scopeSelector.matchExpressions").is_empty();
        applies.then(|| Self { store, namespace: meta::namespace(quota), overdue_cutoff })
    }

    /// The usage of all stored claims.
    pub fn total(&self) -> ResourceList {
        let claims: Vec<Value> = self.stored_claims().iter().filter_map(parse).collect();
        self.usage_beyond_pods(&claims, &|id| self.stored_pod_usage(id))
    }

    /// The change for a write of any object. `None` means that the object does not exist.
    pub fn change(
        &self,
        key: ResourceKey<'_>,
        old: Option<&Value>,
        new: Option<&Value>,
    ) -> ClaimUsageChange {
        match old {
            Some(old) if key == PODS => self.pod_change(old, new),
            _ if key == CLAIMS => self.claim_change(old, new),
            _ => ClaimUsageChange::default(),
        }
    }

    fn pod_change(&self, old: &Value, new: Option<&Value>) -> ClaimUsageChange {
        let (before, after) = (self.pod_usage(Some(old)), self.pod_usage(new));
        if before == after {
            return ClaimUsageChange::default();
        }
        let claims = self.claims_of_pods(&[meta::uid(old)]);
        ClaimUsageChange {
            before: self.usage_beyond_pods(&claims, &|_| before.clone()),
            after: self.usage_beyond_pods(&claims, &|_| after.clone()),
            names: claims.iter().flat_map(|it| self.claim_usage(it).into_keys()).collect(),
        }
    }

    fn claim_change(&self, old: Option<&Value>, new: Option<&Value>) -> ClaimUsageChange {
        // The spec is immutable, so an update matters only if it moves the claim to or from a pod.
        let is_unchanged = old.zip(new).is_some_and(|(old, new)| pod_of(old) == pod_of(new));
        let Some(claim) = new.or(old).filter(|_| !is_unchanged) else {
            return ClaimUsageChange::default();
        };
        let uids: Vec<&str> =
            old.into_iter().chain(new).filter_map(pod_of).map(|it| it.1).collect();
        let mut others = self.claims_of_pods(&uids);
        others.retain(|it| meta::name(it) != meta::name(claim));
        let usage_with = |version: Option<&Value>| {
            let claims: Vec<Value> = others.iter().chain(version).cloned().collect();
            self.usage_beyond_pods(&claims, &|id| self.stored_pod_usage(id))
        };
        ClaimUsageChange {
            before: usage_with(old),
            after: usage_with(new),
            names: self.claim_usage(claim).into_keys().collect(),
        }
    }

    /// Sums the claims' usage, without the part that their pods are charged for.
    fn usage_beyond_pods(
        &self,
        claims: &[Value],
        pod_usage: &dyn Fn(PodId<'_>) -> ResourceList,
    ) -> ResourceList {
        let mut by_pod: BTreeMap<Option<PodId<'_>>, ResourceList> = BTreeMap::new();
        for claim in claims {
            resource_list::add(by_pod.entry(pod_of(claim)).or_default(), &self.claim_usage(claim));
        }
        let mut sum = ResourceList::new();
        for (id, mut used) in by_pod {
            let charged = id.map(pod_usage).unwrap_or_default();
            for (name, amount) in &mut used {
                *amount = amount.minus(resource_list::get(&charged, name)).max(Quantity::ZERO);
            }
            resource_list::add(&mut sum, &used);
        }
        sum
    }

    /// The claim's devices under the implicit and the explicit extended resource name of each class.
    fn claim_usage(&self, claim: &Value) -> ResourceList {
        let mut used = ResourceList::new();
        for (name, amount) in usage::object_usage(CLAIMS, claim, None) {
            let Some(class_name) = name.strip_suffix(DEVICE_CLASS_SUFFIX) else { continue };
            used.insert(format!("requests.{DEVICE_CLASS_PREFIX}{class_name}"), amount);
            let class =
                classes::get_cluster_scoped(self.store, CLAIMS.0, "deviceclasses", class_name);
            let class = class.unwrap_or_default();
            if let Some(resource) = json::get(&class, "spec.extendedResourceName").as_str() {
                let explicit = ResourceList::from([(format!("requests.{resource}"), amount)]);
                resource_list::add(&mut used, &explicit);
            }
        }
        used
    }

    /// The pod's usage of extended resources.
    fn pod_usage(&self, pod: Option<&Value>) -> ResourceList {
        let used = pod.map(|it| usage::object_usage(PODS, it, self.overdue_cutoff));
        let mut used = used.unwrap_or_default();
        used.retain(|name, _| name.starts_with("requests.") && name.contains('/'));
        used
    }

    fn stored_pod_usage(&self, (name, uid): PodId<'_>) -> ResourceList {
        let key = Key::new(PODS.0, PODS.1, self.namespace, name).ok();
        let pod = key.and_then(|it| self.store.get(&it)).and_then(|it| parse(&it));
        self.pod_usage(pod.as_ref().filter(|it| meta::uid(it) == uid))
    }

    fn stored_claims(&self) -> Vec<StoredObject> {
        let prefix = Key::namespace_prefix(CLAIMS.0, CLAIMS.1, self.namespace);
        // No limit: a partial sum would be wrong.
        self.store.range(&prefix, None, usize::MAX, None).map(|it| it.items).unwrap_or_default()
    }

    /// The extended resource claims of the pods with these UIDs.
    fn claims_of_pods(&self, uids: &[&str]) -> Vec<Value> {
        if uids.is_empty() {
            return Vec::new();
        }
        // Searching the text avoids parsing the claims of all other pods.
        let names_a_pod = |it: &&StoredObject| {
            std::str::from_utf8(&it.value.body)
                .is_ok_and(|text| uids.iter().any(|uid| text.contains(*uid)))
        };
        let stored = self.stored_claims();
        let claims = stored.iter().filter(names_a_pod).filter_map(parse);
        claims.filter(|it| pod_of(it).is_some_and(|id| uids.contains(&id.1))).collect()
    }
}

fn parse(stored: &StoredObject) -> Option<Value> {
    kactor_json::parse(&stored.value.body).ok()
}

/// The pod whose extended resources the claim provides, according to the claim.
fn pod_of(claim: &Value) -> Option<PodId<'_>> {
    let mut owners = json::list(claim, "metadata.ownerReferences").iter();
    let owner = owners.find(|it| json::is_true(it, "controller"))?;
    let is_for_pod = meta::annotation(claim, CLAIM_ANNOTATION) == Some("true")
        && json::text(owner, "apiVersion") == "v1"
        && json::text(owner, "kind") == "Pod";
    is_for_pod.then(|| (json::text(owner, "name"), json::text(owner, "uid")))
}
