//! Failures of nodes, containers and volumes.

use super::FakeApi;
use crate::HealthVerdict;
use crate::object::shell_word;

const POD: &str = "//pods/default/a";
const READY_NODE: &str =
    "- {kind: Node, name: n1, status: {conditions: [{type: Ready, status: 'True'}]}}";

/// A pod on the node `n1` whose only container has this status.
fn pod_with(status: &str) -> String {
    format!(
        "{READY_NODE}
- kind: Pod
  name: a
  spec: {{nodeName: n1, restartPolicy: Always, containers: [{{name: c, image: 'r/c:1', resources: {{limits: {{memory: 64Mi}}}}}}]}}
  status: {{phase: Running, containerStatuses: [{{name: c, {status}}}]}}"
    )
}

fn pod_event(reason: &str, message: &str) -> String {
    format!(
        "\n- {{kind: Event, name: e, type: Warning, involvedObject: {{name: a}}, reason: {reason}, message: '{message}'}}"
    )
}

#[test]
fn names_cause_and_fix() {
    let creating = pod_with("state: {waiting: {reason: ContainerCreating}}");
    let backing_off = pod_with("state: {waiting: {reason: ImagePullBackOff, message: Back-off}}");
    let node = |conditions: &str| {
        format!("- {{kind: Node, name: n1, status: {{conditions: [{conditions}]}}}}")
    };
    let failed = |status: &str| {
        format!(
            "- {{kind: Pod, name: a, spec: {{nodeName: n1}}, status: {{phase: Failed, {status}}}}}"
        )
    };
    let without_sandbox =
        pod_with("state: {terminated: {exitCode: 137, reason: ContainerStatusUnknown}}").replace(
            "phase: Running,",
            "phase: Running, conditions: [{type: PodReadyToStartContainers, status: 'False'}],",
        );
    let cases = [
        (
            POD,
            without_sandbox + &pod_event("FailedCreatePodSandBox", "sandbox u not found on this host"),
            "cannot start: sandbox u not found",
            "`kactor doctor`",
        ),
        (
            POD,
            pod_with("state: {waiting: {reason: ErrImagePull, message: 'the disk is full: r/c:1'}}"),
            "cannot pull its image",
            "Free space on that host",
        ),
        (
            POD,
            pod_with("state: {waiting: {reason: CrashLoopBackOff}}, lastState: {terminated: {exitCode: 137, reason: OOMKilled}}"),
            "ran out of memory (its limit is 64Mi)",
            "Raise resources.limits.memory",
        ),
        (
            POD,
            backing_off.clone() + &pod_event("Failed", r#"Failed to pull image "r/c:1": 401 Unauthorized"#),
            "401 Unauthorized",
            "imagePullSecrets",
        ),
        (
            POD,
            backing_off + &pod_event("Failed", r#"Failed to pull image "r/c:1": manifest unknown"#),
            "manifest unknown",
            "name or tag",
        ),
        (POD, creating.clone() + &pod_event("FailedMount", "the volume''s directory /v does not exist"), "/v does", "volume use"),
        (POD, creating.clone() + &pod_event("FailedMount", "no such directory"), "no such directory", "volume"),
        (POD, creating + &pod_event("FailedCreatePodSandBox", "no free address"), "no free address", "kactor doctor"),
        (POD, failed("reason: Evicted, message: low on memory"), "Node n1 evicted Pod a: low on memory.", "requests"),
        (POD, failed("reason: DeadlineExceeded"), "activeDeadlineSeconds", "Raise"),
        (POD, failed("reason: OutOfcpu, message: too little"), "(OutOfcpu): too little", "kubectl delete pod a -n default"),
        (
            POD,
            node("{type: Ready, status: Unknown}") + "\n- {kind: Pod, name: a, spec: {nodeName: n1}}",
            "Node n1 is unreachable.",
            "kactor leave --host n1",
        ),
        ("//nodes//n1", node("{type: Ready, status: 'False', message: no CNI}"), "not ready: no CNI", "kactor doctor"),
        ("//nodes//n1", node("{type: DiskPressure, status: 'True', message: full}"), "DiskPressure: full", "Free disk"),
        (
            "//persistentvolumeclaims/default/a",
            "- {kind: PersistentVolumeClaim, name: a, spec: {volumeName: v}, status: {phase: Lost}}".to_owned(),
            "lost its volume v",
            "recreate the claim",
        ),
        (
            "//namespaces//shop",
            "- {kind: Namespace, metadata: {name: shop, deletionTimestamp: '2026-01-01T00:00:00Z'}, status: {conditions: [{type: NamespaceDeletionDiscoveryFailure, status: 'True'}]}}
- {kind: APIService, name: v1.example.com, spec: {service: {namespace: default, name: gone}}, status: {conditions: [{type: Available, status: 'False'}]}}".to_owned(),
            "Service gone does not exist",
            "kubectl delete apiservice v1.example.com",
        ),
        (
            "/gateway.networking.k8s.io/httproutes/default/a",
            "- {kind: HTTPRoute, name: a, status: {parents: [{conditions: [{type: ResolvedRefs, status: 'False', reason: RefNotPermitted, message: no grant}]}]}}".to_owned(),
            "ResolvedRefs=False (RefNotPermitted): no grant",
            "create a ReferenceGrant",
        ),
        (
            "/autoscaling/horizontalpodautoscalers/default/a",
            "- {kind: HorizontalPodAutoscaler, name: a, status: {conditions: [{type: ScalingActive, status: 'False', message: missing request for cpu}]}}".to_owned(),
            "missing request for cpu",
            "Set a request",
        ),
    ];
    for (key, objects, cause, fix) in cases {
        let finding = FakeApi::new(&objects).why(key).finding;
        assert_eq!(finding.verdict, HealthVerdict::Problem, "{finding:?}");
        assert!(finding.cause.contains(cause), "expected {cause:?} in {finding:?}");
        assert!(finding.fix.as_ref().unwrap().contains(fix), "expected {fix:?} in {finding:?}");
    }
}

#[test]
fn common_pod_failures_get_their_cause_and_fix() {
    super::workloads::check_cases(include_str!("pods.txt"));
}

/// The fix for a container with these fields that exits after it prints the line.
fn fix_for_output(fields: &str, line: &str, objects: &str) -> String {
    let pod = pod_with(
        "state: {waiting: {reason: CrashLoopBackOff}}, lastState: {terminated: {exitCode: 1}}",
    )
    .replace("image:", &format!("{fields} image:"));
    let api =
        FakeApi::new(&format!("{pod}\n- {{kind: Output, name: a, text: {line:?}}}\n{objects}"));
    api.why(POD).finding.fix.unwrap_or_default()
}

#[test]
fn no_other_rule_hides_an_exact_error() {
    let rows = super::exact_error_rows().filter_map(|(expected, line)| Some((expected?, line)));
    let mut fixes: Vec<_> =
        rows.map(|(expected, line)| (line, expected, fix_for_output("", line, ""))).collect();
    fixes.retain(|(_, expected, fix)| !fix.contains(expected));
    assert!(fixes.is_empty(), "{fixes:#?}");
}

#[test]
fn calls_to_a_service_through_a_proxy_are_found() {
    let services = "- {kind: Service, name: api, spec: {ports: [{port: 80}]}}
- {kind: Service, name: kubernetes, spec: {clusterIP: 10.43.0.1}}";
    let unresolved = "curl: (5) Could not resolve proxy: squid.example";
    let status = "wget: server returned error: HTTP/1.1 503 Service Unavailable";
    let go = r#"Get "https://10.43.0.1:443/api": proxyconnect tcp: dial tcp 192.0.2.1:3128: i/o timeout"#;
    let python = "urllib.error.URLError: <urlopen error [Errno -2] Name or service not known>";
    let secret = "valueFrom: {secretKeyRef: {name: s, key: k}}";
    for (proxy, no_proxy, urls, line, expected) in [
        ("http_proxy", "value: localhost", "http://api/", unresolved, Some("Add api,.svc")),
        ("http_proxy", "value: .svc", "http://api:80", status, Some("-Y off")),
        ("HTTP_PROXY", "value: ''", "http://api.default.svc", python, Some("Add api.default.svc,")),
        ("HTTPS_PROXY", "value: .svc", "", go, Some("Add 10.43.0.1,")),
        ("HTTPS_PROXY", "value: 10.43.0.0/16", "", go, None),
        ("http_proxy", "value: 'a, .svc'", "http://api.default.svc", unresolved, None),
        ("http_proxy", "value: '*'", "http://api", unresolved, None),
        ("http_proxy", secret, "http://api", unresolved, None),
        ("http_proxy", "value: a", "http://api https://www.example.com", unresolved, None),
        ("http_proxy", "value: a", "http://missing", unresolved, None),
        ("HTTP_PROXY", "value: a", "http://api", status, None),
        ("https_proxy", "value: a", "http://api", status, None),
        (
            "http_proxy",
            "value: a",
            "http://api",
            "curl: (7) Failed to connect to api port 80",
            None,
        ),
        (
            "http_proxy",
            "value: a",
            "http://api",
            "Error: Request failed with status code 503",
            None,
        ),
    ] {
        let fields = format!(
            "args: ['{urls}'], env: [{{name: {proxy}, value: 'http://u:p@squid.example:3128'}}, {{name: no_proxy, {no_proxy}}}],"
        );
        let fix = fix_for_output(&fields, line, services);
        assert_eq!(fix.contains("NO_PROXY"), expected.is_some(), "{fields} {line}: {fix}");
        assert!(fix.contains(expected.unwrap_or_default()), "{fields} {line}: {fix}");
    }
}

#[test]
fn errors_are_traced_to_the_spec() {
    let abbreviations: Vec<&str> = include_str!("pods.txt").split("\n\n").take(2).collect();
    let cases = format!("{}\n\n{}", abbreviations.join("\n\n"), include_str!("origins.txt"));
    super::workloads::check_cases(&cases);
}

#[test]
fn queued_pods_do_not_hide_an_unschedulable_one() {
    let api = FakeApi::new(
        "- {kind: Service, name: web, spec: {selector: {app: web}, ports: [{port: 80}]}}
- {kind: Pod, name: a, labels: {app: web}}
- {kind: Pod, name: b, labels: {app: web}}
- {kind: Pod, name: c, labels: {app: web}}
- kind: Pod
  name: d
  labels: {app: web}
  status: {conditions: [{type: PodScheduled, status: 'False', message: Too many pods}]}",
    );
    let finding = api.why("//services/default/web").finding;
    assert_eq!(finding.cause, "Pod d fits on no node: Too many pods.");
}

#[test]
fn forbidden_object_is_not_reported_as_missing() {
    let pod = pod_with("state: {waiting: {reason: ContainerCreating}}")
        .replace("nodeName: n1,", "nodeName: n1, volumes: [{secret: {secretName: s}}],");
    let mut api = FakeApi::new(&pod);
    assert!(api.why(POD).finding.cause.starts_with("Secret s does not exist"));
    api.forbidden = "secrets";
    let lines = api.why(POD).lines();
    assert_eq!(
        lines,
        ["Pod a is starting on the node n1.", "", "Not checked: secrets is forbidden"]
    );
}

#[test]
fn old_warning_does_not_make_a_ready_pod_a_problem() {
    let pod = pod_with("ready: true, state: {running: {}}")
        .replace("phase: Running,", "phase: Running, conditions: [{type: Ready, status: 'True'}],");
    let explanation = FakeApi::new(&(pod + &pod_event("FailedMount", "timeout"))).why(POD);
    assert_eq!(explanation.finding.verdict, HealthVerdict::Healthy);
    assert_eq!(explanation.warnings, ["FailedMount: timeout"]);
}

#[test]
fn names_in_suggested_commands_are_quoted() {
    assert_eq!(shell_word("system:web-1.a"), "system:web-1.a");
    assert_eq!(shell_word("a'; rm $(b)"), r"'a'\''; rm $(b)'");
}
