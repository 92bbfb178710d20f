//! Traffic checks from the pod `client` to the Service `web`, whose port 80 targets port 8080 of the pod `server`.

use futures::executor::block_on;

use super::FakeApi;
use crate::{Finding, HealthVerdict, ObjectRef, TrafficDestination, check_traffic};

const OBJECTS: &str = "
- {kind: Pod, name: client, labels: {app: client}, spec: {nodeName: n1}, status: {podIPs: [{ip: 10.1.0.2}]}}
- kind: Pod
  name: server
  labels: {app: web}
  spec: {nodeName: n2, containers: [{ports: [{name: http, containerPort: 8080}]}]}
  status: {podIPs: [{ip: 10.2.0.2}]}
- {kind: Service, name: web, spec: {selector: {app: web}, ports: [{port: 80, targetPort: 8080}]}}
- kind: EndpointSlice
  name: web-1
  labels: {kubernetes.io/service-name: web}
  ports: [{port: 8080}]
  endpoints: [{nodeName: n2, targetRef: {kind: Pod, name: server}}]
";

fn check(objects: &str, destination: &str) -> Finding {
    let (api, source) = (FakeApi::new(objects), ObjectRef::from_key("//pods/default/client"));
    block_on(check_traffic(&api, &source, &destination.parse().unwrap())).finding
}

fn policy(app: &str, policy_type: &str, rules: &str) -> String {
    let field = policy_type.to_lowercase();
    format!(
        "- {{kind: NetworkPolicy, name: p, spec: {{podSelector: {{matchLabels: {{app: {app}}}}}, policyTypes: [{policy_type}], {field}: [{rules}]}}}}\n"
    )
}

#[test]
fn ingress_rules_decide_by_peer_and_target_port() {
    for (rules, passes) in [
        ("", false),
        ("{}", true),
        ("{ports: [{port: 80}]}", false),
        ("{ports: [{port: 8080}]}", true),
        ("{ports: [{port: 8080, protocol: UDP}]}", false),
        ("{ports: [{port: http}]}", true),
        ("{ports: [{port: 8000, endPort: 8080}]}", true),
        ("{from: [{podSelector: {matchLabels: {app: client}}}]}", true),
        ("{from: [{podSelector: {matchLabels: {app: other}}}]}, {ports: [{port: 1}]}", false),
        ("{from: [{namespaceSelector: {matchLabels: {team: a}}}]}", true),
        ("{from: [{namespaceSelector: {matchLabels: {team: b}}, podSelector: {}}]}", false),
        ("{from: [{namespaceSelector: {matchLabels: {team: b}}}, {podSelector: {}}]}", true),
        ("{from: [{ipBlock: {cidr: 10.0.0.0/8}}]}", true),
        ("{from: [{ipBlock: {cidr: 10.0.0.0/8, except: [10.1.0.0/16]}}]}", false),
    ] {
        let finding =
            check(&(OBJECTS.to_owned() + &policy("web", "Ingress", rules)), "service/web:80");
        assert_eq!(finding.verdict == HealthVerdict::Healthy, passes, "{rules}: {finding:?}");
        assert_eq!(
            finding.cause.starts_with("NetworkPolicy p blocks"),
            !passes,
            "{rules}: {finding:?}"
        );
    }
}

#[test]
fn names_the_step_that_fails() {
    let dns = "{to: [{namespaceSelector: {}, podSelector: {matchLabels: {k8s-app: kube-dns}}}], ports: [{port: dns, protocol: UDP}]}";
    let with_egress = |rules: &str| OBJECTS.to_owned() + &policy("client", "Egress", rules);
    for (objects, destination, cause) in [
        (OBJECTS.to_owned(), "service/wbe:80", "There is no DNS record for wbe.default.svc."),
        (OBJECTS.to_owned(), "service/web:81", "Service web has no port 81/TCP."),
        (OBJECTS.to_owned(), "svc/default/web:80/udp", "Service web has no port 80/UDP."),
        (with_egress("{to: [{podSelector: {}}]}"), "service/web:80", "The DNS lookup fails."),
        (
            with_egress("{to: [{podSelector: {}}]}"),
            "pod/server:8080",
            "Nothing in the objects blocks",
        ),
        (with_egress(dns), "service/web:80", "NetworkPolicy p blocks the traffic: no egress rule"),
        (
            OBJECTS.replace("nodeName: n1", "hostNetwork: true"),
            "service/web:80",
            "Pod client uses the host's nameservers",
        ),
        (
            OBJECTS.replace("selector:", "internalTrafficPolicy: Local, selector:"),
            "service/web:80",
            "Service web has internalTrafficPolicy",
        ),
        (
            OBJECTS.replace("targetRef:", "conditions: {ready: false}, targetRef:"),
            "service/web:80",
            "Service web has no ready endpoint",
        ),
    ] {
        let finding = check(&objects, destination);
        assert!(finding.cause.starts_with(cause), "expected {cause:?} in {finding:?}");
    }
}

#[test]
fn says_when_the_node_does_not_enforce_the_policy() {
    for (status, reason, traffic, policy_verdict) in [
        (
            "True",
            "NetworkPolicyNotEnforced",
            "forbids the traffic, but it may pass",
            HealthVerdict::Problem,
        ),
        ("False", "NetworkPolicyDelegated", "blocks the traffic", HealthVerdict::Healthy),
    ] {
        let condition = format!(
            "{{type: ProtectionDisabled, status: '{status}', reason: {reason}, message: cause}}"
        );
        let node = format!("- {{kind: Node, name: n2, status: {{conditions: [{condition}]}}}}\n");
        let objects = OBJECTS.to_owned() + &policy("web", "Ingress", "") + &node;
        let cause = check(&objects, "pod/server:8080").cause;
        assert!(cause.contains(traffic) && cause.ends_with("On the node n2, cause."), "{cause}");
        let finding =
            FakeApi::new(&objects).why("/networking.k8s.io/networkpolicies/default/p").finding;
        assert_eq!(finding.verdict, policy_verdict);
        assert!(finding.cause.ends_with("On the node n2, cause."), "{finding:?}");
    }
}

#[test]
fn invalid_destinations_are_rejected() {
    for text in [
        "",
        "web:80",
        "service/web",
        "service/:80",
        "service//web:80",
        "node/a:80",
        "pod/a:0",
        "pod/a:65536",
        "pod/a:80/icmp",
        "pod/a/b/c:80",
    ] {
        assert!(text.parse::<TrafficDestination>().is_err(), "{text}");
    }
}

#[test]
fn pair_of_nodes_without_a_working_or_tested_path_is_named() {
    let node = |index: u8, address: u8, tested_up_to: u8, problem: &str| {
        let results = format!(
            r#"{{"tested":[["10.{index}.0.0","10.{index}.0.255"],["10.1.0.0","10.{tested_up_to}.0.255"]]}}"#
        );
        let has_problem = if problem.is_empty() { "False" } else { "True" };
        format!(
            "- kind: Node
  metadata: {{name: n{index}, annotations: {{kactor.dev/path-results: '{results}'}}}}
  spec: {{podCIDR: 10.{index}.0.0/24}}
  status:
    addresses: [{{type: InternalIP, address: 192.0.2.{address}}}]
    conditions: [{{type: Ready, status: 'True'}}, {{type: HostNetworkProblem, status: '{has_problem}', message: '{problem}'}}]
    declaredFeatures: [KactorPathResults]
    nodeInfo: {{kubeletVersion: v1+kactor}}
"
        )
    };
    let broken = "no working path to pods on n2 (tried direct: loses TCP)";
    for (first, second, expected) in [
        (node(1, 1, 2, ""), node(2, 2, 2, ""), None),
        (node(1, 1, 0, ""), node(2, 2, 2, ""), Some("host n1 has no test result")),
        (node(1, 1, 0, ""), node(2, 1, 0, ""), Some("--node-ip")),
        (node(1, 1, 2, broken), node(2, 2, 2, broken), Some("loses TCP")),
    ] {
        let objects = format!("{OBJECTS}{first}{second}");
        let of_node = FakeApi::new(&objects).why("//nodes//n2").finding;
        for it in [of_node, check(&objects, "pod/server:8080"), check(&objects, "service/web:80")] {
            assert_eq!(it.is_problem(), expected.is_some(), "{}", it.cause);
            assert!(it.cause.contains(expected.unwrap_or_default()), "{}", it.cause);
        }
    }
}

#[test]
fn backend_on_a_host_without_a_path_is_named() {
    let mut api = FakeApi::new(
        "
- {kind: Service, name: web, spec: {selector: {app: web}, ports: [{port: 80}]}}
- kind: Pod
  name: server
  labels: {app: web}
  spec: {nodeName: n2, containers: [{ports: [{containerPort: 80}]}]}
  status: {conditions: [{type: Ready, status: 'True'}]}
- {kind: Node, name: n2, status: {conditions: [{type: HostNetworkProblem, status: 'True', message: no working path}]}}",
    );
    for key in ["//services/default/web", "//nodes//n2"] {
        let finding = api.why(key).finding;
        assert!(finding.cause.contains("Node n2"), "{}", finding.cause);
        assert!(!finding.fix.unwrap().contains("doctor"), "{key}");
    }
    api.forbidden = "nodes";
    assert!(!api.why("//services/default/web").unreadable.concat().contains("nodes is forbidden"));
}
