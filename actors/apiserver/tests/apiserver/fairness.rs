//! Tests of API Priority and Fairness: a full level rejects requests while others still serve, and responses name their
//! FlowSchema and level.

use std::time::Duration;

use kactor_apiserver::ApiServerLimits;
use kactor_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;

use crate::fixture::TestServer;
use crate::http::{TestClient, admin_identity, dial, get, with_server};
use crate::proxy::create;

const FLOW_CONTROL: &str = "/apis/flowcontrol.apiserver.k8s.io/v1";
const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";
const EXECUTING_SEATS: &str =
    r#"apiserver_flowcontrol_current_executing_seats{priority_level="narrow"}"#;

/// Lets jane write, and gives her requests their own level with one seat and no queue.
async fn create_one_seat_level_for_jane(client: &TestClient) {
    const VERSION: &str = "flowcontrol.apiserver.k8s.io/v1";
    let limited = json!({
        "nominalConcurrencyShares": 1,
        "borrowingLimitPercent": 0,
        "limitResponse": {"type": "Reject"},
    });
    let level = json!({"apiVersion": VERSION, "kind": "PriorityLevelConfiguration",
        "metadata": {"name": "narrow"}, "spec": {"type": "Limited", "limited": limited}});
    create(client, &format!("{FLOW_CONTROL}/prioritylevelconfigurations"), level).await;
    let rule = json!({
        "subjects": [{"kind": "User", "user": {"name": "jane"}}],
        "resourceRules": [
            {"verbs": ["*"], "apiGroups": ["*"], "resources": ["*"], "namespaces": ["*"]},
        ],
        "nonResourceRules": [{"verbs": ["*"], "nonResourceURLs": ["*"]}],
    });
    let schema = json!({"apiVersion": VERSION, "kind": "FlowSchema", "metadata": {"name": "jane"},
        "spec": {"matchingPrecedence": 50, "priorityLevelConfiguration": {"name": "narrow"}, "rules": [rule]}});
    create(client, &format!("{FLOW_CONTROL}/flowschemas"), schema).await;
    let rbac = "rbac.authorization.k8s.io";
    let binding = json!({"apiVersion": format!("{rbac}/v1"), "kind": "ClusterRoleBinding",
        "metadata": {"name": "jane"},
        "roleRef": {"apiGroup": rbac, "kind": "ClusterRole", "name": "cluster-admin"},
        "subjects": [{"apiGroup": rbac, "kind": "User", "name": "jane"}]});
    create(client, &format!("/apis/{rbac}/v1/clusterrolebindings"), binding).await;
}

/// Starts a request as jane whose body never completes, and returns the connection.
async fn start_slow_request(fixture: &TestServer, query: &str) -> TlsStream<TcpStream> {
    let mut stream = dial(fixture, &admin_identity(fixture)).await;
    let head = format!(
        "POST {CONFIG_MAPS}{query} HTTP/1.1\r\nhost: localhost\r\nimpersonate-user: jane\r\n\
         content-type: application/json\r\ncontent-length: 100\r\n\r\n{{"
    );
    stream.write_all(head.as_bytes()).await.unwrap();
    stream.flush().await.unwrap();
    stream
}

/// Waits until the metrics contain a line.
pub async fn wait_for_metric(fixture: &TestServer, client: &TestClient, line: &str) {
    for _ in 0..3000 {
        let page = client.get("/metrics").await.body;
        if String::from_utf8_lossy(&page).lines().any(|it| it == line) {
            return;
        }
        fixture.runtime.env().sleep(Duration::from_millis(10)).await;
    }
    panic!("the metrics never contained {line}");
}

#[test]
fn full_level_rejects_without_affecting_others_and_streams_hold_no_seat() {
    with_server(ApiServerLimits { seats: 100, ..ApiServerLimits::default() }, async |fixture| {
        let client = TestClient::connect(fixture, Some(&admin_identity(fixture))).await;
        create_one_seat_level_for_jane(&client).await;
        let get_as =
            |user: &str, path: &str| client.send(get(path).header("impersonate-user", user), "");
        let uid = async |path: &str| {
            let object = client.get(&format!("{FLOW_CONTROL}/{path}")).await.json();
            object["metadata"]["uid"].as_str().unwrap().to_owned()
        };
        let slow = start_slow_request(fixture, "").await;
        wait_for_metric(fixture, &client, &format!("{EXECUTING_SEATS} 1")).await;
        let rejected = get_as("jane", "/version").await;
        let (code, reason, message) = rejected.error_status();
        assert_eq!((code, reason.as_str()), (429, "TooManyRequests"));
        assert_eq!(message, "Too many requests, please try again later.");
        assert_eq!(rejected.headers["retry-after"], "1");
        let (schema, level) =
            ("x-kubernetes-pf-flowschema-uid", "x-kubernetes-pf-prioritylevel-uid");
        assert_eq!(rejected.headers[schema], uid("flowschemas/jane").await);
        assert_eq!(rejected.headers[level], uid("prioritylevelconfigurations/narrow").await);
        let accepted = get_as("john", "/version").await;
        assert_eq!(accepted.code, 200);
        let default_level = uid("prioritylevelconfigurations/global-default").await;
        assert_eq!(accepted.headers[level], default_level);
        let rejected_metric = r#"apiserver_flowcontrol_rejected_requests_total{flow_schema="jane",priority_level="narrow",reason="concurrency-limit"} 1"#;
        wait_for_metric(fixture, &client, rejected_metric).await;

        drop(slow);
        wait_for_metric(fixture, &client, &format!("{EXECUTING_SEATS} 0")).await;
        let mut watches = Vec::new();
        for _ in 0..3 {
            let watch = get(&format!("{CONFIG_MAPS}?watch=1")).header("impersonate-user", "jane");
            let watch = client.start_request(watch, "").await;
            assert_eq!(watch.status(), 200);
            watches.push(watch.into_body());
        }
        assert_eq!(get_as("jane", CONFIG_MAPS).await.code, 200);
    });
}

#[test]
fn request_times_out_at_client_timeout() {
    with_server(ApiServerLimits::default(), async |fixture| {
        create_one_seat_level_for_jane(
            &TestClient::connect(fixture, Some(&admin_identity(fixture))).await,
        )
        .await;
        let mut slow = start_slow_request(fixture, "?timeout=100ms").await;
        let mut line = [0; 12];
        slow.read_exact(&mut line).await.unwrap();
        assert_eq!(&line, b"HTTP/1.1 504");
    });
}
