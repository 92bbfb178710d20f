//! The special cases of ingress-nginx, which apply to the class `nginx` and leave kactor's own class unchanged.

use kactor_json::{Value, json};
use kactor_runtime::env::Env;

use super::backend::MockBackend;
use super::harness::{Cluster, TestProxy, run};
use crate::annotations::NginxHosts;

type Annotations<'a> = &'a [(&'a str, &'a str)];

const BASIC: Annotations<'static> = &[("auth-type", "basic"), ("auth-secret", "users")];
const REGEX: Annotations<'static> = &[("use-regex", "true")];
const SPECIFIC: &str = "ImplementationSpecific";

/// Returns a cluster with the Services `web` and `api`, and the Secret `users`.
async fn start_cluster(env: &Env) -> Cluster {
    let mut cluster = Cluster::default();
    cluster.adopted_classes = vec!["nginx".to_owned()];
    for name in ["web", "api"] {
        cluster.service(name, &[MockBackend::start(env, name).await.port]);
    }
    cluster.secret("users", &[("auth", "ada:{PLAIN}test")]);
    cluster
}

fn set_class(ingress: &mut Value, class: &str, kind: &str) {
    ingress["spec"]["ingressClassName"] = json!(class);
    ingress["spec"]["rules"][0]["http"]["paths"][0]["pathType"] = json!(kind);
}

/// Returns the backend and the target that it got, or else the status and any `Location`.
async fn outcome(site: &TestProxy, url: &str) -> String {
    let response = site.get(url, &[]).await;
    match (response.status(), response.header("location")) {
        (200, _) => {
            let target = response.body.lines().nth(1).unwrap().split(' ').nth(1).unwrap();
            format!("{} {target}", response.backend())
        }
        (status, Some(location)) => format!("{status} {location}"),
        (status, None) => status.to_string(),
    }
}

/// Each Ingress is a URL, a path type, a Service and annotations. Each request is a URL with its outcome in the class
/// `nginx` and in the class `kactor`.
fn compare(ingresses: &[(&str, &str, &str, Annotations<'_>)], requests: &[(&str, &str, &str)]) {
    run(|env| async move {
        for class in ["nginx", "kactor"] {
            let mut cluster = start_cluster(&env).await;
            for (index, (url, kind, service, annotations)) in ingresses.iter().enumerate() {
                let ingress = cluster.ingress(&format!("i{index}"), url, service, annotations);
                set_class(ingress, class, kind);
            }
            let site = cluster.serve(&env);
            for &(url, nginx, own) in requests {
                let expected = if class == "nginx" { nginx } else { own };
                assert_eq!(outcome(&site, url).await, expected, "{class}: {url}");
            }
        }
    });
}

#[test]
fn rewrites_follow_the_class() {
    compare(
        &[
            ("root.test/", "Prefix", "web", &[("rewrite-target", "/")]),
            ("app.test/app", "Prefix", "web", &[("rewrite-target", "/app")]),
            ("query.test/q/(.*)", SPECIFIC, "web", &[("rewrite-target", "/$1?")]),
            ("url.test/old/(.*)", SPECIFIC, "web", &[("rewrite-target", "https://b.test/$1")]),
            ("empty.test/", "Prefix", "web", &[("rewrite-target", "")]),
            ("exact.test/a/(.*)", "Exact", "web", &[("rewrite-target", "/$1")]),
        ],
        &[
            ("root.test/static/app.js", "web /static/app.js", "web /static/app.js"),
            ("app.test/app/x.js", "web /app/x.js", "web /app/x.js"),
            ("app.test/apple", "404", "web /apple"),
            ("query.test/q/a?b=c", "web /a", "web /a"),
            ("url.test/old/$host?b", "302 https://b.test/$host?b", "302 https://b.test/$host?b"),
            ("empty.test/a", "web /a", "web /a"),
            ("exact.test/a/b", "web /b", "404"),
        ],
    );
}

#[test]
fn path_types_follow_the_class() {
    compare(
        &[
            ("a.test/", "Prefix", "web", &[]),
            ("a.test/admin", SPECIFIC, "web", BASIC),
            ("a.test/api", "Prefix", "api", &[]),
            ("a.test/docs/", "Prefix", "api", &[]),
            ("a.test/both/", "Prefix", "api", &[]),
            ("a.test/both", "Exact", "web", &[]),
            ("a.test/.well-known/acme-challenge/token", SPECIFIC, "api", BASIC),
        ],
        &[
            ("a.test/admin.php", "401", "web /admin.php"),
            ("a.test/%61dministrator/", "401", "web /%61dministrator/"),
            ("a.test/admin/", "401", "401"),
            ("a.test/apis", "web /apis", "web /apis"),
            ("a.test/docs?a", "301 http://a.test/docs/?a", "api /docs?a"),
            ("a.test/docs/a", "api /docs/a", "api /docs/a"),
            ("a.test/both", "web /both", "web /both"),
            (
                "a.test/.well-known/acme-challenge/token",
                "api /.well-known/acme-challenge/token",
                "401",
            ),
        ],
    );
}

#[test]
fn one_expression_makes_all_paths_of_the_host_expressions() {
    compare(
        &[
            ("a.test/(.*)", SPECIFIC, "web", REGEX),
            ("a.test/api", "Prefix", "api", &[]),
            ("a.test/admin", "Prefix", "web", BASIC),
            ("a.test/id/[0-9]+$", SPECIFIC, "api", &[]),
            ("a.test/$metadata", "Prefix", "web", BASIC),
            ("a.test/x", "Exact", "web", BASIC),
        ],
        &[
            ("a.test/api/a", "api /api/a", "web /api/a"),
            ("a.test/ADMIN.php", "401", "web /ADMIN.php"),
            ("a.test/id/12", "api /id/12", "web /id/12"),
            ("a.test/$metadata", "401", "401"),
            ("a.test/x", "401", "401"),
        ],
    );
}

#[test]
fn some_annotations_apply_to_the_whole_host() {
    compare(
        &[
            ("a.test/", "Prefix", "web", &[("server-alias", "alias.test")]),
            ("a.test/admin", "Prefix", "web", BASIC),
            ("a.test/app", "Prefix", "api", &[("app-root", "/app")]),
            ("a.test/old", "Prefix", "api", &[("permanent-redirect", "https://new.test/")]),
            ("moved.test/old", "Prefix", "web", &[("permanent-redirect", "https://new.test/")]),
        ],
        &[
            ("alias.test/admin", "401", "web /admin"),
            ("a.test/", "302 http://a.test/app", "web /"),
            ("a.test/other", "web /other", "web /other"),
            ("moved.test/other", "301 https://new.test/", "404"),
        ],
    );
}

#[test]
fn expression_of_another_namespace_widens_only_restrictions() {
    let mut cluster = Cluster::default();
    let regex = cluster.ingress("other/regex", "a.test/other", "web", REGEX).clone();
    let neighbor = cluster.ingress("web", "a.test/web", "web", &[]).clone();
    let hosts = NginxHosts::new(&[(&regex, true), (&neighbor, true)], &|_, _| true);
    for is_restricted in [false, true] {
        assert_eq!(hosts.contexts(&neighbor, is_restricted)["a.test"].is_regex, is_restricted);
    }
}

#[test]
fn headers_and_cookies_follow_ingress_nginx() {
    run(|env| async move {
        let mut cluster = start_cluster(&env).await;
        let prefix = [("rewrite-target", "/$2"), ("x-forwarded-prefix", "/$1")];
        let vhost = [("upstream-vhost", "$service_name.$namespace.svc:$service_port")];
        let cors = [("enable-cors", "true"), ("cors-allow-origin", "b.test, https://a.test")];
        let ingresses: [(&str, Annotations<'_>); 5] = [
            ("prefix.test/(a|b)/(.*)", &prefix),
            ("plain.test/", &[("x-forwarded-prefix", "/a")]),
            ("vhost.test/", &vhost),
            ("sticky.test/shop", &[("affinity", "cookie")]),
            ("cors.test/", &cors),
        ];
        for (index, (url, annotations)) in ingresses.into_iter().enumerate() {
            let ingress = cluster.ingress(&format!("i{index}"), url, "web", annotations);
            set_class(ingress, "nginx", SPECIFIC);
        }
        let site = cluster.serve(&env);
        assert!(site.get("prefix.test/b/c", &[]).await.has_line("x-forwarded-prefix: /b"));
        assert!(!site.get("plain.test/", &[]).await.body.contains("x-forwarded-prefix"));
        assert!(site.get("vhost.test/", &[]).await.has_line("host: web.default.svc:80"));
        let response = site.get("sticky.test/shop/a/b", &[]).await;
        assert!(response.header("set-cookie").unwrap().contains("; Path=/shop;"), "{response:?}");
        let response = site.get("cors.test/", &["origin: https://a.test"]).await;
        assert_eq!(response.header("access-control-allow-origin"), Some("https://a.test"));
        assert!(cluster.warnings("i4").contains("cors-allow-origin has an invalid entry"));
    });
}

#[test]
fn canary_weight_is_out_of_at_least_100() {
    for (class, expected) in [("nginx", 100), ("kactor", 10)] {
        let mut cluster = Cluster::default();
        cluster.adopted_classes = vec!["nginx".to_owned()];
        cluster.service("web", &[8080]);
        let canary = [("canary", "true"), ("canary-weight", "5"), ("canary-weight-total", "10")];
        set_class(cluster.ingress("main", "a.test/a", "web", &[]), class, SPECIFIC);
        set_class(cluster.ingress("canary", "a.test/a", "web", &canary), class, SPECIFIC);
        let canary = cluster.config().routes.remove(0).1.policies.canary.unwrap();
        assert_eq!(canary.weight_total, expected, "{class}");
    }
}

#[test]
fn catch_all_gets_the_health_path() {
    compare(&[("/", "Prefix", "web", &[])], &[("a.test/healthz", "web /healthz", "web /healthz")]);
}

#[test]
fn refused_server_snippet_blocks_its_whole_host() {
    compare(
        &[
            ("a.test/x", "Prefix", "web", &[("server-snippet", "deny all;")]),
            ("a.test/", "Prefix", "web", &[]),
            ("b.test/x", "Prefix", "web", &[("server-snippet", "return 403;"), ("auth-type", "x")]),
            ("b.test/", "Prefix", "web", &[]),
            ("c.test/", "Prefix", "web", &[]),
        ],
        &[("a.test/", "503", "web /"), ("b.test/", "503", "503"), ("c.test/", "web /", "web /")],
    );
}

#[test]
fn server_snippet_needs_no_path() {
    run(|env| async move {
        let mut cluster = start_cluster(&env).await;
        let snippet = [("server-snippet", "location /admin { deny all; }")];
        cluster.ingress("guard", "a.test/", "web", &snippet)["spec"]["rules"] =
            json!([{"host": "a.test"}]);
        cluster.ingress("web", "a.test/", "web", &[]);
        let site = cluster.serve(&env);
        assert_eq!(outcome(&site, "a.test/admin").await, "403");
        assert_eq!(outcome(&site, "a.test/").await, "web /");
    });
}

#[test]
fn any_tls_section_redirects_the_named_hosts_of_its_ingress() {
    run(|env| async move {
        let mut cluster = start_cluster(&env).await;
        cluster.adopted_classes = vec!["nginx-internal".to_owned()];
        for (name, url, tls) in [
            ("unlisted", "a.test/", json!([{"hosts": ["other.test"]}])),
            ("neighbor", "a.test/b", json!([])),
            ("plain", "c.test/", json!([])),
            ("catch-all", "/", json!([{}])),
        ] {
            let ingress = cluster.ingress(name, url, "web", &[]);
            set_class(ingress, "nginx-internal", "Prefix");
            ingress["spec"]["tls"] = tls;
        }
        let site = cluster.serve(&env);
        for (url, expected) in [
            ("a.test/", "308 https://a.test/"),
            ("a.test/b", "308 https://a.test/b"),
            ("c.test/", "web /"),
            ("unknown.test/", "web /"),
        ] {
            assert_eq!(outcome(&site, url).await, expected, "{url}");
        }
        assert!(cluster.warnings("unlisted").contains("NoCertificate: a.test"));
    });
}
