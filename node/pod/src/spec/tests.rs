//! Tests of which Pod fields are supported and which are rejected.

use super::*;

fn parse_spec(spec: &str) -> Result<Pod, UnsupportedFieldError> {
    parse(
        format!(r#"{{"metadata":{{"name":"web","namespace":"default","uid":"u"}},"spec":{spec}}}"#)
            .as_bytes(),
    )
}

#[test]
fn parses_pod_as_stored_by_api() {
    let pod = parse_spec(
        r#"{"containers":[{"name":"a","image":"i","resources":{},"terminationMessagePath":"/dev/termination-log",
        "terminationMessagePolicy":"File","imagePullPolicy":"Always","ports":[{"containerPort":80,"protocol":"TCP"}],
        "readinessProbe":{"httpGet":{"path":"/","port":"http","scheme":"HTTP"},"timeoutSeconds":1,"periodSeconds":10,
        "successThreshold":1,"failureThreshold":3}}],"restartPolicy":"Always","terminationGracePeriodSeconds":30,
        "dnsPolicy":"ClusterFirst","securityContext":{},"schedulerName":"default-scheduler","tolerations":[],
        "priority":0,"enableServiceLinks":true,"preemptionPolicy":"PreemptLowerPriority","nodeName":"n1",
        "serviceAccountName":"default","serviceAccount":"default"}"#,
    )
    .unwrap();
    assert_eq!(pod.spec.containers[0].image_pull_policy, ImagePullPolicy::Always);
    let probe = pod.spec.containers[0].readiness_probe.clone().unwrap();
    assert_eq!(probe.http_get.unwrap().port, PortRef::Name("http".to_owned()));
}

#[test]
fn rejects_unsupported_field_by_name() {
    let error = parse_spec(r#"{"containers":[{"name":"a","unknownField":[]}]}"#).unwrap_err();
    assert!(error.to_string().starts_with("spec.containers[0]"), "{error}");
    assert!(error.to_string().contains("unknownField"), "{error}");
    let error = parse_spec(r#"{"containers":[],"schedulingGroup":{}}"#).unwrap_err();
    assert!(error.to_string().contains("schedulingGroup"), "{error}");
}

#[test]
fn accepts_known_values_and_rejects_unknown_ones() {
    let mount = |value: &str| {
        parse_spec(&format!(
            r#"{{"containers":[{{"name":"a","resizePolicy":[{{"resourceName":"cpu","restartPolicy":"NotRequired"}}],
            "volumeMounts":[{{"name":"v","mountPath":"/v","recursiveReadOnly":"{value}"}}]}}]}}"#
        ))
    };
    let context = |fields: &str| {
        parse_spec(&format!(r#"{{"containers":[],"securityContext":{{{fields}}}}}"#))
    };
    mount("IfPossible").unwrap();
    mount("Enabled").unwrap();
    context(r#""supplementalGroupsPolicy":"Strict","seLinuxChangePolicy":"Recursive""#).unwrap();
    context(r#""appArmorProfile":{"type":"Unconfined"}"#).unwrap();
    let windows = r#""securityContext":{"windowsOptions":{"runAsUserName":"ContainerUser"}}"#;
    parse_spec(&format!(r#"{{"containers":[{{"name":"a",{windows}}}],{windows}}}"#)).unwrap();
    for (result, field) in [
        (mount("UnknownValue"), "recursiveReadOnly"),
        (context(r#""appArmorProfile":{"type":"UnknownValue"}"#), "appArmorProfile"),
    ] {
        let error = result.unwrap_err();
        assert!(error.field.contains(field), "{error}");
    }
}

#[test]
fn parses_ephemeral_container_from_kubectl_debug() {
    let pod = parse_spec(
        r#"{"containers":[{"name":"a"}],"ephemeralContainers":[{"name":"dbg","image":"busybox","resources":{},
        "terminationMessagePath":"/dev/termination-log","terminationMessagePolicy":"File","stdin":true,"tty":true,
        "imagePullPolicy":"Always","targetContainerName":"a","securityContext":{"capabilities":{"add":["SYS_PTRACE"]}}}]}"#,
    )
    .unwrap();
    assert_eq!(pod.spec.ephemeral_containers[0].target_container_name.as_deref(), Some("a"));
    let names: Vec<&str> = pod.spec.all_containers().map(|it| it.name.as_str()).collect();
    assert_eq!(names, ["a", "dbg"]);
}

#[test]
fn scheduler_fields_do_not_affect_equality() {
    let a = parse_spec(r#"{"containers":[{"name":"a"}],"tolerations":[]}"#).unwrap();
    let b =
        parse_spec(r#"{"containers":[{"name":"a"}],"tolerations":[{"key":"x"}],"affinity":{}}"#)
            .unwrap();
    assert_eq!(a, b);
}
