//! ResourceClaim controller: generates claims from templates for pods, and deallocates claims that are no longer used.
//!
//! Follows Kubernetes' pkg/controller/resourceclaim. The scheduler allocates and reserves claims.
//!
//! A `DeviceClaim` is an entry of a pod's `spec.resourceClaims`, and its `alias` is the entry's `name`.

use kactor_cache::devices::{CLAIM_FINALIZER, DeviceClaim, POD_CLAIM_NAME};
use kactor_cache::watches::{self, Watches};
use kactor_cache::{ClusterCache, Meta, Object, ObjectChange, Pod, ResourceClaim, Uid, json};
use kactor_protocol::store::Key;
use serde_json::{Value, json};

use crate::controller::{Controller, NoState, ReconcileContext};
use crate::finalizers;
use crate::owner::{self, controller_ref, generated_name};
use crate::plan::{EventSeverity, ObjectEvent, Plan};

const GROUP: &str = "resource.k8s.io";
const CLAIMS: &str = "resourceclaims";

pub struct ResourceClaimController;

impl Controller for ResourceClaimController {
    const NAME: &'static str = "resource-claim-controller";
    const WATCHES: Watches = Watches::Only(&[
        watches::PODS,
        watches::RESOURCE_CLAIMS,
        watches::RESOURCE_CLAIM_TEMPLATES,
    ]);
    type KeyState = NoState;

    fn affected_keys(&self, change: &ObjectChange, cache: &ClusterCache) -> Vec<Key> {
        let mut keys = Vec::new();
        for state in change.states() {
            match state {
                Object::Pod(pod) if has_claims(pod, cache) => {
                    keys.push(pod.meta.key.clone());
                    // The pod may no longer need its claims.
                    let (claims, uid) = (cache.resource_claims(), &pod.meta.uid);
                    let reserved = claims.referring_to(pod.meta.namespace(), uid.as_str());
                    let generated = claims.owned_by(pod.meta.namespace(), uid);
                    keys.extend(reserved.chain(generated).map(|it| it.meta.key.clone()));
                }
                Object::ResourceClaim(claim) => {
                    keys.push(claim.meta.key.clone());
                    let pod = claim.meta.controller().filter(|it| it.kind == "Pod");
                    keys.extend(
                        pod.map(|it| owner::key_in_namespace(&change.key, "", "pods", &it.name)),
                    );
                }
                Object::ResourceClaimTemplate(template) => {
                    let pods =
                        cache.pods().referring_to(template.meta.namespace(), template.meta.name());
                    let uses_template =
                        |it: &DeviceClaim| it.template.as_deref() == Some(template.meta.name());
                    let waiting = pods.filter(|it| it.spec.device_claims.iter().any(uses_template));
                    keys.extend(waiting.map(|it| it.meta.key.clone()));
                }
                _ => {}
            }
        }
        keys.sort();
        keys.dedup();
        keys
    }

    fn reconcile(&self, ctx: &ReconcileContext<'_>, _: &mut NoState) -> Plan {
        let mut plan = Plan::new();
        if let Some(pod) = ctx.cache.pods().get(ctx.key) {
            generate_claims(ctx, pod, &mut plan);
        } else if let Some(claim) = ctx.cache.resource_claims().get(ctx.key) {
            release_claim(ctx, claim, &mut plan);
        }
        plan
    }
}

/// Whether the pod uses claims, including the one that the scheduler creates for extended resources.
pub(crate) fn has_claims(pod: &Pod, cache: &ClusterCache) -> bool {
    let (claims, namespace, uid) = (cache.resource_claims(), pod.meta.namespace(), &pod.meta.uid);
    let is_named_by_claim = || {
        let reserved = claims.referring_to(namespace, uid.as_str());
        reserved.chain(claims.owned_by(namespace, uid)).next().is_some()
    };
    !pod.spec.device_claims.is_empty() || (!claims.is_empty() && is_named_by_claim())
}

/// Whether the pod is not running and never will.
fn is_done(pod: &Pod) -> bool {
    pod.is_terminal() || (pod.meta.is_terminating() && pod.node.is_none())
}

/// Generates the claims for a pod's templates, and records their names in the pod's status.
fn generate_claims(ctx: &ReconcileContext<'_>, pod: &Pod, plan: &mut Plan) {
    if pod.meta.is_terminating() || is_done(pod) {
        return;
    }
    let mut generated = Vec::new();
    for entry in pod.spec.device_claims.iter().filter(|it| it.template.is_some()) {
        let claims = ctx.cache.resource_claims();
        let mut claims = claims.owned_by(pod.meta.namespace(), &pod.meta.uid);
        let existing = claims.find(|it| {
            it.meta.is_controlled_by(&pod.meta.uid)
                && it.meta.annotation(POD_CLAIM_NAME) == Some(entry.alias.as_str())
        });
        match existing {
            Some(it) => {
                generated.push(json!({"name": entry.alias, "resourceClaimName": it.meta.name()}))
            }
            None if plan.is_full() => break,
            None => generate_claim(ctx, pod, entry, plan),
        }
    }
    // Wait until the claims that this plan creates exist. Their creation requeues the pod.
    if !generated.is_empty()
        && generated != pod.resource_claim_statuses()
        && plan.requests.is_empty()
    {
        plan.patch_status_if_unchanged(&pod.meta, json!({"resourceClaimStatuses": generated}));
    }
}

fn generate_claim(ctx: &ReconcileContext<'_>, pod: &Pod, entry: &DeviceClaim, plan: &mut Plan) {
    const REASON: &str = "FailedResourceClaimCreation";
    let (alias, name) = (&entry.alias, entry.template.as_deref().unwrap_or_default());
    let templates = ctx.cache.resource_claim_templates();
    let template = Key::new(GROUP, "resourceclaimtemplates", pod.meta.namespace(), name);
    let Some(template) = template.ok().and_then(|it| templates.get(&it)) else {
        let message =
            format!("PodResourceClaim {alias}: resource claim template {name:?} not found");
        plan.record_event(&pod.meta.key, EventSeverity::Warning, REASON, message);
        return;
    };
    let base = format!("{}-{alias}-", pod.name());
    let seed = format!("{}/{alias}", pod.meta.uid.as_str());
    let key = |name: &str| owner::key_in_namespace(&pod.meta.key, GROUP, CLAIMS, name);
    let is_taken = |name: &str| ctx.cache.resource_claims().get(&key(name)).is_some();
    let name = generated_name(&base, &seed, is_taken);
    let on_failure = ObjectEvent::new(
        &pod.meta.key,
        EventSeverity::Warning,
        REASON,
        format!("PodResourceClaim {alias}"),
    );
    let claim = new_claim(&pod.meta, (name.as_str(), base.as_str()), alias, &template.body);
    plan.create(key(&name), claim).on_failure(on_failure);
}

fn new_claim(pod: &Meta, (name, base): (&str, &str), alias: &str, template: &Value) -> Value {
    let mut metadata = json!({
        "name": name,
        "generateName": base,
        "namespace": pod.namespace(),
        "annotations": json::text_map(template, "/metadata/annotations"),
        "ownerReferences": [controller_ref("v1", "Pod", pod)],
    });
    metadata["annotations"][POD_CLAIM_NAME] = alias.into();
    if template["metadata"]["labels"].is_object() {
        metadata["labels"] = template["metadata"]["labels"].clone();
    }
    json!({
        "apiVersion": "resource.k8s.io/v1",
        "kind": "ResourceClaim",
        "metadata": metadata,
        "spec": template["spec"],
    })
}

/// Removes the reservations of finished pods, and deallocates the claim once it has none.
fn release_claim(ctx: &ReconcileContext<'_>, claim: &ResourceClaim, plan: &mut Plan) {
    let pod = |uid: &str| {
        let key = &ctx.cache.by_uid(&Uid::from(uid))?.key;
        ctx.cache.pods().get(key).filter(|it| !is_done(it))
    };
    let is_still_needed = |it: &&Value| {
        let is_pod =
            json::text(it, "/apiGroup").is_empty() && json::text(it, "/resource") == "pods";
        !is_pod || pod(json::text(it, "/uid")).is_some()
    };
    let consumers: Vec<&Value> = claim.reserved.iter().filter(is_still_needed).collect();
    if consumers.is_empty() && claim.is_allocated() {
        // A new allocation always has a reservation, because both are set in one write.
        let status = json!({"allocation": null, "reservedFor": null, "devices": null});
        plan.patch_status_if_unchanged(&claim.meta, status);
        return;
    }
    if consumers.len() < claim.reserved.len() {
        plan.patch_status_if_unchanged(&claim.meta, json!({ "reservedFor": consumers }));
        return;
    }
    if !consumers.is_empty() {
        return;
    }
    let owner = claim.meta.controller().filter(|it| it.kind == "Pod");
    if owner.is_some_and(|it| pod(it.uid.as_str()).is_none()) && !claim.meta.is_terminating() {
        plan.delete(&claim.meta);
    } else if claim.meta.is_terminating() && claim.meta.has_finalizer(CLAIM_FINALIZER) {
        finalizers::remove(plan, &claim.meta, CLAIM_FINALIZER);
    }
}

// Test clusters use the text format of `kactor_cache::fixture`; `<- subject` marks the object to reconcile.
#[cfg(test)]
mod tests {
    use kactor_cache::fixture::key_of;

    use super::*;
    use crate::testing::{FakeCluster, plan};

    const POD: &str =
        r#"pod/p .spec.resourceClaims=[{"name":"gpu","resourceClaimTemplateName":"t"}]"#;
    const RESERVED_CLAIM: &str = r#"claim/c finalizer=resource.kubernetes.io/delete-protection .status={"allocation":{},"reservedFor":[{"resource":"pods","name":"p","uid":"uid-pod-p"},{"resource":"pods","name":"q","uid":"uid-pod-q"}]} <- subject"#;

    #[test]
    fn generates_claims_and_records_them_in_pod_status() {
        let mut fake = FakeCluster::new(&format!(
            r#"claimtemplate/t .spec={{"metadata":{{"labels":{{"a":"b"}}}},"spec":{{"devices":{{}}}}}}
{POD}"#
        ));
        fake.settle(&ResourceClaimController);
        let statuses = fake.field("pods", "/status/resourceClaimStatuses").remove(0).1;
        let name = statuses[0]["resourceClaimName"].as_str().unwrap().to_owned();
        assert!(name.starts_with("p-gpu-") && statuses[0]["name"] == "gpu", "{statuses}");
        let claim = fake.fixture.body(&key_of(&format!("claim/{name}"))).unwrap();
        assert_eq!(claim["metadata"]["annotations"][POD_CLAIM_NAME], "gpu");
        assert_eq!(claim["metadata"]["ownerReferences"][0]["uid"], "uid-pod-p");
        assert_eq!(
            (&claim["metadata"]["labels"]["a"], &claim["spec"]),
            (&json!("b"), &json!({"devices": {}}))
        );
        // The claim is deleted when its pod has terminated.
        fake.set_field(&key_of("pod/p"), "/status/phase", "Succeeded".into());
        fake.settle(&ResourceClaimController);
        assert!(fake.field(CLAIMS, "/spec").is_empty());
    }

    #[test]
    fn finished_pod_requeues_its_extended_resource_claim() {
        let mut fake = FakeCluster::new(RESERVED_CLAIM);
        let change = fake.fixture.apply_line(
            r#"pod/p node=n .status={"phase":"Succeeded","extendedResourceClaimStatus":{"resourceClaimName":"c"}}"#,
        );
        let keys =
            crate::testing::affected_keys(&ResourceClaimController, &change, fake.fixture.cache());
        assert!(keys.contains(&key_of("claim/c")), "{keys:?}");
    }

    #[test]
    fn reports_missing_template() {
        let planned = plan(&ResourceClaimController, &format!("{POD} <- subject"), 9).to_string();
        assert_eq!(
            planned,
            "warning pod/p FailedResourceClaimCreation: PodResourceClaim gpu: resource claim template \"t\" not found\n"
        );
    }

    #[test]
    fn deallocates_after_last_pod() {
        for (pods, expected) in [
            ("pod/p node=n\npod/q node=n", ""),
            (
                "pod/p node=n\npod/q node=n phase=Failed",
                "status claim/c {\"reservedFor\":[{\"name\":\"p\",\"resource\":\"pods\",\"uid\":\"uid-pod-p\"}]}\n",
            ),
            (
                "pod/p deleting=5",
                "status claim/c {\"allocation\":null,\"devices\":null,\"reservedFor\":null}\n",
            ),
        ] {
            assert_eq!(
                plan(&ResourceClaimController, &format!("{RESERVED_CLAIM}\n{pods}"), 9).to_string(),
                expected,
                "{pods}"
            );
        }
        let mut fake = FakeCluster::new(RESERVED_CLAIM);
        let uid = fake.fixture.cache().meta(&key_of("claim/c")).unwrap().uid.clone();
        fake.delete(&key_of("claim/c"), &uid);
        fake.settle(&ResourceClaimController);
        assert!(fake.fixture.body(&key_of("claim/c")).is_none(), "{:?}", fake.log);
    }
}
