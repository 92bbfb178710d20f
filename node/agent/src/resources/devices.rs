//! A pod's devices: allocated before the pod starts, and released after it has terminated.

use std::collections::BTreeSet;
use std::sync::Arc;

use kactor_devices::{
    AllocatedClaim, ContainerDeviceRequest, ContainerRunOptions, DevicePluginError, DraError,
    NodeDevices,
};
use kactor_drivers::spec::ContainerSpec;
use kactor_interfaces::ControlPlaneClient;
use kactor_json::Value;
use kactor_model::quantity;
use kactor_pod::action_outcome::ActionOutcome;
use kactor_pod::spec::{Container, Pod, PodResourceClaim};
use kactor_pod::termination::TerminationReason;
use kactor_protocol::node::ApiTarget;

use crate::api::{ApiCallError, get_namespaced, get_object};

const CDI_ANNOTATION_PREFIX: &str = "cdi.k8s.io/";
/// Stands for the extended resource claim, which has no name in the pod's spec. It is not a DNS label, so no other
/// claim has it. It is stored in `claims.json`.
pub(crate) const EXTENDED_CLAIM_NAME: &str = "<extended-resources>";

/// Why a pod's devices could not be prepared or released.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PodDeviceError {
    #[error(transparent)]
    Api(#[from] ApiCallError),
    #[error(transparent)]
    Plugin(#[from] DevicePluginError),
    #[error(transparent)]
    Dra(#[from] DraError),
    #[error("pod claim {pod_claim:?}: ResourceClaim not created yet")]
    ClaimNotCreated { pod_claim: String },
    #[error("fetch ResourceClaim {name}: not found")]
    ClaimNotFound { name: String },
    #[error("ResourceClaim {name} was not created for Pod {pod} (Pod is not owner)")]
    ClaimNotOwned { name: String, pod: String },
    #[error("pod {pod} ({pod_uid}) is not allowed to use ResourceClaim {name} ({uid})")]
    ClaimNotReserved { name: String, uid: String, pod: String, pod_uid: String },
    #[error("fetch ResourceClaim {name}: {source}")]
    FetchClaim { name: String, source: ApiCallError },
    #[error("prepare dynamic resources: {0}")]
    Prepare(#[source] Box<PodDeviceError>),
    #[error("unprepare dynamic resources: {0}")]
    Unprepare(#[source] DraError),
    #[error("the node has no record of the container's {resource} devices; delete the pod")]
    NotAllocated { resource: String },
    #[error("failed to release devices: {0}")]
    Release(#[source] std::io::Error),
}

/// The dependencies for allocating and releasing devices.
#[derive(Clone)]
pub(crate) struct DeviceContext {
    pub control_plane: Arc<dyn ControlPlaneClient>,
    /// `None` with simulated pods.
    pub devices: Option<Arc<NodeDevices>>,
}

/// Allocates the pod's device plugin resources. On failure, the pod is rejected or retried.
pub(crate) async fn allocate(ctx: &DeviceContext, pod: &Pod) -> Result<(), ActionOutcome> {
    let Some(devices) = &ctx.devices else { return Ok(()) };
    let allocated = devices.device_plugins.allocate(&pod.metadata.uid, &device_requests(pod)).await;
    allocated.map_err(|error| match error {
        DevicePluginError::Checkpoint(error) => ActionOutcome::SetupFailed {
            message: format!("failed to save the device allocations: {error}"),
        },
        error => ActionOutcome::Rejected {
            reason: TerminationReason {
                reason: "UnexpectedAdmissionError".to_owned(),
                message: format!(
                    "Pod was rejected: Allocate failed due to {error}, which is unexpected"
                ),
            },
        },
    })
}

fn device_requests(pod: &Pod) -> Vec<ContainerDeviceRequest> {
    let device_request = |container: &Container, is_reusable: bool| {
        // A device plugin that once registered the same resource must not also be asked for it.
        let from_claim = pod.extended_resource_requests(&container.name);
        let is_from_claim = |name: &str| from_claim.iter().any(|it| it.resource_name == name);
        let limits = container.resources.limits.iter();
        let limits = limits.filter(|it| it.0.contains('/') && !is_from_claim(it.0));
        let device_counts = limits.filter_map(|(name, amount)| {
            let amount = quantity::from_json(amount).ok()?.value();
            Some((name.to_string(), usize::try_from(amount).ok()?))
        });
        ContainerDeviceRequest {
            container: container.name.clone(),
            is_reusable,
            resources: device_counts.collect(),
        }
    };
    let init_requests =
        pod.spec.init_containers.iter().map(|it| device_request(it, !it.is_sidecar()));
    init_requests.chain(pod.spec.containers.iter().map(|it| device_request(it, false))).collect()
}

/// Prepares the pod's ResourceClaims, which must be allocated and reserved for it.
pub(crate) async fn prepare(ctx: &DeviceContext, pod: &Pod) -> Result<(), PodDeviceError> {
    let Some(devices) = &ctx.devices else { return Ok(()) };
    if !pod.has_resource_claims() {
        return Ok(());
    }
    let prepared = match resource_claims(ctx, pod).await {
        Ok(claims) => {
            devices.claims.prepare(&pod.metadata.uid, &claims).await.map_err(PodDeviceError::Dra)
        }
        Err(error) => Err(error),
    };
    prepared.map_err(|error| PodDeviceError::Prepare(Box::new(error)))
}

async fn resource_claims(
    ctx: &DeviceContext,
    pod: &Pod,
) -> Result<Vec<AllocatedClaim>, PodDeviceError> {
    let resource_claims = &pod.spec.resource_claims;
    // The pod's status has the names of the claims generated from templates.
    let pod_object = match resource_claims.iter().any(|it| it.resource_claim_name.is_none()) {
        true => get_namespaced(ctx.control_plane.as_ref(), pod, "pods", &pod.metadata.name)
            .await?
            .unwrap_or_default(),
        false => Value::Null,
    };
    let mut named_claims = Vec::new();
    for it in resource_claims {
        let name = claim_name(it, &pod_object)
            .ok_or_else(|| PodDeviceError::ClaimNotCreated { pod_claim: it.name.clone() })?;
        named_claims.push((it.clone(), name));
    }
    if let Some(it) = &pod.extended_resource_claim {
        // Like a claim from a template, it must be owned by the pod.
        let pod_claim = PodResourceClaim {
            name: EXTENDED_CLAIM_NAME.to_owned(),
            resource_claim_name: None,
            resource_claim_template_name: None,
        };
        named_claims.push((pod_claim, it.resource_claim_name.clone()));
    }
    let mut claims = Vec::new();
    for (pod_claim, name) in named_claims {
        let target = ApiTarget {
            group: "resource.k8s.io".to_owned(),
            version: "v1".to_owned(),
            resource: "resourceclaims".to_owned(),
            subresource: None,
            namespace: Some(pod.metadata.namespace.clone()),
            name: Some(name.clone()),
        };
        let claim = get_object(ctx.control_plane.as_ref(), target).await;
        let claim =
            claim.map_err(|source| PodDeviceError::FetchClaim { name: name.clone(), source })?;
        let claim = claim.ok_or(PodDeviceError::ClaimNotFound { name })?;
        claims.push(check_claim(pod, &pod_claim, &claim)?);
    }
    Ok(claims)
}

fn claim_name(claim: &PodResourceClaim, pod: &Value) -> Option<String> {
    if claim.resource_claim_name.is_some() {
        return claim.resource_claim_name.clone();
    }
    let mut statuses = pod["status"]["resourceClaimStatuses"].as_array().into_iter().flatten();
    let status = statuses.find(|it| it["name"] == claim.name.as_str())?;
    status["resourceClaimName"].as_str().map(str::to_owned)
}

/// Checks that the pod may use the claim, and converts it.
fn check_claim(
    pod: &Pod,
    pod_claim: &PodResourceClaim,
    claim: &Value,
) -> Result<AllocatedClaim, PodDeviceError> {
    let to_string = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let (meta, status) = (&claim["metadata"], &claim["status"]);
    let (name, uid, pod_meta) = (to_string(&meta["name"]), to_string(&meta["uid"]), &pod.metadata);
    let contains_pod = |list: &Value| {
        let mut list = list.as_array().into_iter().flatten();
        list.any(|it| it["uid"] == pod_meta.uid.as_str())
    };
    if pod_claim.resource_claim_name.is_none() && !contains_pod(&meta["ownerReferences"]) {
        return Err(PodDeviceError::ClaimNotOwned { name, pod: pod_meta.name.clone() });
    }
    if !contains_pod(&status["reservedFor"]) {
        let (pod, pod_uid) = (pod_meta.name.clone(), pod_meta.uid.clone());
        return Err(PodDeviceError::ClaimNotReserved { name, uid, pod, pod_uid });
    }
    let results = &status["allocation"]["devices"]["results"];
    let drivers: BTreeSet<String> =
        results.as_array().into_iter().flatten().map(|it| to_string(&it["driver"])).collect();
    let (pod_claim_name, namespace) = (pod_claim.name.clone(), pod_meta.namespace.clone());
    Ok(AllocatedClaim { pod_claim_name, namespace, name, uid, drivers })
}

/// Adds the container's devices to its spec.
pub(crate) async fn add_container_devices(
    ctx: &DeviceContext,
    pod: &Pod,
    container: &Container,
    spec: &mut ContainerSpec,
) -> Result<(), PodDeviceError> {
    let Some(devices) = &ctx.devices else { return Ok(()) };
    let uid = &pod.metadata.uid;
    // `devices.json` may have been lost while the pod was running.
    let request = device_requests(pod).into_iter().find(|it| it.container == container.name);
    if let Some(resource) =
        request.and_then(|it| devices.device_plugins.unallocated_resource(uid, &it))
    {
        return Err(PodDeviceError::NotAllocated { resource });
    }
    let mut options = devices.device_plugins.run_options(uid, &container.name).await?;
    for it in &container.resources.claims {
        let cdi_devices = devices.claims.cdi_devices(uid, &it.name, &it.request)?;
        options.merge(ContainerRunOptions { cdi_devices, ..ContainerRunOptions::default() });
    }
    for it in pod.extended_resource_requests(&container.name) {
        let cdi_devices = devices.claims.cdi_devices(uid, EXTENDED_CLAIM_NAME, &it.request_name)?;
        options.merge(ContainerRunOptions { cdi_devices, ..ContainerRunOptions::default() });
    }
    merge_run_options(spec, options);
    Ok(())
}

/// The pod's own settings take precedence over those of plugins.
fn merge_run_options(spec: &mut ContainerSpec, options: ContainerRunOptions) {
    let env = options.env.into_iter().chain(std::mem::take(&mut spec.env));
    spec.env = env.collect();
    for mount in options.mounts {
        if !spec.mounts.iter().any(|existing| existing.target == mount.target) {
            spec.mounts.push(mount);
        }
    }
    // Parents before children.
    spec.mounts.sort_by(|a, b| a.target.cmp(&b.target));
    // The spec may already have devices for raw block volumes.
    spec.devices.extend(options.devices);
    spec.cdi_devices = options.cdi_devices;
    for (name, value) in options.annotations {
        // Plugins from before the field `cdi_devices` name their devices here. Of the runtimes, only containerd reads
        // that itself, and it ignores a device that is named twice.
        if name.starts_with(CDI_ANNOTATION_PREFIX) {
            for device in value.split(',') {
                if !spec.cdi_devices.iter().any(|it| it == device) {
                    spec.cdi_devices.push(device.to_owned());
                }
            }
        }
        spec.annotations.entry(name).or_insert(value);
    }
}

/// Releases all of the pod's devices. Idempotent.
pub(crate) async fn release(ctx: &DeviceContext, uid: &str) -> Result<(), PodDeviceError> {
    let Some(devices) = &ctx.devices else { return Ok(()) };
    devices.device_plugins.release(uid).await.map_err(PodDeviceError::Release)?;
    let claims = devices.claims.release(uid).await;
    claims.map_err(PodDeviceError::Unprepare)
}

#[cfg(test)]
mod tests {
    use kactor_drivers::spec::{ContainerId, SandboxId};
    use kactor_json::json;

    use super::*;

    fn pod(spec: &str) -> Pod {
        let meta = r#"{"name":"p","namespace":"d","uid":"u"}"#;
        kactor_pod::spec::parse(format!(r#"{{"metadata":{meta},"spec":{{{spec}}}}}"#).as_bytes())
            .unwrap()
    }

    #[test]
    fn requests_devices_in_container_start_order() {
        let container = |name: &str, extra_fields: &str| {
            format!(
                r#"{{"name":"{name}","resources":{{"limits":{{"cpu":"1","x.y/gpu":"2"}}}}{extra_fields}}}"#
            )
        };
        let sidecar = container("s", r#","restartPolicy":"Always""#);
        let spec = format!(
            r#""initContainers":[{},{sidecar}],"containers":[{}]"#,
            container("i", ""),
            container("a", "")
        );
        let requests = device_requests(&pod(&spec));
        let order: Vec<(&str, bool)> =
            requests.iter().map(|it| (it.container.as_str(), it.is_reusable)).collect();
        assert_eq!(order, [("i", true), ("s", false), ("a", false)]);
        assert_eq!(requests[0].resources, [("x.y/gpu".to_owned(), 2)].into());
    }

    #[test]
    fn device_plugin_is_not_asked_for_a_resource_from_a_claim() {
        let container =
            |name: &str| json!({"name": name, "resources": {"limits": {"x.y/gpu": "1"}}});
        let mapping = json!({"containerName": "a", "resourceName": "x.y/gpu", "requestName": "r"});
        let pod = json!({"metadata": {}, "spec": {"containers": [container("a"), container("b")]},
            "status": {"phase": "Pending", "extendedResourceClaimStatus":
                {"resourceClaimName": "c", "requestMappings": [mapping]}}});
        let pod = kactor_pod::spec::parse(pod.to_string().as_bytes()).unwrap();
        assert!(pod.has_resource_claims());
        let counts: Vec<usize> =
            device_requests(&pod).iter().map(|it| it.resources.len()).collect();
        assert_eq!(counts, [0, 1]);
    }

    #[test]
    fn uses_claim_only_if_reserved_and_owned() {
        let pod = pod(r#""containers":[],"resourceClaims":[{"name":"g","resourceClaimName":"c"},
            {"name":"t","resourceClaimTemplateName":"t"}]"#);
        let [named, generated] = &pod.spec.resource_claims[..] else { panic!("two claims") };
        let status = json!({"status": {"resourceClaimStatuses": [{"name": "t", "resourceClaimName": "p-t"}]}});
        assert_eq!(claim_name(named, &Value::Null).as_deref(), Some("c"));
        assert_eq!(claim_name(generated, &status).as_deref(), Some("p-t"));
        assert_eq!(claim_name(generated, &Value::Null), None);
        let claim = |owner: &str, user: &str| {
            json!({"metadata": {"name": "c", "uid": "cu", "ownerReferences": [{"uid": owner}]},
                "status": {"reservedFor": [{"uid": user}],
                    "allocation": {"devices": {"results": [{"driver": "x.y"}, {"driver": "x.y"}]}}}})
        };
        let expected = AllocatedClaim {
            pod_claim_name: "g".to_owned(),
            namespace: "d".to_owned(),
            name: "c".to_owned(),
            uid: "cu".to_owned(),
            drivers: ["x.y".to_owned()].into(),
        };
        assert_eq!(check_claim(&pod, named, &claim("other", "u")).unwrap(), expected);
        for (pod_claim, claim, error) in [
            (named, claim("u", "other"), "pod p (u) is not allowed to use ResourceClaim c (cu)"),
            (generated, claim("other", "u"), "Pod is not owner"),
        ] {
            let message = check_claim(&pod, pod_claim, &claim).unwrap_err().to_string();
            assert!(message.contains(error), "{message}");
        }
    }

    #[test]
    fn only_the_annotations_of_plugins_name_cdi_devices() {
        let id =
            ContainerId { sandbox: SandboxId("u".to_owned()), name: "a".to_owned(), attempt: 0 };
        let mut spec = ContainerSpec::new(id, "i", "/log");
        spec.annotations.insert("cdi.k8s.io/pod".to_owned(), "x.y/gpu=9".to_owned());
        let annotations = [("cdi.k8s.io/plugin_a", "x.y/gpu=0,x.y/gpu=1"), ("other", "x.y/gpu=2")];
        let options = ContainerRunOptions {
            annotations: annotations.map(|(key, it)| (key.to_owned(), it.to_owned())).into(),
            cdi_devices: vec!["x.y/gpu=0".to_owned()],
            ..ContainerRunOptions::default()
        };
        merge_run_options(&mut spec, options);
        assert_eq!(spec.cdi_devices, ["x.y/gpu=0", "x.y/gpu=1"]);
    }

    #[test]
    fn pod_settings_override_plugin_settings() {
        let id =
            ContainerId { sandbox: SandboxId("u".to_owned()), name: "a".to_owned(), attempt: 0 };
        let mut spec = ContainerSpec::new(id, "i", "/log");
        spec.env = vec![("GPU".to_owned(), "from-pod".to_owned())];
        let options = ContainerRunOptions {
            env: [("GPU".to_owned(), "0".to_owned())].into(),
            cdi_devices: vec!["x.y/gpu=0".to_owned()],
            ..ContainerRunOptions::default()
        };
        merge_run_options(&mut spec, options);
        let values: Vec<&str> = spec.env.iter().map(|it| it.1.as_str()).collect();
        assert_eq!(
            values,
            ["0", "from-pod"],
            "the pod's variable must come last so that it takes precedence"
        );
        assert_eq!(spec.cdi_devices, ["x.y/gpu=0"]);
    }
}
