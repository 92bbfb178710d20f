//! Owner references and generated names: creating, adopting and releasing controlled objects.

use std::sync::Arc;

use kactor_cache::{
    ClusterCache, Meta, Object, ObjectChange, OwnerRef, Pod, PodTemplate, Projected, Selector,
    Table, json,
};
use kactor_protocol::store::Key;
use serde_json::{Value, json};

use crate::plan::Plan;

/// Builds the controller reference to `owner`.
pub(crate) fn controller_ref(api_version: &str, kind: &str, owner: &Meta) -> Value {
    json!({
        "apiVersion": api_version,
        "kind": kind,
        "name": owner.name(),
        "uid": owner.uid.as_str(),
        "controller": true,
        "blockOwnerDeletion": true,
    })
}

/// The `metadata` of an update, which must repeat the fields that it leaves unchanged.
pub(crate) fn metadata_for_update(meta: &Meta) -> Value {
    json!({
        "name": meta.name(),
        "uid": meta.uid.as_str(),
        "resourceVersion": meta.revision.to_string(),
        "labels": meta.labels,
        "annotations": meta.annotations,
        "finalizers": meta.finalizers,
        "ownerReferences": meta.owners.iter().map(to_value).collect::<Vec<_>>(),
    })
}

pub(crate) fn to_value(owner: &OwnerRef) -> Value {
    let mut value = json!({
        "apiVersion": owner.api_version,
        "kind": owner.kind,
        "name": owner.name,
        "uid": owner.uid.as_str(),
    });
    if owner.is_controller {
        value["controller"] = true.into();
    }
    if owner.blocks_deletion {
        value["blockOwnerDeletion"] = true.into();
    }
    value
}

/// The result of claiming an object.
pub(crate) enum ClaimResult {
    Owned,
    /// The plan adds the controller reference.
    Adopted,
    NotOwned,
}

/// Adopts and releases objects for one owner, like Kubernetes' ControllerRefManager.
#[derive(Clone, Copy)]
pub(crate) struct ControllerRefManager<'a> {
    pub api_version: &'static str,
    pub kind: &'static str,
    pub meta: &'a Meta,
    pub selector: &'a Selector,
}

impl ControllerRefManager<'_> {
    /// Keeps, adopts, releases or ignores the object, depending on its labels and owner.
    pub(crate) fn claim(&self, plan: &mut Plan, object: &Meta) -> ClaimResult {
        self.claim_if(plan, object, self.selector.matches(&object.labels))
    }

    /// Like `claim`, but the caller decides whether the object matches.
    pub(crate) fn claim_if(&self, plan: &mut Plan, object: &Meta, matches: bool) -> ClaimResult {
        match object.controller() {
            Some(owner) if owner.uid == self.meta.uid => {
                if matches {
                    return ClaimResult::Owned;
                }
                if !self.meta.is_terminating() {
                    plan.patch_if_unchanged(
                        object,
                        owners_patch(object, |it| it.uid != self.meta.uid),
                    );
                    plan.explain(
                        &object.key,
                        "Released",
                        format!("its labels no longer match {}", self.meta.name()),
                    );
                }
                ClaimResult::NotOwned
            }
            Some(_) => ClaimResult::NotOwned,
            None if matches && !self.meta.is_terminating() && !object.is_terminating() => {
                let mut patch = owners_patch(object, |it| it.uid != self.meta.uid);
                let reference = controller_ref(self.api_version, self.kind, self.meta);
                if let Some(owners) = patch["metadata"]["ownerReferences"].as_array_mut() {
                    owners.push(reference);
                }
                plan.patch_if_unchanged(object, patch);
                ClaimResult::Adopted
            }
            None => ClaimResult::NotOwned,
        }
    }

    /// Returns the owned pods, including those that the plan adopts. Only pods that pass `include` are considered, and
    /// `is_match` is required in addition to the selector.
    pub(crate) fn claim_pods(
        &self,
        plan: &mut Plan,
        cache: &ClusterCache,
        include: impl Fn(&Pod) -> bool,
        is_match: impl Fn(&Meta) -> bool,
    ) -> Vec<Arc<Pod>> {
        let matches = |it: &Meta| self.selector.matches(&it.labels);
        let namespace = self.meta.namespace();
        let mut candidates: Vec<&Arc<Pod>> = cache.pods().selected(namespace, self.selector);
        let owned = cache.pods().owned_by(namespace, &self.meta.uid);
        candidates.extend(owned.filter(|it| !matches(&it.meta)));
        let mut pods = Vec::new();
        for pod in candidates.into_iter().filter(|it| include(it)) {
            let is_match = matches(&pod.meta) && is_match(&pod.meta);
            if !matches!(self.claim_if(plan, &pod.meta, is_match), ClaimResult::NotOwned) {
                pods.push(pod.clone());
            }
        }
        pods
    }

    /// Builds a controlled pod from the template.
    pub(crate) fn new_pod(&self, template: &PodTemplate, generate_name: &str, name: &str) -> Value {
        let template_json = template.to_value();
        let mut pod = json!({
            "apiVersion": "v1",
            "kind": "Pod",
            "metadata": {
                "name": name,
                "generateName": generate_name,
                "namespace": self.meta.namespace(),
                "labels": template.labels,
                "ownerReferences": [controller_ref(self.api_version, self.kind, self.meta)],
            },
            "spec": template_json["spec"],
        });
        for field in ["annotations", "finalizers"] {
            if !template_json["metadata"][field].is_null() {
                pod["metadata"][field] = template_json["metadata"][field].clone();
            }
        }
        pod
    }
}

/// Returns the key of the object's controller if it is in `owner_table`. For an orphan, returns the keys of all
/// potential adopters.
pub(crate) fn owner_keys<T: Projected>(
    object: &Meta,
    cache: &ClusterCache,
    owner_table: &Table<T>,
    selector: impl Fn(&T) -> &Selector,
) -> Vec<Key> {
    if owner_table.is_empty() {
        return Vec::new();
    }
    let Some(owner) = object.controller() else {
        let owners = owner_table.in_namespace(object.namespace());
        let adopters = owners.filter(|it| selector(it).matches(&object.labels));
        return adopters.map(|it| it.meta().key.clone()).collect();
    };
    let owner = cache.by_uid(&owner.uid).filter(|it| owner_table.get(&it.key).is_some());
    owner.map(|it| it.key.clone()).into_iter().collect()
}

/// Whether a pod change has no effect on replica counts, as when the pod is bound or gets an IP. A reconcile visits all
/// of the owner's pods, so reconciling on each such change would take quadratic time.
pub(crate) fn is_irrelevant_to_counts(change: &ObjectChange) -> bool {
    let (Some(Object::Pod(a)), Some(Object::Pod(b))) = (&change.before, &change.after) else {
        return false;
    };
    let state = |it: &Pod| (it.phase, it.meta.deleting, it.is_ready(), it.ready_since());
    state(a) == state(b)
        && (&a.meta.uid, &a.meta.labels, &a.meta.owners)
            == (&b.meta.uid, &b.meta.labels, &b.meta.owners)
}

/// Builds a patch that keeps only the matching owner references.
pub(crate) fn owners_patch(object: &Meta, keep: impl Fn(&OwnerRef) -> bool) -> Value {
    let kept: Vec<Value> = object.owners.iter().filter(|it| keep(it)).map(to_value).collect();
    json!({"metadata": {"ownerReferences": kept}})
}

/// The alphabet of Kubernetes' generated names, without vowels and easily confused characters.
const ALPHABET: &[u8] = b"bcdfghjklmnpqrstvwxz2456789";
const SUFFIX_LEN: usize = 5;
/// Maximum length of a name before the suffix (MaxGeneratedNameLength in apiserver).
pub(crate) const GENERATED_BASE_LEN_MAX: usize = 63 - SUFFIX_LEN;

/// Generates an unused name from `base` and a five-character suffix derived from `seed`. It is deterministic, so that a
/// plan can contain the name.
pub(crate) fn generated_name(base: &str, seed: &str, is_taken: impl Fn(&str) -> bool) -> String {
    let mut base = base;
    while base.len() > GENERATED_BASE_LEN_MAX {
        base = &base[..base.len() - 1]; // names are ASCII
    }
    (0_u32..)
        .map(|attempt| {
            let hash = json::fingerprint(format!("{seed}/{attempt}").as_bytes());
            format!("{base}{}", suffix_from_hash(hash))
        })
        .find(|it| !is_taken(it))
        .expect("a namespace cannot use up 27^5 names")
}

fn suffix_from_hash(mut hash: u64) -> String {
    let mut text = String::with_capacity(SUFFIX_LEN);
    for _ in 0..SUFFIX_LEN {
        text.push(char::from(ALPHABET[(hash % ALPHABET.len() as u64) as usize]));
        hash /= ALPHABET.len() as u64;
    }
    text
}

/// Encodes a number's decimal digits in the alphabet of generated names, as for `pod-template-hash`.
pub(crate) fn safe_encode(number: u32) -> String {
    let encode_digit = |digit: u8| char::from(ALPHABET[usize::from(digit) % ALPHABET.len()]);
    number.to_string().bytes().map(encode_digit).collect()
}

/// The key of another object in the same namespace.
pub(crate) fn key_in_namespace(sibling: &Key, group: &str, resource: &str, name: &str) -> Key {
    Key::new(group, resource, sibling.namespace(), name).expect("built from valid stored names")
}
