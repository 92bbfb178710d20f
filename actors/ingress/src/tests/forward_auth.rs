//! Tests of the annotations that auth servers prescribe for ingress-nginx.

use super::backend::{Message, MockBackend};
use super::harness::{Cluster, request, run};

const AUTH_URL: (&str, &str) = ("auth-url", "http://auth.default.svc.cluster.local:80/check");
const SESSION: &str = "cookie: session=ada";

fn auth_server(request: &Message) -> Option<String> {
    let head = match request.header("cookie") {
        Some("session=ada") => "200 OK\r\nremote-user: ada",
        _ => "401 Unauthorized\r\nx-reason: expired",
    };
    Some(format!("HTTP/1.1 {head}\r\nset-cookie: a=1\r\ncontent-length: 0\r\n\r\n"))
}

#[test]
fn serves_the_recipes_of_auth_servers() {
    run(|env| async move {
        let server = MockBackend::start_with(&env, "auth", None, auth_server).await;
        let backend = MockBackend::start(&env, "web").await;
        let user = ("auth-response-headers", "Remote-User");
        let authentik = [
            user,
            ("auth-signin", "/outpost.goauthentik.io/start?rd=$escaped_request_uri"),
            ("auth-snippet", "proxy_set_header X-Forwarded-Host $http_host;\n"),
        ];
        let authelia = [
            user,
            ("auth-signin", "https://auth.test?rm=$request_method"),
            ("auth-snippet", "proxy_set_header X-Forwarded-Method $request_method;"),
        ];
        let vouch = [
            user,
            ("auth-signin", "https://auth.test/login?error=$auth_resp_err&rd=$request_uri"),
            ("auth-snippet", "# errors\nauth_request_set $auth_resp_err $upstream_http_x_reason;"),
        ];
        let variables = "auth_request_set $user $upstream_http_remote_user;
            auth_request_set $why $upstream_http_x_reason; proxy_set_header Remote-User $user;";
        let own = [
            ("configuration-snippet", variables),
            ("auth-signin", "https://auth.test/?rd=$why"),
            ("auth-request-redirect", "https://$host/back"),
        ];
        for (annotations, location, (header, value)) in [
            (
                authentik,
                "http://a.test/outpost.goauthentik.io/start?rd=%2Fx",
                ("x-forwarded-host", "a.test"),
            ),
            (
                authelia,
                "https://auth.test?rm=GET&rd=http://a.test%2Fx",
                ("x-forwarded-method", "POST"),
            ),
            (
                vouch,
                "https://auth.test/login?error=&rd=/x",
                ("host", "auth.default.svc.cluster.local"),
            ),
            (
                own,
                "https://auth.test/?rd=expired",
                ("x-auth-request-redirect", "https://a.test/back"),
            ),
        ] {
            let mut cluster = Cluster::default();
            cluster.service("web", &[backend.port]);
            cluster.service("auth", &[server.port]);
            cluster.ingress("web", "a.test/", "web", &[&annotations[..], &[AUTH_URL][..]].concat());
            assert_eq!(cluster.warnings("web"), "");
            let site = cluster.serve(&env);

            let refused = site.get("a.test/x", &[]).await;
            assert_eq!((refused.status(), refused.header("location")), (302, Some(location)));
            assert_eq!(refused.header("set-cookie"), Some("a=1"));

            let forged = [SESSION, "remote-user: root", "remote_user: root"];
            let response = site.send(&request("POST", "a.test/x", &forged, "data")).await;
            assert!(response.has_line("remote-user: ada"), "{response:?}");
            assert!(!response.body.contains("root"), "{response:?}");
            assert_eq!(server.take_requests().pop().unwrap().header(header), Some(value));
        }
    });
}

#[test]
fn cookies_and_config_map_headers_follow_their_annotations() {
    run(|env| async move {
        let server = MockBackend::start_with(&env, "auth", None, auth_server).await;
        let mut cluster = Cluster::default();
        cluster.service("web", &[MockBackend::start(&env, "web").await.port]);
        cluster.service("auth", &[server.port]);
        cluster.config_map("headers", &[("X-Site", "shop at $host")]);
        for (name, annotation) in [
            ("a", ("auth-proxy-set-headers", "default/headers")),
            ("always", ("auth-always-set-cookie", "true")),
            ("missing", ("auth-proxy-set-headers", "gone")),
            ("foreign", ("auth-proxy-set-headers", "other/headers")),
        ] {
            cluster.ingress(name, &format!("{name}.test/"), "web", &[AUTH_URL, annotation]);
        }
        let site = cluster.serve(&env);
        let response = site.get("a.test/", &[SESSION, "x-site: forged"]).await;
        assert_eq!(response.header("set-cookie"), Some("a=1"));
        assert_eq!(server.take_requests()[0].header("x-site"), Some("shop at a.test"));
        for (url, expected) in [
            ("a.test/", (401, None)),
            ("always.test/", (401, Some("a=1"))),
            ("missing.test/", (503, None)),
            ("foreign.test/", (503, None)),
        ] {
            let response = site.get(url, &[]).await;
            assert_eq!((response.status(), response.header("set-cookie")), expected, "{url}");
        }
    });
}

#[test]
fn auth_url_gets_no_more_from_another_namespace_than_a_client() {
    run(|env| async move {
        let server = MockBackend::start_with(&env, "auth", None, auth_server).await;
        let mut cluster = Cluster::default();
        cluster.service("web", &[MockBackend::start(&env, "web").await.port]);
        cluster.service("other/auth", &[server.port]);
        let forged = "proxy_set_header X-Real-IP 10.0.0.1; proxy_set_header Host inner.test;
            proxy_set_header SSL-Client-Verify SUCCESS;";
        let annotations = [("auth-url", "http://$host/check"), ("auth-snippet", forged)];
        cluster.ingress("web", "a.test/", "web", &annotations);
        cluster.ingress("other/auth", "a.test/check", "auth", &[]);
        assert_eq!(cluster.serve(&env).get("a.test/", &[SESSION]).await.status(), 200);
        let seen = server.take_requests().pop().unwrap();
        assert_eq!(
            ["x-real-ip", "host", "ssl-client-verify"].map(|it| seen.header(it)),
            [Some("127.0.0.1"), Some("a.test"), None]
        );

        let guard = ("server-snippet", "location /check { return 403; }");
        cluster.ingress("other/guard", "a.test/guard", "auth", &[guard]);
        assert_eq!(cluster.serve(&env).get("a.test/", &[SESSION]).await.status(), 500);
        assert!(server.take_requests().is_empty());
    });
}
