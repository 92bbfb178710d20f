//! Which fields of a Pod are honoured, and which are refused by name.

use super::*;

fn read(spec: &str) -> Result<Pod, Unsupported> {
    parse(
        format!(r#"{{"metadata":{{"name":"web","namespace":"default","uid":"u"}},"spec":{spec}}}"#)
            .as_bytes(),
    )
}

#[test]
fn a_pod_as_the_api_stores_it_is_read() {
    let pod = read(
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
fn a_field_that_is_not_honoured_refuses_the_pod_by_name() {
    let error = read(r#"{"containers":[{"name":"a","ofLaterReleases":[]}]}"#).unwrap_err();
    assert!(error.to_string().starts_with("spec.containers[0]"), "{error}");
    assert!(error.to_string().contains("ofLaterReleases"), "{error}");
    let error = read(r#"{"containers":[],"schedulingGroup":{}}"#).unwrap_err();
    assert!(error.to_string().contains("schedulingGroup"), "{error}");
}

#[test]
fn values_that_ask_for_nothing_are_taken_and_those_that_ask_for_more_are_refused() {
    let mount = |value: &str| {
        read(&format!(
            r#"{{"containers":[{{"name":"a","resizePolicy":[{{"resourceName":"cpu","restartPolicy":"NotRequired"}}],
            "volumeMounts":[{{"name":"v","mountPath":"/v","recursiveReadOnly":"{value}"}}]}}]}}"#
        ))
    };
    let context =
        |fields: &str| read(&format!(r#"{{"containers":[],"securityContext":{{{fields}}}}}"#));
    mount("IfPossible").unwrap();
    mount("Enabled").unwrap();
    context(r#""supplementalGroupsPolicy":"Strict","seLinuxChangePolicy":"Recursive""#).unwrap();
    context(r#""appArmorProfile":{"type":"Unconfined"}"#).unwrap();
    let windows = r#""securityContext":{"windowsOptions":{"runAsUserName":"ContainerUser"}}"#;
    read(&format!(r#"{{"containers":[{{"name":"a",{windows}}}],{windows}}}"#)).unwrap();
    for (refused, field) in [
        (mount("OfLaterReleases"), "recursiveReadOnly"),
        (context(r#""appArmorProfile":{"type":"RuntimeDefault"}"#), "appArmorProfile"),
    ] {
        let error = refused.unwrap_err();
        assert!(error.field.contains(field), "{error}");
    }
}

#[test]
fn debug_containers_are_read_as_kubectl_adds_them() {
    let pod = read(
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
fn what_other_actors_decide_on_never_wakes_the_pod() {
    let a = read(r#"{"containers":[{"name":"a"}],"tolerations":[]}"#).unwrap();
    let b =
        read(r#"{"containers":[{"name":"a"}],"tolerations":[{"key":"x"}],"affinity":{}}"#).unwrap();
    assert_eq!(a, b);
}
