//! Tests what each rule allows and forbids, upstream's wording, and the changes between versions.

use kactor_json::json;

use super::*;

const LATEST: PolicyVersion = PolicyVersion::Latest;

/// Returns the level's violation message for a pod with this spec.
fn violations(level: SecurityLevel, version: PolicyVersion, spec: &Value) -> String {
    violations_with_metadata(level, version, &json!({}), spec)
}

fn violations_with_metadata(
    level: SecurityLevel,
    version: PolicyVersion,
    metadata: &Value,
    spec: &Value,
) -> String {
    format_details(&evaluate(LevelVersion { level, version }, &PodRef { metadata, spec }))
}

/// A pod whose container `a` has this security context.
fn with_security_context(context: Value) -> Value {
    json!({"containers": [{"name": "a", "securityContext": context}]})
}

/// A minimal pod spec that meets the restricted level.
fn restricted_spec() -> Value {
    json!({
        "securityContext": {"runAsNonRoot": true, "seccompProfile": {"type": "RuntimeDefault"}},
        "containers": [{"name": "a", "securityContext": {
            "allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]},
        }}],
    })
}

#[track_caller]
fn assert_baseline(spec: Value, expected: &str) {
    assert_eq!(violations(SecurityLevel::Baseline, LATEST, &spec), expected, "{spec}");
    assert_eq!(
        violations(SecurityLevel::Privileged, LATEST, &spec),
        "",
        "the privileged level forbids nothing"
    );
}

/// Checks the minimal restricted pod with changes at these JSON pointers.
#[track_caller]
fn assert_restricted(changes: &[(&str, Value)], expected: &str) {
    let mut spec = restricted_spec();
    for (path, value) in changes {
        *spec.pointer_mut(path).expect("the path exists in the restricted spec") = value.clone();
    }
    assert_eq!(violations(SecurityLevel::Restricted, LATEST, &spec), expected, "{spec}");
}

#[test]
fn plain_pod_meets_baseline_but_not_restricted() {
    assert_baseline(json!({"containers": [{"name": "a"}]}), "");
    assert_restricted(&[], "");
    assert_eq!(
        violations(
            SecurityLevel::Restricted,
            LATEST,
            &json!({"containers": [{"name": "a"}, {"name": "b"}]})
        ),
        "allowPrivilegeEscalation != false (containers \"a\", \"b\" must set \
         securityContext.allowPrivilegeEscalation=false), unrestricted capabilities (containers \
         \"a\", \"b\" must set securityContext.capabilities.drop=[\"ALL\"]), runAsNonRoot != true \
         (pod or containers \"a\", \"b\" must set securityContext.runAsNonRoot=true), \
         seccompProfile (pod or containers \"a\", \"b\" must set \
         securityContext.seccompProfile.type to \"RuntimeDefault\" or \"Localhost\")"
    );
}

#[test]
fn forbids_host_access() {
    assert_baseline(
        json!({"hostNetwork": true, "hostPID": false, "hostIPC": true}),
        "host namespaces (hostNetwork=true, hostIPC=true)",
    );
    assert_baseline(
        json!({"volumes": [{"name": "v", "hostPath": {"path": "/"}}, {"name": "w", "emptyDir": {}}]}),
        "hostPath volumes (volume \"v\")",
    );
    let ports = |ports: &[i64]| ports.iter().map(|it| json!({"hostPort": it})).collect::<Value>();
    assert_baseline(json!({"containers": [{"name": "a", "ports": ports(&[0])}]}), "");
    assert_baseline(
        json!({"initContainers": [{"name": "i", "ports": ports(&[80])}],
               "containers": [{"name": "a", "ports": ports(&[9090, 8080, 80])}]}),
        "hostPort (containers \"i\", \"a\" use hostPorts 80, 8080, 9090)",
    );
    assert_baseline(
        json!({"securityContext": {"windowsOptions": {"hostProcess": true}}}),
        "hostProcess (pod must not set securityContext.windowsOptions.hostProcess=true)",
    );
}

#[test]
fn forbids_probe_and_hook_hosts_since_1_34() {
    let spec = json!({"containers": [{"name": "a",
        "livenessProbe": {"httpGet": {"host": "10.0.0.1"}},
        "lifecycle": {"preStop": {"tcpSocket": {"host": "db"}}},
        "readinessProbe": {"httpGet": {"host": ""}},
    }]});
    let message = "probe or lifecycle host (container \"a\" uses probe or lifecycle hosts \"10.0.0.1\", \"db\")";
    assert_baseline(spec.clone(), message);
    assert_eq!(violations(SecurityLevel::Baseline, PolicyVersion::Minor(34), &spec), message);
    assert_eq!(violations(SecurityLevel::Baseline, PolicyVersion::Minor(33), &spec), "");
}

#[test]
fn forbids_privileges_and_capabilities() {
    assert_baseline(
        with_security_context(json!({"privileged": true})),
        "privileged (container \"a\" must not set securityContext.privileged=true)",
    );
    assert_baseline(with_security_context(json!({"capabilities": {"add": ["CHOWN", "KILL"]}})), "");
    assert_baseline(
        with_security_context(json!({"capabilities": {"add": ["SYS_ADMIN", "CHOWN", "NET_RAW"]}})),
        "non-default capabilities (container \"a\" must not include \"NET_RAW\", \"SYS_ADMIN\" in \
         securityContext.capabilities.add)",
    );
    let capabilities = "/containers/0/securityContext/capabilities";
    assert_restricted(&[(capabilities, json!({"drop": ["ALL"], "add": ["NET_BIND_SERVICE"]}))], "");
    assert_restricted(
        &[(capabilities, json!({"drop": ["NET_RAW"], "add": ["CHOWN"]}))],
        "unrestricted capabilities (container \"a\" must set \
         securityContext.capabilities.drop=[\"ALL\"]; container \"a\" must not include \"CHOWN\" \
         in securityContext.capabilities.add)",
    );
    assert_restricted(
        &[("/containers/0/securityContext/allowPrivilegeEscalation", json!(true))],
        "allowPrivilegeEscalation != false (container \"a\" must set \
         securityContext.allowPrivilegeEscalation=false)",
    );
}

#[test]
fn forbids_unconfined_security_profiles() {
    assert_baseline(with_security_context(json!({"appArmorProfile": {"type": "Localhost"}})), "");
    assert_baseline(
        with_security_context(json!({"appArmorProfile": {"type": "Unconfined"}})),
        "forbidden AppArmor profile (container \"a\" must not set AppArmor profile type to \"Unconfined\")",
    );
    let key = "container.apparmor.security.beta.kubernetes.io/a";
    let metadata = json!({"annotations": {key: "unconfined"}});
    assert_eq!(
        violations_with_metadata(SecurityLevel::Baseline, LATEST, &metadata, &json!({})),
        format!(
            "forbidden AppArmor profile (annotation must not set AppArmor profile type to \"{key}=\"unconfined\"\")"
        )
    );
    assert_baseline(
        json!({"securityContext": {"seccompProfile": {"type": "Unconfined"}}}),
        "seccompProfile (pod must not set securityContext.seccompProfile.type to \"Unconfined\")",
    );
    assert_restricted(
        &[("/securityContext/seccompProfile", json!({"type": "Unconfined"}))],
        "seccompProfile (pod must not set securityContext.seccompProfile.type to \"Unconfined\")",
    );
    assert_baseline(
        json!({"securityContext": {"seLinuxOptions": {"type": "spc_t", "user": "u"}},
               "containers": [{"name": "a", "securityContext": {"seLinuxOptions": {"role": "r"}}}]}),
        "seLinuxOptions (pod and container \"a\" set forbidden securityContext.seLinuxOptions: \
         type \"spc_t\"; user may not be set; role may not be set)",
    );
}

#[test]
fn seccomp_was_an_annotation_before_1_19() {
    let metadata = json!({"annotations": {
        "seccomp.security.alpha.kubernetes.io/pod": "unconfined",
        "container.seccomp.security.alpha.kubernetes.io/a": "localhost/x",
    }});
    let spec = json!({"containers": [{"name": "a"}]});
    let violations_at = |minor| {
        violations_with_metadata(
            SecurityLevel::Baseline,
            PolicyVersion::Minor(minor),
            &metadata,
            &spec,
        )
    };
    assert_eq!(
        violations_at(18),
        "seccompProfile (forbidden annotation seccomp.security.alpha.kubernetes.io/pod=\"unconfined\")"
    );
    assert_eq!(violations_at(19), "");
}

#[test]
fn safe_sysctls_depend_on_version() {
    let sysctl = |name| json!({"securityContext": {"sysctls": [{"name": name, "value": "1"}]}});
    for (name, since) in [
        ("kernel.shm_rmid_forced", 0),
        ("net.ipv4.ip_local_reserved_ports", 27),
        ("net.ipv4.tcp_keepalive_time", 29),
        ("net.ipv4.tcp_rmem", 32),
    ] {
        for minor in [0, 26, 27, 28, 29, 31, 32, 99] {
            let actual =
                violations(SecurityLevel::Baseline, PolicyVersion::Minor(minor), &sysctl(name));
            let expected = format!("forbidden sysctls ({name})");
            assert_eq!(actual, if minor < since { expected } else { String::new() }, "v1.{minor}");
        }
    }
    assert_baseline(sysctl("kernel.msgmax"), "forbidden sysctls (kernel.msgmax)");
}

#[test]
fn user_namespace_allows_root_and_unmasked_proc() {
    let not_root = "runAsNonRoot != true (pod must not set securityContext.runAsNonRoot=false)";
    assert_restricted(&[("/securityContext/runAsNonRoot", json!(false))], not_root);
    let mut spec = restricted_spec();
    spec["securityContext"]["runAsUser"] = json!(0);
    spec["securityContext"]["runAsNonRoot"] = json!(false);
    let uid_zero = "runAsUser=0 (pod must not set runAsUser=0)";
    assert_eq!(
        violations(SecurityLevel::Restricted, LATEST, &spec),
        format!("{not_root}, {uid_zero}")
    );
    spec["hostUsers"] = json!(false);
    assert_eq!(violations(SecurityLevel::Restricted, LATEST, &spec), "");
    assert_eq!(
        violations(SecurityLevel::Restricted, PolicyVersion::Minor(34), &spec),
        format!("{not_root}, {uid_zero}")
    );

    let mut unmasked = with_security_context(json!({"procMount": "Unmasked"}));
    let message =
        "procMount (container \"a\" must not set securityContext.procMount to \"Unmasked\")";
    assert_baseline(unmasked.clone(), message);
    unmasked["hostUsers"] = json!(false);
    assert_baseline(unmasked.clone(), "");
    assert!(
        violations(SecurityLevel::Restricted, LATEST, &unmasked).contains(message),
        "the restricted level forbids procMount even with a user namespace"
    );
}

#[test]
fn restricted_level_limits_volume_types() {
    let mut spec = restricted_spec();
    spec["volumes"] = json!([
        {"name": "a", "hostPath": {"path": "/"}}, {"name": "b", "nfs": {}}, {"name": "c", "secret": {}},
    ]);
    assert_eq!(
        violations(SecurityLevel::Restricted, LATEST, &spec),
        "restricted volume types (volumes \"a\", \"b\" use restricted volume types \"hostPath\", \"nfs\")",
        "hostPath is reported once"
    );
}

#[test]
fn skips_linux_checks_for_windows_since_1_25() {
    let spec = json!({"os": {"name": "windows"}, "securityContext": {"runAsNonRoot": true},
                      "containers": [{"name": "a"}]});
    assert_eq!(violations(SecurityLevel::Restricted, PolicyVersion::Minor(25), &spec), "");
    assert!(
        violations(SecurityLevel::Restricted, PolicyVersion::Minor(24), &spec)
            .contains("allowPrivilegeEscalation")
    );
}

#[test]
fn checks_are_in_reporting_order() {
    assert!(CHECKS.is_sorted_by_key(|it| (it.level, it.id)));
    for check in CHECKS {
        assert!(check.versioned_rules.is_sorted_by_key(|(minor, _)| *minor), "{}", check.id);
        let is_overridden_check =
            |it: &SecurityCheck| Some(it.id) == check.overrides && it.level < check.level;
        assert!(
            check.overrides.is_none() || CHECKS.iter().any(is_overridden_check),
            "{}",
            check.id
        );
    }
}
