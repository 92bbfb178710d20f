//! Tests of the runtime spec for typical containers, parsed back with the shim's types.

use super::*;
use crate::oci_spec::OciSpec;
use kactor_drivers::{ContainerId, Mount, SandboxId};

#[derive(Debug)]
struct FakeNamespacePaths;

impl NamespacePaths for FakeNamespacePaths {
    fn path(&self, kind: &str) -> PathBuf {
        PathBuf::from("/run/pod/ns").join(kind)
    }
}

fn bounding() -> BTreeSet<String> {
    let names = DEFAULT_CAPABILITIES.iter().chain(&["NET_ADMIN", "SYS_ADMIN"]);
    names.map(|it| format!("CAP_{it}")).collect()
}

#[track_caller]
fn build(
    customize: impl FnOnce(&mut SandboxSpec, &mut ContainerSpec),
) -> Result<Value, DriverError> {
    build_with_devices(Vec::new(), customize)
}

#[track_caller]
fn build_with_devices(
    devices: Vec<OciDevice>,
    customize: impl FnOnce(&mut SandboxSpec, &mut ContainerSpec),
) -> Result<Value, DriverError> {
    let id = ContainerId { sandbox: SandboxId("u".to_owned()), name: "web".to_owned(), attempt: 0 };
    let mut sandbox = SandboxSpec::new("u", "default", "web-0");
    let mut container = ContainerSpec::new(id, "busybox", "/var/log/0.log");
    customize(&mut sandbox, &mut container);
    let prepared = RuntimeSpecInput {
        sandbox: &sandbox,
        container: &container,
        args: vec!["/bin/sh".to_owned()],
        env: vec!["PATH=/bin".to_owned()],
        working_dir: "/".to_owned(),
        identity: UserIdentity { uid: 7, gid: 8, groups: vec![9], home: "/home".to_owned() },
        rootfs: PathBuf::from("/data/rootfs"),
        cgroup: "/kactor-x/kubepods/besteffort/podu/web.0".to_owned(),
        namespace_paths: &FakeNamespacePaths,
        bounding_set: bounding(),
        devices,
        shm: PathBuf::from("/run/pod/shm"),
        cgroup_mounts: ContainerCgroupMounts {
            mount_points_dir: Some(PathBuf::from("/run/pod/cgroup")),
            mounts: vec![("memory".to_owned(), PathBuf::from("/sys/fs/cgroup/memory/web.0"))],
            swap: Some(SwapAccounting::Combined),
            binds_if_privileged: false,
            has_hugetlb: true,
        },
        masked_paths: vec!["/sys/thermal".to_owned()],
        apparmor_profile: None,
    };
    let spec_json = build_config_json(&prepared)?;
    let parsed: OciSpec = serde_json::from_value(spec_json.clone()).unwrap();
    assert_eq!(parsed.process.user.uid, 7);
    Ok(spec_json)
}

fn namespace_types(spec_json: &Value) -> Vec<&str> {
    let list = spec_json["linux"]["namespaces"].as_array().unwrap();
    list.iter().map(|it| it["type"].as_str().unwrap()).collect()
}

fn caps(spec_json: &Value) -> Vec<&str> {
    let list = spec_json["process"]["capabilities"]["bounding"].as_array().unwrap();
    list.iter().map(|it| it.as_str().unwrap()).collect()
}

#[test]
fn joins_pod_namespaces_and_keeps_host_ones() {
    let default = build(|_, _| {}).unwrap();
    assert_eq!(namespace_types(&default), ["mount", "network", "uts", "ipc", "pid", "cgroup"]);
    assert_eq!(default["linux"]["namespaces"][1]["path"], "/run/pod/ns/net");
    let shared = build(|pod, _| pod.pid = PidMode::Pod).unwrap();
    assert_eq!(shared["linux"]["namespaces"][4]["path"], "/run/pod/ns/pid");
    let user_namespace = build(|pod, _| pod.user_namespace = true).unwrap();
    assert_eq!(user_namespace["linux"]["namespaces"][1]["path"], "/run/pod/ns/user");
    let host = build(|pod, _| {
        pod.network = NetworkMode::Host;
        pod.ipc = IpcMode::Host;
        pod.pid = PidMode::Host;
    });
    assert_eq!(namespace_types(&host.unwrap()), ["mount", "cgroup"]);
}

#[test]
fn capabilities_start_from_docker_defaults() {
    let set = |add: &[&str], drop: &[&str]| {
        build(|_, it| {
            it.security.capabilities.add = add.iter().map(|it| it.to_string()).collect();
            it.security.capabilities.drop = drop.iter().map(|it| it.to_string()).collect();
        })
    };
    assert_eq!(caps(&set(&[], &[]).unwrap()).len(), 14);
    assert_eq!(caps(&set(&["NET_BIND_SERVICE"], &["ALL"]).unwrap()), ["CAP_NET_BIND_SERVICE"]);
    assert!(caps(&set(&["net_admin"], &["chown"]).unwrap()).contains(&"CAP_NET_ADMIN"));
    assert_eq!(caps(&set(&["ALL"], &[]).unwrap()).len(), 16);
    let error = set(&["SYS_RESOURCE"], &[]).unwrap_err();
    assert!(matches!(error, DriverError::Unsupported { .. }), "{error}");
}

#[test]
fn privileged_gets_all_available_capabilities() {
    let spec_json = build(|_, it| it.security.privileged = true).unwrap();
    assert_eq!(caps(&spec_json).len(), 16);
    assert_eq!(spec_json["linux"]["maskedPaths"], json!([]));
    assert_eq!(spec_json["linux"]["readonlyPaths"], json!([]));
    assert!(
        !namespace_types(&spec_json).contains(&"cgroup"),
        "a privileged container uses the host's cgroup namespace"
    );
    assert!(find_cgroup_mounts(&spec_json).iter().all(|it| it["options"][4] == "rw"));
    assert_eq!(spec_json["linux"]["resources"]["devices"][0]["allow"], true);
}

#[test]
fn allows_assigned_devices() {
    let fuse = OciDevice {
        path: PathBuf::from("/dev/fuse"),
        kind: 'c',
        major: 10,
        minor: 229,
        mode: 0o666,
        uid: 0,
        gid: 0,
        access: "rw".to_owned(),
    };
    let spec_json = build_with_devices(vec![fuse], |_, _| {}).unwrap();
    assert_eq!(spec_json["linux"]["devices"][0]["path"], "/dev/fuse");
    let rules = &spec_json["linux"]["resources"]["devices"];
    assert_eq!(rules[0], json!({"allow": false, "access": "rwm"}));
    let rule = json!({"allow": true, "type": "c", "major": 10, "minor": 229, "access": "rw"});
    assert_eq!(rules[1], rule);
}

fn find_cgroup_mounts(spec_json: &Value) -> Vec<&Value> {
    let is_cgroup = |it: &&Value| it["destination"].as_str().unwrap().starts_with(CGROUP_ROOT);
    let mounts: Vec<&Value> =
        spec_json["mounts"].as_array().unwrap().iter().filter(is_cgroup).collect();
    assert!(!mounts.is_empty());
    mounts
}

#[test]
fn mounts_own_cgroup_read_only() {
    let spec_json = build(|_, _| {}).unwrap();
    let cgroup_mount_entries = find_cgroup_mounts(&spec_json);
    let targets: Vec<&Value> = cgroup_mount_entries.iter().map(|it| &it["destination"]).collect();
    assert_eq!(targets, ["/sys/fs/cgroup", "/sys/fs/cgroup/memory"]);
    for mount in cgroup_mount_entries {
        let options = json!(["bind", "nosuid", "noexec", "nodev", "relatime", "ro"]);
        assert_eq!((&mount["type"], &mount["options"]), (&json!("bind"), &options));
    }
    let paths = |it: &str| spec_json["linux"][it].as_array().unwrap().clone();
    assert!(paths("readonlyPaths").contains(&json!("/proc/sys")));
    assert!(paths("maskedPaths").contains(&json!("/proc/kcore")));
    assert!(paths("maskedPaths").contains(&json!("/sys/thermal")));
    // A volume at that path replaces the default mounts.
    let with_volume = build(|_, it| {
        it.mounts = vec![Mount {
            source: MountSource::Memory { bytes_max: None },
            target: CGROUP_ROOT.to_owned(),
            read_only: false,
            propagation: Propagation::Private,
            no_exec: false,
            recursive_read_only: false,
        }];
    });
    assert_eq!(find_cgroup_mounts(&with_volume.unwrap()).len(), 1);
}

#[test]
fn applies_limits_and_mounts() {
    let spec_json = build(|_, it| {
        it.resources.cpu_shares = Some(1);
        it.resources.cpu_quota_us = Some(20_000);
        it.resources.memory_limit_bytes = Some(1 << 20);
        it.huge_page_limits.insert("2MB".to_owned(), 4 << 20);
        it.security.read_only_root = true;
        it.mounts = vec![
            Mount {
                source: MountSource::Host(PathBuf::from("/data/v")),
                target: "/v".to_owned(),
                read_only: true,
                propagation: Propagation::HostToContainer,
                no_exec: true,
                recursive_read_only: false,
            },
            Mount {
                source: MountSource::Memory { bytes_max: Some(4096) },
                target: "/dev/shm".to_owned(),
                read_only: false,
                propagation: Propagation::Private,
                no_exec: false,
                recursive_read_only: false,
            },
        ];
    })
    .unwrap();
    let resources = &spec_json["linux"]["resources"];
    assert_eq!(resources["cpu"], json!({"shares": 2, "quota": 20_000, "period": 100_000}));
    assert_eq!(resources["memory"], json!({"limit": 1 << 20, "swap": 1 << 20}));
    assert_eq!(resources["hugepageLimits"], json!([{"pageSize": "2MB", "limit": 4 << 20}]));
    assert_eq!(spec_json["root"]["readonly"], true);
    assert_eq!(spec_json["linux"]["rootfsPropagation"], "slave");
    let mounts = spec_json["mounts"].as_array().unwrap();
    let count = |target: &str| mounts.iter().filter(|it| it["destination"] == target).count();
    assert_eq!((count("/v"), count("/dev/shm")), (1, 1));
    assert_eq!(mounts[mounts.len() - 2]["options"], json!(["rbind", "rslave", "ro", "noexec"]));
}

#[test]
fn rejects_relative_or_escaping_mount_path() {
    for target in ["relative", "/a/../../etc", ""] {
        let result = build(|_, it| {
            it.mounts = vec![Mount {
                source: MountSource::Memory { bytes_max: None },
                target: target.to_owned(),
                read_only: false,
                propagation: Propagation::Private,
                no_exec: false,
                recursive_read_only: false,
            }];
        });
        assert!(matches!(result, Err(DriverError::Invalid { .. })), "{target:?}");
    }
}
