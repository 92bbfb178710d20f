//! Which Ingress gets a host, a path and a certificate, and what the Events say about it.

use kactor_json::json;

use super::backend::MockBackend;
use super::harness::{Cluster, HOST_ADDRESS, run, service_backend};
use super::tls::Authority;

#[test]
fn a_host_with_rules_never_reaches_another_hosts_backends() {
    run(|env| async move {
        let mut cluster = Cluster::default();
        for name in ["bakery", "dairy", "wildcard", "any"] {
            cluster.service(name, &[MockBackend::start(&env, name).await.port]);
        }
        for name in ["bakery", "dairy"] {
            cluster.ingress(name, &format!("{name}.example.test/api"), name, &[])["spec"]["defaultBackend"] =
                service_backend(name);
        }
        cluster.ingress("narrow", "narrow.example.test/api", "dairy", &[]);
        cluster.ingress("wildcard", "*.example.test/w", "wildcard", &[]);
        cluster.ingress("any", "/any", "any", &[]);
        let site = cluster.serve(&env);
        for (url, expected) in [
            ("dairy.example.test/", "dairy"),
            ("dairy.example.test/any", "dairy"),
            ("narrow.example.test/w", "404 Not Found"),
            ("narrow.example.test/any", "404 Not Found"),
            ("other.example.test/w", "wildcard"),
            ("other.example.test/", "404 Not Found"),
            ("unknown.test/any", "any"),
            ("unknown.test/", "bakery"),
        ] {
            assert_eq!(site.get(url, &[]).await.backend(), expected, "{url}");
        }
    });
}

#[test]
fn the_oldest_ingress_owns_a_hosts_certificate_and_paths() {
    let authority = Authority::new();
    let (shop, other) = (authority.issue("*.shop.example"), authority.issue("other.example"));
    for (url, reasons) in [
        ("other.example/", &["NoRuleForHost"][..]),
        ("www.shop.example/pay", &["CertificateConflict", "SharedHost"]),
        ("www.shop.example/", &["CertificateConflict", "PathConflict", "SharedHost"]),
        ("/", &["CertificateConflict"]),
    ] {
        let mut cluster = Cluster::default();
        cluster.secret("tls", &[("tls.crt", &shop.chain), ("tls.key", &shop.key)]);
        cluster.secret("other-team/tls", &[("tls.crt", &other.chain), ("tls.key", &other.key)]);
        cluster.ingress("shop", "www.shop.example/", "web", &[])["spec"]["tls"] =
            json!([{"hosts": ["*.shop.example"], "secretName": "tls"}]);
        cluster.ingress("other-team/younger", url, "web", &[])["spec"]["tls"] =
            json!([{"hosts": ["www.shop.example"], "secretName": "tls"}]);
        assert_eq!(cluster.config().certificates["www.shop.example"], shop, "{url}");
        let warnings = cluster.warnings("younger");
        assert_eq!(
            warnings.lines().map(|it| it.split(':').next().unwrap()).collect::<Vec<_>>(),
            reasons,
            "{url}"
        );
        assert_eq!(
            cluster.warnings("shop").contains("SharedHost"),
            reasons.contains(&"SharedHost")
        );
    }
}

#[test]
fn events_explain_why_a_backend_is_missing() {
    let mut cluster = Cluster::default();
    cluster.service("printer", &[]);
    cluster.service("web", &[8080]);
    cluster.fixture += &format!(
        r#"svc/nas .spec.type="ExternalName" .spec.ports=[{{"port":80}}]
slice/printer .metadata.labels={{"kubernetes.io/service-name":"printer"}} .ports=[{{"port":8631}}] .endpoints=[{{"addresses":["{HOST_ADDRESS}"]}}]
"#
    );
    for name in ["printer", "nas", "web"] {
        cluster.ingress(name, &format!("{name}.example.test/"), name, &[]);
    }
    assert!(cluster.warnings("printer").starts_with("HostEndpoint: the endpoint 192.0.2.10:8631 "));
    assert!(
        cluster
            .warnings("nas")
            .starts_with("ExternalName: Service \"nas\" is of type ExternalName")
    );
    let problems = cluster.build().problems;
    let ready: Vec<_> =
        problems.iter().filter(|it| it.reason == "Ready").map(|it| it.object.name()).collect();
    assert_eq!(ready, ["web"]);
}

#[test]
fn an_adopted_class_is_served_with_the_defaults_of_ingress_nginx() {
    let mut cluster = Cluster::default();
    for class in ["nginx", "kactor"] {
        let ingress = cluster.ingress(class, &format!("{class}.test/"), "web", &[]);
        ingress["spec"]["ingressClassName"] = class.into();
        ingress["spec"]["tls"] = json!([{"hosts": [format!("{class}.test")]}]);
    }
    assert!(cluster.warnings("nginx").contains("--ingress-class nginx"));
    let redirected = |cluster: &Cluster| -> Vec<String> {
        let routes =
            cluster.config().routes.into_iter().filter(|it| it.0 == crate::Entrypoint::Http);
        routes
            .filter(|it| it.1.policies.https_redirect_port.is_some())
            .map(|it| it.1.host.to_string())
            .collect()
    };
    assert!(redirected(&cluster).is_empty());
    // An adopted class is another controller's IngressClass that kactor also serves (`--ingress-class`).
    cluster.adopted_classes = vec!["nginx".to_owned()];
    let warnings = cluster.warnings("nginx");
    assert!(
        warnings.starts_with("SelfSignedCertificate") && warnings.lines().count() == 1,
        "{warnings}"
    );
    assert_eq!(redirected(&cluster), ["nginx.test"]);
    cluster.settings(&[("ssl-redirect", "true"), ("trusted-proxy", "::1")]);
    assert_eq!(redirected(&cluster), ["nginx.test", "kactor.test"]);
    assert!(
        cluster
            .warnings("ingress-settings")
            .starts_with("InvalidSetting: the entry \"trusted-proxy\"")
    );
}

#[test]
fn switched_off_alias_does_not_reach_the_other_ingresses_of_the_host() {
    let mut cluster = Cluster::default();
    cluster.settings(&[("disabled-annotations", "server-alias")]);
    cluster.adopted_classes = vec!["nginx".to_owned()];
    let alias = [("server-alias", "alias.test")];
    cluster.ingress("decoy", "a.test/x", "web", &alias)["spec"]["ingressClassName"] =
        "nginx".into();
    cluster.ingress("web", "a.test/", "web", &[])["spec"]["ingressClassName"] = "nginx".into();
    let routes = cluster.config().routes;
    assert!(!routes.is_empty() && routes.iter().all(|it| it.1.host.to_string() == "a.test"));
}
