//! Translates pod and container specs to CRI requests. No IO, so it can be table-tested.
//!
//! Every spec field is either translated or rejected by name. What CRI has no field for is handled elsewhere: PID
//! limits under cgroup v1 and stop signals by the driver, and tmpfs mounts by `tmpfs`.

use std::path::{Path, PathBuf};

use kactor_drivers::memory_controls::SWAP_MAX_FILE;
use kactor_drivers::spec::{MASKED_PATHS, OOM_GROUP_FILE, READ_ONLY_PATHS};
use kactor_drivers::{
    AppArmorProfile, CgroupLimits, ContainerSpec, DeviceNode, DriverError, Image, IpcMode, Mount,
    MountSource, NetworkMode, PidMode, Propagation, SandboxSpec, Seccomp, Security, Stdin,
    Terminal, validation,
};
use kactor_images::store::reported_image_id;

use crate::api::{self, groups, namespace, profile, propagation};
use crate::labels;
use crate::user_namespace::IDS_PER_POD;

pub const RUNTIME_NAME: &str = "cri";

/// The log directory is the root, so that each container can log to any absolute path.
const LOG_ROOT: &str = "/";

/// Builds a sandbox config. `userns_host_id_base` is the host ID of the pod's root user, or `None` without a user
/// namespace.
pub fn sandbox_config(
    node_id: &str,
    spec: &SandboxSpec,
    cgroup_parent: &str,
    userns_host_id_base: Option<u32>,
) -> Result<api::PodSandboxConfig, DriverError> {
    let annotations = [(labels::SPEC.to_owned(), labels::to_annotation(spec)?)];
    Ok(api::PodSandboxConfig {
        metadata: Some(api::PodSandboxMetadata {
            name: spec.name.clone(),
            uid: spec.id.0.clone(),
            namespace: spec.namespace.clone(),
        }),
        // A `hostNetwork` pod cannot set its hostname.
        hostname: match spec.network {
            NetworkMode::Pod => spec.hostname.clone(),
            NetworkMode::Host => String::new(),
        },
        log_directory: LOG_ROOT.to_owned(),
        labels: labels::for_sandbox(node_id, spec),
        annotations: annotations.into(),
        linux: Some(api::LinuxPodSandboxConfig {
            cgroup_parent: cgroup_parent.to_owned(),
            security_context: Some(api::LinuxSandboxSecurityContext {
                namespace_options: Some(namespaces(spec, userns_host_id_base)),
                privileged: false,
            }),
            sysctls: spec.sysctls.clone(),
        }),
    })
}

fn namespaces(pod: &SandboxSpec, userns_host_id_base: Option<u32>) -> api::NamespaceOption {
    api::NamespaceOption {
        network: match pod.network {
            NetworkMode::Pod => namespace::POD,
            NetworkMode::Host => namespace::NODE,
        },
        pid: match pod.pid {
            PidMode::Container => namespace::CONTAINER,
            PidMode::Pod => namespace::POD,
            PidMode::Host => namespace::NODE,
        },
        ipc: match pod.ipc {
            IpcMode::Pod => namespace::POD,
            IpcMode::Host => namespace::NODE,
        },
        target_id: String::new(),
        userns_options: userns_host_id_base.map(|_| api::UserNamespace {
            mode: namespace::POD,
            uids: id_mapping(userns_host_id_base),
            gids: id_mapping(userns_host_id_base),
        }),
    }
}

/// Returns the ID mapping, which is the same for users and groups.
fn id_mapping(userns_host_id_base: Option<u32>) -> Vec<api::IdMapping> {
    let range = |host_id| api::IdMapping { host_id, container_id: 0, length: IDS_PER_POD };
    userns_host_id_base.map(range).into_iter().collect()
}

/// The inputs for creating a container, in addition to its spec.
pub struct CriContainerContext<'a> {
    pub node_id: &'a str,
    pub pod: &'a SandboxSpec,
    pub cgroup_parent: &'a str,
    /// The host ID of the pod's root user, as in the sandbox config.
    pub userns_host_id_base: Option<u32>,
    pub image: &'a Image,
    /// The CRI ID of the container whose PID namespace is joined.
    pub pid_target: Option<&'a str>,
    /// The directory of this container's tmpfs mounts.
    pub tmpfs_root: &'a Path,
    pub cgroup_features: CgroupFeatures,
}

/// What this host's cgroups support.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CgroupFeatures {
    /// Swap accounting is on, so swap can be disabled.
    pub has_swap_accounting: bool,
    /// cgroup v2, whose files can be set through `unified`.
    pub is_v2: bool,
    pub has_hugetlb: bool,
}

/// Builds a container's config, and the sandbox config that CRI requires with it.
pub fn container_config(
    spec: &ContainerSpec,
    context: &CriContainerContext<'_>,
) -> Result<(api::ContainerConfig, api::PodSandboxConfig), DriverError> {
    validation::validate_command(spec, &context.image.config)?;
    let annotations = [
        (labels::SPEC.to_owned(), labels::to_annotation(spec)?),
        (labels::IMAGE.to_owned(), reported_image_id(context.image).to_owned()),
    ];
    let env = |(name, value): &(String, String)| api::KeyValue {
        key: name.clone(),
        value: value.clone(),
    };
    let mounts = spec.mounts.iter().enumerate();
    let mut limits = resources(&spec.resources, context.cgroup_features);
    limits.cpuset_cpus = spec.cpus.as_ref().map(ToString::to_string).unwrap_or_default();
    if let Some(limit) = spec.resources.pids_max.filter(|_| context.cgroup_features.is_v2) {
        limits.unified.insert("pids.max".to_owned(), limit.to_string());
    }
    if context.cgroup_features.is_v2 {
        limits.unified.insert(OOM_GROUP_FILE.to_owned(), "1".to_owned());
    }
    let pages = spec.huge_page_limits.iter().filter(|_| context.cgroup_features.has_hugetlb);
    limits.hugepage_limits = pages
        .map(|(page, limit)| api::HugepageLimit {
            page_size: page.clone(),
            limit: u64::try_from(*limit).unwrap_or_default(),
        })
        .collect();
    let config = api::ContainerConfig {
        metadata: Some(api::ContainerMetadata {
            name: spec.id.name.clone(),
            attempt: spec.id.attempt,
        }),
        image: Some(api::ImageSpec { image: context.image.id.clone() }),
        command: spec.command.clone(),
        args: spec.args.clone(),
        working_dir: working_dir(spec)?,
        envs: spec.env.iter().map(env).collect(),
        mounts: mounts
            .map(|(index, it)| {
                mount(it, &tmpfs_dir(context.tmpfs_root, index), context.userns_host_id_base)
            })
            .collect::<Result<_, _>>()?,
        devices: spec.devices.iter().map(device).collect(),
        labels: labels::for_container(context.node_id, context.pod, &spec.id),
        annotations: annotations.into(),
        log_path: spec.log_path.display().to_string().trim_start_matches(LOG_ROOT).to_owned(),
        stdin: spec.stdin != Stdin::Closed,
        stdin_once: spec.stdin == Stdin::Once,
        tty: spec.terminal == Terminal::Tty,
        linux: Some(api::LinuxContainerConfig {
            resources: Some(limits),
            security_context: Some(security(spec, context)?),
        }),
        cdi_devices: spec
            .cdi_devices
            .iter()
            .map(|it| api::CdiDevice { name: it.clone() })
            .collect(),
    };
    let mut pod = sandbox_config(
        context.node_id,
        context.pod,
        context.cgroup_parent,
        context.userns_host_id_base,
    )?;
    // A privileged container requires a privileged sandbox config.
    if let Some(context) = pod.linux.as_mut().and_then(|it| it.security_context.as_mut()) {
        context.privileged = spec.security.privileged;
    }
    Ok((config, pod))
}

fn device(it: &DeviceNode) -> api::Device {
    api::Device {
        container_path: it.target.clone(),
        host_path: it.source.display().to_string(),
        permissions: it.access.clone(),
    }
}

/// Converts resource limits. Limits that are `None` stay unchanged.
pub fn resources(
    limits: &CgroupLimits,
    cgroup_features: CgroupFeatures,
) -> api::LinuxContainerResources {
    let to_i64 = |it: u64| i64::try_from(it).unwrap_or(i64::MAX);
    let period = limits.cpu_quota_us.map(|_| limits.cpu_period_us.unwrap_or(100_000));
    let CgroupFeatures { has_swap_accounting, is_v2, .. } = cgroup_features;
    let mut unified = labels::StringMap::new();
    if is_v2 && has_swap_accounting {
        // This also applies to a container without a memory limit.
        unified.insert(SWAP_MAX_FILE.to_owned(), "0".to_owned());
    }
    if let Some(controls) = limits.memory_controls.as_ref().filter(|_| is_v2) {
        let files = controls.files(has_swap_accounting);
        unified.extend(files.into_iter().map(|(file, text)| (file.to_owned(), text)));
    }
    let memory_and_swap = limits.memory_and_swap_bytes().filter(|_| has_swap_accounting);
    api::LinuxContainerResources {
        cpu_period: period.map(to_i64).unwrap_or_default(),
        cpu_quota: limits.cpu_quota_us.unwrap_or_default(),
        cpu_shares: limits.cpu_shares.map(|it| to_i64(it.clamp(2, 262_144))).unwrap_or_default(),
        memory_limit_in_bytes: limits.memory_limit_bytes.unwrap_or_default(),
        oom_score_adj: limits.oom_score_adj.map(i64::from).unwrap_or_default(),
        cpuset_cpus: String::new(),
        hugepage_limits: Vec::new(),
        unified,
        memory_swap_limit_in_bytes: memory_and_swap.unwrap_or_default(),
    }
}

fn working_dir(spec: &ContainerSpec) -> Result<String, DriverError> {
    let dir = spec.working_dir.clone().unwrap_or_default();
    match dir.is_empty() || dir.starts_with('/') {
        true => Ok(dir),
        false => Err(DriverError::Invalid {
            field: "containers[].workingDir",
            reason: format!("{dir:?} is not absolute"),
        }),
    }
}

/// Returns the directory of a container's tmpfs mount at `index`.
pub fn tmpfs_dir(container_dir: &Path, index: usize) -> PathBuf {
    container_dir.join(index.to_string())
}

fn mount(
    volume: &Mount,
    tmpfs_path: &Path,
    userns_host_id_base: Option<u32>,
) -> Result<api::Mount, DriverError> {
    validation::validate_mount_target(volume)?;
    if volume.no_exec {
        let reason = "CRI has no way to mount a volume with noexec".to_owned();
        return Err(DriverError::Unsupported {
            driver: RUNTIME_NAME,
            field: "volumes[].image",
            reason,
        });
    }
    let source = match &volume.source {
        MountSource::Host(path) => path,
        MountSource::Memory { .. } => tmpfs_path,
    };
    Ok(api::Mount {
        container_path: volume.target.clone(),
        host_path: source.display().to_string(),
        readonly: volume.read_only,
        recursive_read_only: volume.recursive_read_only,
        propagation: match volume.propagation {
            Propagation::Private => propagation::PRIVATE,
            Propagation::HostToContainer => propagation::HOST_TO_CONTAINER,
            Propagation::Bidirectional => propagation::BIDIRECTIONAL,
        },
        // Idmapped, so that the pod's users see files under their own IDs.
        uid_mappings: id_mapping(userns_host_id_base),
        gid_mappings: id_mapping(userns_host_id_base),
    })
}

/// The user that a container runs as. If all fields are empty, the image's user applies.
#[derive(Debug, Default, PartialEq)]
struct CriRunAs {
    uid: Option<api::Int64Value>,
    name: String,
    gid: Option<api::Int64Value>,
}

fn user(security: &Security, image_user_spec: &str) -> Result<CriRunAs, DriverError> {
    let number = |it: u32| api::Int64Value { value: i64::from(it) };
    let image_user = image_user_spec.split(':').next().unwrap_or_default();
    let image_user = if image_user.is_empty() { "0" } else { image_user };
    let uid = security.run_as_user.or_else(|| image_user.parse().ok());
    validation::validate_run_as_non_root(security, image_user_spec)?;
    // A pod that sets `runAsUser` does not get the image's group.
    let image_group = image_user_spec.split_once(':').map(|it| it.1).filter(|it| !it.is_empty());
    let image_group = image_group.filter(|_| security.run_as_user.is_none());
    let gid = match (security.run_as_group, image_group.map(str::parse::<u32>)) {
        (Some(gid), _) | (None, Some(Ok(gid))) => Some(gid),
        (None, None) if image_user_spec.is_empty() && security.run_as_user.is_none() => {
            return Ok(CriRunAs::default());
        }
        (None, None) => None,
        // CRI has no field for a group's name.
        (None, Some(Err(_))) => return Ok(CriRunAs::default()),
    };
    // Pass the image's user explicitly, as the kubelet does. Otherwise containerd 1.6 adds root's groups.
    Ok(CriRunAs {
        uid: uid.map(number),
        name: if uid.is_none() { image_user.to_owned() } else { String::new() },
        gid: gid.map(number),
    })
}

fn security(
    spec: &ContainerSpec,
    context: &CriContainerContext<'_>,
) -> Result<api::LinuxContainerSecurityContext, DriverError> {
    let requested = &spec.security;
    let user = user(requested, &context.image.config.user)?;
    let mut namespaces = namespaces(context.pod, context.userns_host_id_base);
    // If the pod already shares a PID namespace, keep using that namespace.
    if let Some(target) = context.pid_target.filter(|_| context.pod.pid == PidMode::Container) {
        namespaces.pid = namespace::TARGET;
        target.clone_into(&mut namespaces.target_id);
    }
    let unmasked = requested.privileged || requested.unmasked_proc;
    let paths = |it: &[&str]| match unmasked {
        true => Vec::new(),
        false => it.iter().map(|it| (*it).to_owned()).collect(),
    };
    let builtin_profile =
        |kind| api::SecurityProfile { profile_type: kind, localhost_ref: String::new() };
    Ok(api::LinuxContainerSecurityContext {
        capabilities: Some(api::Capability {
            add_capabilities: requested.capabilities.add.clone(),
            drop_capabilities: requested.capabilities.drop.clone(),
        }),
        privileged: requested.privileged,
        namespace_options: Some(namespaces),
        selinux_options: requested.selinux.as_ref().map(|it| api::SelinuxOption {
            user: it.user.clone(),
            role: it.role.clone(),
            kind: it.kind.clone(),
            level: it.level.clone(),
        }),
        run_as_user: user.uid,
        run_as_username: user.name,
        readonly_rootfs: requested.read_only_root,
        supplemental_groups: requested
            .supplemental_groups
            .iter()
            .map(|it| i64::from(*it))
            .collect(),
        no_new_privs: requested.no_new_privileges,
        run_as_group: user.gid,
        masked_paths: paths(MASKED_PATHS),
        readonly_paths: paths(READ_ONLY_PATHS),
        seccomp: Some(match &requested.seccomp {
            Seccomp::Unconfined => builtin_profile(profile::UNCONFINED),
            Seccomp::RuntimeDefault => builtin_profile(profile::RUNTIME_DEFAULT),
            Seccomp::Localhost(path) => api::SecurityProfile {
                profile_type: profile::LOCALHOST,
                localhost_ref: path.display().to_string(),
            },
        }),
        apparmor: match &spec.apparmor_profile {
            None => requested.without_apparmor.then(|| builtin_profile(profile::UNCONFINED)),
            Some(AppArmorProfile::RuntimeDefault) => {
                Some(builtin_profile(profile::RUNTIME_DEFAULT))
            }
            Some(AppArmorProfile::Localhost(name)) => Some(api::SecurityProfile {
                profile_type: profile::LOCALHOST,
                localhost_ref: name.clone(),
            }),
        },
        supplemental_groups_policy: match requested.without_image_groups {
            true => groups::STRICT,
            false => groups::MERGE,
        },
    })
}

#[cfg(test)]
mod tests;
