//! Builds the runtime driver's sandbox and container specs from a Pod.
//!
//! Upstream: kubelet kuberuntime (`generateContainerConfig`, `MilliCPUToShares`, `GetContainerOOMScoreAdjust`, security
//! context merging).

use std::collections::BTreeMap;
use std::path::{Component, Path, PathBuf};

use kactor_drivers::hollow::COMPLETES_ANNOTATION;
use kactor_drivers::spec::{
    Capabilities, CgroupLimits, ContainerId, ContainerSpec, DeviceNode, IpcMode, Mount,
    MountSource, NO_QUOTA, NetworkMode, PidMode, Propagation, QosCgroup, SandboxId, SandboxSpec,
    Seccomp, Security, SelinuxLabel, Stdin, Terminal,
};
use kactor_json::{Map, Value};
use kactor_model::QosClass;
use kactor_model::quantity::Quantity;
use kactor_model::renamed_annotations::COMPLETES;

use crate::environment::command_and_args;
use crate::huge_pages;
use crate::limits::{complete_limit, get_quantity, pod_memory_limit};
use crate::memory_policy::memory_request_bytes;
use crate::requests::{pod_requests, qos_class};
use crate::spec::{
    Container, Pod, SeLinuxOptions, SeccompProfile, SupplementalGroupsPolicy, VolumeList,
    VolumeMount,
};

/// The CFS period in microseconds (cfs_period_us); the Kubernetes default.
const CPU_PERIOD_US: u64 = 100_000;
const CPU_QUOTA_US_MIN: i64 = 1000;
const CPU_SHARES_MIN: u64 = 2;
const CPU_SHARES_MAX: u64 = 262_144;

/// Default sysctls in a pod's network namespace, which let unprivileged processes bind any port and ping (containerd's
/// `enable_unprivileged_ports` and `enable_unprivileged_icmp`).
const NETWORK_SYSCTLS: [(&str, &str); 2] =
    [("net.ipv4.ip_unprivileged_port_start", "0"), (PING_GROUP_RANGE, "0 2147483647")];
const PING_GROUP_RANGE: &str = "net.ipv4.ping_group_range";

/// A pod field whose value cannot be applied.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{field}: {problem}")]
pub struct ContainerSpecError {
    pub field: String,
    pub problem: String,
}

fn spec_error(field: impl Into<String>, problem: impl Into<String>) -> ContainerSpecError {
    ContainerSpecError { field: field.into(), problem: problem.into() }
}

/// Builds the pod's sandbox spec.
pub fn sandbox_spec(pod: &Pod, domain: &str) -> SandboxSpec {
    let spec = &pod.spec;
    let mut sandbox =
        SandboxSpec::new(&pod.metadata.uid, &pod.metadata.namespace, &pod.metadata.name);
    sandbox.hostname = hostname(pod, domain);
    if spec.host_network {
        sandbox.network = NetworkMode::Host;
    }
    sandbox.pid = match (spec.host_pid, spec.share_process_namespace) {
        (true, _) => PidMode::Host,
        (false, true) => PidMode::Pod,
        (false, false) => PidMode::Container,
    };
    if spec.host_ipc {
        sandbox.ipc = IpcMode::Host;
    }
    sandbox.qos = match qos_class(pod) {
        QosClass::Guaranteed => QosCgroup::Guaranteed,
        QosClass::Burstable => QosCgroup::Burstable,
        QosClass::BestEffort => QosCgroup::BestEffort,
    };
    sandbox.user_namespace = !spec.host_users;
    if !spec.host_network {
        // The ping group range includes GIDs that a user namespace does not map.
        let defaults =
            NETWORK_SYSCTLS.iter().filter(|(name, _)| spec.host_users || *name != PING_GROUP_RANGE);
        sandbox.sysctls.extend(defaults.map(|(name, value)| (name.to_string(), value.to_string())));
    }
    sandbox.resources = pod_cgroup_resources(pod);
    // The pod's own sysctls override the defaults.
    let requested = spec.security_context.sysctls.iter();
    sandbox.sysctls.extend(requested.map(|it| (sysctl_name(&it.name), it.value.clone())));
    sandbox
}

/// Returns the resources of the pod cgroup: the CPU shares that its containers divide, and the limits of the whole pod.
/// Those also bound what no container's limit covers: an ephemeral container, and the shared memory and memory volumes
/// that a container leaves behind.
pub fn pod_cgroup_resources(pod: &Pod) -> CgroupLimits {
    let overhead = |name: &str| get_quantity(&pod.spec.overhead, name).unwrap_or(Quantity::ZERO);
    let (cpu_limit, memory_limit) = (complete_limit(pod, "cpu"), pod_memory_limit(pod));
    CgroupLimits {
        cpu_shares: Some(cpu_shares(pod_requests(pod).cpu_milli)),
        cpu_quota_us: cpu_limit.map(|it| cpu_quota_us(it.plus(overhead("cpu")).milli_value())),
        cpu_period_us: Some(CPU_PERIOD_US),
        memory_limit_bytes: memory_limit.map(|it| it.saturating_add(overhead("memory").value())),
        ..CgroupLimits::default()
    }
}

/// Returns the resources for the cgroup of a running pod. What the node has decided is kept from `actual`.
pub fn resized_pod_resources(pod: &Pod, actual: &CgroupLimits) -> CgroupLimits {
    let desired = pod_cgroup_resources(pod);
    let cpu_quota_us = actual.cpu_quota_us.filter(|it| *it == NO_QUOTA).or(desired.cpu_quota_us);
    CgroupLimits { pids_max: actual.pids_max, cpu_quota_us, ..desired }
}

/// Normalizes a sysctl name. As in sysctl(8), the first separator decides: `net/ipv4/conf/eth0.1/forwarding` means
/// `net.ipv4.conf.eth0/1.forwarding`.
pub fn sysctl_name(name: &str) -> String {
    let swap_separator = |it: char| match it {
        '/' => '.',
        '.' => '/',
        other => other,
    };
    match name.find(['.', '/']) {
        Some(at) if name[at..].starts_with('/') => name.chars().map(swap_separator).collect(),
        _ => name.to_owned(),
    }
}

/// `spec.hostname`, else the pod's name, at most 63 bytes.
pub fn short_hostname(pod: &Pod) -> &str {
    let name = pod.spec.hostname.as_ref().unwrap_or(&pod.metadata.name);
    name.get(..63).unwrap_or(name).trim_end_matches(['-', '.'])
}

/// Returns the FQDN of a pod that has a subdomain.
pub fn pod_fqdn(pod: &Pod, domain: &str) -> Option<String> {
    let subdomain = pod.spec.subdomain.as_ref().filter(|it| !it.is_empty())?;
    let namespace = &pod.metadata.namespace;
    Some(format!("{}.{subdomain}.{namespace}.svc.{domain}", short_hostname(pod)))
}

/// Returns the hostname of the pod's UTS namespace.
pub fn hostname(pod: &Pod, domain: &str) -> String {
    if let Some(name) = pod.spec.hostname_override.as_ref().filter(|it| !it.is_empty()) {
        return name.clone();
    }
    let fqdn = pod_fqdn(pod, domain).filter(|_| pod.spec.set_hostname_as_fqdn);
    fqdn.unwrap_or_else(|| short_hostname(pod).to_owned())
}

/// Inputs that are resolved before a container is created.
#[derive(Debug, Clone)]
pub struct ContainerInputs<'a> {
    pub attempt: u32,
    pub consecutive_failures: u32,
    /// The value of `HOSTNAME`, which runtimes add. A container may override it, and `$(HOSTNAME)` does not expand to
    /// it.
    pub hostname: String,
    pub env: Vec<(String, String)>,
    /// Host directories of the pod's volumes, by volume name.
    pub volumes: &'a BTreeMap<String, PathBuf>,
    /// Host paths of the subPath bind mounts, by index in `volumeMounts`.
    pub sub_paths: &'a BTreeMap<usize, PathBuf>,
    /// Files that the agent wrote for this container (`/etc/hosts`, `/etc/resolv.conf`, the termination log), as pairs
    /// of host path and container path.
    pub files: Vec<(PathBuf, String)>,
    pub log_path: PathBuf,
    /// The directory of `Localhost` seccomp profiles.
    pub seccomp_dir: PathBuf,
    /// The node's memory capacity, for computing `oom_score_adj`.
    pub node_memory_bytes: u64,
}

/// Builds the spec for one attempt of a container.
pub fn container_spec(
    pod: &Pod,
    container: &Container,
    inputs: ContainerInputs<'_>,
) -> Result<ContainerSpec, ContainerSpecError> {
    let id = ContainerId {
        sandbox: SandboxId(pod.metadata.uid.clone()),
        name: container.name.clone(),
        attempt: inputs.attempt,
    };
    let mut spec = ContainerSpec::new(id, &container.image, &inputs.log_path);
    (spec.command, spec.args) = command_and_args(pod, container, &inputs.env)
        .map_err(|it| spec_error(format!("container {}", container.name), it.to_string()))?;
    spec.working_dir = container.working_dir.clone().filter(|it| !it.is_empty());
    spec.mounts = mounts(pod, container, &inputs)?;
    spec.devices = devices(pod, container, &inputs)?;
    spec.resources = container_cgroup_resources(pod, container, inputs.node_memory_bytes)?;
    // A container without its own limit inherits the pod-level limit.
    spec.huge_page_limits = huge_pages::limits(&pod.spec.resources);
    spec.huge_page_limits.extend(huge_pages::limits(&container.resources));
    spec.security = build_security(pod, container, &inputs.seccomp_dir);
    crate::apparmor::apply(pod, container, &mut spec)
        .map_err(|it| spec_error("securityContext.appArmorProfile", it.to_string()))?;
    spec.stdin = match (container.stdin, container.stdin_once) {
        (false, _) => Stdin::Closed,
        (true, false) => Stdin::Open,
        (true, true) => Stdin::Once,
    };
    spec.terminal = if container.tty { Terminal::Tty } else { Terminal::None };
    spec.annotations
        .insert(FAILURES_ANNOTATION.to_owned(), inputs.consecutive_failures.to_string());
    // `COMPLETES_ANNOTATION` tells the fake runtime of a hollow node that the container exits immediately.
    let is_init = pod.spec.init_containers.iter().any(|it| it.name == container.name);
    let is_annotated =
        COMPLETES.get(|it| pod.metadata.annotations.get(it)).is_some_and(|it| it == "true");
    if (is_init || is_annotated) && !container.is_sidecar() {
        spec.annotations.insert(COMPLETES_ANNOTATION.to_owned(), "true".to_owned());
    }
    spec.stop_signal = container.lifecycle.as_ref().and_then(|it| it.stop_signal.clone());
    spec.env = vec![("HOSTNAME".to_owned(), inputs.hostname)];
    spec.env.extend(inputs.env);
    Ok(spec)
}

fn mounts(
    pod: &Pod,
    container: &Container,
    inputs: &ContainerInputs<'_>,
) -> Result<Vec<Mount>, ContainerSpecError> {
    let mut mounts = Vec::new();
    for (index, it) in container.volume_mounts.iter().enumerate() {
        mounts.push(Mount {
            source: MountSource::Host(mount_source(it, index, inputs)?),
            target: normalize_path(&it.mount_path),
            read_only: it.read_only || is_read_only(pod, &it.name),
            propagation: match it.mount_propagation.as_deref() {
                Some("HostToContainer") => Propagation::HostToContainer,
                Some("Bidirectional") => Propagation::Bidirectional,
                _ => Propagation::Private,
            },
            no_exec: false,
            recursive_read_only: false, // Set later by `recursive_read_only::resolve`.
        });
    }
    for (file, target) in &inputs.files {
        let target = normalize_path(target);
        // As in the kubelet, a volume mounted at the same path overrides the agent's file.
        if !mounts.iter().any(|it: &Mount| it.target == target) {
            let source = MountSource::Host(file.clone());
            mounts.push(Mount {
                source,
                target,
                read_only: false,
                propagation: Propagation::Private,
                no_exec: false,
                recursive_read_only: false,
            });
        }
    }
    // Parents before children.
    mounts.sort_by(|a, b| a.target.cmp(&b.target));
    Ok(mounts)
}

/// Builds the device nodes for raw block volumes, which must be PVCs.
fn devices(
    pod: &Pod,
    container: &Container,
    inputs: &ContainerInputs<'_>,
) -> Result<Vec<DeviceNode>, ContainerSpecError> {
    let mut devices = Vec::new();
    for it in &container.volume_devices {
        let host_path = inputs.volumes.get(&it.name).filter(|_| is_pvc(pod, &it.name));
        let source = host_path.ok_or_else(|| {
            let reason = format!("the pod has no PVC volume named {:?}", it.name);
            spec_error(format!("volumeDevices[{}]", it.device_path), reason)
        })?;
        let access = if is_read_only(pod, &it.name) { "r" } else { "rwm" };
        let target = normalize_path(&it.device_path);
        devices.push(DeviceNode { source: source.clone(), target, access: access.to_owned() });
    }
    Ok(devices)
}

fn is_pvc(pod: &Pod, volume: &str) -> bool {
    let entry = pod.spec.volumes.find(volume);
    entry.is_some_and(|it| !it["persistentVolumeClaim"].is_null() || !it["ephemeral"].is_null())
}

/// Returns the host path for a mount: the volume, or its subPath bind mount. Never falls back to the entire volume if a
/// subPath is set.
fn mount_source(
    mount: &VolumeMount,
    index: usize,
    inputs: &ContainerInputs<'_>,
) -> Result<PathBuf, ContainerSpecError> {
    let field = || format!("volumeMounts[{}]", mount.mount_path);
    let dir = inputs.volumes.get(&mount.name);
    let dir =
        dir.ok_or_else(|| spec_error(field(), format!("the pod has no volume {:?}", mount.name)))?;
    let has_no_sub_path = mount.sub_path.is_empty() && mount.sub_path_expr.is_empty();
    match (has_no_sub_path, inputs.sub_paths.get(&index)) {
        (true, _) => Ok(dir.clone()),
        (false, Some(bind_mount)) => Ok(bind_mount.clone()),
        (false, None) => Err(spec_error(field(), "the subPath has not been prepared")),
    }
}

/// Whether the volume is read-only regardless of the mount: volumes populated from the API server (the volume plugins'
/// GetAttributes), image volumes, and read-only PVCs.
fn is_read_only(pod: &Pod, volume: &str) -> bool {
    let volumes = &pod.spec.volumes;
    volumes.names_of(VolumeList::PROJECTED_KINDS).any(|it| it == volume)
        || volumes.names_of(&["image"]).any(|it| it == volume)
        || volumes.find(volume).is_some_and(|it| it["persistentVolumeClaim"]["readOnly"] == true)
}

/// Normalizes a `mountPath` as runtimes do: absolute, without `.`, `..` or repeated slashes.
pub fn normalize_path(path: &str) -> String {
    let mut normalized = PathBuf::from("/");
    for component in Path::new(path).components() {
        match component {
            Component::Normal(name) => normalized.push(name),
            Component::ParentDir => drop(normalized.pop()),
            Component::CurDir | Component::RootDir | Component::Prefix(_) => {}
        }
    }
    normalized.to_string_lossy().into_owned()
}

/// Parses one entry of a container's requests or limits.
fn parse_quantity(
    container: &Container,
    map: &Map,
    name: &str,
) -> Result<Option<Quantity>, ContainerSpecError> {
    let Some(value) = map.get(name) else { return Ok(None) };
    let text = match value {
        Value::String(text) => text.to_string(),
        other => other.to_string(),
    };
    let field = || format!("container {} resources.{name}", container.name);
    text.parse().map(Some).map_err(|_| spec_error(field(), format!("invalid quantity {text:?}")))
}

fn container_cgroup_resources(
    pod: &Pod,
    container: &Container,
    node_memory_bytes: u64,
) -> Result<CgroupLimits, ContainerSpecError> {
    let (limits, requests) = (&container.resources.limits, &container.resources.requests);
    // A container without its own limit inherits the pod-level limit.
    let pod_limit = |name: &str| get_quantity(&pod.spec.resources.limits, name);
    let cpu_limit = parse_quantity(container, limits, "cpu")?.or_else(|| pod_limit("cpu"));
    let cpu_limit = cpu_limit.map(|it| it.milli_value());
    let container_memory_limit = parse_quantity(container, limits, "memory")?;
    let memory_limit = container_memory_limit.or_else(|| pod_limit("memory")).map(|it| it.value());
    let cpu_request =
        parse_quantity(container, requests, "cpu")?.map(|it| it.milli_value()).or(cpu_limit);
    let memory_request = parse_quantity(container, requests, "memory")?.or(container_memory_limit);
    let memory_request =
        memory_request.map_or(0, |it| it.value()).max(sidecar_memory_floor(pod, container));
    let memory_request = memory_request.saturating_add(remaining_memory_per_container(pod));
    Ok(CgroupLimits {
        cpu_shares: Some(cpu_shares(cpu_request.unwrap_or(0))),
        cpu_quota_us: cpu_limit.filter(|it| *it > 0).map(cpu_quota_us),
        cpu_period_us: Some(CPU_PERIOD_US),
        memory_limit_bytes: memory_limit.filter(|it| *it > 0),
        pids_max: None,
        oom_score_adj: Some(oom_score_adj(pod, memory_request, node_memory_bytes)),
        memory_controls: None, // Set by `MemoryPolicy::controls`.
    })
}

/// For a sidecar, returns the smallest memory request of the regular containers. It is the minimum used for the
/// sidecar's OOM score, so that the sidecar is not OOM-killed before all regular containers are.
fn sidecar_memory_floor(pod: &Pod, container: &Container) -> i64 {
    if !pod.spec.init_containers.iter().any(|it| it.is_sidecar() && it.name == container.name) {
        return 0;
    }
    let requests =
        pod.spec.containers.iter().map(|it| get_quantity(&it.resources.requests, "memory"));
    requests.map(|it| it.map_or(0, |it| it.value())).min().unwrap_or(0)
}

/// Returns each container's equal share of the pod-level memory request that exceeds the containers' own requests.
fn remaining_memory_per_container(pod: &Pod) -> i64 {
    let Some(pod_request) = get_quantity(&pod.spec.resources.requests, "memory") else { return 0 };
    let containers = || pod.spec.init_containers.iter().chain(&pod.spec.containers);
    let requests = containers().filter_map(|it| get_quantity(&it.resources.requests, "memory"));
    let remaining =
        requests.fold(pod_request.value(), |remaining, it| remaining.saturating_sub(it.value()));
    let n_containers = i64::try_from(containers().count()).unwrap_or(i64::MAX);
    remaining.max(0) / n_containers.max(1)
}

/// Returns how a running container must be resized, or `None` if `actual` already matches its spec.
pub fn resize_method(
    pod: &Pod,
    container: &Container,
    actual: &CgroupLimits,
) -> Option<ResizeMethod> {
    let desired = resized_resources(pod, container, actual).ok()?;
    let cpu = |it: &CgroupLimits| (it.cpu_shares, it.cpu_quota_us);
    let differs = |name: &str| match name {
        "cpu" => cpu(&desired) != cpu(actual),
        _ => {
            let request = || memory_request_bytes(container);
            desired.memory_limit_bytes != actual.memory_limit_bytes
                || actual.memory_controls.as_ref().is_some_and(|it| it.request_bytes != request())
        }
    };
    let requires_restart = |name: &str| {
        let mut policies = container.resize_policy.iter().filter(|it| it.resource_name == name);
        policies.any(|it| it.restart_policy == "RestartContainer")
    };
    let changed: Vec<&str> = ["cpu", "memory"].into_iter().filter(|&it| differs(it)).collect();
    match changed.iter().any(|&it| requires_restart(it)) {
        _ if changed.is_empty() => None,
        true => Some(ResizeMethod::ByRestart),
        false => Some(ResizeMethod::InPlace),
    }
}

/// Returns the resources to apply to a running container. Settings that cannot be resized are kept from `actual`.
pub fn resized_resources(
    pod: &Pod,
    container: &Container,
    actual: &CgroupLimits,
) -> Result<CgroupLimits, ContainerSpecError> {
    let desired = container_cgroup_resources(pod, container, 0)?;
    let CgroupLimits { pids_max, oom_score_adj, .. } = *actual;
    // A container with exclusive CPUs keeps running without a CFS quota.
    let cpu_quota_us = actual.cpu_quota_us.filter(|it| *it == NO_QUOTA).or(desired.cpu_quota_us);
    Ok(CgroupLimits { pids_max, oom_score_adj, cpu_quota_us, ..desired })
}

fn cpu_shares(milli: i64) -> u64 {
    (milli.max(0) as u64 * 1024 / 1000).clamp(CPU_SHARES_MIN, CPU_SHARES_MAX)
}

fn cpu_quota_us(milli: i64) -> i64 {
    (milli.saturating_mul(CPU_PERIOD_US as i64) / 1000).max(CPU_QUOTA_US_MIN)
}

/// The kubelet's qos.GetContainerOOMScoreAdjust: containers that request less of the node's memory are killed first.
fn oom_score_adj(pod: &Pod, memory_request: i64, node_memory_bytes: u64) -> i32 {
    /// The priority of `system-node-critical`; no other PriorityClass can be this high.
    const NODE_CRITICAL_PRIORITY: i32 = 2_000_001_000;
    match qos_class(pod) {
        _ if pod.spec.priority >= Some(NODE_CRITICAL_PRIORITY) => -997,
        QosClass::Guaranteed => -997,
        QosClass::BestEffort => 1000,
        QosClass::Burstable => {
            let node_memory = i64::try_from(node_memory_bytes).unwrap_or(i64::MAX).max(1);
            let request_permille = i128::from(memory_request) * 1000 / i128::from(node_memory);
            (1000 - request_permille).clamp(3, 999) as i32
        }
    }
}

fn build_security(pod: &Pod, container: &Container, seccomp_dir: &Path) -> Security {
    let (container_ctx, pod_ctx) = (&container.security_context, &pod.spec.security_context);
    let privileged = container_ctx.privileged.unwrap_or(false);
    let mut groups = pod_ctx.supplemental_groups.clone();
    groups.extend(pod_ctx.fs_group);
    Security {
        privileged,
        run_as_user: container_ctx.run_as_user.or(pod_ctx.run_as_user),
        run_as_group: container_ctx.run_as_group.or(pod_ctx.run_as_group),
        run_as_non_root: container_ctx.run_as_non_root.or(pod_ctx.run_as_non_root).unwrap_or(false),
        supplemental_groups: groups,
        without_image_groups: pod_ctx.supplemental_groups_policy
            == SupplementalGroupsPolicy::Strict,
        read_only_root: container_ctx.read_only_root_filesystem.unwrap_or(false),
        no_new_privileges: container_ctx.allow_privilege_escalation == Some(false) && !privileged,
        capabilities: Capabilities {
            add: container_ctx.capabilities.add.clone(),
            drop: container_ctx.capabilities.drop.clone(),
        },
        seccomp: seccomp(
            container_ctx.seccomp_profile.as_ref().or(pod_ctx.seccomp_profile.as_ref()),
            seccomp_dir,
        ),
        unmasked_proc: container_ctx.proc_mount.as_deref() == Some("Unmasked"),
        selinux: container_ctx
            .se_linux_options
            .as_ref()
            .or(pod_ctx.se_linux_options.as_ref())
            .map(selinux_label),
        without_apparmor: false, // Set by `apparmor::apply`.
    }
}

fn selinux_label(it: &SeLinuxOptions) -> SelinuxLabel {
    SelinuxLabel {
        user: it.user.clone(),
        role: it.role.clone(),
        kind: it.kind.clone(),
        level: it.level.clone(),
    }
}

fn seccomp(profile: Option<&SeccompProfile>, seccomp_dir: &Path) -> Seccomp {
    match profile.map(|it| (it.kind.as_str(), &it.localhost_profile)) {
        Some(("RuntimeDefault", _)) => Seccomp::RuntimeDefault,
        Some(("Localhost", Some(path))) => Seccomp::Localhost(seccomp_dir.join(path)),
        _ => Seccomp::Unconfined,
    }
}

/// How a running container is resized.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ResizeMethod {
    InPlace,
    /// Its `resizePolicy` requires a restart.
    ByRestart,
}

/// Container annotation: the number of consecutive failed attempts before this one.
pub const FAILURES_ANNOTATION: &str = "kactor.io/failures";

#[cfg(test)]
mod tests;
