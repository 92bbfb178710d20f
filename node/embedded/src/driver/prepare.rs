//! Prepares the directories, cgroups and launch files of sandboxes and containers before the shim is involved.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use kactor_drivers::{
    ContainerSpec, DriverError, IpcMode, NetworkMode, PidMode, SandboxSpec, Seccomp, Security,
    Stdin, Terminal,
};
use kactor_drivers::{devices, features, validation};
use kactor_images::error::driver_error;
use kactor_images::rooted_dir::clean_path;
use kactor_images::{command, store};
use kactor_runtime::env::durable;

use super::status::is_shim_alive;
use super::user_namespace::bind_idmapped;
use super::{
    EmbeddedDriverInner, declared_volumes, installed_runtime, legacy_shim, mount_checks, run_dir,
};
use crate::apparmor::AppArmorConfinement;
use crate::cdi;
use crate::cgroups::Hierarchy;
use crate::config_json::{
    ContainerCgroupMounts, NamespacePaths, OciDevice, RUNTIME_NAME, RuntimeSpecInput,
    build_config_json, has_seccomp_filter, lacks_home,
};
use crate::layout::{
    ContainerLayout, GVISOR_CGROUP, PAUSE_CGROUP, PodLayout, container_dir_name, read_json,
    shim_cgroup, write_json, write_record,
};
use crate::protocol::{
    ContainerLaunchConfig, InstalledRuntime, NamespaceOwner, PidScope, SHIM_REVISION, SeccompMode,
    ShimConfig, StdinMode, VERSION,
};
use crate::records::{self, ContainerRecord, FORMAT_VERSION, SandboxRecord};
use crate::seccomp::{SeccompProfileError, read_profile, read_profile_json};
use crate::user::resolve_user;

fn io_error(context: impl Into<String>) -> impl FnOnce(io::Error) -> DriverError {
    let context = context.into();
    move |error| DriverError::io(context, error)
}

/// Writes the record of a new directory, and makes the directory's own name durable. In this order, a journaling file
/// system needs no further commit for the name.
fn write_first_record(path: &Path, record: &impl serde::Serialize) -> io::Result<()> {
    write_record(path, record)?;
    path.ancestors().nth(2).map_or(Ok(()), durable::sync_dir)
}

impl EmbeddedDriverInner {
    pub(super) fn prepare_sandbox(
        &self,
        spec: &SandboxSpec,
        runtime: Option<InstalledRuntime>,
    ) -> Result<(), DriverError> {
        validation::validate_sandbox(RUNTIME_NAME, spec)?;
        if spec.user_namespace && spec.pid == PidMode::Pod {
            return Err(DriverError::Unsupported {
                driver: RUNTIME_NAME,
                field: "spec.shareProcessNamespace",
                reason: "cannot be combined with hostUsers: false".to_owned(),
            });
        }
        let pod = self.layout.pod(&spec.id);
        if pod.sandbox_json().exists() {
            return Err(DriverError::AlreadyExists { what: format!("sandbox {}", spec.id) });
        }
        if pod.state_dir.exists() || pod.run_dir.exists() {
            self.remove_sandbox(&spec.id)?; // Left over from a crash before its record was written.
        }
        for dir in [pod.containers(), pod.run_dir.clone()] {
            fs::create_dir_all(&dir).map_err(io_error(format!("creating {}", dir.display())))?;
        }
        // An installed runtime opens mount sources as the pod's root user, who can enter only the run directory.
        if runtime.is_none() || !spec.user_namespace {
            let dir = self.layout.mounts_dir.join(format!("{}-{}", self.node_id, spec.id));
            run_dir::link_mounts_dir(&pod, &dir)
                .map_err(io_error(format!("creating {}", dir.display())))?;
        }
        // Other pods need no lock, and must not wait for each other's syncs.
        let _guard = spec.user_namespace.then(|| self.id_range_lock.lock());
        let userns_host_id_base =
            spec.user_namespace.then(|| self.find_free_id_range()).transpose()?;
        let record =
            SandboxRecord { format: FORMAT_VERSION, spec: spec.clone(), created: self.env.wall() };
        write_first_record(&pod.sandbox_json(), &record)
            .map_err(io_error("writing sandbox.json"))?;
        let pod_cgroup = self.cgroup(spec);
        self.hierarchy
            .create(&pod_cgroup, &spec.resources)
            .map_err(io_error("creating the pod's cgroup"))?;
        let (shim_cgroup, pause_cgroup) =
            (shim_cgroup(&self.node_id, &spec.id), format!("{pod_cgroup}/{PAUSE_CGROUP}"));
        for cgroup in [&shim_cgroup, &pause_cgroup] {
            create_leaf_cgroup(&self.hierarchy, cgroup)
                .map_err(io_error(format!("creating cgroup {cgroup}")))?;
        }
        let scope = |is_pod_scoped: bool| {
            if is_pod_scoped { NamespaceOwner::Pod } else { NamespaceOwner::Host }
        };
        let launch = ShimConfig {
            version: VERSION,
            run_dir: pod.run_dir.clone(),
            hostname: spec.hostname.clone(),
            network: scope(spec.network == NetworkMode::Pod),
            ipc: scope(spec.ipc == IpcMode::Pod),
            pid: match spec.pid {
                PidMode::Container => PidScope::Container,
                PidMode::Pod => PidScope::Pod,
                PidMode::Host => PidScope::Host,
            },
            sysctls: applicable_sysctls(spec),
            cgroups: self.hierarchy.managed_dirs(&shim_cgroup),
            pause_cgroups: self.hierarchy.managed_dirs(&pause_cgroup),
            userns_host_id_base,
            revision: SHIM_REVISION,
            runtime,
        };
        write_json(&pod.shim_json(), &launch).map_err(io_error("writing shim.json"))?;
        run_dir::restrict(&pod)
    }

    pub(super) fn prepare_container(
        &self,
        spec: &ContainerSpec,
        apparmor: AppArmorConfinement,
    ) -> Result<(), DriverError> {
        let pod = self.layout.pod(&spec.id.sandbox);
        let sandbox: Option<SandboxRecord> = records::read(&pod.sandbox_json())?;
        let sandbox =
            sandbox.ok_or_else(|| DriverError::SandboxNotFound(spec.id.sandbox.clone()))?.spec;
        if !is_shim_alive(&pod) {
            let description = format!("sandbox {}", spec.id.sandbox);
            return Err(DriverError::WrongState {
                what: description,
                state: "lost",
                wanted: "ready",
            });
        }
        check_container(spec)?;
        let layout = pod.container(&spec.id);
        if layout.container_json().exists() {
            return Err(DriverError::AlreadyExists { what: format!("container {}", spec.id) });
        }
        if layout.dir.exists() {
            self.remove_container(&spec.id)?; // Left over from a crash before its record was written.
        }
        self.kill_unrecorded_attempt(&spec.id)?;
        let _gc_guard = self.images.block_gc();
        let resolved = self.images.find(&spec.image).map_err(|it| driver_error(&spec.image, it))?;
        let image =
            resolved.ok_or_else(|| DriverError::ImageNotFound { reference: spec.image.clone() })?;
        let result = self.create_container_files(spec, &sandbox, &pod, &layout, &image, apparmor);
        self.record_mount_attempt(&image, result.is_ok());
        if result.is_err() {
            // Report the first error. Leftovers are removed by the next attempt or with the pod.
            let _ = self.remove_container(&spec.id);
        }
        result
    }

    fn create_container_files(
        &self,
        spec: &ContainerSpec,
        sandbox: &SandboxSpec,
        pod: &PodLayout,
        layout: &ContainerLayout,
        image: &store::ResolvedImage,
        apparmor: AppArmorConfinement,
    ) -> Result<(), DriverError> {
        let pid_target = self.pid_target(spec, sandbox, pod)?;
        let sandbox = pid_target.as_ref().map_or(sandbox, |it| &it.sandbox);
        let bundle = layout.bundle();
        fs::create_dir_all(&bundle).map_err(io_error(format!("creating {}", bundle.display())))?;
        let user_namespace = self.user_namespace(sandbox, pod)?;
        self.prepare_rootfs(image, &layout.dir, user_namespace.as_ref())
            .map_err(|it| driver_error(&spec.image, it))?;
        let image_config = image.config.to_image_config();
        validation::validate_command(spec, &image_config)?;
        let args = command::command_line(&image_config, &spec.command, &spec.args);
        let stop_signal = spec.stop_signal.as_deref().or(image_config.stop_signal.as_deref());
        let identity = resolve_user(&layout.rootfs(), &image_config.user, &spec.security)?;
        let shim: Option<ShimConfig> = read_json(&pod.shim_json());
        let shim = shim.filter(|it| it.revision > 0); // `None` is a legacy shim.
        let public_id = self.new_container_id(&spec.id);
        let cgroup_name = if shim.is_some() { &public_id } else { &container_dir_name(&spec.id) };
        let cgroup = format!("{}/{cgroup_name}", self.cgroup(sandbox));
        let record = ContainerRecord {
            format: FORMAT_VERSION,
            spec: spec.clone(),
            reported_container_id: Some(public_id),
            image_id: image.id().to_string(),
            reported_image_id: self
                .images
                .reported_image_id(image)
                .map_err(|it| driver_error(&spec.image, it))?,
            created: self.env.wall(),
            stop_signal: signal_number(stop_signal)?,
            warnings: apparmor.warning.into_iter().collect(),
            user: Some(identity.to_container_user()),
        };
        let root_uid = user_namespace.as_ref().map_or(0, |it| it.host_id_base);
        let spec = &declared_volumes::add_mounts(spec, &image.config.volumes(), layout, root_uid)?;
        let working_dir = working_dir(spec, &image_config.working_dir)?;
        let idmapped =
            user_namespace.as_ref().map(|it| bind_idmapped(it, pod, layout, spec)).transpose()?;
        let spec_input = RuntimeSpecInput {
            sandbox,
            container: idmapped.as_ref().map_or(spec, |(_, it)| it),
            args,
            env: command::environment(&image_config, &spec.env),
            working_dir,
            identity,
            rootfs: idmapped.as_ref().map_or_else(|| layout.rootfs(), |(root, _)| root.clone()),
            cgroup: cgroup.clone(),
            namespace_paths: pid_target.as_ref().map_or(pod as &dyn NamespacePaths, |it| it),
            bounding_set: self.bounding_set.clone(),
            devices: container_devices(spec)?,
            shm: match sandbox.ipc {
                IpcMode::Pod => pod.shm(),
                IpcMode::Host => PathBuf::from("/dev/shm"),
            },
            cgroup_mounts: self.cgroup_mounts(spec, sandbox, pod, &cgroup, shim.as_ref())?,
            masked_paths: thermal_throttle_paths(),
            apparmor_profile: apparmor.profile,
        };
        self.write_launch_files(&spec_input, layout, shim.as_ref(), record.stop_signal)?;
        write_first_record(&layout.container_json(), &record)
            .map_err(io_error("writing container.json"))
    }

    fn write_launch_files(
        &self,
        input: &RuntimeSpecInput<'_>,
        layout: &ContainerLayout,
        shim: Option<&ShimConfig>,
        stop_signal: i32,
    ) -> Result<(), DriverError> {
        let (spec, sandbox) = (input.container, input.sandbox);
        if shim.is_none_or(|it| it.runtime.is_some()) {
            mount_checks::check(spec, &layout.rootfs())?;
        }
        let mut runtime_spec = build_config_json(input)?;
        cdi::inject_devices(&mut runtime_spec, &spec.cdi_devices, &cdi::SPEC_DIRS.map(Path::new))?;
        let mut launch = self.container_launch(input, stop_signal);
        if shim.is_none_or(|it| it.runtime.is_none()) {
            launch.seccomp_filter =
                localhost_seccomp(&spec.security, read_profile)?.unwrap_or_default();
        } else if let Some(profile) = localhost_seccomp(&spec.security, read_profile_json)? {
            runtime_spec["linux"]["seccomp"] = profile;
        }
        if shim.and_then(ShimConfig::runsc).is_some() {
            installed_runtime::check_gvisor_container(spec)?;
            launch.oom_file =
                self.hierarchy.oom_file(&format!("{}/{GVISOR_CGROUP}", self.cgroup(sandbox)));
        }
        if shim.is_none() {
            legacy_shim::adapt(&mut runtime_spec, spec, &layout.rootfs())?;
        }
        write_json(&layout.config_json(), &runtime_spec)
            .map_err(io_error("writing config.json"))?;
        write_json(&layout.launch_json(), &launch).map_err(io_error("writing launch.json"))
    }

    /// Determines how the container's cgroup is mounted. The shim creates the cgroup itself before it mounts.
    fn cgroup_mounts(
        &self,
        spec: &ContainerSpec,
        sandbox: &SandboxSpec,
        pod: &PodLayout,
        cgroup: &str,
        shim: Option<&ShimConfig>,
    ) -> Result<ContainerCgroupMounts, DriverError> {
        let mounts = self.hierarchy.container_mounts(cgroup);
        let mount_points_dir =
            matches!(self.hierarchy, Hierarchy::V1(_)).then(|| pod.cgroup_mount_points());
        if let Some(mount_points_dir) = &mount_points_dir {
            // A host without cgroups has only the directory itself.
            for name in mounts.iter().map(|it| it.0.as_str()).chain([""]) {
                let mount_point = mount_points_dir.join(name);
                run_dir::create_traversable(&mount_point)
                    .map_err(io_error(format!("creating {}", mount_point.display())))?;
            }
        }
        let binds_if_privileged = mount_points_dir.is_some()
            && shim.is_none()
            && legacy_shim::would_leak_cgroup_mounts(spec)
                .map_err(io_error("listing cgroup mounts"))?;
        Ok(ContainerCgroupMounts {
            binds_if_privileged,
            mount_points_dir,
            mounts,
            swap: self.hierarchy.swap_accounting(&self.cgroup(sandbox)),
            has_hugetlb: self.hierarchy.has_hugetlb(),
        })
    }

    fn container_launch(
        &self,
        input: &RuntimeSpecInput<'_>,
        stop_signal: i32,
    ) -> ContainerLaunchConfig {
        let (spec, sandbox, cgroup) = (input.container, input.sandbox, &input.cgroup);
        ContainerLaunchConfig {
            version: VERSION,
            log_path: spec.log_path.clone(),
            log_bytes_max: spec.log_bytes_max,
            log_files_max: spec.log_files_max,
            terminal: spec.terminal == Terminal::Tty,
            stdin: match spec.stdin {
                Stdin::Closed => StdinMode::Closed,
                Stdin::Open => StdinMode::Open,
                Stdin::Once => StdinMode::Once,
            },
            cgroups: self.hierarchy.dirs(cgroup),
            oom_file: self.hierarchy.oom_file(cgroup),
            kill_all_on_exit: sandbox.pid != PidMode::Container,
            seccomp: match &spec.security.seccomp {
                _ if !has_seccomp_filter(&spec.security) => SeccompMode::Unconfined,
                Seccomp::Localhost(_) => SeccompMode::Localhost,
                Seccomp::RuntimeDefault | Seccomp::Unconfined => SeccompMode::Default,
            },
            oom_score_adj: spec.resources.oom_score_adj,
            stop_signal,
            seccomp_filter: Vec::new(),
            has_cpuset: spec.cpus.is_some(),
            has_default_home: lacks_home(&input.env),
        }
    }
}

/// The default that lets every group ping names IDs that a user namespace does not have, so the kernel rejects it there.
fn applicable_sysctls(spec: &SandboxSpec) -> BTreeMap<String, String> {
    let mut sysctls = spec.sysctls.clone();
    if features::is_in_user_namespace() {
        sysctls
            .retain(|name, value| name != "net.ipv4.ping_group_range" || value != "0 2147483647");
    }
    sysctls
}

/// Reads the container's `Localhost` seccomp profile, if it has one.
fn localhost_seccomp<T>(
    security: &Security,
    read: fn(&Path) -> Result<T, SeccompProfileError>,
) -> Result<Option<T>, DriverError> {
    let Seccomp::Localhost(path) = &security.seccomp else { return Ok(None) };
    has_seccomp_filter(security).then(|| read(path)).transpose().map_err(|error| {
        let cause = std::error::Error::source(&error).map(|it| format!(": {it}"));
        DriverError::Invalid {
            field: "securityContext.seccompProfile.localhostProfile",
            reason: format!("{}: {error}{}", path.display(), cause.unwrap_or_default()),
        }
    })
}

impl NamespacePaths for PodLayout {
    fn path(&self, kind: &str) -> PathBuf {
        self.namespace(kind)
    }
}

fn check_container(spec: &ContainerSpec) -> Result<(), DriverError> {
    let security = &spec.security;
    let needs_label =
        !security.privileged && security.selinux.as_ref().is_some_and(|it| it.is_confining());
    if needs_label && Path::new("/sys/fs/selinux/enforce").exists() {
        return Err(DriverError::Unsupported {
            driver: RUNTIME_NAME,
            field: "securityContext.seLinuxOptions",
            reason:
                "this runtime does not label containers; remove the options or use --runtime cri"
                    .to_owned(),
        });
    }
    super::host_features().check_mounts(RUNTIME_NAME, spec, "Linux 5.12")?;
    validation::validate_container(spec)
}

/// Returns the container's working directory, else the image's, else `/`.
fn working_dir(spec: &ContainerSpec, image_working_dir: &str) -> Result<String, DriverError> {
    let dir = spec.working_dir.as_deref().filter(|it| !it.is_empty()).unwrap_or(image_working_dir);
    let invalid =
        |reason: String| DriverError::Invalid { field: "containers[].workingDir", reason };
    if !dir.is_empty() && !dir.starts_with('/') {
        return Err(invalid(format!("{dir:?} is not absolute")));
    }
    let cleaned =
        clean_path(dir.as_bytes()).map_err(|it| invalid(format!("{dir:?}: {}", it.reason())))?;
    Ok(format!("/{}", cleaned.display()))
}

/// Parses a signal such as `SIGTERM`, `TERM` or `15`. The default is SIGTERM.
fn signal_number(name: Option<&str>) -> Result<i32, DriverError> {
    const NAMES: &[(&str, i32)] = &[
        ("HUP", libc::SIGHUP),
        ("INT", libc::SIGINT),
        ("QUIT", libc::SIGQUIT),
        ("ABRT", libc::SIGABRT),
        ("KILL", libc::SIGKILL),
        ("USR1", libc::SIGUSR1),
        ("USR2", libc::SIGUSR2),
        ("PIPE", libc::SIGPIPE),
        ("ALRM", libc::SIGALRM),
        ("TERM", libc::SIGTERM),
        ("CONT", libc::SIGCONT),
        ("STOP", libc::SIGSTOP),
        ("TSTP", libc::SIGTSTP),
        ("WINCH", libc::SIGWINCH),
        ("IO", libc::SIGIO),
        ("PWR", libc::SIGPWR),
        ("ILL", libc::SIGILL),
        ("TRAP", libc::SIGTRAP),
        ("IOT", libc::SIGABRT),
        ("BUS", libc::SIGBUS),
        ("FPE", libc::SIGFPE),
        ("SEGV", libc::SIGSEGV),
        ("STKFLT", libc::SIGSTKFLT),
        ("CHLD", libc::SIGCHLD),
        ("CLD", libc::SIGCHLD),
        ("TTIN", libc::SIGTTIN),
        ("TTOU", libc::SIGTTOU),
        ("URG", libc::SIGURG),
        ("XCPU", libc::SIGXCPU),
        ("XFSZ", libc::SIGXFSZ),
        ("VTALRM", libc::SIGVTALRM),
        ("PROF", libc::SIGPROF),
        ("POLL", libc::SIGIO),
        ("SYS", libc::SIGSYS),
    ];
    let Some(name) = name.filter(|it| !it.is_empty()) else {
        return Ok(libc::SIGTERM);
    };
    let upper = name.to_ascii_uppercase();
    let short = upper.strip_prefix("SIG").unwrap_or(&upper);
    let realtime = || {
        let (offset, sign, base, step) = match short.strip_prefix("RTMIN") {
            Some(offset) => (offset, '+', libc::SIGRTMIN(), 1),
            None => (short.strip_prefix("RTMAX")?, '-', libc::SIGRTMAX(), -1),
        };
        let offset: i32 =
            if offset.is_empty() { 0 } else { offset.strip_prefix(sign)?.parse().ok()? };
        (0..=30).contains(&offset).then(|| base + step * offset)
    };
    let by_name = NAMES.iter().find(|(it, _)| *it == short).map(|(_, number)| *number);
    let by_number = || short.parse::<i32>().ok().filter(|it| (1..=64).contains(it));
    by_name.or_else(by_number).or_else(realtime).ok_or_else(|| DriverError::Invalid {
        field: "lifecycle.stopSignal",
        reason: format!("unknown signal {name:?}"),
    })
}

/// Returns the `thermal_throttle` paths to mask, which are a side channel between containers (kubelet
/// `defaultMaskedPaths`).
fn thermal_throttle_paths() -> Vec<String> {
    let entries = fs::read_dir("/sys/devices/system/cpu").into_iter().flatten().flatten();
    let paths = entries.map(|it| it.path().join("thermal_throttle")).filter(|it| it.exists());
    let mut paths: Vec<String> = paths.map(|it| it.display().to_string()).collect();
    paths.sort();
    paths
}

/// Returns the container's assigned devices, plus all host devices if it is privileged.
fn container_devices(spec: &ContainerSpec) -> Result<Vec<OciDevice>, DriverError> {
    let mut assigned: Vec<OciDevice> = Vec::new();
    for it in &spec.devices {
        // A source that is a directory stands for all devices in it.
        let sources = match it.source.is_dir() {
            true => devices::devices_under(&it.source),
            false => vec![it.source.clone()],
        };
        for source in sources {
            let target = match source.strip_prefix(&it.source) {
                Ok(relative) if !relative.as_os_str().is_empty() => {
                    Path::new(&it.target).join(relative)
                }
                _ => PathBuf::from(&it.target),
            };
            let context = format!("inspecting device {}", source.display());
            let metadata = fs::metadata(&source).map_err(io_error(context))?;
            if !metadata.file_type().is_char_device() && !metadata.file_type().is_block_device() {
                let reason = format!("{} is not a device", source.display());
                return Err(DriverError::Invalid { field: "devices", reason });
            }
            assigned.push(device(target, &metadata, &it.access));
        }
    }
    let host_devices = if spec.security.privileged { devices::host_devices() } else { Vec::new() };
    for path in host_devices {
        let Ok(metadata) = fs::symlink_metadata(&path) else { continue }; // The device may have been removed.
        if !assigned.iter().any(|it| it.path == path) {
            assigned.push(device(path, &metadata, "rwm"));
        }
    }
    Ok(assigned)
}

fn device(path: PathBuf, metadata: &fs::Metadata, access: &str) -> OciDevice {
    OciDevice {
        path,
        kind: if metadata.file_type().is_char_device() { 'c' } else { 'b' },
        major: libc::major(metadata.rdev()),
        minor: libc::minor(metadata.rdev()),
        mode: metadata.mode() & 0o777,
        uid: metadata.uid(),
        gid: metadata.gid(),
        access: access.to_owned(),
    }
}

/// Creates a leaf cgroup for processes. In cgroup v2, a cgroup that enables controllers for its children, like a pod's,
/// cannot hold processes (EBUSY).
fn create_leaf_cgroup(hierarchy: &Hierarchy, cgroup: &str) -> io::Result<()> {
    hierarchy.managed_dirs(cgroup).iter().try_for_each(fs::create_dir_all)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shim_cgroup_enables_no_subtree_controllers() {
        let root = tempfile::tempdir().unwrap();
        fs::write(root.path().join("cgroup.controllers"), "cpu memory pids\n").unwrap();
        let v2 = Hierarchy::V2(root.path().to_owned());
        v2.create("/pod", &kactor_drivers::CgroupLimits::default()).unwrap();
        create_leaf_cgroup(&v2, "/pod/shim").unwrap();
        assert!(root.path().join("pod/cgroup.subtree_control").exists());
        assert_eq!(fs::read_dir(root.path().join("pod/shim")).unwrap().count(), 0);
    }

    #[test]
    fn parses_signal_names_and_numbers() {
        for (name, number) in
            [(None, 15), (Some("SIGQUIT"), 3), (Some("int"), 2), (Some("9"), 9), (Some(""), 15)]
        {
            assert_eq!(signal_number(name).unwrap(), number, "{name:?}");
        }
        assert_eq!(signal_number(Some("SIGRTMIN+3")).unwrap(), libc::SIGRTMIN() + 3);
        for (name, number) in [
            ("SIGTRAP", libc::SIGTRAP),
            ("SIGURG", libc::SIGURG),
            ("SIGRTMAX", libc::SIGRTMAX()),
            ("SIGRTMAX-1", libc::SIGRTMAX() - 1),
        ] {
            assert_eq!(signal_number(Some(name)).unwrap(), number, "{name}");
        }
        for bad in ["SIGINVALID", "RTMAX+1", "0", "65", "RTMIN+99"] {
            assert!(signal_number(Some(bad)).is_err(), "{bad}");
        }
    }
}
