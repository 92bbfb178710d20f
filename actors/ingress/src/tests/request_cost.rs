//! Tests that the configuration of one Ingress cannot multiply the work for one request.

use super::backend::MockBackend;
use super::harness::{Cluster, run};

#[test]
fn long_lists_are_refused() {
    let list = "a,".repeat(9000);
    for (switch, annotation, expected) in [
        (("auth-url", "http://auth.test/"), "auth-response-headers", "at most 64 headers"),
        (("enable-cors", "true"), "cors-allow-origin", "at most 16 KiB"),
        (("enable-cors", "true"), "cors-expose-headers", "at most 16 KiB"),
    ] {
        let mut cluster = Cluster::default();
        cluster.service("web", &[8000]);
        cluster.ingress("web", "a.test/", "web", &[switch, (annotation, list.as_str())]);
        let warnings = cluster.warnings("web");
        assert!(warnings.contains(expected), "{annotation}: {warnings}");
    }
}

#[test]
fn rewrite_cannot_make_the_path_expression_costly() {
    run(|env| async move {
        let mut cluster = Cluster::default();
        cluster.service("web", &[MockBackend::start(&env, "web").await.port]);
        let snippet = ("configuration-snippet", "rewrite ^ /x$arg_p break;");
        let url = format!("a.test/x(a*|{})", "b".repeat(500));
        cluster.ingress("web", &url, "web", &[("rewrite-target", "/$1"), snippet]);
        let site = cluster.serve(&env);
        for (length, status) in [(10, 200), (2_000, 414)] {
            let url = format!("a.test/x?p={}", "a".repeat(length));
            assert_eq!(site.get(&url, &[]).await.status(), status, "{length}");
        }
    });
}
