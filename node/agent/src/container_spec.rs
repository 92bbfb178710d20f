//! From a Pod to what the driver is asked for: sandbox and container specs. Pure.
//!
//! Upstream: kubelet kuberuntime (`generateContainerConfig`, `MilliCPUToShares`, `GetContainerOOMScoreAdjust`,
//! security context merging).

use std::collections::BTreeMap;
use std::path::{Component, Path, PathBuf};

use kactor_drivers::hollow::COMPLETES;
use kactor_drivers::spec::{
    Capabilities, ContainerId, ContainerSpec, DeviceNode, IpcMode, Mount, MountSource, NO_QUOTA,
    NetworkMode, PidMode, Propagation, QosClass, Resources, SandboxId, SandboxSpec, Seccomp,
    Security, SelinuxLabel, Stdin, Terminal,
};
use kactor_objects::quantity::Quantity;
use serde_json::Value;

use crate::admission::taken;
use crate::environment::expand;
use crate::huge_pages;
use crate::limits::own;
use crate::machine::Resize;
use crate::observe::FAILURES;
use crate::spec::{
    Container, Pod, SeLinuxOptions, SeccompProfile, SupplementalGroupsPolicy, VolumeMount,
};
use crate::status::qos_class;

/// Microseconds of one CPU period (cfs_period_us), Kubernetes' default.
const CPU_PERIOD_US: u64 = 100_000;
const CPU_QUOTA_US_MIN: i64 = 1000;
const CPU_SHARES_MIN: u64 = 2;
const CPU_SHARES_MAX: u64 = 262_144;

/// What a pod's own network lets programs without rights do: listen on every port and ping (containerd
/// `enable_unprivileged_ports` and `enable_unprivileged_icmp`).
const NETWORK_SYSCTLS: [(&str, &str); 2] =
    [("net.ipv4.ip_unprivileged_port_start", "0"), (PING, "0 2147483647")];
const PING: &str = "net.ipv4.ping_group_range";

/// A field whose value cannot be carried out.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{field}: {problem}")]
pub struct SpecError {
    pub field: String,
    pub problem: String,
}

fn wrong(field: impl Into<String>, problem: impl Into<String>) -> SpecError {
    SpecError { field: field.into(), problem: problem.into() }
}

/// The pod's frame.
pub fn sandbox_spec(pod: &Pod, domain: &str) -> SandboxSpec {
    let spec = &pod.spec;
    let mut out = SandboxSpec::new(&pod.metadata.uid, &pod.metadata.namespace, &pod.metadata.name);
    out.hostname = hostname(pod, domain);
    if spec.host_network {
        out.network = NetworkMode::Host;
    }
    out.pid = match (spec.host_pid, spec.share_process_namespace) {
        (true, _) => PidMode::Host,
        (false, true) => PidMode::Pod,
        (false, false) => PidMode::Container,
    };
    if spec.host_ipc {
        out.ipc = IpcMode::Host;
    }
    out.qos = match qos_class(pod) {
        "Guaranteed" => QosClass::Guaranteed,
        "Burstable" => QosClass::Burstable,
        _ => QosClass::BestEffort,
    };
    out.own_users = !spec.host_users;
    if !spec.host_network {
        // Groups are named by numbers that users of the pod's own do not all have.
        let fitting = NETWORK_SYSCTLS.iter().filter(|(name, _)| spec.host_users || *name != PING);
        out.sysctls.extend(fitting.map(|(name, value)| (name.to_string(), value.to_string())));
    }
    out.resources = together(pod);
    // The pod's own word comes last.
    let asked = spec.security_context.sysctls.iter();
    out.sysctls.extend(asked.map(|it| (sysctl_name(&it.name), it.value.clone())));
    out
}

/// Of the pod's own group: its part of the processors, which its containers share, and the bounds that it names as a whole.
pub fn together(pod: &Pod) -> Resources {
    let bound = |name: &str| {
        let overhead = own(&pod.spec.overhead, name).unwrap_or(Quantity::ZERO);
        own(&pod.spec.resources.limits, name).map(|it| it.plus(overhead))
    };
    Resources {
        cpu_shares: Some(cpu_shares(taken(pod).cpu_milli)),
        cpu_quota_us: bound("cpu").map(|it| cpu_quota_us(it.milli_value())),
        cpu_period_us: Some(CPU_PERIOD_US),
        memory_limit_bytes: bound("memory").map(|it| it.value()),
        ..Resources::default()
    }
}

/// sysctl(8) takes `net/ipv4/conf/eth0.1/forwarding` for `net.ipv4.conf.eth0/1.forwarding`: the first separator decides.
pub fn sysctl_name(name: &str) -> String {
    let swapped = |it: char| match it {
        '/' => '.',
        '.' => '/',
        other => other,
    };
    match name.find(['.', '/']) {
        Some(at) if name[at..].starts_with('/') => name.chars().map(swapped).collect(),
        _ => name.to_owned(),
    }
}

/// `spec.hostname`, else the pod's name, at most 63 bytes.
pub fn short_hostname(pod: &Pod) -> &str {
    let name = pod.spec.hostname.as_ref().unwrap_or(&pod.metadata.name);
    name.get(..63).unwrap_or(name).trim_end_matches(['-', '.'])
}

/// With the domain that a pod with a subdomain has.
pub fn full_hostname(pod: &Pod, domain: &str) -> Option<String> {
    let subdomain = pod.spec.subdomain.as_ref().filter(|it| !it.is_empty())?;
    let namespace = &pod.metadata.namespace;
    Some(format!("{}.{subdomain}.{namespace}.svc.{domain}", short_hostname(pod)))
}

/// The name that the pod's kernel namespace has.
pub fn hostname(pod: &Pod, domain: &str) -> String {
    if let Some(name) = pod.spec.hostname_override.as_ref().filter(|it| !it.is_empty()) {
        return name.clone();
    }
    let full = full_hostname(pod, domain).filter(|_| pod.spec.set_hostname_as_fqdn);
    full.unwrap_or_else(|| short_hostname(pod).to_owned())
}

/// Everything about a container's run that was found out before it is made.
#[derive(Debug, Clone)]
pub struct RunInputs<'a> {
    pub attempt: u32,
    pub failures: u32,
    /// The value of `HOSTNAME`, which runtimes add: a container may replace it, and `$(HOSTNAME)` does not mean it.
    pub hostname: String,
    pub env: Vec<(String, String)>,
    /// Host folders of the pod's volumes, by volume name.
    pub volumes: &'a BTreeMap<String, PathBuf>,
    /// Where parts of volumes are held on the host, by their place in `volumeMounts`.
    pub sub_paths: &'a BTreeMap<usize, PathBuf>,
    /// Files that the agent wrote for this container: `/etc/hosts`, `/etc/resolv.conf`, the termination log.
    pub files: Vec<(PathBuf, String)>,
    pub log_path: PathBuf,
    /// Where `Localhost` seccomp profiles lie.
    pub profiles: PathBuf,
    /// Memory of the node, for the score by which the kernel picks what to kill.
    pub node_memory_bytes: u64,
}

/// One run of one container.
pub fn container_spec(
    pod: &Pod,
    container: &Container,
    inputs: RunInputs<'_>,
) -> Result<ContainerSpec, SpecError> {
    let id = ContainerId {
        sandbox: SandboxId(pod.metadata.uid.clone()),
        name: container.name.clone(),
        attempt: inputs.attempt,
    };
    let lookup =
        |name: &str| inputs.env.iter().find(|(it, _)| it == name).map(|(_, value)| value.clone());
    let mut out = ContainerSpec::new(id, &container.image, &inputs.log_path);
    out.command = container.command.iter().map(|it| expand(it, lookup)).collect();
    out.args = container.args.iter().map(|it| expand(it, lookup)).collect();
    out.working_dir = container.working_dir.clone().filter(|it| !it.is_empty());
    out.mounts = mounts(pod, container, &inputs)?;
    out.devices = devices(pod, container, &inputs)?;
    out.resources = resources(pod, container, inputs.node_memory_bytes)?;
    // One without a limit of its own may use all that the pod has.
    out.huge_page_limits = huge_pages::limits(&pod.spec.resources);
    out.huge_page_limits.extend(huge_pages::limits(&container.resources));
    out.security = security(pod, container, &inputs.profiles);
    out.stdin = match (container.stdin, container.stdin_once) {
        (false, _) => Stdin::Closed,
        (true, false) => Stdin::Open,
        (true, true) => Stdin::Once,
    };
    out.terminal = if container.tty { Terminal::Tty } else { Terminal::None };
    out.annotations.insert(FAILURES.to_owned(), inputs.failures.to_string());
    let is_init = pod.spec.init_containers.iter().any(|it| it.name == container.name);
    let is_said = pod.metadata.annotations.get(COMPLETES).is_some_and(|it| it == "true");
    if (is_init || is_said) && !container.is_sidecar() {
        out.annotations.insert(COMPLETES.to_owned(), "true".to_owned());
    }
    out.stop_signal = container.lifecycle.as_ref().and_then(|it| it.stop_signal.clone());
    out.env = vec![("HOSTNAME".to_owned(), inputs.hostname)];
    out.env.extend(inputs.env);
    Ok(out)
}

fn mounts(
    pod: &Pod,
    container: &Container,
    inputs: &RunInputs<'_>,
) -> Result<Vec<Mount>, SpecError> {
    let mut out = Vec::new();
    for (index, it) in container.volume_mounts.iter().enumerate() {
        out.push(Mount {
            source: MountSource::Host(source(it, index, inputs)?),
            target: plain(&it.mount_path),
            read_only: it.read_only || is_read_only(pod, &it.name),
            propagation: match it.mount_propagation.as_deref() {
                Some("HostToContainer") => Propagation::HostToContainer,
                Some("Bidirectional") => Propagation::Bidirectional,
                _ => Propagation::Private,
            },
            no_exec: is_image(pod, &it.name),
            recursive_read_only: false, // Up to what the driver can: `read_only_below`.
        });
    }
    for (file, target) in &inputs.files {
        let target = plain(target);
        // A volume that is mounted there wins over the agent's own file, as in the kubelet.
        if !out.iter().any(|it: &Mount| it.target == target) {
            let source = MountSource::Host(file.clone());
            out.push(Mount {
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
    out.sort_by(|a, b| a.target.cmp(&b.target));
    Ok(out)
}

/// Volumes without a file system, which only claims have.
fn devices(
    pod: &Pod,
    container: &Container,
    inputs: &RunInputs<'_>,
) -> Result<Vec<DeviceNode>, SpecError> {
    let mut out = Vec::new();
    for it in &container.volume_devices {
        let found = inputs.volumes.get(&it.name).filter(|_| is_claim(pod, &it.name));
        let source = found.ok_or_else(|| {
            let why = format!("the pod has no volume {:?} that is a claim", it.name);
            wrong(format!("volumeDevices[{}]", it.device_path), why)
        })?;
        let access = if is_read_only(pod, &it.name) { "r" } else { "rwm" };
        let target = plain(&it.device_path);
        out.push(DeviceNode { source: source.clone(), target, access: access.to_owned() });
    }
    Ok(out)
}

fn is_claim(pod: &Pod, volume: &str) -> bool {
    let found = pod.spec.volumes.iter().find(|it| it["name"] == volume);
    found.is_some_and(|it| !it["persistentVolumeClaim"].is_null() || !it["ephemeral"].is_null())
}

/// Where the volume is, or the part of it that is held for this mount. Never the whole in place of a part.
fn source(mount: &VolumeMount, index: usize, inputs: &RunInputs<'_>) -> Result<PathBuf, SpecError> {
    let field = || format!("volumeMounts[{}]", mount.mount_path);
    let folder = inputs.volumes.get(&mount.name);
    let folder =
        folder.ok_or_else(|| wrong(field(), format!("the pod has no volume {:?}", mount.name)))?;
    let is_whole = mount.sub_path.is_empty() && mount.sub_path_expr.is_empty();
    match (is_whole, inputs.sub_paths.get(&index)) {
        (true, _) => Ok(folder.clone()),
        (false, Some(held)) => Ok(held.clone()),
        (false, None) => Err(wrong(field(), "its subPath is not held")),
    }
}

/// What the API server owns no container writes, whatever the mount says (the volume plugins' GetAttributes); nor what the pod
/// claims to read.
fn is_read_only(pod: &Pod, volume: &str) -> bool {
    const KINDS: [&str; 5] = ["configMap", "secret", "downwardAPI", "projected", "image"];
    let found = pod.spec.volumes.iter().find(|it| it["name"] == volume);
    found.is_some_and(|it| {
        it["persistentVolumeClaim"]["readOnly"] == true
            || KINDS.iter().any(|kind| !it[*kind].is_null())
    })
}

/// Images that are volumes hold data, not programs (KEP-4639).
fn is_image(pod: &Pod, volume: &str) -> bool {
    pod.spec.volumes.iter().any(|it| it["name"] == volume && !it["image"].is_null())
}

/// The path from the container's root, without `.`, `..` and doubled slashes: as runtimes take `mountPath`.
pub(crate) fn plain(path: &str) -> String {
    let mut out = PathBuf::from("/");
    for part in Path::new(path).components() {
        match part {
            Component::Normal(name) => out.push(name),
            Component::ParentDir => drop(out.pop()),
            Component::CurDir | Component::RootDir | Component::Prefix(_) => {}
        }
    }
    out.to_string_lossy().into_owned()
}

/// A resource's amount in its base unit times 1000 for cpu, bytes for the rest.
fn amount(
    container: &Container,
    map: &BTreeMap<String, Value>,
    name: &str,
) -> Result<Option<Quantity>, SpecError> {
    let Some(value) = map.get(name) else { return Ok(None) };
    let text = match value {
        Value::String(text) => text.clone(),
        other => other.to_string(),
    };
    let field = || format!("container {} resources.{name}", container.name);
    text.parse().map(Some).map_err(|_| wrong(field(), format!("{text:?} is no quantity")))
}

fn resources(
    pod: &Pod,
    container: &Container,
    node_memory_bytes: u64,
) -> Result<Resources, SpecError> {
    let (limits, requests) = (&container.resources.limits, &container.resources.requests);
    // One without a limit of its own may use all that the pod has.
    let of_pod = |name: &str| own(&pod.spec.resources.limits, name);
    let cpu_limit = amount(container, limits, "cpu")?.or_else(|| of_pod("cpu"));
    let cpu_limit = cpu_limit.map(|it| it.milli_value());
    let own_memory_limit = amount(container, limits, "memory")?;
    let memory_limit = own_memory_limit.or_else(|| of_pod("memory")).map(|it| it.value());
    let cpu_request = amount(container, requests, "cpu")?.map(|it| it.milli_value()).or(cpu_limit);
    let memory_request = amount(container, requests, "memory")?.or(own_memory_limit);
    let memory_request =
        memory_request.map_or(0, |it| it.value()).max(served_memory(pod, container));
    let memory_request = memory_request.saturating_add(unshared_memory(pod));
    Ok(Resources {
        cpu_shares: Some(cpu_shares(cpu_request.unwrap_or(0))),
        cpu_quota_us: cpu_limit.filter(|it| *it > 0).map(cpu_quota_us),
        cpu_period_us: Some(CPU_PERIOD_US),
        memory_limit_bytes: memory_limit.filter(|it| *it > 0),
        pids_max: None,
        oom_score_adj: Some(oom_score_adj(pod, memory_request, node_memory_bytes)),
    })
}

/// A sidecar is not killed for memory before all that it serves: it counts as asking for as much as the smallest of them.
fn served_memory(pod: &Pod, container: &Container) -> i64 {
    if !pod.spec.init_containers.iter().any(|it| it.is_sidecar() && it.name == container.name) {
        return 0;
    }
    let asked = pod.spec.containers.iter().map(|it| own(&it.resources.requests, "memory"));
    asked.map(|it| it.map_or(0, |it| it.value())).min().unwrap_or(0)
}

/// What a pod asks for beyond what its containers do, in equal parts for each.
fn unshared_memory(pod: &Pod) -> i64 {
    let Some(all) = own(&pod.spec.resources.requests, "memory") else { return 0 };
    let containers = || pod.spec.init_containers.iter().chain(&pod.spec.containers);
    let named = containers().filter_map(|it| own(&it.resources.requests, "memory"));
    let rest = named.fold(all.value(), |rest, it| rest.saturating_sub(it.value()));
    let n_containers = i64::try_from(containers().count()).unwrap_or(i64::MAX);
    rest.max(0) / n_containers.max(1)
}

/// How a running container comes to the limits that its pod has by now, if it runs with others.
pub fn resize(pod: &Pod, container: &Container, runs_with: &Resources) -> Option<Resize> {
    let wanted = resized(pod, container, runs_with).ok()?;
    let cpu = |it: &Resources| (it.cpu_shares, it.cpu_quota_us);
    let is_other = |name: &str| match name {
        "cpu" => cpu(&wanted) != cpu(runs_with),
        _ => wanted.memory_limit_bytes != runs_with.memory_limit_bytes,
    };
    let restarts = |name: &str| {
        let mut policies = container.resize_policy.iter().filter(|it| it.resource_name == name);
        policies.any(|it| it.restart_policy == "RestartContainer")
    };
    let others: Vec<&str> = ["cpu", "memory"].into_iter().filter(|&it| is_other(it)).collect();
    match others.iter().any(|&it| restarts(it)) {
        _ if others.is_empty() => None,
        true => Some(Resize::ByRestart),
        false => Some(Resize::InPlace),
    }
}

/// The limits that a container is given while it runs; what else its runtime was told stays.
pub fn resized(
    pod: &Pod,
    container: &Container,
    runs_with: &Resources,
) -> Result<Resources, SpecError> {
    let wanted = resources(pod, container, 0)?;
    let Resources { pids_max, oom_score_adj, .. } = *runs_with;
    // One with processors of its own stays without a quota.
    let cpu_quota_us = runs_with.cpu_quota_us.filter(|it| *it == NO_QUOTA).or(wanted.cpu_quota_us);
    Ok(Resources { pids_max, oom_score_adj, cpu_quota_us, ..wanted })
}

fn cpu_shares(milli: i64) -> u64 {
    (milli.max(0) as u64 * 1024 / 1000).clamp(CPU_SHARES_MIN, CPU_SHARES_MAX)
}

fn cpu_quota_us(milli: i64) -> i64 {
    (milli.saturating_mul(CPU_PERIOD_US as i64) / 1000).max(CPU_QUOTA_US_MIN)
}

/// kubelet qos.GetContainerOOMScoreAdjust: who asked for little of the node's memory goes first.
fn oom_score_adj(pod: &Pod, memory_request: i64, node_memory_bytes: u64) -> i32 {
    /// Of `system-node-critical`; no other class may have as much.
    const NODE_CRITICAL: i32 = 2_000_001_000;
    match qos_class(pod) {
        _ if pod.spec.priority >= Some(NODE_CRITICAL) => -997,
        "Guaranteed" => -997,
        "BestEffort" => 1000,
        _ => {
            let node = i64::try_from(node_memory_bytes).unwrap_or(i64::MAX).max(1);
            let share = i128::from(memory_request) * 1000 / i128::from(node);
            (1000 - share).clamp(3, 999) as i32
        }
    }
}

fn security(pod: &Pod, container: &Container, profiles: &Path) -> Security {
    let (own, shared) = (&container.security_context, &pod.spec.security_context);
    let privileged = own.privileged.unwrap_or(false);
    let mut groups = shared.supplemental_groups.clone();
    groups.extend(shared.fs_group);
    Security {
        privileged,
        run_as_user: own.run_as_user.or(shared.run_as_user),
        run_as_group: own.run_as_group.or(shared.run_as_group),
        run_as_non_root: own.run_as_non_root.or(shared.run_as_non_root).unwrap_or(false),
        supplemental_groups: groups,
        without_image_groups: shared.supplemental_groups_policy == SupplementalGroupsPolicy::Strict,
        read_only_root: own.read_only_root_filesystem.unwrap_or(false),
        no_new_privileges: own.allow_privilege_escalation == Some(false) && !privileged,
        capabilities: Capabilities {
            add: own.capabilities.add.clone(),
            drop: own.capabilities.drop.clone(),
        },
        seccomp: seccomp(
            own.seccomp_profile.as_ref().or(shared.seccomp_profile.as_ref()),
            profiles,
        ),
        unmasked_proc: own.proc_mount.as_deref() == Some("Unmasked"),
        selinux: own.se_linux_options.as_ref().or(shared.se_linux_options.as_ref()).map(label),
        without_apparmor: own.app_armor_profile.is_some()
            || shared.app_armor_profile.is_some()
            || annotated_apparmor(pod, container).is_some_and(|it| it.1 == "unconfined"),
    }
}

/// The annotation that named a container's profile before there was a field, and what it says.
pub(crate) fn annotated_apparmor<'a>(
    pod: &'a Pod,
    container: &Container,
) -> Option<(&'a String, &'a String)> {
    let key = format!("container.apparmor.security.beta.kubernetes.io/{}", container.name);
    pod.metadata.annotations.get_key_value(&key).filter(|it| !it.1.is_empty())
}

fn label(it: &SeLinuxOptions) -> SelinuxLabel {
    SelinuxLabel {
        user: it.user.clone(),
        role: it.role.clone(),
        kind: it.kind.clone(),
        level: it.level.clone(),
    }
}

fn seccomp(profile: Option<&SeccompProfile>, profiles: &Path) -> Seccomp {
    match profile.map(|it| (it.kind.as_str(), &it.localhost_profile)) {
        Some(("RuntimeDefault", _)) => Seccomp::RuntimeDefault,
        Some(("Localhost", Some(path))) => Seccomp::Localhost(profiles.join(path)),
        _ => Seccomp::Unconfined,
    }
}

#[cfg(test)]
mod tests;
