//! Translates pod and container specs to Docker create requests. No IO, so tests can check the JSON directly.
//!
//! Every spec field is either translated or rejected by name. Docker's own health checks, restarts and default network
//! are disabled, because kactor handles these.

use bollard::models::{
    ContainerCreateBody, DeviceMapping, DeviceRequest, HealthConfig, HostConfig,
    HostConfigCgroupnsModeEnum, HostConfigLogConfig, Mount as DockerMount, MountBindOptions,
    MountBindOptionsPropagationEnum, MountTmpfsOptions, MountType, RestartPolicy,
    RestartPolicyNameEnum,
};
use kactor_drivers::cgroups::{CgroupDriver, pod_path};
use kactor_drivers::{
    AppArmorProfile, ContainerSpec, DeviceNode, DriverError, Image, IpcMode, Mount, MountSource,
    NetworkMode, PidMode, Propagation, QosCgroup, SandboxId, SandboxSpec, Seccomp, Stdin, Terminal,
    validation,
};
use kactor_images::store::reported_image_id;

use crate::labels;

pub const RUNTIME_NAME: &str = "docker";

/// A pod's cgroup: the parent to pass to dockerd, and its path in each hierarchy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PodCgroup {
    pub parent: String,
    pub path: String,
}

pub fn pod_cgroup(
    cgroup_driver: CgroupDriver,
    node_id: &str,
    qos: QosCgroup,
    id: &SandboxId,
) -> PodCgroup {
    match cgroup_driver {
        CgroupDriver::Cgroupfs => {
            let path = pod_path(node_id, qos, id);
            PodCgroup { parent: path.clone(), path }
        }
        CgroupDriver::Systemd => {
            // Each dash in a slice name adds a level.
            let escape_dashes = |it: &str| it.replace('-', "_");
            let qos = format!("{qos:?}").to_lowercase();
            let levels = [escape_dashes(node_id), qos, format!("pod{}", escape_dashes(&id.0))];
            let mut slice = "kactor".to_owned();
            let mut path = format!("/{slice}.slice");
            for level in levels {
                slice = format!("{slice}-{level}");
                path = format!("{path}/{slice}.slice");
            }
            PodCgroup { parent: format!("{slice}.slice"), path }
        }
    }
}

/// Builds the create request for a pod's pause container.
pub fn sandbox_request(
    node_id: &str,
    spec: &SandboxSpec,
    image: &str,
    cgroup_parent: &str,
) -> Result<ContainerCreateBody, DriverError> {
    if spec.user_namespace {
        let reason = "dockerd supports only one user ID range for all containers".to_owned();
        return Err(DriverError::Unsupported {
            driver: RUNTIME_NAME,
            field: "spec.hostUsers",
            reason,
        });
    }
    let has_pod_network = spec.network == NetworkMode::Pod;
    Ok(ContainerCreateBody {
        hostname: has_pod_network.then(|| spec.hostname.clone()),
        image: Some(image.to_owned()),
        labels: Some(labels::for_sandbox(node_id, spec)?.into_iter().collect()),
        healthcheck: Some(no_health_check()),
        host_config: Some(HostConfig {
            network_mode: Some(if has_pod_network { "none" } else { "host" }.to_owned()),
            uts_mode: (!has_pod_network).then(|| "host".to_owned()),
            ipc_mode: Some(match spec.ipc {
                IpcMode::Pod => "shareable".to_owned(),
                IpcMode::Host => "host".to_owned(),
            }),
            cgroup_parent: Some(cgroup_parent.to_owned()),
            sysctls: Some(spec.sysctls.clone().into_iter().collect()),
            log_config: Some(HostConfigLogConfig { typ: Some("none".to_owned()), config: None }),
            restart_policy: Some(never_restart()),
            readonly_rootfs: Some(true),
            cap_drop: Some(vec!["ALL".to_owned()]),
            security_opt: Some(vec!["no-new-privileges".to_owned()]),
            ..HostConfig::default()
        }),
        ..ContainerCreateBody::default()
    })
}

/// The inputs for creating a container, in addition to its spec.
pub struct DockerContainerContext<'a> {
    pub node_id: &'a str,
    pub pod: &'a SandboxSpec,
    /// The Docker ID of the pause container.
    pub pause_id: &'a str,
    pub image: &'a Image,
    pub cgroup_parent: &'a str,
    /// The contents of a `Localhost` seccomp profile.
    pub seccomp_profile: Option<String>,
    pub fallbacks: &'a StartFallbacks,
}

/// Workarounds for settings that this host does not let dockerd apply, discovered when a start fails.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct StartFallbacks {
    skips_oom_score: bool,
    /// If set, privileged mode is emulated with these capabilities and devices.
    privileged: Option<HostPrivileges>,
    /// Messages for the container's status.
    pub warnings: Vec<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HostPrivileges {
    /// With the `CAP_` prefix.
    pub capabilities: Vec<String>,
    /// Paths of device nodes.
    pub devices: Vec<String>,
}

impl StartFallbacks {
    /// Returns the fallbacks for the next attempt, given runc's error message. `None` if no fallback applies.
    pub fn after_error(
        &self,
        spec: &ContainerSpec,
        error: &str,
        available: impl FnOnce() -> HostPrivileges,
    ) -> Option<Self> {
        let mut next = self.clone();
        match spec.resources.oom_score_adj {
            Some(score) if error.contains("oom_score_adj") && !self.skips_oom_score => {
                next.skips_oom_score = true;
                let warning = format!(
                    "oom_score_adj {score} was not applied: this host does not allow lowering it"
                );
                next.warnings.push(warning);
                return Some(next);
            }
            _ => {}
        }
        let lacks_capabilities = error.contains("apply caps") || error.contains("bounding set");
        if spec.security.privileged && lacks_capabilities && self.privileged.is_none() {
            next.privileged = Some(available());
            next.warnings.push(
                "privileged mode is limited: it lacks the capabilities that Docker does not have on this \
                     host, and /sys is read-only".to_owned(),
            );
            return Some(next);
        }
        None
    }
}

pub fn container_request(
    spec: &ContainerSpec,
    context: &DockerContainerContext<'_>,
) -> Result<ContainerCreateBody, DriverError> {
    let mut labels =
        labels::for_container(context.node_id, context.pod, spec, &context.fallbacks.warnings)?;
    labels.insert(labels::IMAGE.to_owned(), reported_image_id(context.image).to_owned());
    let image = &context.image.config;
    validation::validate_command(spec, image)?;
    let non_empty = |it: &[String]| (!it.is_empty()).then(|| it.to_vec());
    Ok(ContainerCreateBody {
        image: Some(context.image.id.clone()),
        entrypoint: non_empty(&spec.command),
        cmd: non_empty(&spec.args),
        env: Some(spec.env.iter().map(|(name, value)| format!("{name}={value}")).collect()),
        working_dir: working_dir(spec)?,
        user: user(spec, &image.user)?,
        open_stdin: Some(spec.stdin != Stdin::Closed),
        stdin_once: Some(spec.stdin == Stdin::Once),
        tty: Some(spec.terminal == Terminal::Tty),
        stop_signal: spec.stop_signal.clone().filter(|it| !it.is_empty()),
        labels: Some(labels.into_iter().collect()),
        healthcheck: Some(no_health_check()),
        host_config: Some(host_config(spec, context)?),
        ..ContainerCreateBody::default()
    })
}

fn no_health_check() -> HealthConfig {
    HealthConfig { test: Some(vec!["NONE".to_owned()]), ..HealthConfig::default() }
}

fn never_restart() -> RestartPolicy {
    RestartPolicy { name: Some(RestartPolicyNameEnum::NO), maximum_retry_count: None }
}

fn working_dir(spec: &ContainerSpec) -> Result<Option<String>, DriverError> {
    match spec.working_dir.as_deref().filter(|it| !it.is_empty()) {
        Some(dir) if !dir.starts_with('/') => Err(DriverError::Invalid {
            field: "containers[].workingDir",
            reason: format!("{dir:?} is not absolute"),
        }),
        dir => Ok(dir.map(str::to_owned)),
    }
}

/// Returns the user to run as, in the form `user[:group]`.
fn user(spec: &ContainerSpec, image_user_spec: &str) -> Result<Option<String>, DriverError> {
    let security = &spec.security;
    let (image_user, image_group) = match image_user_spec.split_once(':') {
        Some((user, group)) => (user, Some(group)),
        None => (image_user_spec, None),
    };
    let user = match security.run_as_user {
        Some(uid) => uid.to_string(),
        None if image_user.is_empty() => "0".to_owned(),
        None => image_user.to_owned(),
    };
    validation::validate_run_as_non_root(security, image_user_spec)?;
    let group = match (security.run_as_group, security.run_as_user) {
        (Some(gid), _) => Some(gid.to_string()),
        (None, None) => image_group.map(str::to_owned),
        (None, Some(_)) => None,
    };
    Ok(Some(match group {
        Some(group) => format!("{user}:{group}"),
        None => user,
    }))
}

fn host_config(
    spec: &ContainerSpec,
    context: &DockerContainerContext<'_>,
) -> Result<HostConfig, DriverError> {
    let (limits, security) = (&spec.resources, &spec.security);
    let join_pause = || format!("container:{}", context.pause_id);
    let host = || "host".to_owned();
    let host_network = context.pod.network == NetworkMode::Host;
    let unmasked = security.unmasked_proc && !security.privileged;
    if security.without_image_groups {
        return Err(DriverError::Unsupported {
            driver: RUNTIME_NAME,
            field: "securityContext.supplementalGroupsPolicy",
            reason: "dockerd always adds the image's groups".to_owned(),
        });
    }
    let mut config = HostConfig {
        network_mode: Some(if host_network { host() } else { join_pause() }),
        uts_mode: host_network.then(host),
        ipc_mode: Some(match context.pod.ipc {
            IpcMode::Pod => join_pause(),
            IpcMode::Host => host(),
        }),
        pid_mode: match context.pod.pid {
            PidMode::Container => None,
            PidMode::Pod => Some(join_pause()),
            PidMode::Host => Some(host()),
        },
        cgroup_parent: Some(context.cgroup_parent.to_owned()),
        // As in containerd, privileged containers see the host's cgroups.
        cgroupns_mode: Some(match security.privileged {
            true => HostConfigCgroupnsModeEnum::HOST,
            false => HostConfigCgroupnsModeEnum::PRIVATE,
        }),
        mounts: Some(spec.mounts.iter().map(mount).collect::<Result<_, _>>()?),
        log_config: Some(log_config(spec)),
        restart_policy: Some(never_restart()),
        privileged: Some(security.privileged),
        readonly_rootfs: Some(security.read_only_root),
        cap_add: Some(security.capabilities.add.clone()),
        cap_drop: Some(security.capabilities.drop.clone()),
        group_add: Some(security.supplemental_groups.iter().map(ToString::to_string).collect()),
        security_opt: Some(security_options(spec, context)),
        masked_paths: unmasked.then(Vec::new),
        readonly_paths: unmasked.then(Vec::new),
        oom_score_adj: limits.oom_score_adj.map(i64::from),
        pids_limit: limits.pids_max,
        ..HostConfig::default()
    };
    config.cpu_shares =
        limits.cpu_shares.map(|it| i64::try_from(it.clamp(2, 262_144)).unwrap_or(262_144));
    config.cpu_quota = limits.cpu_quota_us;
    let period = limits.cpu_period_us.unwrap_or(100_000);
    config.cpu_period = limits.cpu_quota_us.map(|_| i64::try_from(period).unwrap_or(100_000));
    config.cpuset_cpus = spec.cpus.as_ref().map(ToString::to_string);
    config.memory = limits.memory_limit_bytes;
    // Docker can limit swap only together with memory.
    config.memory_swap = limits.memory_and_swap_bytes();
    if !spec.devices.is_empty() {
        config.devices = Some(spec.devices.iter().map(device_mapping).collect());
    }
    if !spec.cdi_devices.is_empty() {
        config.device_requests = Some(vec![DeviceRequest {
            driver: Some("cdi".to_owned()),
            device_ids: Some(spec.cdi_devices.clone()),
            ..DeviceRequest::default()
        }]);
    }
    if context.fallbacks.skips_oom_score {
        config.oom_score_adj = None;
    }
    if let Some(available) = &context.fallbacks.privileged {
        emulate_privileged(&mut config, available);
    }
    Ok(config)
}

/// Emulates privileged mode with individual settings.
fn emulate_privileged(config: &mut HostConfig, available: &HostPrivileges) {
    config.privileged = Some(false);
    // Docker 20.10 rejects the capabilities added in Linux 5.8 and 5.9. SYS_ADMIN covers what they allow.
    let is_new = |it: &str| matches!(it, "CAP_PERFMON" | "CAP_BPF" | "CAP_CHECKPOINT_RESTORE");
    let supported = available.capabilities.iter().filter(|it| !is_new(it)).cloned();
    config.cap_add = Some(supported.collect());
    config.cap_drop = None;
    config.masked_paths = Some(Vec::new());
    config.readonly_paths = Some(Vec::new());
    let unconfined = ["seccomp=unconfined", "apparmor=unconfined", "label=disable"];
    config.security_opt = Some(unconfined.map(str::to_owned).to_vec());
    config.device_cgroup_rules = Some(vec!["a *:* rwm".to_owned()]);
    let device = |path: &String| DeviceMapping {
        path_on_host: Some(path.clone()),
        path_in_container: Some(path.clone()),
        cgroup_permissions: Some("rwm".to_owned()),
    };
    let mut devices: Vec<DeviceMapping> = available.devices.iter().map(device).collect();
    let is_host_device = |it: &DeviceMapping| {
        available.devices.iter().any(|path| it.path_in_container.as_ref() == Some(path))
    };
    let assigned = config.devices.take().unwrap_or_default();
    devices.extend(assigned.into_iter().filter(|it| !is_host_device(it)));
    config.devices = Some(devices);
}

fn device_mapping(it: &DeviceNode) -> DeviceMapping {
    DeviceMapping {
        path_on_host: Some(it.source.display().to_string()),
        path_in_container: Some(it.target.clone()),
        cgroup_permissions: Some(it.access.clone()),
    }
}

/// Makes dockerd keep at least as much output as Kubernetes would, so that kactor can catch up after downtime.
fn log_config(spec: &ContainerSpec) -> HostConfigLogConfig {
    let bytes_max = spec.log_bytes_max.max(1 << 20);
    let options = [
        ("max-size", format!("{bytes_max}")),
        ("max-file", format!("{}", spec.log_files_max.saturating_add(2))),
    ];
    HostConfigLogConfig {
        typ: Some("json-file".to_owned()),
        config: Some(options.into_iter().map(|(name, it)| (name.to_owned(), it)).collect()),
    }
}

fn security_options(spec: &ContainerSpec, context: &DockerContainerContext<'_>) -> Vec<String> {
    let mut options = Vec::new();
    if spec.security.no_new_privileges {
        options.push("no-new-privileges".to_owned());
    }
    if let Some(label) = &spec.security.selinux {
        let fields = [
            ("user", &label.user),
            ("role", &label.role),
            ("type", &label.kind),
            ("level", &label.level),
        ];
        let non_empty = fields.into_iter().filter(|(_, it)| !it.is_empty());
        options.extend(non_empty.map(|(field, it)| format!("label={field}:{it}")));
    }
    match &spec.apparmor_profile {
        Some(AppArmorProfile::Localhost(name)) => options.push(format!("apparmor={name}")),
        None if spec.security.without_apparmor => options.push("apparmor=unconfined".to_owned()),
        Some(AppArmorProfile::RuntimeDefault) | None => {} // dockerd applies docker-default.
    }
    match (&spec.security.seccomp, &context.seccomp_profile) {
        (Seccomp::Unconfined, _) => options.push("seccomp=unconfined".to_owned()),
        (Seccomp::RuntimeDefault, _) => {} // dockerd applies its default profile.
        (Seccomp::Localhost(_), profile) => {
            options.push(format!("seccomp={}", profile.as_deref().unwrap_or_default()));
        }
    }
    options
}

fn mount(volume: &Mount) -> Result<DockerMount, DriverError> {
    validation::validate_mount_target(volume)?;
    let mut mount = DockerMount {
        target: Some(volume.target.clone()),
        read_only: Some(volume.read_only),
        ..DockerMount::default()
    };
    match &volume.source {
        MountSource::Host(path) => {
            mount.typ = Some(MountType::BIND);
            mount.source = Some(path.display().to_string());
            mount.bind_options = Some(MountBindOptions {
                propagation: Some(match volume.propagation {
                    Propagation::Private => MountBindOptionsPropagationEnum::RPRIVATE,
                    Propagation::HostToContainer => MountBindOptionsPropagationEnum::RSLAVE,
                    Propagation::Bidirectional => MountBindOptionsPropagationEnum::RSHARED,
                }),
                read_only_force_recursive: volume.recursive_read_only.then_some(true),
                ..MountBindOptions::default()
            });
        }
        MountSource::Memory { bytes_max } => {
            const WORLD_WRITABLE_STICKY: i64 = 0o1777;
            mount.typ = Some(MountType::TMPFS);
            mount.tmpfs_options = Some(MountTmpfsOptions {
                size_bytes: bytes_max.map(|it| i64::try_from(it).unwrap_or(i64::MAX)),
                mode: Some(WORLD_WRITABLE_STICKY),
                options: None,
            });
        }
    }
    Ok(mount)
}

#[cfg(test)]
mod tests;
