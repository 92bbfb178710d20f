//! Tests of the translation of specs to CRI requests.

use kactor_drivers::{Capabilities, ContainerId, ImageConfig};

use super::*;

const CGROUP_FEATURES: CgroupFeatures =
    CgroupFeatures { has_swap_accounting: true, is_v2: false, has_hugetlb: true };
/// The host ID of root in pods with a user namespace.
const USERNS_HOST_ID_BASE: u32 = 1 << 29;

fn image(user: &str) -> Image {
    let config =
        ImageConfig { cmd: vec!["sh".to_owned()], user: user.to_owned(), ..ImageConfig::default() };
    let digests = vec!["r.io/app@sha256:2".to_owned()];
    Image { id: "sha256:1".to_owned(), tags: Vec::new(), digests, size_bytes: 1, config }
}

fn spec() -> ContainerSpec {
    let sandbox = SandboxSpec::new("u-1", "default", "web").id;
    let id = ContainerId { sandbox, name: "main".to_owned(), attempt: 2 };
    ContainerSpec::new(id, "app:1", "/var/log/pods/main/2.log")
}

fn translate(
    spec: &ContainerSpec,
    pod: &SandboxSpec,
    cgroup_features: CgroupFeatures,
    target: Option<&str>,
) -> Result<(api::ContainerConfig, api::PodSandboxConfig), DriverError> {
    let container_context = CriContainerContext {
        node_id: "i",
        pod,
        cgroup_parent: "/g",
        userns_host_id_base: pod.user_namespace.then_some(USERNS_HOST_ID_BASE),
        image: &image("app"),
        pid_target: target,
        tmpfs_root: Path::new("/m"),
        cgroup_features,
    };
    container_config(spec, &container_context)
}

fn security_context(it: &api::ContainerConfig) -> &api::LinuxContainerSecurityContext {
    it.linux.as_ref().unwrap().security_context.as_ref().unwrap()
}

#[test]
fn sandbox_has_namespaces_cgroup_and_spec() {
    let mut pod = SandboxSpec::new("u-1", "default", "web");
    let it = sandbox_config("i", &pod, "/g", None).unwrap();
    assert_eq!((it.hostname.as_str(), it.log_directory.as_str()), ("web", "/"));
    assert_eq!(labels::sandbox_spec(&it.annotations), Some(pod.clone()));
    assert_eq!(it.linux.unwrap().cgroup_parent, "/g");
    for (network, pid, ipc, expected) in [
        (NetworkMode::Pod, PidMode::Container, IpcMode::Pod, [0, 1, 0]),
        (NetworkMode::Host, PidMode::Host, IpcMode::Host, [2, 2, 2]),
        (NetworkMode::Pod, PidMode::Pod, IpcMode::Pod, [0, 0, 0]),
    ] {
        (pod.network, pod.pid, pod.ipc) = (network, pid, ipc);
        let it = namespaces(&pod, None);
        assert_eq!([it.network, it.pid, it.ipc], expected);
    }
    pod.network = NetworkMode::Host;
    assert_eq!(
        sandbox_config("i", &pod, "/g", None).unwrap().hostname,
        "",
        "a hostNetwork pod does not set a hostname"
    );
}

#[test]
fn translates_limits_mounts_and_log_path() {
    let (mut spec, pod) = (spec(), SandboxSpec::new("u-1", "default", "web"));
    spec.env = vec![("A".to_owned(), "b c".to_owned())];
    spec.stdin = Stdin::Once;
    spec.resources = CgroupLimits {
        cpu_quota_us: Some(50_000),
        cpu_shares: Some(1),
        memory_limit_bytes: Some(64),
        pids_max: Some(77),
        ..CgroupLimits::default()
    };
    let mount = |source| Mount {
        source,
        target: "/data".to_owned(),
        read_only: true,
        propagation: Propagation::HostToContainer,
        no_exec: false,
        recursive_read_only: false,
    };
    let host = MountSource::Host(PathBuf::from("/srv"));
    spec.mounts = vec![mount(host), mount(MountSource::Memory { bytes_max: None })];
    let (it, _) = translate(&spec, &pod, CGROUP_FEATURES, None).unwrap();
    assert_eq!(it.log_path, "var/log/pods/main/2.log");
    assert_eq!(it.image.as_ref().unwrap().image, "sha256:1");
    assert_eq!(it.annotations[labels::IMAGE], "r.io/app@sha256:2");
    assert_eq!(labels::container_spec(&it.annotations), Some(spec.clone()));
    assert_eq!((it.stdin, it.stdin_once, it.tty), (true, true, false));
    assert_eq!((it.envs[0].key.as_str(), it.envs[0].value.as_str()), ("A", "b c"));
    let mounts: Vec<_> = it.mounts.iter().map(|it| (it.host_path.as_str(), it.readonly)).collect();
    assert_eq!(mounts, [("/srv", true), ("/m/1", true)]);
    let limits = it.linux.unwrap().resources.unwrap();
    assert_eq!((limits.cpu_period, limits.cpu_quota, limits.cpu_shares), (100_000, 50_000, 2));
    assert_eq!((limits.memory_limit_in_bytes, limits.memory_swap_limit_in_bytes), (64, 64));
    assert!(limits.unified.is_empty(), "v1 has no such files");
    let (it, _) = translate(
        &spec,
        &pod,
        CgroupFeatures { has_swap_accounting: false, is_v2: true, has_hugetlb: false },
        None,
    )
    .unwrap();
    let limits = it.linux.unwrap().resources.unwrap();
    assert_eq!((limits.memory_swap_limit_in_bytes, limits.unified["pids.max"].as_str()), (0, "77"));
    assert_eq!(limits.unified["memory.oom.group"], "1");
}

#[test]
fn sets_huge_page_limits_only_if_supported() {
    let (mut spec, pod) = (spec(), SandboxSpec::new("u-1", "default", "web"));
    spec.huge_page_limits = [("1GB".to_owned(), 1 << 30), ("2MB".to_owned(), 0)].into();
    for (huge_pages, expected) in [(true, vec![("1GB", 1 << 30), ("2MB", 0)]), (false, Vec::new())]
    {
        let (it, _) = translate(
            &spec,
            &pod,
            CgroupFeatures { has_hugetlb: huge_pages, ..CGROUP_FEATURES },
            None,
        )
        .unwrap();
        let limits = it.linux.unwrap().resources.unwrap().hugepage_limits;
        let limits: Vec<_> = limits.iter().map(|it| (it.page_size.as_str(), it.limit)).collect();
        assert_eq!(limits, expected);
    }
}

#[test]
fn user_namespace_applies_to_sandbox_container_and_mounts() {
    let (mut spec, mut pod) = (spec(), SandboxSpec::new("u-1", "default", "web"));
    spec.mounts = vec![Mount {
        source: MountSource::Host(PathBuf::from("/srv")),
        target: "/data".to_owned(),
        read_only: false,
        propagation: Propagation::Private,
        no_exec: false,
        recursive_read_only: false,
    }];
    let range = api::IdMapping { host_id: USERNS_HOST_ID_BASE, container_id: 0, length: 65_536 };
    for (has_user_namespace, expected) in [(false, Vec::new()), (true, vec![range])] {
        pod.user_namespace = has_user_namespace;
        let (it, sandbox_config) = translate(&spec, &pod, CGROUP_FEATURES, None).unwrap();
        assert_eq!(
            (&it.mounts[0].uid_mappings, &it.mounts[0].gid_mappings),
            (&expected, &expected)
        );
        let sandbox_config =
            sandbox_config.linux.unwrap().security_context.unwrap().namespace_options;
        for namespaces in [sandbox_config, security_context(&it).namespace_options.clone()] {
            let users = namespaces.unwrap().userns_options;
            assert_eq!(users.is_some(), has_user_namespace);
            let users = users.unwrap_or_default();
            assert_eq!(
                (users.mode, &users.uids, &users.gids),
                (namespace::POD, &expected, &expected)
            );
        }
    }
}

#[test]
fn privileged_container_has_privileged_sandbox_and_no_masks() {
    let (mut spec, pod) = (spec(), SandboxSpec::new("u-1", "default", "web"));
    let is_privileged = |it: &api::PodSandboxConfig| {
        it.linux.as_ref().unwrap().security_context.as_ref().unwrap().privileged
    };
    let (it, sandbox_config) = translate(&spec, &pod, CGROUP_FEATURES, None).unwrap();
    assert!(security_context(&it).masked_paths.contains(&"/proc/kcore".to_owned()));
    assert!(!is_privileged(&sandbox_config));
    spec.security.privileged = true;
    let (it, sandbox_config) = translate(&spec, &pod, CGROUP_FEATURES, None).unwrap();
    assert_eq!(
        (security_context(&it).masked_paths.len(), security_context(&it).readonly_paths.len()),
        (0, 0)
    );
    assert!(is_privileged(&sandbox_config));
}

#[test]
fn translates_security_context() {
    let (mut spec, mut pod) = (spec(), SandboxSpec::new("u-1", "default", "web"));
    spec.security.capabilities =
        Capabilities { add: vec!["NET_ADMIN".to_owned()], drop: vec!["ALL".to_owned()] };
    for (seccomp, expected) in [
        (Seccomp::RuntimeDefault, (0, "")),
        (Seccomp::Unconfined, (1, "")),
        (Seccomp::Localhost(PathBuf::from("/p.json")), (2, "/p.json")),
    ] {
        spec.security.seccomp = seccomp;
        let (it, _) = translate(&spec, &pod, CGROUP_FEATURES, None).unwrap();
        let actual = security_context(&it).seccomp.as_ref().unwrap();
        assert_eq!((actual.profile_type, actual.localhost_ref.as_str()), expected);
    }
    for (without_image_groups, expected) in [(false, 0), (true, 1)] {
        spec.security.without_image_groups = without_image_groups;
        let (it, _) = translate(&spec, &pod, CGROUP_FEATURES, None).unwrap();
        assert_eq!(security_context(&it).supplemental_groups_policy, expected);
    }
    for (mode, expected) in [(PidMode::Container, (3, "c9")), (PidMode::Pod, (0, ""))] {
        pod.pid = mode;
        let (it, _) = translate(&spec, &pod, CGROUP_FEATURES, Some("c9")).unwrap();
        assert_eq!(
            security_context(&it).capabilities.as_ref().unwrap().add_capabilities,
            ["NET_ADMIN"]
        );
        let actual = security_context(&it).namespace_options.as_ref().unwrap();
        assert_eq!((actual.pid, actual.target_id.as_str()), expected);
    }
}

#[test]
fn resolves_user_from_spec_or_image() {
    // The spec's UID and GID, the image's user, and the expected UID, name and GID.
    for (uid, gid, image, expected) in [
        (None, None, "app:staff", (None, "", None)),
        (None, None, "app", (None, "app", None)),
        (None, None, "7:8", (Some(7), "", Some(8))),
        (Some(5), None, "app:staff", (Some(5), "", None)),
        (Some(5), Some(6), "", (Some(5), "", Some(6))),
        (None, Some(6), "", (Some(0), "", Some(6))),
        (None, Some(6), "7:8", (Some(7), "", Some(6))),
        (None, Some(6), "app", (None, "app", Some(6))),
    ] {
        let security = Security { run_as_user: uid, run_as_group: gid, ..Security::default() };
        let it = user(&security, image).unwrap();
        let number = |it: Option<api::Int64Value>| it.map(|it| it.value);
        assert_eq!((number(it.uid), it.name.as_str(), number(it.gid)), expected, "{image:?}");
    }
    for (uid, image, expected) in [
        (None, "", Some("will run as root")),
        (Some(0), "7", Some("breaks non-root policy")),
        (None, "app", Some("non-numeric user")),
        (None, "4294967295", Some("invalid user id")),
        (None, "7:0", None),
        (Some(7), "", None),
    ] {
        let security = Security { run_as_user: uid, run_as_non_root: true, ..Security::default() };
        let error = user(&security, image).err().map(|it| it.to_string());
        assert_eq!(error.is_some(), expected.is_some(), "{error:?}");
        assert!(error.unwrap_or_default().contains(expected.unwrap_or_default()));
    }
}

#[test]
fn invalid_spec_error_names_field() {
    let pod = SandboxSpec::new("u-1", "default", "web");
    let mut relative = spec();
    relative.working_dir = Some("srv".to_owned());
    let spec_with_mount = |target: &str, no_exec| ContainerSpec {
        mounts: vec![Mount {
            source: MountSource::Host(PathBuf::from("/srv")),
            target: target.to_owned(),
            read_only: false,
            propagation: Propagation::Private,
            no_exec,
            recursive_read_only: false,
        }],
        ..spec()
    };
    for (spec, field) in [
        (relative, "workingDir"),
        (spec_with_mount("/a/../b", false), "mountPath"),
        (spec_with_mount("/a", true), "volumes[].image"),
    ] {
        let error = translate(&spec, &pod, CGROUP_FEATURES, None).unwrap_err().to_string();
        assert!(error.contains(field), "{error}");
    }
}

#[test]
fn passes_devices_to_runtime() {
    let mut spec = spec();
    spec.devices = vec![DeviceNode {
        source: "/dev/fuse".into(),
        target: "/dev/f".to_owned(),
        access: "rw".to_owned(),
    }];
    spec.cdi_devices = vec!["example.com/gpu=a".to_owned()];
    let pod = SandboxSpec::new("u-1", "default", "web");
    let (it, _) = translate(&spec, &pod, CGROUP_FEATURES, None).unwrap();
    let device = &it.devices[0];
    assert_eq!(
        (device.container_path.as_str(), device.host_path.as_str()),
        ("/dev/f", "/dev/fuse")
    );
    assert_eq!(
        (device.permissions.as_str(), it.cdi_devices[0].name.as_str()),
        ("rw", "example.com/gpu=a")
    );
}

#[test]
fn swap_is_disabled_unless_memory_controls_allow_it() {
    use kactor_drivers::memory_controls::MemoryControls;

    let features = CgroupFeatures { has_swap_accounting: true, is_v2: true, has_hugetlb: false };
    let mut limits = CgroupLimits::default();
    assert_eq!(resources(&limits, features).unified["memory.swap.max"], "0");
    limits.memory_limit_bytes = Some(64);
    limits.memory_controls = Some(Box::new(MemoryControls {
        low_bytes: 32,
        swap_max_bytes: 8,
        ..MemoryControls::default()
    }));
    let it = resources(&limits, features);
    assert_eq!(it.memory_swap_limit_in_bytes, 72);
    let files = ["memory.low", "memory.high", "memory.swap.max"];
    assert_eq!(files.map(|file| it.unified[file].as_str()), ["32", "max", "8"]);
}
