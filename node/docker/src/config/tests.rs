//! Tests of the JSON sent to dockerd.

use expect_test::{Expect, expect};
use kactor_drivers::{CgroupLimits, ContainerId, ImageConfig, Security};

use super::*;

fn image(user: &str) -> Image {
    Image {
        id: "sha256:1".to_owned(),
        tags: Vec::new(),
        digests: Vec::new(),
        size_bytes: 1,
        config: ImageConfig {
            cmd: vec!["/bin/x".to_owned()],
            user: user.to_owned(),
            ..ImageConfig::default()
        },
    }
}

fn spec() -> ContainerSpec {
    let sandbox = SandboxId("u-1".to_owned());
    let id = ContainerId { sandbox, name: "main".to_owned(), attempt: 0 };
    ContainerSpec::new(id, "x", "/logs/0.log")
}

fn request(
    pod: &SandboxSpec,
    spec: &ContainerSpec,
    image: &Image,
) -> Result<serde_json::Value, DriverError> {
    request_with_fallbacks(pod, spec, image, &StartFallbacks::default())
}

fn request_with_fallbacks(
    pod: &SandboxSpec,
    spec: &ContainerSpec,
    image: &Image,
    fallbacks: &StartFallbacks,
) -> Result<serde_json::Value, DriverError> {
    let context = DockerContainerContext {
        node_id: "i",
        pod,
        pause_id: "PAUSE",
        image,
        cgroup_parent: "/parent",
        seccomp_profile: None,
        fallbacks,
    };
    let mut body = container_request(spec, &context)?;
    body.labels = None;
    Ok(serde_json::to_value(body).unwrap())
}

#[track_caller]
fn check(value: &serde_json::Value, expected: Expect) {
    expected.assert_eq(&serde_json::to_string_pretty(value).unwrap());
}

#[test]
fn labels_container_with_pullable_image_id() {
    let label = |image: &Image| {
        let pod = SandboxSpec::new("u-1", "d", "p");
        let fallbacks = StartFallbacks::default();
        let context = DockerContainerContext {
            node_id: "i",
            pod: &pod,
            pause_id: "PAUSE",
            image,
            cgroup_parent: "/parent",
            seccomp_profile: None,
            fallbacks: &fallbacks,
        };
        container_request(&spec(), &context).unwrap().labels.unwrap()[labels::IMAGE].clone()
    };
    let pulled = Image { digests: vec!["r.io/x@sha256:2".to_owned()], ..image("") };
    assert_eq!([label(&image("")), label(&pulled)], ["sha256:1", "r.io/x@sha256:2"]);
}

#[test]
fn joins_pod_namespaces_and_disables_docker_defaults() {
    let body = request(&SandboxSpec::new("u-1", "d", "p"), &spec(), &image("")).unwrap();
    check(
        &body,
        expect![[r#"
            {
              "Env": [],
              "Healthcheck": {
                "Test": [
                  "NONE"
                ]
              },
              "HostConfig": {
                "CapAdd": [],
                "CapDrop": [],
                "CgroupParent": "/parent",
                "CgroupnsMode": "private",
                "GroupAdd": [],
                "IpcMode": "container:PAUSE",
                "LogConfig": {
                  "Config": {
                    "max-file": "6",
                    "max-size": "10485760"
                  },
                  "Type": "json-file"
                },
                "Mounts": [],
                "NetworkMode": "container:PAUSE",
                "Privileged": false,
                "ReadonlyRootfs": false,
                "RestartPolicy": {
                  "Name": "no"
                },
                "SecurityOpt": [
                  "seccomp=unconfined"
                ]
              },
              "Image": "sha256:1",
              "OpenStdin": false,
              "StdinOnce": false,
              "Tty": false,
              "User": "0"
            }"#]],
    );
}

#[test]
fn translates_limits_and_security_context() {
    let mut pod = SandboxSpec::new("u-1", "d", "p");
    (pod.network, pod.pid, pod.ipc) = (NetworkMode::Host, PidMode::Pod, IpcMode::Host);
    let mut spec = spec();
    spec.resources = CgroupLimits {
        cpu_shares: Some(1),
        cpu_quota_us: Some(50_000),
        memory_limit_bytes: Some(64 << 20),
        pids_max: Some(7),
        oom_score_adj: Some(900),
        ..CgroupLimits::default()
    };
    spec.security = Security {
        run_as_user: Some(1000),
        supplemental_groups: vec![3],
        unmasked_proc: true,
        seccomp: Seccomp::RuntimeDefault,
        no_new_privileges: true,
        ..Security::default()
    };
    let body = request(&pod, &spec, &image("5:6")).unwrap();
    assert_eq!(body["User"], "1000");
    check(
        &body["HostConfig"],
        expect![[r#"
            {
              "CapAdd": [],
              "CapDrop": [],
              "CgroupParent": "/parent",
              "CgroupnsMode": "private",
              "CpuPeriod": 100000,
              "CpuQuota": 50000,
              "CpuShares": 2,
              "GroupAdd": [
                "3"
              ],
              "IpcMode": "host",
              "LogConfig": {
                "Config": {
                  "max-file": "6",
                  "max-size": "10485760"
                },
                "Type": "json-file"
              },
              "MaskedPaths": [],
              "Memory": 67108864,
              "MemorySwap": 67108864,
              "Mounts": [],
              "NetworkMode": "host",
              "OomScoreAdj": 900,
              "PidMode": "container:PAUSE",
              "PidsLimit": 7,
              "Privileged": false,
              "ReadonlyPaths": [],
              "ReadonlyRootfs": false,
              "RestartPolicy": {
                "Name": "no"
              },
              "SecurityOpt": [
                "no-new-privileges"
              ],
              "UTSMode": "host"
            }"#]],
    );
}

#[test]
fn applies_each_fallback_once_with_warning() {
    let mut spec = spec();
    spec.security.privileged = true;
    spec.resources.oom_score_adj = Some(-998);
    let available = || HostPrivileges {
        capabilities: vec!["CAP_BPF".to_owned(), "CAP_SYS_ADMIN".to_owned()],
        devices: vec!["/dev/fuse".to_owned()],
    };
    let no_fallbacks = StartFallbacks::default();
    assert_eq!(no_fallbacks.after_error(&spec, "no such file", available), None);
    let error = "runc: write /proc/self/oom_score_adj: permission denied";
    let first = no_fallbacks.after_error(&spec, error, available).unwrap();
    assert_eq!(first.after_error(&spec, error, available), None);
    let error = "unable to apply caps: operation not permitted";
    let second = first.after_error(&spec, error, available).unwrap();
    assert_eq!(second.after_error(&spec, error, available), None);
    assert_eq!(second.warnings.len(), 2);
    let body =
        request_with_fallbacks(&SandboxSpec::new("u-1", "d", "p"), &spec, &image(""), &second);
    let host_config = &body.unwrap()["HostConfig"];
    assert_eq!(
        (&host_config["Privileged"], &host_config["OomScoreAdj"]),
        (&false.into(), &().into())
    );
    assert_eq!(host_config["CapAdd"], serde_json::json!(["CAP_SYS_ADMIN"]));
    assert_eq!(host_config["Devices"][0]["PathOnHost"], "/dev/fuse");
}

#[test]
fn run_as_non_root_rejects_root_and_named_users() {
    let pod = SandboxSpec::new("u-1", "d", "p");
    let mut spec = spec();
    spec.security.run_as_non_root = true;
    for (user, is_allowed) in
        [("", false), ("0", false), ("root", false), ("web", false), ("5", true)]
    {
        assert_eq!(request(&pod, &spec, &image(user)).is_ok(), is_allowed, "{user:?}");
    }
    spec.security.run_as_user = Some(7);
    assert!(request(&pod, &spec, &image("root")).is_ok());
}

#[test]
fn invalid_spec_error_names_field() {
    let pod = SandboxSpec::new("u-1", "d", "p");
    let mut bad = spec();
    bad.working_dir = Some("relative".to_owned());
    let error = request(&pod, &bad, &image("")).unwrap_err().to_string();
    assert!(error.contains("workingDir"), "{error}");
    let mut bad = spec();
    bad.mounts.push(Mount {
        source: MountSource::Memory { bytes_max: None },
        target: "/a/../b".to_owned(),
        read_only: false,
        propagation: Propagation::Private,
        no_exec: false,
        recursive_read_only: false,
    });
    let error = request(&pod, &bad, &image("")).unwrap_err().to_string();
    assert!(error.contains("mountPath"), "{error}");
    let mut empty = image("");
    empty.config.cmd.clear();
    let error = request(&pod, &spec(), &empty).unwrap_err().to_string();
    assert!(error.contains("command"), "{error}");
}

#[test]
fn pod_cgroup_name_follows_cgroup_driver() {
    let id = SandboxId("0c9b-1".to_owned());
    let cgroup_for = |driver| pod_cgroup(driver, "i-1", QosCgroup::Burstable, &id);
    let cgroupfs = cgroup_for(CgroupDriver::Cgroupfs);
    assert_eq!(cgroupfs.parent, "/kactor-i-1/kubepods/burstable/pod0c9b-1");
    assert_eq!(cgroupfs.parent, cgroupfs.path);
    let slice = cgroup_for(CgroupDriver::Systemd);
    assert_eq!(slice.parent, "kactor-i_1-burstable-pod0c9b_1.slice");
    assert_eq!(
        slice.path,
        "/kactor.slice/kactor-i_1.slice/kactor-i_1-burstable.slice/kactor-i_1-burstable-pod0c9b_1.slice"
    );
}

#[test]
fn passes_devices_by_path_and_cdi_name() {
    let mut spec = spec();
    spec.devices = vec![DeviceNode {
        source: "/dev/fuse".into(),
        target: "/dev/f".to_owned(),
        access: "rw".to_owned(),
    }];
    spec.cdi_devices = vec!["example.com/gpu=a".to_owned()];
    let body = request(&SandboxSpec::new("u-1", "n", "p"), &spec, &image("")).unwrap();
    let host_config = &body["HostConfig"];
    let device = serde_json::json!(
        {"PathOnHost": "/dev/fuse", "PathInContainer": "/dev/f", "CgroupPermissions": "rw"}
    );
    assert_eq!(host_config["Devices"], serde_json::json!([device]));
    assert_eq!(host_config["DeviceRequests"][0]["DeviceIDs"][0], "example.com/gpu=a");
}
