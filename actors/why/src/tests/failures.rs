//! Failures of nodes, containers and volumes.

use futures::executor::block_on;

use super::FakeApi;
use crate::cluster::Cluster;
use crate::object::shell_word;
use crate::{HealthVerdict, code, pod};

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

fn check_pod_cases(cases: &str) {
    let abbreviations: Vec<&str> = include_str!("pods.txt").split("\n\n").take(2).collect();
    super::workloads::check_cases(&format!("{}\n\n{cases}", abbreviations.join("\n\n")));
}

#[test]
fn causes_come_from_facts_and_objects() {
    check_pod_cases(include_str!("causes.txt"));
}

#[test]
fn a_ready_pod_has_a_problem_only_if_harm_goes_on() {
    check_pod_cases(include_str!("ready.txt"));
}

#[test]
fn a_group_of_ready_pods_is_judged_by_its_ended_and_newer_pods_too() {
    let condition = |status: &str, time: &str| {
        format!(
            "conditions: [{{type: Ready, status: '{status}', lastTransitionTime: '2026-01-01T00:{time}Z'}}]"
        )
    };
    let pod = |name: &str, status: String| {
        let prefix = &name[..4];
        format!(
            "- {{kind: Pod, metadata: {{name: {name}, generateName: {prefix}}}, spec: {{nodeName: n1}}, status: {{{status}}}}}\n"
        )
    };
    let ready = |name, time| pod(name, format!("phase: Running, {}", condition("True", time)));
    let message =
        r#"reason: Evicted, message: 'Usage of EmptyDir volume "v" exceeds the limit "2Mi".'"#;
    let evicted =
        |name, time| pod(name, format!("phase: Failed, {message}, {}", condition("False", time)));
    let event = |name: &str, time: &str| {
        format!(
            "- {{kind: Event, name: e, involvedObject: {{name: {name}}}, lastTimestamp: '2026-01-01T00:{time}Z', {message}}}\n"
        )
    };
    let losses = ["18:20", "18:57", "19:34"]
        .map(|it| format!("{{time: '2026-01-01T00:{it}Z', ready: false}}"));
    let flaps =
        format!("- {{kind: Facts, name: web-b, readinessChanges: [{}]}}", losses.join(", "));
    for (objects, expected) in [
        (
            evicted("web-b", "18:00") + &evicted("web-c", "19:00"),
            Some((
                code::EVICTED,
                "2 times in 2 minutes, last 60 seconds ago, because the volume v",
            )),
        ),
        (event("web-b", "18:00") + &event("web-c", "19:00"), Some((code::EVICTED, "the volume v"))),
        (evicted("web-b", "19:00") + &event("web-b", "19:00"), None),
        (evicted("web-b", "01:00") + &evicted("web-c", "02:00"), None),
        (evicted("old-b", "18:00") + &evicted("old-c", "19:00"), None),
        (ready("web-b", "19:46") + &flaps, Some((code::READINESS_FLAPS, "Pod web-b"))),
    ] {
        let clock = "- {kind: Clock, time: '2026-01-01T00:20:00Z'}";
        let api =
            FakeApi::new(&format!("{clock}\n{READY_NODE}\n{}{objects}", ready("web-a", "19:05")));
        let pods: Vec<_> = api.objects.iter().filter(|it| it["kind"] == "Pod").cloned().collect();
        let finding = block_on(pod::explain_ready(&Cluster::new(&api), &pods));
        assert_eq!(finding.as_ref().map(|it| it.code), expected.map(|it| it.0), "{objects}");
        if let Some((finding, (_, cause))) = finding.zip(expected) {
            assert!(finding.is_problem() && finding.cause.contains(cause), "{finding:?}");
        }
    }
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
        .replace("nodeName: n1,", "nodeName: n1, volumes: [{name: v, secret: {secretName: s}}],")
        .replace("image: 'r/c:1',", "image: 'r/c:1', volumeMounts: [{name: v}],");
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
