//! Tests that every HTTP request is audited exactly once, whichever component responds.

use std::sync::OnceLock;
use std::time::Duration;

use kactor_api::audit::AuditPolicy;
use kactor_api::{AuditRecord, AuditSink};
use kactor_apiserver::ApiServerLimits;
use kactor_json::{Value, json};
use parking_lot::Mutex;

use crate::http::{TestClient, admin_identity, get, request, with_server};
use crate::proxy::create_web_pod;

/// Records audit events once it has a policy.
#[derive(Default)]
pub struct AuditRecorder {
    pub policy: OnceLock<AuditPolicy>,
    pub events: Mutex<Vec<Value>>,
}

impl AuditSink for AuditRecorder {
    fn record(&self, record: &AuditRecord<'_>) {
        let event = self.policy.get().and_then(|it| it.event(record));
        self.events.lock().extend(event);
    }

    fn is_enabled(&self) -> bool {
        self.policy.get().is_some()
    }
}

pub const POLICY: &str = r#"
apiVersion: audit.k8s.io/v1
kind: Policy
omitStages: [RequestReceived]
rules:
- {level: None, users: ["system:apiserver"]}
- {level: Request}
"#;

#[test]
fn every_request_is_audited_once() {
    with_server(ApiServerLimits::default(), async |fixture| {
        let client = TestClient::connect(fixture, Some(&admin_identity(fixture))).await;
        create_web_pod(&client).await;
        fixture.audit.policy.set(AuditPolicy::parse(POLICY).unwrap()).unwrap();
        const MAPS: &str = "/api/v1/namespaces/default/configmaps";
        let map = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "a"}});
        client.post(MAPS, &map).await;
        client.send(request("POST", MAPS).header("content-type", "text/html"), "x").await;
        client.get("/version").await;
        client.send(get("/api/v1/nodes").header("impersonate-user", "jane"), "").await;
        let anonymous = TestClient::connect(fixture, None).await;
        anonymous.send(get("/readyz").header("authorization", "Bearer nonsense"), "").await;
        client.get(&format!("{MAPS}?watch=1&timeoutSeconds=1")).await;

        // The end of a stream is recorded when its connection drops it.
        let all_recorded = async {
            while fixture.audit.events.lock().len() < 7 {
                fixture.runtime.env().sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(60), all_recorded).await.unwrap();
        let events = fixture.audit.events.lock().clone();
        let lines = events.iter().map(|it| {
            let text = |field: &str| it[field].as_str().unwrap_or_default();
            let code = &it["responseStatus"]["code"];
            format!("{} {} {} {code}\n", text("verb"), text("requestURI"), text("stage"))
        });
        expect_test::expect![[r#"
            create /api/v1/namespaces/default/configmaps ResponseComplete 201
            create /api/v1/namespaces/default/configmaps ResponseComplete 415
            get /version ResponseComplete 200
            list /api/v1/nodes ResponseComplete 403
            get /readyz ResponseComplete 401
            watch /api/v1/namespaces/default/configmaps?watch=1&timeoutSeconds=1 ResponseStarted 200
            watch /api/v1/namespaces/default/configmaps?watch=1&timeoutSeconds=1 ResponseComplete 200
        "#]]
        .assert_eq(&lines.collect::<String>());
        assert_eq!(events[0]["requestObject"]["metadata"]["name"], "a");
        assert_eq!(events[0]["objectRef"]["name"], "a");
        assert_eq!(events[0]["sourceIPs"], json!(["127.0.0.1"]));
        assert_eq!(events[3]["impersonatedUser"]["username"], "jane");
        assert_eq!(events[3]["annotations"]["authorization.k8s.io/decision"], "forbid");
        assert_eq!(events[5]["auditID"], events[6]["auditID"]);
    });
}

#[test]
fn log_stream_is_audited_at_start_and_end() {
    with_server(ApiServerLimits::default(), async |fixture| {
        let client = TestClient::connect(fixture, Some(&admin_identity(fixture))).await;
        create_web_pod(&client).await;
        fixture.audit.policy.set(AuditPolicy::parse(POLICY).unwrap()).unwrap();
        let response = client.get("/api/v1/namespaces/default/pods/web/log").await;
        assert_eq!(response.code, 200);
        let stages = || {
            let events = fixture.audit.events.lock();
            events.iter().map(|it| it["stage"].clone()).collect::<Vec<_>>()
        };
        let both_recorded = async {
            while stages().len() < 2 {
                fixture.runtime.env().sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(60), both_recorded).await.unwrap();
        assert_eq!(stages(), ["ResponseStarted", "ResponseComplete"]);
    });
}
