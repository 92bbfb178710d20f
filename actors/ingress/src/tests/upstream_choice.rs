//! Error pages, the default backend, and consistent hashing.

use std::collections::BTreeSet;

use super::backend::{MockBackend, reply};
use super::harness::{Cluster, request, run};

#[test]
fn listed_errors_get_the_page_of_the_default_backend() {
    run(|env| async move {
        let mut cluster = Cluster::default();
        for name in ["web", "errors"] {
            cluster.service(name, &[MockBackend::start(&env, name).await.port]);
        }
        cluster.service("idle", &[]);
        cluster.secret("users", &[("auth", "ada:{PLAIN}test")]);
        let (codes, backend) =
            (("custom-http-errors", "401, 404,413"), ("default-backend", "errors"));
        let small = ("proxy-body-size", "1");
        cluster.ingress("pages", "pages.test/", "web", &[codes, backend, small]);
        cluster.ingress("plain", "plain.test/", "web", &[codes]);
        cluster.ingress("idle", "idle.test/", "idle", &[backend]);
        let basic = [codes, backend, ("auth-type", "basic"), ("auth-secret", "users")];
        cluster.ingress("login", "login.test/", "web", &basic);
        let site = cluster.serve(&env);
        assert_eq!(cluster.warnings("pages"), "");

        let status =
            |code: u16| reply(&format!("HTTP/1.1 {code} X\r\ncontent-length: 3\r\n\r\nown"));
        let response = site.get("pages.test/", &[&status(500)]).await;
        assert_eq!((response.status(), response.body.as_str()), (500, "own"));
        let response = site.get("plain.test/", &[&status(404)]).await;
        assert_eq!((response.status(), response.body.as_str()), (404, "404 Not Found\n"));

        let headers = ["accept: application/json", "x-code: 200", "x-namespace: forged"];
        let response = site.send(&request("POST", "pages.test/a?b", &headers, "large")).await;
        for line in [
            "errors",
            "GET /?b HTTP/1.1",
            "host: pages.test",
            "x-code: 413",
            "x-format: application/json",
            "x-original-uri: /a?b",
            "x-namespace: default",
            "x-ingress-name: pages",
            "x-service-name: web",
            "x-service-port: 80",
        ] {
            assert!(response.has_line(line), "{line}: {response:?}");
        }
        assert!(!response.body.contains("forged") && !response.has_line("x-code: 200"));

        let response = site.get("login.test/", &["authorization: Basic eDp5"]).await;
        assert!(response.has_line("x-code: 401") && response.header("www-authenticate").is_some());
        assert!(!response.body.contains("authorization"), "{response:?}");

        let response = site.get("idle.test/style.css", &[]).await;
        for line in ["errors", "GET /style.css HTTP/1.1", "x-code: 503", "x-service-name: idle"] {
            assert!(response.has_line(line), "{line}: {response:?}");
        }
    });
}

#[test]
fn requests_with_the_same_key_reach_the_same_endpoint() {
    run(|env| async move {
        let (mut cluster, mut ports) = (Cluster::default(), Vec::new());
        for name in ["a", "b", "c"] {
            ports.push(MockBackend::start(&env, name).await.port);
        }
        cluster.service("web", &ports);
        // `KEY` is in the part that is hashed, and `OTHER` in one that is not.
        let cases = [
            ("$request_uri", "/a?KEY", "x-other: OTHER"),
            ("$host$uri", "/KEY?OTHER", "x-other: 1"),
            ("user-${arg_id}", "/OTHER?xid=OTHER&id=KEY", "x-other: 1"),
            ("$http_x_user_id", "/OTHER", "x-user-id: KEY"),
            ("$cookie_session", "/", "cookie: a=OTHER; session=KEY"),
        ];
        for (index, case) in cases.iter().enumerate() {
            let name = format!("i{index}");
            cluster.ingress(
                &name,
                &format!("{name}.test/"),
                "web",
                &[("upstream-hash-by", case.0)],
            );
        }
        cluster.ingress("unknown", "unknown.test/", "web", &[("upstream-hash-by", "$mxid")]);
        assert!(cluster.warnings("unknown").starts_with("AnnotationIgnored"));
        let site = cluster.serve(&env);
        for (index, (template, target, header)) in cases.into_iter().enumerate() {
            let mut used = BTreeSet::new();
            for key in 0..24 {
                let mut backends = BTreeSet::new();
                for other in ["1", "2"] {
                    let fill =
                        |it: &str| it.replace("KEY", &key.to_string()).replace("OTHER", other);
                    let url = format!("i{index}.test{}", fill(target));
                    backends.insert(site.get(&url, &[&fill(header)]).await.backend().to_owned());
                }
                assert_eq!(backends.len(), 1, "{template}");
                used.extend(backends);
            }
            assert!(used.len() > 1, "{template}: {used:?}");
        }
    });
}
