//! Tests that access control is either enforced, or the Ingress is not served.

use super::backend::{Message, MockBackend};
use super::harness::{Cluster, request, run, service_backend};

/// The user `ada` with the password `test`.
const HTPASSWD: &str = "\u{feff}# staff\r\nada:{SHA}qUqP5cyxm6YcTAhz05Hph5gvu9M=\r\n";
const LOGIN: &str = "authorization: Basic YWRhOnRlc3Q=";
const WRONG_LOGIN: &str = "authorization: Basic YWRhOnRlc3Qy";
const BASIC: [(&str, &str); 2] = [("auth-type", "basic"), ("auth-secret", "users")];

#[test]
fn invalid_access_annotation_fails_closed_and_is_reported() {
    run(|env| async move {
        let backend = MockBackend::start(&env, "ledger").await;
        let cases: &[&[(&str, &str)]] = &[
            &[("traefik.ingress.kubernetes.io/router.middlewares", "default-login@kubernetescrd")],
            &[("traefik.ingress.kubernetes.io/router.entrypoints", "internal")],
            &[("haproxy.org/allow-list", "192.0.2.0/24")],
            &[("nginx.org/basic-auth-secret", "users")],
            &[("ingress.kubernetes.io/whitelist-source-range", "192.0.2.0/24")],
            &[("konghq.com/plugins", "key-auth")],
            &[("configuration-snippet", "deny all;")],
            &[("enable-modsecurity", "true")],
            &[("whitelist-source-range", "192.0.2.0/33")],
            &[("whitelist-source-range", "")],
            &[("auth-type", "digest"), ("auth-secret", "users")],
            &[("auth-type", "basic")],
            &[("auth-secret", "users")],
            &[("auth-secret", "missing"), ("auth-type", "basic")],
            &[("auth-secret", "other/users"), ("auth-type", "basic")],
            &[("auth-secret", "crypt"), ("auth-type", "basic")],
            &[("auth-signin", "https://login.test/")],
            &[("auth-url", "http://auth.$host/")],
            &[("auth-url", "http://auth.test/\r\nx-admin: 1")],
            &[("auth-tls-secret", "other/users")],
            &[("auth-tls-secret", "users")],
            &[("limit-rps", "many")],
            &[("ssl-passthrough", "true"), ("denylist-source-range", "192.0.2.1")],
            &[("backend-protocol", "FCGI")],
            &[("upstream-vhost", "a\r\nx-admin: 1")],
            &[("rewrite-target", "/$http_x_path")],
            &[("permanent-redirect", "https://a.test/\r\nset-cookie: a=b")],
        ];
        for annotations in cases {
            let mut cluster = Cluster::default();
            cluster.service("ledger", &[backend.port]);
            cluster.secret("users", &[("auth", HTPASSWD)]);
            cluster.secret("other/users", &[("auth", HTPASSWD)]);
            cluster.secret("crypt", &[("auth", "ada:rl0uE2W.zTCEc")]);
            cluster.ingress("open", "ledger.test/", "ledger", &[]);
            cluster.ingress("guarded", "ledger.test/admin", "ledger", annotations)["spec"]["defaultBackend"] =
                service_backend("ledger");
            let site = cluster.serve(&env);
            for url in ["ledger.test/admin", "unknown.test/"] {
                assert_eq!(site.get(url, &[LOGIN]).await.status(), 503, "{annotations:?}");
            }
            let warnings = cluster.warnings("guarded");
            assert!(
                warnings.starts_with("NotServed") && warnings.contains(annotations[0].0),
                "{warnings}"
            );
            assert!(cluster.build().data_keys.iter().all(|it| it.namespace() != "other"));
        }
        assert!(backend.take_requests().is_empty());
    });
}

#[test]
fn enforces_basic_auth_source_ranges_and_rate_limits() {
    run(|env| async move {
        let mut cluster = Cluster::default();
        cluster.service("web", &[MockBackend::start(&env, "web").await.port]);
        cluster.secret("users", &[("auth", HTPASSWD)]);
        cluster.settings(&[("trusted-proxies", "127.0.0.1")]);
        let office = ("whitelist-source-range", "192.0.2.0/24");
        cluster.ingress("open", "a.test/", "web", &[]);
        cluster.ingress(
            "password",
            "a.test/admin",
            "web",
            &[BASIC[0], BASIC[1], ("auth-realm", "a \"b\"")],
        );
        cluster.ingress(
            "office",
            "office.test/",
            "web",
            &[office, ("denylist-source-range", "192.0.2.66")],
        );
        cluster.ingress("all", "all.test/", "web", &[BASIC[0], BASIC[1], office]);
        cluster.ingress(
            "any",
            "any.test/",
            "web",
            &[BASIC[0], BASIC[1], office, ("satisfy", "any")],
        );
        cluster.ingress(
            "rate",
            "rate.test/",
            "web",
            &[("limit-rpm", "1"), ("limit-burst-multiplier", "1")],
        );
        cluster.ingress("pattern", "a.test/x/(?!public)", "web", &[("use-regex", "true")]);
        cluster.ingress(
            "secure",
            "secure.test/",
            "web",
            &[("traefik.ingress.kubernetes.io/router.entrypoints", "websecure")],
        );
        let site = cluster.serve(&env);
        let from_office = "x-forwarded-for: 192.0.2.7";
        let cases: &[(&str, &[&str], u16)] = &[
            ("a.test/admin", &[], 401),
            ("a.test/admin", &[LOGIN], 200),
            ("a.test/admin", &[WRONG_LOGIN], 401),
            ("a.test/%61dmin", &[], 401),
            ("a.test//admin/", &[], 401),
            ("A.test.:80/admin%2fx", &[], 401),
            ("a.test/x/../admin", &[], 400),
            ("a.test/x/private", &[], 503),
            ("office.test/", &[], 403),
            ("office.test/", &[from_office], 200),
            ("office.test/", &["x-forwarded-for: 192.0.2.66"], 403),
            ("office.test/", &["x-forwarded-for: 192.0.2.7, 203.0.113.9"], 403),
            ("all.test/", &[LOGIN], 403),
            ("all.test/", &[from_office], 401),
            ("all.test/", &[from_office, LOGIN], 200),
            ("any.test/", &[], 401),
            ("any.test/", &[from_office], 200),
            ("any.test/", &[LOGIN], 200),
            ("rate.test/", &[], 200),
            ("rate.test/", &[], 200),
            ("rate.test/", &[], 429),
            ("rate.test/", &[from_office], 200),
            ("secure.test/", &[], 404),
        ];
        for (url, headers, status) in cases {
            assert_eq!(site.get(url, headers).await.status(), *status, "{url} {headers:?}");
        }
        let refused = site.get("a.test/admin", &[]).await;
        assert_eq!(refused.header("www-authenticate"), Some(r#"Basic realm="a \"b\"""#));
        assert!(!site.get("a.test/admin", &[LOGIN]).await.body.contains("authorization"));

        cluster.settings(&[]);
        cluster.secret("users", &[("auth", "ada:{PLAIN}test2")]);
        site.proxy.set_config(cluster.config());
        assert_eq!(
            site.get("office.test/", &[from_office]).await.status(),
            403,
            "the peer is not trusted"
        );
        assert_eq!(site.get("a.test/admin", &[LOGIN]).await.status(), 401, "the password changed");
        assert_eq!(
            site.get("rate.test/", &[]).await.status(),
            429,
            "a new configuration resets no limit"
        );
    });
}

fn auth_server(request: &Message) -> Option<String> {
    let head = match request.header("cookie") {
        Some("session=ada") => {
            "202 Accepted\r\nx-user: ada\r\nx-other: 1\r\nset-cookie: session=new"
        }
        Some("session=anonymous") => "200 OK",
        Some("session=banned") => "403 Forbidden",
        Some("session=broken") => "302 Found",
        _ => "401 Unauthorized\r\nwww-authenticate: Bearer",
    };
    Some(format!("HTTP/1.1 {head}\r\ncontent-length: 2\r\n\r\nok"))
}

#[test]
fn external_auth_is_enforced_and_fails_closed() {
    run(|env| async move {
        let server = MockBackend::start_with(&env, "auth", None, auth_server).await;
        let mut cluster = Cluster::default();
        cluster.service("web", &[MockBackend::start(&env, "web").await.port]);
        cluster.service("auth", &[server.port]);
        let service = ("auth-url", "http://auth.default.svc.cluster.local/check");
        cluster.ingress(
            "a",
            "a.test/",
            "web",
            &[service, ("auth-response-headers", "X-User, Authorization")],
        );
        let same_host_auth = [
            ("auth-url", "https://$host/oauth2/auth"),
            ("auth-signin", "https://$host/oauth2/start"),
        ];
        cluster.ingress("b", "b.test/", "web", &same_host_auth);
        cluster.ingress("b-auth", "b.test/oauth2", "auth", &[]);
        cluster.ingress("circular", "circular.test/", "web", &same_host_auth);
        cluster.ingress("gone", "gone.test/", "web", &[("auth-url", "http://gone.default.svc/")]);
        cluster.ingress(
            "local",
            "local.test/",
            "web",
            &[("auth-url", &format!("http://127.0.0.1:{}/", server.port))],
        );
        let site = cluster.serve(&env);

        let ada = "cookie: session=ada";
        let response =
            site.send(&request("POST", "a.test/x?y=1", &[ada, "x-user: root"], "data")).await;
        assert!(response.has_line("x-user: ada") && response.has_line("data"), "{response:?}");
        assert!(!response.body.contains("root") && !response.body.contains("x-other"));
        assert_eq!(response.header("set-cookie"), Some("session=new"));
        let auth_request = server.take_requests().remove(0);
        assert_eq!(
            (auth_request.first_line.as_str(), auth_request.body.as_str()),
            ("GET /check HTTP/1.1", "")
        );
        assert_eq!(auth_request.header("x-original-url"), Some("http://a.test/x?y=1"));
        assert_eq!(auth_request.header("x-original-method"), Some("POST"));

        let forged =
            ["cookie: session=anonymous", "x-user: root", "x_user: root", "authorization: root"];
        let response = site.get("a.test/", &forged).await;
        assert!(response.status() == 200 && !response.body.contains("root"), "{response:?}");
        assert_eq!(site.get("a.test/", &[]).await.header("www-authenticate"), Some("Bearer"));
        let location = "https://b.test/oauth2/start?rd=http://b.test%2Fx%3Fa%3D1%26b";
        assert_eq!(site.get("b.test/x?a=1&b", &[]).await.header("location"), Some(location));
        for (url, cookie, status) in [
            ("a.test/", "cookie: session=banned", 403),
            ("a.test/", "cookie: session=broken", 500),
            ("b.test/", ada, 200),
            ("circular.test/", ada, 500),
            ("gone.test/", ada, 500),
            ("local.test/", ada, 500),
        ] {
            assert_eq!(site.get(url, &[cookie]).await.status(), status, "{url} {cookie}");
        }
    });
}
