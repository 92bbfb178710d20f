//! Tests of the conversion from Pods to driver specs.

use super::*;

fn pod(spec: &str) -> Pod {
    let json = format!(
        r#"{{"metadata":{{"name":"web","namespace":"default","uid":"u"}},"spec":{{{spec}}}}}"#
    );
    crate::spec::parse(json.as_bytes()).unwrap()
}

fn build_container_spec(container: &str) -> Result<ContainerSpec, ContainerSpecError> {
    first_container_spec(&pod(&format!(
        r#""containers":[{{"name":"a","image":"i",{container}}}],"volumes":[{{"name":"v","emptyDir":{{}}}}]"#
    )))
}

/// Builds the spec of the pod's first container.
fn first_container_spec(pod: &Pod) -> Result<ContainerSpec, ContainerSpecError> {
    let volumes = BTreeMap::from([("v".to_owned(), PathBuf::from("/vol"))]);
    let sub_paths = BTreeMap::from([(0, PathBuf::from("/sub-path"))]);
    let inputs = ContainerInputs {
        attempt: 2,
        consecutive_failures: 1,
        hostname: "web".to_owned(),
        env: vec![("A".to_owned(), "1".to_owned())],
        volumes: &volumes,
        sub_paths: &sub_paths,
        files: vec![(PathBuf::from("/h"), "/etc/hosts".to_owned())],
        log_path: PathBuf::from("/log"),
        seccomp_dir: PathBuf::from("/node/seccomp"),
        node_memory_bytes: 1000,
    };
    container_spec(pod, &pod.spec.containers[0], inputs)
}

/// The annotation makes a container on a hollow node exit immediately.
#[test]
fn propagates_completes_annotation() {
    let mut pod = pod(r#""containers":[{"name":"a","image":"i"}]"#);
    let (name, former_name) = ("kactor.dev/completes", "kactor.io/completes");
    for (annotations, completes) in [
        (vec![], false),
        (vec![(name, "false")], false),
        (vec![(name, "true")], true),
        (vec![(former_name, "true")], true),
        (vec![(name, "false"), (former_name, "true")], false),
    ] {
        *pod.metadata.annotations =
            annotations.iter().map(|&(name, value)| (name.to_owned(), value.to_owned())).collect();
        let spec = first_container_spec(&pod).unwrap();
        assert_eq!(
            spec.annotations.contains_key(COMPLETES_ANNOTATION),
            completes,
            "{annotations:?}"
        );
    }
}

#[test]
fn expands_command_and_sorts_mounts() {
    let spec = build_container_spec(
        r#""command":["sh","-c","echo $(A) $(B) $(HOSTNAME)"],"lifecycle":{"stopSignal":"SIGINT"},"volumeMounts":[{"name":"v","mountPath":"/z","subPathExpr":"s/$(A)"},
        {"name":"v","mountPath":"/a","readOnly":true}]"#,
    )
    .unwrap();
    assert_eq!(spec.command[2], "echo 1 $(B) $(HOSTNAME)");
    assert_eq!(spec.env[0], ("HOSTNAME".to_owned(), "web".to_owned()));
    assert_eq!(spec.stop_signal.as_deref(), Some("SIGINT"));
    let targets: Vec<&str> = spec.mounts.iter().map(|it| it.target.as_str()).collect();
    assert_eq!(targets, ["/a", "/etc/hosts", "/z"]);
    assert_eq!(spec.mounts[2].source, MountSource::Host(PathBuf::from("/sub-path")));
    assert!(spec.mounts[0].read_only && !spec.mounts[2].read_only);
    assert_eq!(spec.annotations[FAILURES_ANNOTATION], "1");
}

#[test]
fn rejects_unprepared_sub_path_and_missing_volume() {
    for mounts in [
        r#"{"name":"v","mountPath":"/y"},{"name":"v","mountPath":"/z","subPath":"x"}"#,
        r#"{"name":"w","mountPath":"/z"}"#,
    ] {
        let error = build_container_spec(&format!(r#""volumeMounts":[{mounts}]"#)).unwrap_err();
        assert!(error.field.starts_with("volumeMounts[/z]"), "{error}");
    }
}

#[test]
fn normalizes_mount_paths() {
    for (path, expected) in
        [("/a/../b/", "/b"), ("data", "/data"), ("/../../etc", "/etc"), ("//a/./b", "/a/b")]
    {
        assert_eq!(normalize_path(path), expected);
    }
}

#[test]
fn api_volumes_and_read_only_pvcs_are_read_only() {
    for (kind, expected) in [
        (r#""configMap":{"name":"c"}"#, true),
        (r#""secret":{"secretName":"s"}"#, true),
        (r#""downwardAPI":{}"#, true),
        (r#""projected":{"sources":[]}"#, true),
        (r#""image":{"reference":"i"}"#, true),
        (r#""persistentVolumeClaim":{"claimName":"c","readOnly":true}"#, true),
        (r#""persistentVolumeClaim":{"claimName":"c"}"#, false),
        (r#""emptyDir":{}"#, false),
        (r#""hostPath":{"path":"/x"}"#, false),
    ] {
        let it = pod(&format!(r#""containers":[],"volumes":[{{"name":"v",{kind}}}]"#));
        assert_eq!(is_read_only(&it, "v"), expected, "{kind}");
    }
}

#[test]
fn sets_default_network_sysctls_unless_overridden() {
    let sysctls = |spec: &str| {
        let spec = sandbox_spec(&pod(&format!(r#""containers":[]{spec}"#)), "cluster.local");
        spec.sysctls.into_values().collect::<Vec<_>>()
    };
    assert_eq!(sysctls(""), ["0", "0 2147483647"]);
    assert!(sysctls(r#","hostNetwork":true"#).is_empty());
    assert_eq!(sysctls(r#","hostUsers":false"#), ["0"]);
    let with_override = r#","securityContext":{"sysctls":[{"name":"net/ipv4/ip_unprivileged_port_start","value":"1024"}]}"#;
    assert_eq!(sysctls(with_override), ["1024", "0 2147483647"]);
}

#[test]
fn block_device_access_follows_pvc_read_only() {
    let build_spec = |volume: &str| {
        first_container_spec(&pod(&format!(
            r#""containers":[{{"name":"a","volumeDevices":[{{"name":"v","devicePath":"/dev/./disk"}}]}}],
            "volumes":[{{"name":"v",{volume}}}]"#
        )))
    };
    for (extra_fields, access) in [("", "rwm"), (r#","readOnly":true"#, "r")] {
        let spec =
            build_spec(&format!(r#""persistentVolumeClaim":{{"claimName":"c"{extra_fields}}}"#))
                .unwrap();
        let (source, target) = (PathBuf::from("/vol"), "/dev/disk".to_owned());
        assert_eq!(spec.devices, [DeviceNode { source, target, access: access.to_owned() }]);
        assert!(spec.mounts.iter().all(|it| it.target != "/dev/disk"));
    }
    let error = build_spec(r#""hostPath":{"path":"/dev/sda"}"#).unwrap_err();
    assert_eq!(error.field, "volumeDevices[/dev/./disk]");
}

#[test]
fn volume_mount_overrides_agent_file() {
    let spec =
        build_container_spec(r#""volumeMounts":[{"name":"v","mountPath":"/etc/hosts"}]"#).unwrap();
    assert_eq!(spec.mounts.len(), 1);
    assert_eq!(spec.mounts[0].source, MountSource::Host(PathBuf::from("/vol")));
}

#[test]
fn converts_resources_to_cgroup_values() {
    let spec = build_container_spec(
        r#""resources":{"limits":{"cpu":"500m","memory":"1Ki"},"requests":{"cpu":"250m","memory":"100"}}"#,
    )
    .unwrap();
    let actual = spec.resources;
    assert_eq!((actual.cpu_shares, actual.cpu_quota_us), (Some(256), Some(50_000)));
    assert_eq!((actual.memory_limit_bytes, actual.oom_score_adj), (Some(1024), Some(900)));
    for (limits, expected) in [
        (r#""cpu":"0.5","memory":"1024""#, None), // The same quantities in a different notation.
        (r#""cpu":"1","memory":"1Ki""#, Some(ResizeMethod::InPlace)),
        (r#""cpu":"500m","memory":"2Ki""#, Some(ResizeMethod::ByRestart)),
    ] {
        let pod = pod(&format!(
            r#""containers":[{{"name":"a","resources":{{"limits":{{{limits}}},"requests":{{"cpu":"250m"}}}},
            "resizePolicy":[{{"resourceName":"cpu","restartPolicy":"NotRequired"}},
            {{"resourceName":"memory","restartPolicy":"RestartContainer"}}]}}]"#
        ));
        let container = &pod.spec.containers[0];
        assert_eq!(resize_method(&pod, container, &actual), expected, "{limits}");
        let resized = resized_resources(&pod, container, &actual).unwrap();
        assert_eq!(resized.oom_score_adj, actual.oom_score_adj);
        assert_eq!(resize_method(&pod, container, &resized), None, "{limits}");
    }
    let unlimited = build_container_spec(r#""args":[]"#).unwrap().resources;
    assert_eq!(
        (unlimited.cpu_shares, unlimited.cpu_quota_us, unlimited.memory_limit_bytes),
        (Some(2), None, None)
    );
    assert_eq!(unlimited.oom_score_adj, Some(1000));
}

#[test]
fn containers_inherit_pod_level_resources() {
    let pod = pod(
        r#""containers":[{"name":"a"},{"name":"b","resources":{"limits":{"cpu":"250m"},"requests":{"memory":"100"}}}],
        "resources":{"limits":{"cpu":"1","memory":"1000"},"requests":{"cpu":"500m","memory":"300"}},
        "overhead":{"cpu":"500m","memory":"24"}"#,
    );
    let sandbox = sandbox_spec(&pod, "cluster.local").resources;
    assert_eq!((sandbox.cpu_shares, sandbox.cpu_quota_us), (Some(1024), Some(150_000)));
    assert_eq!(sandbox.memory_limit_bytes, Some(1024));
    let container_resources =
        |index: usize| container_cgroup_resources(&pod, &pod.spec.containers[index], 1000).unwrap();
    let quotas = (container_resources(0).cpu_quota_us, container_resources(1).cpu_quota_us);
    assert_eq!(quotas, (Some(100_000), Some(25_000)));
    assert_eq!(container_resources(1).memory_limit_bytes, Some(1000));
    assert_eq!(
        container_resources(1).oom_score_adj,
        Some(800),
        "the container requests 100 bytes and gets 100 bytes of the remaining pod-level request"
    );
}

#[test]
fn a_pod_is_limited_where_all_of_its_containers_are() {
    let container =
        |limits: &str| format!(r#"{{"name":"c","resources":{{"limits":{{{limits}}}}}}}"#);
    let [small, large, memory_only, unlimited] =
        [r#""cpu":"100m","memory":"64""#, r#""cpu":"1","memory":"100""#, r#""memory":"10""#, ""]
            .map(container);
    for (init, containers, expected) in [
        ("", small.clone(), (Some(10_000), Some(64))),
        ("", format!("{small},{small}"), (Some(20_000), Some(128))),
        (&large, format!("{small},{small}"), (Some(100_000), Some(128))),
        ("", format!("{small},{memory_only}"), (None, Some(74))),
        (&unlimited, small.clone(), (None, None)),
    ] {
        let spec = format!(r#""initContainers":[{init}],"containers":[{containers}]"#);
        let limits = pod_cgroup_resources(&pod(&spec));
        assert_eq!((limits.cpu_quota_us, limits.memory_limit_bytes), expected, "{spec}");
    }
}

#[test]
fn pod_level_resources_without_memory_limit_get_the_sum_of_the_containers() {
    let limited = r#"{"name":"a","resources":{"limits":{"memory":"100"}}}"#;
    for (second, expected) in [(limited, Some(200)), (r#"{"name":"b"}"#, None)] {
        let pod = pod(&format!(
            r#""containers":[{limited},{second}],"resources":{{"limits":{{"cpu":"1"}}}}"#
        ));
        assert_eq!(pod_cgroup_resources(&pod).memory_limit_bytes, expected);
    }
}

#[test]
fn oom_score_protects_node_critical_pods_and_sidecars() {
    let container = |name: &str, bytes: u32, extra_fields: &str| {
        format!(
            r#"{{"name":"{name}","resources":{{"requests":{{"memory":"{bytes}"}}}}{extra_fields}}}"#
        )
    };
    let always = r#","restartPolicy":"Always""#;
    let init_containers =
        [container("i", 10, ""), container("s", 10, always), container("t", 500, always)].join(",");
    let containers = [container("a", 200, ""), container("b", 300, "")].join(",");
    for (priority, expected) in
        [(2_000_000_000, [990, 800, 500, 800, 700]), (2_000_001_000, [-997; 5])]
    {
        let pod = pod(&format!(
            r#""initContainers":[{init_containers}],"containers":[{containers}],"priority":{priority}"#
        ));
        let score = |it| container_cgroup_resources(&pod, it, 1000).unwrap().oom_score_adj.unwrap();
        assert_eq!(pod.spec.all_containers().map(score).collect::<Vec<_>>(), expected);
    }
}

#[test]
fn inherits_pod_huge_pages_and_applies_apparmor_annotation() {
    let mut pod =
        pod(r#""containers":[{"name":"a","resources":{"limits":{"hugepages-2Mi":"2Mi"}}}],
        "resources":{"limits":{"hugepages-2Mi":"8Mi","hugepages-1Gi":"1Gi"}}"#);
    let spec = first_container_spec(&pod).unwrap();
    let expected = [("1GB".to_owned(), 1 << 30), ("2MB".to_owned(), 2 << 20)];
    assert_eq!((spec.huge_page_limits, spec.security.without_apparmor), (expected.into(), false));
    let key = "container.apparmor.security.beta.kubernetes.io/a".to_owned();
    pod.metadata.annotations.insert(key, "unconfined".to_owned());
    assert!(first_container_spec(&pod).unwrap().security.without_apparmor);
}

#[test]
fn container_security_context_overrides_pod() {
    let pod = pod(
        r#""containers":[{"name":"a","securityContext":{"runAsUser":7,"allowPrivilegeEscalation":false}}],
        "securityContext":{"runAsUser":5,"runAsGroup":6,"fsGroup":9,"supplementalGroups":[8],
        "seLinuxOptions":{"level":"s0:c1,c2","type":"t"}}"#,
    );
    let actual = build_security(&pod, &pod.spec.containers[0], Path::new("/"));
    assert_eq!((actual.run_as_user, actual.run_as_group), (Some(7), Some(6)));
    assert_eq!(actual.supplemental_groups, [8, 9]);
    assert!(actual.no_new_privileges);
    assert_eq!(actual.selinux.unwrap().level, "s0:c1,c2");
}

#[test]
fn derives_hostname_from_pod() {
    assert_eq!(hostname(&pod(r#""containers":[]"#), "cluster.local"), "web");
    let overridden = pod(r#""containers":[],"hostname":"h","hostnameOverride":"any.name""#);
    assert_eq!(hostname(&overridden, "cluster.local"), "any.name");
    let with_fqdn =
        pod(r#""containers":[],"hostname":"h","subdomain":"s","setHostnameAsFQDN":true"#);
    assert_eq!(hostname(&with_fqdn, "cluster.local"), "h.s.default.svc.cluster.local");
}

#[test]
fn resolves_localhost_seccomp_profile_in_node_dir() {
    let profile = r#"{"type":"Localhost","localhostProfile":"a/b.json"}"#;
    let spec =
        build_container_spec(&format!(r#""securityContext":{{"seccompProfile":{profile}}}"#))
            .unwrap();
    assert_eq!(spec.security.seccomp, Seccomp::Localhost("/node/seccomp/a/b.json".into()));
}

#[test]
fn empty_localhost_seccomp_profile_is_not_unconfined() {
    let context =
        r#""securityContext":{"seccompProfile":{"type":"Localhost","localhostProfile":""}}"#;
    let spec = build_container_spec(context).unwrap();
    assert_eq!(spec.security.seccomp, Seccomp::Localhost("/node/seccomp".into()));
}
