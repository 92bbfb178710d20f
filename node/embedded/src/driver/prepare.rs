//! Making a sandbox's and a container's folders: everything that stands before the shim is asked.

use std::fs;
use std::io;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::PoisonError;

use kactor_drivers::{
    ContainerSpec, DriverError, IpcMode, NetworkMode, PidMode, SandboxSpec, Seccomp, Security,
    Stdin, Terminal,
};
use kactor_drivers::{checks, devices};
use kactor_images::error::driver_error;
use kactor_images::rooted::{Rooted, normal};
use kactor_images::{command, store};

use super::Inner;
use super::resize::with_shim;
use super::status::is_alive;
use super::users::show;
use crate::cdi;
use crate::cgroups::Hierarchy;
use crate::config_json::{
    DRIVER, Device, NamespacePaths, OwnGroup, Prepared, config_json, has_filter,
};
use crate::layout::{ContainerLayout, PodLayout, container_dir_name, write_json};
use crate::protocol::{
    ContainerLaunch, PidScope, PodLaunch, Scope, SeccompMode, StdinMode, VERSION,
};
use crate::records::{self, ContainerRecord, FORMAT, SandboxRecord};
use crate::seccomp::{Step, read_profile};
use crate::user::identity;

fn doing(what: impl Into<String>) -> impl FnOnce(io::Error) -> DriverError {
    let what = what.into();
    move |error| DriverError::io(what, error)
}

impl Inner {
    pub(super) fn prepare_sandbox(&self, spec: &SandboxSpec) -> Result<(), DriverError> {
        checks::sandbox(DRIVER, spec)?;
        if spec.own_users && spec.pid == PidMode::Pod {
            return Err(DriverError::Unsupported {
                driver: DRIVER,
                field: "spec.shareProcessNamespace",
                why: "not together with hostUsers: false".to_owned(),
            });
        }
        let pod = self.layout.pod(&spec.id);
        if pod.sandbox_json().exists() {
            return Err(DriverError::Exists { what: format!("sandbox {}", spec.id) });
        }
        if pod.state.exists() {
            self.remove_sandbox(&spec.id)?; // The leftover of a crash before its record was written.
        }
        for dir in [pod.containers(), pod.run.clone()] {
            fs::create_dir_all(&dir).map_err(doing(format!("making {}", dir.display())))?;
        }
        let _turn = self.sharing_users.lock().unwrap_or_else(PoisonError::into_inner);
        let first_user = spec.own_users.then(|| self.free_users()).transpose()?;
        let record = SandboxRecord { format: FORMAT, spec: spec.clone(), created: self.env.wall() };
        write_json(&pod.sandbox_json(), &record).map_err(doing("writing sandbox.json"))?;
        let group = self.cgroup(spec);
        let limits = with_shim(&spec.resources);
        self.hierarchy.create(&group, &limits).map_err(doing("making the Pod's cgroup"))?;
        let own = format!("{group}/shim");
        make_leaf(&self.hierarchy, &own).map_err(doing("making the shim's cgroup"))?;
        let scope = |is_own: bool| if is_own { Scope::Pod } else { Scope::Host };
        let launch = PodLaunch {
            version: VERSION,
            run: pod.run.clone(),
            hostname: spec.hostname.clone(),
            network: scope(spec.network == NetworkMode::Pod),
            ipc: scope(spec.ipc == IpcMode::Pod),
            pid: match spec.pid {
                PidMode::Container => PidScope::Container,
                PidMode::Pod => PidScope::Pod,
                PidMode::Host => PidScope::Host,
            },
            sysctls: spec.sysctls.clone(),
            cgroups: self.hierarchy.own_dirs(&own),
            first_user,
        };
        write_json(&pod.shim_json(), &launch).map_err(doing("writing shim.json"))
    }

    pub(super) fn prepare_container(&self, spec: &ContainerSpec) -> Result<(), DriverError> {
        let pod = self.layout.pod(&spec.id.sandbox);
        let sandbox: Option<SandboxRecord> = records::read(&pod.sandbox_json())?;
        let sandbox = sandbox.ok_or_else(|| DriverError::NoSandbox(spec.id.sandbox.clone()))?.spec;
        if !is_alive(&pod) {
            let what = format!("sandbox {}", spec.id.sandbox);
            return Err(DriverError::WrongState { what, state: "lost", wanted: "ready" });
        }
        check_container(spec)?;
        let layout = pod.container(&spec.id);
        if layout.container_json().exists() {
            return Err(DriverError::Exists { what: format!("container {}", spec.id) });
        }
        if layout.dir.exists() {
            self.remove_container(&spec.id)?; // The leftover of a crash before its record was written.
        }
        let _hold = self.images.hold();
        let found = self.images.find(&spec.image).map_err(|it| driver_error(&spec.image, it))?;
        let image = found.ok_or_else(|| DriverError::NoImage { reference: spec.image.clone() })?;
        let done = self.make_container(spec, &sandbox, &pod, &layout, &image);
        if done.is_err() {
            // The first error is the one to tell; leftovers are removed by the next attempt or with the pod.
            let _ = self.remove_container(&spec.id);
        }
        done
    }

    fn make_container(
        &self,
        spec: &ContainerSpec,
        sandbox: &SandboxSpec,
        pod: &PodLayout,
        layout: &ContainerLayout,
        image: &store::Resolved,
    ) -> Result<(), DriverError> {
        let target = self.target(spec, sandbox, pod)?;
        let sandbox = target.as_ref().map_or(sandbox, |it| &it.sandbox);
        let bundle = layout.bundle();
        fs::create_dir_all(&bundle).map_err(doing(format!("making {}", bundle.display())))?;
        let users = self.users(sandbox, pod)?;
        self.lay_out(image, &layout.dir, users.as_ref())
            .map_err(|it| driver_error(&spec.image, it))?;
        let run = image.config.run();
        checks::program(spec, &run)?;
        let args = command::command_line(&run, &spec.command, &spec.args);
        let stop_signal = spec.stop_signal.as_deref().or(run.stop_signal.as_deref());
        let identity = identity(&layout.rootfs(), &run.user, &spec.security)?;
        let record = ContainerRecord {
            format: FORMAT,
            spec: spec.clone(),
            image_id: image.id().to_string(),
            public_image_id: self
                .images
                .public_id(image)
                .map_err(|it| driver_error(&spec.image, it))?,
            created: self.env.wall(),
            stop_signal: signal_number(stop_signal)?,
            warnings: Vec::new(),
            user: Some(identity.shown()),
        };
        let cgroup = format!("{}/{}", self.cgroup(sandbox), container_dir_name(&spec.id));
        let working_dir = working_dir(&layout.rootfs(), spec, &run.working_dir)?;
        let shown = users.as_ref().map(|it| show(it, pod, layout, spec)).transpose()?;
        let prepared = Prepared {
            sandbox,
            container: shown.as_ref().map_or(spec, |(_, it)| it),
            args,
            env: command::environment(&run, &spec.env),
            working_dir,
            identity,
            rootfs: shown.as_ref().map_or_else(|| layout.rootfs(), |(root, _)| root.clone()),
            cgroup: cgroup.clone(),
            namespace: target.as_ref().map_or(pod as &dyn NamespacePaths, |it| it),
            bounding: self.bounding.clone(),
            devices: given_devices(spec, &self.hierarchy)?,
            shm: match sandbox.ipc {
                IpcMode::Pod => pod.shm(),
                IpcMode::Host => PathBuf::from("/dev/shm"),
            },
            own_group: self.own_group(sandbox, pod, &cgroup)?,
            masked: thermal_interrupts(),
        };
        let mut document = config_json(&prepared)?;
        cdi::add(&mut document, &spec.cdi_devices, &cdi::FOLDERS.map(Path::new))?;
        write_json(&layout.config_json(), &document).map_err(doing("writing config.json"))?;
        let launch = ContainerLaunch {
            filter: local_filter(&spec.security)?,
            ..self.launch(spec, sandbox, &cgroup, record.stop_signal)
        };
        write_json(&layout.launch_json(), &launch).map_err(doing("writing launch.json"))?;
        write_json(&layout.container_json(), &record).map_err(doing("writing container.json"))
    }

    /// The container's group itself is made by libcontainer before it mounts.
    fn own_group(
        &self,
        sandbox: &SandboxSpec,
        pod: &PodLayout,
        cgroup: &str,
    ) -> Result<OwnGroup, DriverError> {
        let mounts = self.hierarchy.own_mounts(cgroup);
        let frame = matches!(self.hierarchy, Hierarchy::V1(_)).then(|| pod.cgroup_frame());
        if let Some(frame) = &frame {
            for (name, _) in &mounts {
                let place = frame.join(name);
                fs::create_dir_all(&place).map_err(doing(format!("making {}", place.display())))?;
            }
        }
        Ok(OwnGroup {
            frame,
            mounts,
            swap: self.hierarchy.swap(&self.cgroup(sandbox)),
            counts_huge_pages: self.hierarchy.counts_huge_pages(),
        })
    }

    fn launch(
        &self,
        spec: &ContainerSpec,
        sandbox: &SandboxSpec,
        cgroup: &str,
        stop_signal: i32,
    ) -> ContainerLaunch {
        ContainerLaunch {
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
            kills_leftovers: sandbox.pid != PidMode::Container,
            seccomp: match &spec.security.seccomp {
                _ if !has_filter(&spec.security) => SeccompMode::Unconfined,
                Seccomp::Localhost(_) => SeccompMode::Given,
                Seccomp::RuntimeDefault | Seccomp::Unconfined => SeccompMode::Default,
            },
            oom_score_adj: spec.resources.oom_score_adj,
            stop_signal,
            filter: Vec::new(),
            has_cpuset: spec.cpus.is_some(),
        }
    }
}

/// Of a profile of the host; empty if the container has none.
fn local_filter(security: &Security) -> Result<Vec<Step>, DriverError> {
    let Seccomp::Localhost(path) = &security.seccomp else { return Ok(Vec::new()) };
    if !has_filter(security) {
        return Ok(Vec::new());
    }
    read_profile(path).map_err(|error| {
        let cause = std::error::Error::source(&error).map(|it| format!(": {it}"));
        DriverError::Invalid {
            field: "securityContext.seccompProfile.localhostProfile",
            why: format!("{}: {error}{}", path.display(), cause.unwrap_or_default()),
        }
    })
}

impl NamespacePaths for PodLayout {
    fn path(&self, kind: &str) -> PathBuf {
        self.namespace(kind)
    }
}

fn check_container(spec: &ContainerSpec) -> Result<(), DriverError> {
    if spec.security.selinux.is_some() && Path::new("/sys/fs/selinux/enforce").exists() {
        return Err(DriverError::Unsupported {
            driver: DRIVER,
            field: "securityContext.seLinuxOptions",
            why: "this host has SELinux, and containers here get no labels of their own".to_owned(),
        });
    }
    super::features_here().check_mounts(DRIVER, spec, "Linux 5.12")?;
    checks::container(spec)
}

/// The container's, else the image's, else `/`; made in the root if the image has no such folder.
fn working_dir(root: &Path, spec: &ContainerSpec, image: &str) -> Result<String, DriverError> {
    let dir = spec.working_dir.as_deref().filter(|it| !it.is_empty()).unwrap_or(image);
    let dir = if dir.is_empty() { "/" } else { dir };
    let invalid = |why: String| DriverError::Invalid { field: "containers[].workingDir", why };
    if !dir.starts_with('/') {
        return Err(invalid(format!("{dir:?} is not absolute")));
    }
    let inside = normal(dir.as_bytes()).map_err(|it| invalid(format!("{dir:?}: {}", it.why())))?;
    let rooted = Rooted::open(root).map_err(doing(format!("opening {}", root.display())))?;
    match rooted.make_dir_all(&inside) {
        Ok(_) => Ok(dir.to_owned()),
        Err(error) => Err(invalid(format!("{dir:?} cannot be made in the image: {error}"))),
    }
}

/// `SIGTERM`, `TERM`, `15`; nothing is SIGTERM.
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
    ];
    let Some(name) = name.filter(|it| !it.is_empty()) else {
        return Ok(libc::SIGTERM);
    };
    let upper = name.to_ascii_uppercase();
    let short = upper.strip_prefix("SIG").unwrap_or(&upper);
    let realtime = || {
        let offset = short.strip_prefix("RTMIN")?;
        let offset: i32 =
            if offset.is_empty() { 0 } else { offset.strip_prefix('+')?.parse().ok()? };
        (0..=30).contains(&offset).then(|| libc::SIGRTMIN() + offset)
    };
    let by_name = NAMES.iter().find(|(it, _)| *it == short).map(|(_, number)| *number);
    let by_number = || short.parse::<i32>().ok().filter(|it| (1..=64).contains(it));
    by_name.or_else(by_number).or_else(realtime).ok_or_else(|| DriverError::Invalid {
        field: "lifecycle.stopSignal",
        why: format!("{name:?} is no signal"),
    })
}

/// What tells one container of another's work by the processors' heat (kubelet `defaultMaskedPaths`).
fn thermal_interrupts() -> Vec<String> {
    let entries = fs::read_dir("/sys/devices/system/cpu").into_iter().flatten().flatten();
    let found = entries.map(|it| it.path().join("thermal_throttle")).filter(|it| it.exists());
    let mut found: Vec<String> = found.map(|it| it.display().to_string()).collect();
    found.sort();
    found
}

/// Those that the container was given, and all others for a privileged one.
fn given_devices(spec: &ContainerSpec, hierarchy: &Hierarchy) -> Result<Vec<Device>, DriverError> {
    let mut given: Vec<Device> = Vec::new();
    for it in &spec.devices {
        // A folder stands for the devices in it.
        let sources = match it.source.is_dir() {
            true => devices::below(&it.source),
            false => vec![it.source.clone()],
        };
        for source in sources {
            let target = match source.strip_prefix(&it.source) {
                Ok(inside) if !inside.as_os_str().is_empty() => Path::new(&it.target).join(inside),
                _ => PathBuf::from(&it.target),
            };
            let what = format!("looking at the device {}", source.display());
            let about = fs::metadata(&source).map_err(doing(what))?;
            if !about.file_type().is_char_device() && !about.file_type().is_block_device() {
                let why = format!("{} is no device", source.display());
                return Err(DriverError::Invalid { field: "devices", why });
            }
            let is_disk_to_read = about.file_type().is_block_device() && !it.access.contains('w');
            if is_disk_to_read && matches!(hierarchy, Hierarchy::V2(_)) {
                // libcontainer has no rules for devices there (feature `cgroupsv2_devices`).
                let why = "with cgroup v2 a disk can't be given for reading alone".to_owned();
                let field = "spec.containers[].volumeDevices";
                return Err(DriverError::Unsupported { driver: DRIVER, field, why });
            }
            given.push(device(target, &about, &it.access));
        }
    }
    let all = if spec.security.privileged { devices::of_machine() } else { Vec::new() };
    for path in all {
        let Ok(about) = fs::symlink_metadata(&path) else { continue }; // It may have gone.
        if !given.iter().any(|it| it.path == path) {
            given.push(device(path, &about, "rwm"));
        }
    }
    Ok(given)
}

fn device(path: PathBuf, about: &fs::Metadata, access: &str) -> Device {
    Device {
        path,
        kind: if about.file_type().is_char_device() { 'c' } else { 'b' },
        major: libc::major(about.rdev()),
        minor: libc::minor(about.rdev()),
        mode: about.mode() & 0o777,
        uid: about.uid(),
        gid: about.gid(),
        access: access.to_owned(),
    }
}

/// A group for processes. Under v2 one that passes controllers on, as a Pod's does, can hold none: joining it fails with EBUSY.
fn make_leaf(hierarchy: &Hierarchy, group: &str) -> io::Result<()> {
    hierarchy.own_dirs(group).iter().try_for_each(fs::create_dir_all)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_shims_group_passes_no_controllers_on() {
        let root = tempfile::tempdir().unwrap();
        fs::write(root.path().join("cgroup.controllers"), "cpu memory pids\n").unwrap();
        let v2 = Hierarchy::V2(root.path().to_owned());
        v2.create("/pod", &kactor_drivers::Resources::default()).unwrap();
        make_leaf(&v2, "/pod/shim").unwrap();
        assert!(root.path().join("pod/cgroup.subtree_control").exists());
        assert_eq!(fs::read_dir(root.path().join("pod/shim")).unwrap().count(), 0);
    }

    #[test]
    fn signals_are_known_by_name_and_number() {
        for (name, number) in
            [(None, 15), (Some("SIGQUIT"), 3), (Some("int"), 2), (Some("9"), 9), (Some(""), 15)]
        {
            assert_eq!(signal_number(name).unwrap(), number, "{name:?}");
        }
        assert_eq!(signal_number(Some("SIGRTMIN+3")).unwrap(), libc::SIGRTMIN() + 3);
        for bad in ["SIGNOPE", "0", "65", "RTMIN+99"] {
            assert!(signal_number(Some(bad)).is_err(), "{bad}");
        }
    }
}
