//! Tests of the errors that the ingress proxy reports as Events.

use kactor_protocol::Timestamp;

use super::FakeApi;
use crate::HealthVerdict;

/// 2026-01-01T12:00:00Z
const NOON: Timestamp = Timestamp::from_seconds(1_767_268_800);

#[test]
fn a_proxy_error_is_a_problem_only_while_it_lasts() {
    let objects = [
        (
            "/networking.k8s.io/ingresses/default/a",
            "{kind: Ingress, name: a, metadata: {managedFields: [{manager: ingress-controller, subresource: status}]}, status: {loadBalancer: {ingress: [{ip: 192.0.2.1}]}}}",
        ),
        (
            "/gateway.networking.k8s.io/httproutes/default/a",
            "{kind: HTTPRoute, name: a, status: {parents: [{conditions: []}]}}",
        ),
    ];
    for (key, object) in objects {
        for (reason, time, verdict, is_shown) in [
            ("ProxyError", "11:58", HealthVerdict::Problem, true),
            ("ProxyError", "11:50", HealthVerdict::Healthy, false),
            ("ProxyRecovered", "11:58", HealthVerdict::Healthy, true),
        ] {
            let event = format!(
                "{{kind: Event, name: e, involvedObject: {{name: a}}, reason: {reason}, message: BackendTls, lastTimestamp: '2026-01-01T{time}:00Z'}}"
            );
            let mut api = FakeApi::new(&format!("- {object}\n- {event}"));
            api.now = Some(NOON);
            let finding = api.why(key).finding;
            assert_eq!(
                (finding.verdict, finding.cause.contains("BackendTls")),
                (verdict, is_shown),
                "{finding:?}"
            );
        }
    }
}
