//! Tests that the incremental result equals a build from scratch, and that a change rebuilds only what it touches.

use std::sync::Arc;

use kactor_cache::fixture::{self, ClusterFixture};
use kactor_json::json;
use kactor_protocol::Timestamp;
use kactor_runtime::quarantine::{HISTORY_FILE, Quarantine};

use super::*;
use crate::annotations::NGINX_PREFIX;
use crate::config::{ConfigUpdate, ProxyConfig};
use crate::object_quarantine::ObjectQuarantine;
use crate::route_table::{Entrypoint, N_COMPILED};
use crate::routes::{self, CONTROLLER, GATEWAY_GROUP, IngressPorts, ReferencedData};
use crate::tests::harness::run;

mod gateway_routes;

struct World {
    cluster: ClusterFixture,
    objects: RoutingObjects,
    data: BTreeMap<Key, ReferencedData>,
    builder: RouteBuilder,
    revision: u64,
}

fn ingress_key(namespace: &str, name: &str) -> Key {
    Key::new("networking.k8s.io", "ingresses", namespace, name).unwrap()
}

fn rule(host: &str, paths: &[&str], service: &str) -> Value {
    let backend = json!({"service": {"name": service, "port": {"number": 80}}});
    let paths: Value = paths
        .iter()
        .map(|it| json!({"path": it, "pathType": "Prefix", "backend": backend}))
        .collect();
    json!({"host": host, "http": {"paths": paths}})
}

impl World {
    fn new() -> Self {
        let mut world = Self {
            cluster: fixture::parse(""),
            objects: RoutingObjects::with_adopted_classes(vec!["nginx".to_owned()]),
            data: BTreeMap::new(),
            builder: RouteBuilder::default(),
            revision: 0,
        };
        let key = Key::new("networking.k8s.io", "ingressclasses", "", "kactor").unwrap();
        let class = json!({"metadata": {"name": "kactor"}, "spec": {"controller": CONTROLLER}});
        world.builder.set_object(&mut world.objects, &key, Some(class));
        world.set_config_map("ingress-hosts", Some(json!({"metadata": {"name": "ingress-hosts"}})));
        world
    }

    fn set_config_map(&mut self, name: &str, body: Option<Value>) {
        let key = Key::new("", "configmaps", "kube-system", name).unwrap();
        let change = match body {
            Some(body) => self.cluster.put(&key, serde_json::to_value(body).unwrap()),
            None => self.cluster.delete(&key),
        };
        self.builder.record_change(&self.objects, &change);
    }

    fn set_endpoint(&mut self, namespace: &str, service: &str, number: usize) {
        let labels = json!({"kubernetes.io/service-name": service});
        let (ports, endpoints) =
            (json!([{"port": 80}]), json!([{"addresses": [format!("198.51.100.{number}")]}]));
        for line in [
            format!("svc/{namespace}/{service} .spec.ports={ports}"),
            format!(
                "slice/{namespace}/{service} .metadata.labels={labels} .ports={ports} .endpoints={endpoints}"
            ),
        ] {
            let change = self.cluster.apply_line(&line);
            self.builder.record_change(&self.objects, &change);
        }
    }

    /// The Ingress is named after its age.
    fn set_ingress(
        &mut self,
        (namespace, age): (&str, usize),
        annotations: &[(&str, &str)],
        mut spec: Value,
    ) {
        self.revision += 1;
        let annotations: Value =
            annotations.iter().map(|(name, it)| (format!("{NGINX_PREFIX}{name}"), *it)).collect();
        let (name, created) = (format!("i{age}"), Timestamp::from_seconds(age as u64).rfc3339());
        if spec["ingressClassName"].is_null() {
            spec["ingressClassName"] = Value::from("kactor");
        }
        let metadata = json!({
            "name": name, "namespace": namespace, "creationTimestamp": created, "annotations": annotations,
            "resourceVersion": self.revision.to_string(), "generation": self.revision,
        });
        let ingress = json!({"metadata": metadata, "spec": spec});
        self.builder.set_object(&mut self.objects, &ingress_key(namespace, &name), Some(ingress));
    }

    /// Sets the object of this resource of the Gateway API. Each is named `it`.
    fn set_gateway_object(&mut self, resource: &str, spec: Value) -> Key {
        let namespace = if resource == "gatewayclasses" { "" } else { "infra" };
        let key = Key::new(GATEWAY_GROUP, resource, namespace, "it").unwrap();
        let object = json!({"metadata": {"name": "it", "namespace": namespace}, "spec": spec});
        self.builder.set_object(&mut self.objects, &key, Some(object));
        key
    }

    fn set_gateway(&mut self, listener: Value) {
        self.set_gateway_object("gatewayclasses", json!({"controllerName": CONTROLLER}));
        self.set_gateway_object(
            "gateways",
            json!({"gatewayClassName": "it", "listeners": [listener]}),
        );
    }

    fn set_http_route(&mut self, host: &str, path: &str) -> Key {
        let rule = json!({"matches": [{"path": {"value": path}}], "backendRefs": [{"name": "web", "port": 80}]});
        let spec = json!({"parentRefs": [{"name": "it"}], "hostnames": [host], "rules": [rule]});
        self.set_gateway_object("httproutes", spec)
    }

    /// Does what the leader does.
    fn record_claims(&mut self) {
        self.revision += 1;
        let (tenancy, now) =
            (self.builder.tenancy(), Timestamp::from_seconds(self.revision * 1000));
        let writes = tenancy.records.plan(&tenancy.owners, self.cluster.cache(), now);
        for write in writes {
            self.set_config_map(&write.name, write.body);
        }
    }

    /// Also returns the result of a build from scratch, if it is wanted.
    fn update(&mut self, is_compared: bool) -> Option<Routing> {
        let inputs = RoutingInputs {
            cache: self.cluster.cache(),
            objects: &self.objects,
            data: &self.data,
            open_entrypoints: &Entrypoint::ALL.into(),
            ports: IngressPorts { http: 80, https: 443 },
            local_addresses: &BTreeSet::new(),
            cluster_domain: "cluster.local",
            now: Timestamp::EPOCH,
        };
        self.builder.update(&inputs);
        is_compared.then(|| routes::build(&inputs))
    }

    /// Returns how many Ingresses an update translates, how many expressions it compiles, and how many routes it sends.
    fn measure(&mut self) -> (usize, usize, usize) {
        let (old, n_translated, n_compiled) =
            (self.builder.config().clone(), self.builder.n_translated(), N_COMPILED.get());
        self.update(false);
        let n_compiled = N_COMPILED.get() - n_compiled;
        let update =
            serde_json::to_string(&ConfigUpdate::between(Some(&old), self.builder.config()))
                .unwrap();
        (
            self.builder.n_translated() - n_translated,
            n_compiled,
            update.matches("\"source\"").count(),
        )
    }
}

struct Random(u64);

impl Random {
    fn below(&mut self, limit: usize) -> usize {
        self.0 =
            self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) as usize % limit
    }

    fn pick<'a>(&mut self, choices: &[&'a str]) -> &'a str {
        choices[self.below(choices.len())]
    }
}

fn change_something(world: &mut World, random: &mut Random, certificates: &[ReferencedData]) {
    const HOSTS: [&str; 8] =
        ["a.x.test", "a.x.test", "a.x.test", "b.x.test", "www.b.x.test", "c.test", "*.x.test", ""];
    const ANNOTATIONS: [(&str, &str); 8] = [
        ("use-regex", "true"),
        ("rewrite-target", "/"),
        ("allowlist-source-range", "192.0.2.0/24"),
        ("allowlist-source-range", "invalid"),
        ("auth-tls-secret", "tls"),
        ("canary", "true"),
        ("server-alias", "c.test"),
        ("from-to-www-redirect", "true"),
    ];
    let age = random.below(12);
    let namespace = if age.is_multiple_of(4) { "other" } else { "team" };
    match random.below(12) {
        0 => world.builder.set_object(
            &mut world.objects,
            &ingress_key(namespace, &format!("i{age}")),
            None,
        ),
        1 => world.set_endpoint(namespace, random.pick(&["web", "api"]), age + 1),
        2 => {
            let key = Key::new("", "secrets", namespace, "tls").unwrap();
            world.data.insert(key.clone(), certificates[random.below(2)].clone());
            world.builder.invalidate(&key);
        }
        3 | 4 => {
            world.update(false);
            world.record_claims();
        }
        _ => {
            let mut rules = Vec::new();
            for _ in 0..=random.below(5) / 4 {
                let paths = [random.pick(&["/", "/a", "/a/", "/b", "/c", "/d", "/e", "/f.*"])];
                rules.push(rule(random.pick(&HOSTS), &paths, random.pick(&["web", "api"])));
            }
            let class = random.pick(&["kactor", "kactor", "nginx", "nginx", "foreign"]);
            let mut spec = json!({"ingressClassName": class, "rules": rules});
            if random.below(4) == 0 {
                spec["tls"] = json!([{"hosts": [random.pick(&HOSTS[..7])], "secretName": "tls"}]);
            }
            if random.below(12) == 0 {
                spec["defaultBackend"] =
                    json!({"service": {"name": "web", "port": {"number": 80}}});
            }
            let annotation = ANNOTATIONS.get(random.below(20)).copied();
            world.set_ingress((namespace, age), annotation.as_slice(), spec);
        }
    }
}

/// The order of routes matters only within one object.
fn sorted(mut config: ProxyConfig) -> ProxyConfig {
    config.routes.sort_by(|a, b| a.1.source.cmp(&b.1.source));
    config
}

#[test]
fn incremental_result_equals_a_build_from_scratch() {
    let certificates = [(); 2].map(|()| ReferencedData::with_certificate(&["*.x.test"]));
    let mut n_divided = 0;
    for seed in 0..kactor_skip::quick_or_all(4, 30) {
        let (mut world, mut random, mut received) = (World::new(), Random(seed), None);
        if seed % 2 == 0 {
            let shared = ("shared-hosts".to_owned(), "a.x.test=team,other".to_owned());
            world.data.insert(settings::key(), ReferencedData::new([shared]));
        }
        let mut sent: Option<ConfigSnapshot> = None;
        for step in 0..50 {
            for _ in 0..=random.below(3) {
                change_something(&mut world, &mut random, &certificates);
            }
            let (expected, case) =
                (world.update(true).unwrap(), format!("seed {seed}, step {step}"));
            let (builder, config) = (&world.builder, world.builder.config());
            assert_eq!(sorted(config.to_config()), sorted(expected.config), "{case}");
            assert_eq!(*builder.served(), expected.served, "{case}");
            // Which of several older objects a conflict over a wildcard's certificate names may differ.
            let is_compared = |it: &String| !it.contains("CertificateConflict");
            let problems = expected.problems.iter().map(ToString::to_string).filter(is_compared);
            let found: BTreeSet<String> =
                builder.own.tally.problems.texts().into_iter().filter(is_compared).collect();
            assert_eq!(found, problems.collect::<BTreeSet<_>>(), "{case}");
            n_divided += builder.groups.iter().filter(|it| !it.context.is_empty()).count();

            let update =
                serde_json::to_string(&ConfigUpdate::between(sent.as_ref(), config)).unwrap();
            let update: ConfigUpdate = serde_json::from_str(&update).unwrap();
            received = Some(update.apply(received.as_ref()).unwrap());
            sent = Some(config.clone());
            assert_eq!(received, sent, "{case}");
        }
    }
    assert!(n_divided > 0, "no hosts were divided by path");
}

#[test]
fn change_rebuilds_only_what_it_touches() {
    for has_one_host in [false, true] {
        let mut world = World::new();
        let set = |world: &mut World, age: usize, n_paths: usize| {
            let host = if has_one_host { "one.test".to_owned() } else { format!("h{age}.test") };
            let paths: Vec<String> =
                (0..n_paths).map(|it| format!("/counted/{has_one_host}/{age}/{it}.*")).collect();
            let paths: Vec<&str> = paths.iter().map(String::as_str).collect();
            let spec = json!({"rules": [rule(&host, &paths, &format!("s{age}"))]});
            world.set_ingress(("team", age), &[("use-regex", "true")], spec);
        };
        for age in 0..50 {
            world.set_endpoint("team", &format!("s{age}"), 1);
            set(&mut world, age, 3);
        }
        world.update(false);
        world.record_claims();
        assert_eq!(world.measure().1, 0);

        set(&mut world, 7, 4);
        // A new expression is compiled once to learn its size, and once to be kept.
        assert_eq!(world.measure(), (1, 2, 2), "a new path");
        world.set_endpoint("team", "s9", 2);
        assert_eq!(world.measure(), (1, 0, 6), "a new endpoint");
        world.builder.set_object(&mut world.objects, &ingress_key("team", "i20"), None);
        assert_eq!(world.measure(), (0, 0, 0), "a deleted Ingress");
        set(&mut world, 60, 1);
        assert_eq!(world.measure(), (1, 2, 2), "a new Ingress");

        let key = ingress_key("team", "i3");
        let mut ingress = world.objects.get(&key).unwrap().clone();
        ingress["status"] = json!({"loadBalancer": {"ingress": [{"ip": "192.0.2.1"}]}});
        let base = world.builder.config().base.clone();
        world.builder.set_object(&mut world.objects, &key, Some(ingress));
        assert_eq!(world.measure(), (0, 0, 0), "a new status");
        assert!(Arc::ptr_eq(&base, &world.builder.config().base));
    }
}

#[test]
fn new_path_of_the_oldest_ingress_does_not_rebuild_its_host() {
    let mut world = World::new();
    world.set_endpoint("team", "web", 1);
    let set = |world: &mut World, age: usize, path: &str| {
        world.set_ingress(("team", age), &[], json!({"rules": [rule("one.test", &[path], "web")]}));
    };
    for age in 0..10 {
        set(&mut world, age, &format!("/{age}"));
    }
    world.update(false);
    world.record_claims();
    world.update(false);
    for (age, path, n_expected, case) in [
        (0, "/new", 1, "the oldest Ingress moves"),
        (5, "/0", 1, "another one takes its old path"),
        (6, "/new", 2, "another one joins it"),
        (0, "/newer", 2, "it leaves that one"),
    ] {
        set(&mut world, age, path);
        let n_before = world.builder.n_translated();
        let expected = world.update(true).unwrap();
        assert_eq!(world.builder.n_translated() - n_before, n_expected, "{case}");
        assert_eq!(sorted(world.builder.config().to_config()), sorted(expected.config), "{case}");
        let problems: BTreeSet<String> =
            expected.problems.iter().map(ToString::to_string).collect();
        assert_eq!(world.builder.own.tally.problems.texts(), problems, "{case}");
    }
}

#[test]
fn room_within_the_limits_passes_to_the_next_ingress() {
    let mut world = World::new();
    for age in 0..5 {
        let paths: Vec<String> =
            (0..if age < 4 { 2_500 } else { 1 }).map(|it| format!("/{it}")).collect();
        let paths: Vec<&str> = paths.iter().map(String::as_str).collect();
        world.set_ingress(
            ("team", age),
            &[],
            json!({"rules": [rule(&format!("h{age}.test"), &paths, "web")]}),
        );
    }
    let is_last_refused = |world: &World| {
        world.builder.config().sets[0].routes.last().unwrap().1.fixed_status.is_some()
    };
    world.update(false);
    assert!(is_last_refused(&world));
    world.builder.set_object(&mut world.objects, &ingress_key("team", "i0"), None);
    assert_eq!(world.measure(), (1, 0, 2));
    assert!(!is_last_refused(&world));
}

#[test]
fn gateway_stops_providing_the_certificate_of_a_host_that_a_stranger_claims() {
    let mut world = World::new();
    for (name, host) in [("first", "a.test"), ("second", "b.test")] {
        let key = Key::new("", "secrets", "infra", name).unwrap();
        world.data.insert(key, ReferencedData::with_certificate(&[host]));
    }
    let tls = json!({"certificateRefs": [{"name": "first"}, {"name": "second"}]});
    world.set_gateway(json!({"name": "l", "protocol": "HTTPS", "port": 443, "tls": tls}));
    let has_certificate = |world: &mut World| {
        world.update(false);
        world.record_claims();
        world.builder.config().to_config().certificates.contains_key("b.test")
    };
    assert!(has_certificate(&mut world));
    world.set_ingress(("team", 1), &[], json!({"rules": [rule("b.test", &["/"], "web")]}));
    assert!(!has_certificate(&mut world));
}

#[test]
fn egress_policy_rebuilds_only_its_namespace() {
    let mut world = World::new();
    for (age, namespace) in ["team", "other"].into_iter().enumerate() {
        world.set_endpoint(namespace, "web", 1);
        let spec = json!({"rules": [rule(&format!("{namespace}.test"), &["/"], "web")]});
        world.set_ingress((namespace, age), &[], spec);
    }
    world.update(false);
    world.record_claims();
    world.update(false);
    let policy = r#"netpol/team/out .spec={"podSelector":{},"policyTypes":["Egress"]}"#;
    let change = world.cluster.apply_line(policy);
    world.builder.record_change(&world.objects, &change);
    assert_eq!(world.measure(), (1, 0, 2));
    assert!(world.builder.config().sets[0].routes[0].1.backends[0].endpoints.is_empty());
}

#[test]
fn gateway_route_causes_only_the_work_that_its_change_needs() {
    let mut world = World::new();
    world.set_gateway(json!({"name": "l", "protocol": "HTTP", "port": 80}));
    for (host, path, has_new_claim) in
        [("a.test", "/a", true), ("a.test", "/b", false), ("b.test", "/b", true)]
    {
        let key = world.set_http_route(host, path);
        let expected = world.update(true).unwrap();
        assert_eq!(world.builder.config().to_config(), expected.config, "{host}{path}");
        assert_eq!(world.builder.take_ownership_change(), has_new_claim, "{host}{path}");
        let desired = expected.statuses.into_iter().find(|it| it.key == key).unwrap().status;
        for (status, is_outdated) in [(desired, false), (json!({"parents": []}), true)] {
            let mut route = world.objects.get(&key).unwrap().clone();
            route["status"] = status;
            world.builder.set_object(&mut world.objects, &key, Some(route));
            assert_eq!(world.builder.changes.has_gateways, is_outdated, "{host}{path}");
        }
    }
}

#[test]
fn quarantined_route_fails_closed_and_quarantined_gateway_serves_nothing() {
    run(|env| async move {
        for (resource, expected) in
            [("tlsroutes", vec![None]), ("httproutes", vec![Some(500)]), ("gateways", Vec::new())]
        {
            let dir = tempfile::tempdir().unwrap();
            let key = format!("/{GATEWAY_GROUP}/{resource}/infra/it");
            let entry = json!({"key": key, "uid": "", "generation": 0, "crashes": 4, "lastCrash": Timestamp::EPOCH});
            let history = json!({"objects": [entry]}).to_string();
            std::fs::write(dir.path().join(HISTORY_FILE), history).unwrap();
            let mut world = World::new();
            world.objects.quarantine =
                ObjectQuarantine(Quarantine::open(env.disk.clone(), dir.path(), Timestamp::EPOCH));
            world.set_endpoint("infra", "web", 1);
            world.set_gateway(json!({"name": "l", "protocol": "HTTP", "port": 80}));
            world.set_http_route("a.test", "/a");
            world.update(false);
            let routes = world.builder.config().sets[0].routes.iter();
            let statuses: Vec<Option<u16>> =
                routes.map(|it| it.1.fixed_status.map(|it| it.as_u16())).collect();
            assert_eq!(statuses, expected, "{resource}");
            let problems = world.builder.take_new_problems();
            let reported = problems.iter().find(|it| it.reason == "Quarantined");
            let reported = reported.map(|it| it.object.resource());
            assert_eq!(reported, (resource != "tlsroutes").then_some(resource));

            let mut gateway = world.objects.list("gateways")[0].clone();
            let assigned = json!({"type": "kactor.dev/NamespaceAssigned", "message": "shop"});
            gateway["status"] = json!({"listeners": [{"name": "l", "conditions": [assigned]}]});
            let key = Key::new(GATEWAY_GROUP, "gateways", "infra", "it").unwrap();
            world.builder.set_object(&mut world.objects, &key, Some(gateway));
            world.update(false);
            let desired = world.builder.gateways().statuses.iter().find(|it| it.key == key);
            let listeners = &desired.unwrap().status["listeners"];
            let mut conditions = kactor_model::json::list(&listeners[0], "/conditions").iter();
            assert_eq!(conditions.any(|it| it["message"] == "shop"), resource == "gateways");
        }
    });
}
