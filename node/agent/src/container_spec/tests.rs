//! What a driver is asked for, by what a pod says.

use super::*;

fn pod(spec: &str) -> Pod {
    let json = format!(
        r#"{{"metadata":{{"name":"web","namespace":"default","uid":"u"}},"spec":{{{spec}}}}}"#
    );
    crate::spec::parse(json.as_bytes()).unwrap()
}

fn spec_of(container: &str) -> Result<ContainerSpec, SpecError> {
    run_of(&pod(&format!(
        r#""containers":[{{"name":"a","image":"i",{container}}}],"volumes":[{{"name":"v","emptyDir":{{}}}}]"#
    )))
}

/// Of the pod's first container.
fn run_of(pod: &Pod) -> Result<ContainerSpec, SpecError> {
    let volumes = BTreeMap::from([("v".to_owned(), PathBuf::from("/vol"))]);
    let sub_paths = BTreeMap::from([(0, PathBuf::from("/held"))]);
    let inputs = RunInputs {
        attempt: 2,
        failures: 1,
        hostname: "web".to_owned(),
        env: vec![("A".to_owned(), "1".to_owned())],
        volumes: &volumes,
        sub_paths: &sub_paths,
        files: vec![(PathBuf::from("/h"), "/etc/hosts".to_owned())],
        log_path: PathBuf::from("/log"),
        profiles: PathBuf::from("/own/seccomp"),
        node_memory_bytes: 1000,
    };
    container_spec(pod, &pod.spec.containers[0], inputs)
}

#[test]
fn where_pods_pretend_one_may_say_that_its_work_ends() {
    let mut pod = pod(r#""containers":[{"name":"a","image":"i"}]"#);
    for (said, ends) in [(None, false), (Some("false"), false), (Some("true"), true)] {
        let annotation = said.map(|it| (COMPLETES.to_owned(), it.to_owned()));
        pod.metadata.annotations = annotation.into_iter().collect();
        let run = run_of(&pod).unwrap();
        assert_eq!(run.annotations.contains_key(COMPLETES), ends, "{said:?}");
    }
}

#[test]
fn commands_see_the_environment_and_mounts_are_in_order() {
    let spec = spec_of(
        r#""command":["sh","-c","echo $(A) $(B) $(HOSTNAME)"],"lifecycle":{"stopSignal":"SIGINT"},"volumeMounts":[{"name":"v","mountPath":"/z","subPathExpr":"s/$(A)"},
        {"name":"v","mountPath":"/a","readOnly":true}]"#,
    )
    .unwrap();
    assert_eq!(spec.command[2], "echo 1 $(B) $(HOSTNAME)");
    assert_eq!(spec.env[0], ("HOSTNAME".to_owned(), "web".to_owned()));
    assert_eq!(spec.stop_signal.as_deref(), Some("SIGINT"));
    let targets: Vec<&str> = spec.mounts.iter().map(|it| it.target.as_str()).collect();
    assert_eq!(targets, ["/a", "/etc/hosts", "/z"]);
    assert_eq!(spec.mounts[2].source, MountSource::Host(PathBuf::from("/held")));
    assert!(spec.mounts[0].read_only && !spec.mounts[2].read_only);
    assert_eq!(spec.annotations[FAILURES], "1");
}

#[test]
fn a_part_that_is_not_held_is_never_the_whole_volume_and_volumes_must_exist() {
    for mounts in [
        r#"{"name":"v","mountPath":"/y"},{"name":"v","mountPath":"/z","subPath":"x"}"#,
        r#"{"name":"w","mountPath":"/z"}"#,
    ] {
        let error = spec_of(&format!(r#""volumeMounts":[{mounts}]"#)).unwrap_err();
        assert!(error.field.starts_with("volumeMounts[/z]"), "{error}");
    }
}

#[test]
fn mount_paths_are_taken_from_the_root() {
    for (path, expected) in
        [("/a/../b/", "/b"), ("data", "/data"), ("/../../etc", "/etc"), ("//a/./b", "/a/b")]
    {
        assert_eq!(plain(path), expected);
    }
}

#[test]
fn what_the_api_owns_and_what_a_pod_claims_to_read_is_mounted_read_only() {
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
        assert_eq!(is_image(&it, "v"), kind.contains("image"), "{kind}");
    }
}

#[test]
fn a_pods_own_network_is_open_to_programs_without_rights_unless_it_says_otherwise() {
    let sysctls = |spec: &str| {
        let spec = sandbox_spec(&pod(&format!(r#""containers":[]{spec}"#)), "cluster.local");
        spec.sysctls.into_values().collect::<Vec<_>>()
    };
    assert_eq!(sysctls(""), ["0", "0 2147483647"]);
    assert!(sysctls(r#","hostNetwork":true"#).is_empty());
    assert_eq!(sysctls(r#","hostUsers":false"#), ["0"]);
    let own = r#","securityContext":{"sysctls":[{"name":"net/ipv4/ip_unprivileged_port_start","value":"1024"}]}"#;
    assert_eq!(sysctls(own), ["1024", "0 2147483647"]);
}

#[test]
fn a_claims_device_is_given_as_far_as_the_pod_may_use_it() {
    let run = |volume: &str| {
        run_of(&pod(&format!(
            r#""containers":[{{"name":"a","volumeDevices":[{{"name":"v","devicePath":"/dev/./disk"}}]}}],
            "volumes":[{{"name":"v",{volume}}}]"#
        )))
    };
    for (more, access) in [("", "rwm"), (r#","readOnly":true"#, "r")] {
        let spec = run(&format!(r#""persistentVolumeClaim":{{"claimName":"c"{more}}}"#)).unwrap();
        let (source, target) = (PathBuf::from("/vol"), "/dev/disk".to_owned());
        assert_eq!(spec.devices, [DeviceNode { source, target, access: access.to_owned() }]);
        assert!(spec.mounts.iter().all(|it| it.target != "/dev/disk"));
    }
    let error = run(r#""hostPath":{"path":"/dev/sda"}"#).unwrap_err();
    assert_eq!(error.field, "volumeDevices[/dev/./disk]");
}

#[test]
fn a_mount_over_a_file_of_the_agent_wins() {
    let spec = spec_of(r#""volumeMounts":[{"name":"v","mountPath":"/etc/hosts"}]"#).unwrap();
    assert_eq!(spec.mounts.len(), 1);
    assert_eq!(spec.mounts[0].source, MountSource::Host(PathBuf::from("/vol")));
}

#[test]
fn resources_become_the_kernels_numbers() {
    let spec = spec_of(
        r#""resources":{"limits":{"cpu":"500m","memory":"1Ki"},"requests":{"cpu":"250m","memory":"100"}}"#,
    )
    .unwrap();
    let got = spec.resources;
    assert_eq!((got.cpu_shares, got.cpu_quota_us), (Some(256), Some(50_000)));
    assert_eq!((got.memory_limit_bytes, got.oom_score_adj), (Some(1024), Some(900)));
    for (limits, expected) in [
        (r#""cpu":"0.5","memory":"1024""#, None), // The same in other words.
        (r#""cpu":"1","memory":"1Ki""#, Some(Resize::InPlace)),
        (r#""cpu":"500m","memory":"2Ki""#, Some(Resize::ByRestart)),
    ] {
        let pod = pod(&format!(
            r#""containers":[{{"name":"a","resources":{{"limits":{{{limits}}},"requests":{{"cpu":"250m"}}}},
            "resizePolicy":[{{"resourceName":"cpu","restartPolicy":"NotRequired"}},
            {{"resourceName":"memory","restartPolicy":"RestartContainer"}}]}}]"#
        ));
        let container = &pod.spec.containers[0];
        assert_eq!(resize(&pod, container, &got), expected, "{limits}");
        let given = resized(&pod, container, &got).unwrap();
        assert_eq!(given.oom_score_adj, got.oom_score_adj);
        assert_eq!(resize(&pod, container, &given), None, "{limits}");
    }
    let none = spec_of(r#""args":[]"#).unwrap().resources;
    assert_eq!(
        (none.cpu_shares, none.cpu_quota_us, none.memory_limit_bytes),
        (Some(2), None, None)
    );
    assert_eq!(none.oom_score_adj, Some(1000));
}

#[test]
fn containers_share_what_their_pod_has_as_a_whole() {
    let pod = pod(
        r#""containers":[{"name":"a"},{"name":"b","resources":{"limits":{"cpu":"250m"},"requests":{"memory":"100"}}}],
        "resources":{"limits":{"cpu":"1","memory":"1000"},"requests":{"cpu":"500m","memory":"300"}},
        "overhead":{"cpu":"500m","memory":"24"}"#,
    );
    let frame = sandbox_spec(&pod, "cluster.local").resources;
    assert_eq!((frame.cpu_shares, frame.cpu_quota_us), (Some(1024), Some(150_000)));
    assert_eq!(frame.memory_limit_bytes, Some(1024));
    let of = |nth: usize| resources(&pod, &pod.spec.containers[nth], 1000).unwrap();
    let quotas = (of(0).cpu_quota_us, of(1).cpu_quota_us);
    assert_eq!(quotas, (Some(100_000), Some(25_000)));
    assert_eq!(of(1).memory_limit_bytes, Some(1000));
    assert_eq!(of(1).oom_score_adj, Some(800), "100 of its own, 100 of what is left");
}

#[test]
fn the_kernel_kills_node_critical_pods_last_and_sidecars_not_before_all_others() {
    let asks = |name: &str, bytes: u32, more: &str| {
        format!(r#"{{"name":"{name}","resources":{{"requests":{{"memory":"{bytes}"}}}}{more}}}"#)
    };
    let always = r#","restartPolicy":"Always""#;
    let inits = [asks("i", 10, ""), asks("s", 10, always), asks("t", 500, always)].join(",");
    let others = [asks("a", 200, ""), asks("b", 300, "")].join(",");
    for (priority, expected) in
        [(2_000_000_000, [990, 800, 500, 800, 700]), (2_000_001_000, [-997; 5])]
    {
        let pod = pod(&format!(
            r#""initContainers":[{inits}],"containers":[{others}],"priority":{priority}"#
        ));
        let score = |it| resources(&pod, it, 1000).unwrap().oom_score_adj.unwrap();
        assert_eq!(pod.spec.all_containers().map(score).collect::<Vec<_>>(), expected);
    }
}

#[test]
fn a_container_has_its_pods_huge_pages_and_the_profile_of_its_annotation() {
    let mut pod =
        pod(r#""containers":[{"name":"a","resources":{"limits":{"hugepages-2Mi":"2Mi"}}}],
        "resources":{"limits":{"hugepages-2Mi":"8Mi","hugepages-1Gi":"1Gi"}}"#);
    let spec = run_of(&pod).unwrap();
    let expected = [("1GB".to_owned(), 1 << 30), ("2MB".to_owned(), 2 << 20)];
    assert_eq!((spec.huge_page_limits, spec.security.without_apparmor), (expected.into(), false));
    let key = "container.apparmor.security.beta.kubernetes.io/a".to_owned();
    pod.metadata.annotations.insert(key, "unconfined".to_owned());
    assert!(run_of(&pod).unwrap().security.without_apparmor);
}

#[test]
fn a_containers_security_goes_before_the_pods() {
    let pod = pod(
        r#""containers":[{"name":"a","securityContext":{"runAsUser":7,"allowPrivilegeEscalation":false}}],
        "securityContext":{"runAsUser":5,"runAsGroup":6,"fsGroup":9,"supplementalGroups":[8],
        "seLinuxOptions":{"level":"s0:c1,c2","type":"t"}}"#,
    );
    let got = security(&pod, &pod.spec.containers[0], Path::new("/"));
    assert_eq!((got.run_as_user, got.run_as_group), (Some(7), Some(6)));
    assert_eq!(got.supplemental_groups, [8, 9]);
    assert!(got.no_new_privileges);
    assert_eq!(got.selinux.unwrap().level, "s0:c1,c2");
}

#[test]
fn host_names_are_the_pods() {
    assert_eq!(hostname(&pod(r#""containers":[]"#), "cluster.local"), "web");
    let other = pod(r#""containers":[],"hostname":"h","hostnameOverride":"any.name""#);
    assert_eq!(hostname(&other, "cluster.local"), "any.name");
    let named = pod(r#""containers":[],"hostname":"h","subdomain":"s","setHostnameAsFQDN":true"#);
    assert_eq!(hostname(&named, "cluster.local"), "h.s.default.svc.cluster.local");
}

#[test]
fn a_local_seccomp_profile_lies_in_the_nodes_folder() {
    let profile = r#"{"type":"Localhost","localhostProfile":"a/b.json"}"#;
    let spec = spec_of(&format!(r#""securityContext":{{"seccompProfile":{profile}}}"#)).unwrap();
    assert_eq!(spec.security.seccomp, Seccomp::Localhost("/own/seccomp/a/b.json".into()));
}
