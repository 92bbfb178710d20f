//! Tests of `pods/NAME/proxy` and `services/NAME/proxy`.

use kactor_apiserver::ApiServerLimits;
use kactor_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::http::{TestClient, admin_identity, dial, request, with_server};

const CORE: &str = "/api/v1/namespaces/default";

pub fn pod(name: &str, spec: Value) -> Value {
    let mut pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": {
        "nodeName": "n1",
        "containers": [{"name": "app", "image": "demo", "ports": [{"containerPort": 80}]}],
    }});
    for (key, value) in spec.as_object().unwrap() {
        pod["spec"][key] = value.clone();
    }
    pod
}

pub async fn create(client: &TestClient, path: &str, object: Value) {
    let created = client.post(path, &object).await;
    assert_eq!(created.code, 201, "{path}: {}", String::from_utf8_lossy(&created.body));
}

pub async fn create_web_pod(client: &TestClient) {
    let account =
        json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "default"}});
    create(client, &format!("{CORE}/serviceaccounts"), account).await;
    create(client, &format!("{CORE}/pods"), pod("web", json!({}))).await;
    set_ip(client, "web", "10.0.0.2").await;
}

pub async fn set_ip(client: &TestClient, name: &str, ip: &str) {
    let patch = request("PATCH", &format!("{CORE}/pods/{name}/status"));
    let patch = patch.header("content-type", "application/merge-patch+json");
    let status = json!({"status": {"podIP": ip, "podIPs": [{"ip": ip}]}});
    assert_eq!(client.send(patch, status.to_string()).await.code, 200);
}

#[test]
fn pod_proxy_forwards_any_method_and_rewrites_links() {
    with_server(ApiServerLimits::default(), async |fixture| {
        let client = TestClient::connect(fixture, Some(&admin_identity(fixture))).await;
        create_web_pod(&client).await;
        let web = format!("{CORE}/pods/web/proxy");
        let moved = client.get(&format!("{web}?x=1")).await;
        let with_slash = format!("{web}/?x=1");
        assert_eq!((moved.code, moved.headers["location"].to_str().unwrap()), (301, &*with_slash));
        let greeting = client.get(&format!("{web}/")).await;
        assert_eq!((greeting.code, &*greeting.body), (200, &b"hello"[..]));
        for method in ["GET", "PUT", "PATCH", "DELETE", "OPTIONS"] {
            let outgoing = request(method, &format!("{web}/a%20b?x=%2F")).header("x-custom", "1");
            let echoed = client.send(outgoing, "").await;
            let echoed = String::from_utf8_lossy(&echoed.body).into_owned();
            let request_line = format!("{} /a%20b?x=%2f http/1.1", method.to_ascii_lowercase());
            assert!(echoed.starts_with(&request_line), "{echoed}");
            assert!(echoed.contains(&format!("x-forwarded-uri: {web}/a%20b")), "{echoed}");
            assert!(echoed.contains("x-custom: 1"), "{echoed}");
        }
        let redirect = client.get(&format!("{web}/moved")).await;
        let rewritten_location = format!("{web}/elsewhere");
        assert_eq!(
            (redirect.code, redirect.headers["location"].to_str().unwrap()),
            (302, &*rewritten_location)
        );
        let page = client.get(&format!("{web}/page")).await;
        let link = format!(r#"<a href="{web}/next">next</a>"#);
        assert_eq!(String::from_utf8_lossy(&page.body), link);
        for (id, code, expected) in [
            ("web:81", 503, "error trying to reach service"),
            ("web:http", 400, "invalid pod port"),
            ("ftp:web:80", 400, "invalid pod request"),
            ("none", 404, "not found"),
        ] {
            let (actual, _, message) =
                client.get(&format!("{CORE}/pods/{id}/proxy/")).await.error_status();
            assert!(actual == code && message.contains(expected), "{id}: {actual} {message}");
        }
    });
}

#[test]
fn truncated_response_never_looks_complete() {
    with_server(ApiServerLimits::default(), async |fixture| {
        let client = TestClient::connect(fixture, Some(&admin_identity(fixture))).await;
        create_web_pod(&client).await;
        let mut stream = dial(fixture, &admin_identity(fixture)).await;
        let outgoing = format!(
            "GET {CORE}/pods/web/proxy/truncated HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n"
        );
        stream.write_all(outgoing.as_bytes()).await.unwrap();
        let mut echoed = Vec::new();
        let _ = stream.read_to_end(&mut echoed).await; // The connection may close without a TLS close_notify.
        let echoed = String::from_utf8_lossy(&echoed);
        assert!(echoed.is_empty() || echoed.starts_with("HTTP/1.1 200"), "{echoed}");
        assert!(!echoed.ends_with("0\r\n\r\n"), "{echoed}");
    });
}

#[test]
fn service_proxy_uses_ready_pod() {
    with_server(ApiServerLimits::default(), async |fixture| {
        let client = TestClient::connect(fixture, Some(&admin_identity(fixture))).await;
        create_web_pod(&client).await;
        let service = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "web"}, "spec": {
            "selector": {"app": "web"}, "ports": [{"name": "http", "port": 8080, "targetPort": 80}]}});
        create(&client, &format!("{CORE}/services"), service).await;
        let proxy_get = async |id: &str| {
            let response = client.get(&format!("{CORE}/services/{id}/proxy/")).await;
            (response.code, String::from_utf8_lossy(&response.body).into_owned())
        };
        let (code, body) = proxy_get("web:http").await;
        assert!(
            code == 503 && body.contains(r#"no endpoints available for service \"web:http\""#),
            "{body}"
        );
        let slice = json!({
            "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "addressType": "IPv4",
            "metadata": {"name": "web-1", "labels": {"kubernetes.io/service-name": "web"}},
            "ports": [{"name": "http", "port": 80, "protocol": "TCP"}],
            "endpoints": [
                {"addresses": ["10.0.0.1"], "targetRef": {"kind": "Pod", "namespace": "default", "name": "deleted"}},
                {"addresses": ["10.0.0.2"], "targetRef": {"kind": "Pod", "namespace": "default", "name": "web"}},
                {"addresses": ["10.0.0.3"], "targetRef": {"kind": "Pod", "namespace": "default", "name": "web"}},
            ],
        });
        create(&client, "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices", slice).await;
        for id in ["web:8080", "web:http", "http:web:8080"] {
            assert_eq!(proxy_get(id).await, (200, "hello".to_owned()), "{id}");
        }
        let (code, body) = proxy_get("web:9").await;
        assert!(code == 503 && body.contains("no service port 9 found"), "{body}");
        assert_eq!(proxy_get("web").await.0, 503, "a named port must be given in the request");
    });
}

#[test]
fn webhook_call_fails_without_service_or_ready_pod() {
    with_server(ApiServerLimits::default(), async |fixture| {
        let client = TestClient::connect(fixture, Some(&admin_identity(fixture))).await;
        let service = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "empty"}, "spec": {
            "selector": {"app": "empty"}, "ports": [{"port": 443}]}});
        create(&client, &format!("{CORE}/services"), service).await;
        for (name, cause) in [
            ("none", r#"service "none" not found"#),
            ("empty", r#"no endpoints available for service "empty""#),
        ] {
            let configuration = json!({
                "apiVersion": "admissionregistration.k8s.io/v1",
                "kind": "ValidatingWebhookConfiguration",
                "metadata": {"name": name},
                "webhooks": [{
                    "name": format!("{name}.example.com"),
                    "clientConfig": {"service": {"namespace": "default", "name": name}},
                    "rules": [{"apiGroups": [""], "apiVersions": ["v1"], "resources": ["configmaps"], "operations": ["CREATE"]}],
                    "objectSelector": {"matchLabels": {"webhook": name}},
                    "sideEffects": "None",
                    "admissionReviewVersions": ["v1"],
                }],
            });
            let group = "/apis/admissionregistration.k8s.io/v1";
            create(&client, &format!("{group}/validatingwebhookconfigurations"), configuration)
                .await;
            let map = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "m", "labels": {"webhook": name}}});
            let rejection = client.post(&format!("{CORE}/configmaps"), &map).await.error_status();
            let post = format!(r#"Post "https://{name}.default.svc:443/?timeout=10s""#);
            let message = format!(
                r#"Internal error occurred: failed calling webhook "{name}.example.com": failed to call webhook: {post}: {cause}"#
            );
            assert_eq!(rejection, (500, "InternalError".to_owned(), message));
        }
    });
}

#[test]
fn proxy_is_authorized_for_name_as_requested() {
    with_server(ApiServerLimits::default(), async |fixture| {
        let client = TestClient::connect(fixture, Some(&admin_identity(fixture))).await;
        create_web_pod(&client).await;
        let host_network_pod = pod(
            "host",
            json!({"hostNetwork": true, "containers": [{"name": "app", "image": "demo"}]}),
        );
        create(&client, &format!("{CORE}/pods"), host_network_pod).await;
        let proxy_path = format!("{CORE}/pods/host/proxy/");
        assert_eq!(client.get(&proxy_path).await.error_status().2, "address not allowed");
        set_ip(&client, "host", "127.0.0.1").await;
        assert_eq!(client.get(&proxy_path).await.error_status().2, "address not allowed");
        set_ip(&client, "host", "192.0.2.7").await;
        let group = "rbac.authorization.k8s.io";
        let rbac = format!("/apis/{group}/v1/namespaces/default");
        let role = json!({"apiVersion": format!("{group}/v1"), "kind": "Role", "metadata": {"name": "r"},
            "rules": [{"apiGroups": [""], "resources": ["pods/proxy"], "resourceNames": ["web", "host"], "verbs": ["get"]}]});
        create(&client, &format!("{rbac}/roles"), role).await;
        let binding = json!({"apiVersion": format!("{group}/v1"), "kind": "RoleBinding", "metadata": {"name": "r"},
            "roleRef": {"apiGroup": group, "kind": "Role", "name": "r"},
            "subjects": [{"apiGroup": group, "kind": "User", "name": "reader"}]});
        create(&client, &format!("{rbac}/rolebindings"), binding).await;
        for (method, id, rejection) in [
            ("GET", "web", None),
            ("POST", "web", Some("cannot create resource \"pods/proxy\"")),
            ("GET", "web:80", Some("cannot get resource \"pods/proxy\"")),
            ("GET", "host", None),
        ] {
            let outgoing = request(method, &format!("{CORE}/pods/{id}/proxy/"));
            let response = client.send(outgoing.header("impersonate-user", "reader"), "").await;
            match rejection {
                None => assert_eq!(response.code, 200),
                Some(expected) => {
                    let (code, _, message) = response.error_status();
                    assert!(code == 403 && message.contains(expected), "{method} {id}: {message}");
                }
            }
        }
    });
}
