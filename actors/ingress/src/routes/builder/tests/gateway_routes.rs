//! The same tests for the routes of the Gateway API.

use super::*;

const NAMESPACES: [&str; 3] = ["infra", "team", "other"];

impl World {
    fn set_named(&mut self, resource: &str, (namespace, age): (&str, usize), spec: Option<Value>) {
        let (name, created) = (format!("o{age}"), Timestamp::from_seconds(age as u64).rfc3339());
        let key = Key::new(GATEWAY_GROUP, resource, namespace, &name).unwrap();
        let metadata = json!({"name": name, "namespace": namespace, "creationTimestamp": created});
        let status = self.objects.get(&key).map(|it| it["status"].clone()).unwrap_or_default();
        let object = spec.map(|it| json!({"metadata": metadata, "spec": it, "status": status}));
        self.builder.set_object(&mut self.objects, &key, object);
    }

    fn apply_line(&mut self, line: &str) {
        let change = self.cluster.apply_line(line);
        self.builder.record_change(&self.objects, &change);
    }

    /// Does what the leader does.
    fn write_statuses(&mut self) {
        for desired in self.builder.gateways().statuses.clone() {
            let mut object = self.objects.get(&desired.key).unwrap().clone();
            object["status"] = desired.status;
            self.builder.set_object(&mut self.objects, &desired.key, Some(object));
        }
    }

    /// Compares the result with a build from scratch. Returns how many routes the update has translated.
    fn check_update(&mut self, case: &str) -> usize {
        let n_before = self.builder.own.gateway_routes.n_translated;
        let expected = self.update(true).unwrap();
        let builder = &self.builder;
        assert_eq!(sorted(builder.config().to_config()), sorted(expected.config), "{case}");
        assert_eq!(builder.gateways().statuses, expected.statuses, "{case}");
        let problems: BTreeSet<String> =
            expected.problems.iter().map(ToString::to_string).collect();
        assert_eq!(builder.own.tally.problems.texts(), problems, "{case}");
        assert!(expected.services.iter().all(|it| builder.depends_on(it)), "{case}");
        builder.own.gateway_routes.n_translated - n_before
    }
}

fn set_random_gateway(world: &mut World, random: &mut Random) {
    let from = random.pick(&["All", "All", "Selector", "Same"]);
    let namespaces = json!({"from": from, "selector": {"matchLabels": {"open": "yes"}}});
    let listener = |name: &str, protocol: &str, port: usize, hostname: &str, tls: Value| {
        json!({
            "name": name, "protocol": protocol, "port": port, "hostname": hostname, "tls": tls,
            "allowedRoutes": {"namespaces": namespaces},
        })
    };
    let listeners = json!([
        listener("a", "HTTP", 80, random.pick(&["", "", "*.x.test"]), Value::Null),
        listener("b", "HTTPS", 443, "a.x.test", json!({"certificateRefs": [{"name": "tls"}]})),
        listener("c", "TLS", 443, "c.test", json!({"mode": "Passthrough"})),
        listener("d", "TCP", 9000, "", Value::Null),
        listener("e", "HTTP", 9001, "", Value::Null),
    ]);
    let spec = json!({"gatewayClassName": "it", "listeners": listeners});
    world.set_gateway_object("gateways", spec);
}

fn route_spec(hosts: &[&str], path: &str, (namespace, service): (&str, &str)) -> Value {
    let backend = json!({"namespace": namespace, "name": service, "port": 80});
    let rule = json!({"matches": [{"path": {"value": path}}], "backendRefs": [backend]});
    let hosts: Value = hosts.iter().map(|it| Value::from(*it)).collect();
    json!({"parentRefs": [{"namespace": "infra", "name": "it"}], "hostnames": hosts, "rules": [rule]})
}

fn change_something(world: &mut World, random: &mut Random, certificates: &[ReferencedData]) {
    const HOSTS: [&str; 4] = ["a.x.test", "b.x.test", "c.test", "*.x.test"];
    let (age, service) = (random.below(6), random.pick(&["web", "api"]));
    let (namespace, is_present) = (NAMESPACES[age % 3], random.below(4) > 0);
    match random.below(20) {
        0 => set_random_gateway(world, random),
        12 | 13 => {
            let tls = json!({"certificateRefs": [{"name": "tls"}]});
            let hostname = random.pick(&["", "a.x.test", "c.test", "*.x.test"]);
            let listener = json!({"name": "l", "protocol": "HTTPS", "port": 443, "hostname": hostname, "tls": tls});
            let spec = json!({"gatewayClassName": "it", "listeners": [listener]});
            world.set_named("gateways", (namespace, age), is_present.then_some(spec));
        }
        1..=3 => world.set_endpoint(namespace, service, random.below(9) + 1),
        4 => {
            let key = Key::new("", "secrets", namespace, "tls").unwrap();
            world.data.insert(key.clone(), certificates[random.below(2)].clone());
            world.builder.invalidate(&key);
        }
        5 => {
            world.apply_line(&format!("ns/{namespace} label=open:{}", random.pick(&["yes", "no"])))
        }
        6 => {
            let from = json!({"group": GATEWAY_GROUP, "kind": "HTTPRoute", "namespace": random.pick(&NAMESPACES)});
            let spec = json!({"from": [from], "to": [{"kind": "Service", "name": service}]});
            world.set_named("referencegrants", (namespace, 0), is_present.then_some(spec));
        }
        7 => {
            let validation = json!({"hostname": "b.test", "caCertificateRefs": [{"kind": "Secret", "name": "tls"}]});
            let spec = json!({"targetRefs": [{"kind": "Service", "name": service}], "validation": validation});
            world.set_named("backendtlspolicies", (namespace, 0), is_present.then_some(spec));
        }
        8 => {
            let host = if is_present { random.pick(&HOSTS) } else { "" };
            let spec = json!({"rules": [rule(host, &["/"], service)]});
            // The listeners of other namespaces decide whether it may ask for client certificates.
            let annotations = [("auth-tls-secret", "tls")];
            world.set_ingress((namespace, age), &annotations[..random.below(2)], spec);
        }
        9 => {
            let key = ingress_key(namespace, &format!("i{age}"));
            world.builder.set_object(&mut world.objects, &key, None);
        }
        10 | 11 => {
            world.update(false);
            world.record_claims();
            world.write_statuses();
        }
        _ => {
            let resource =
                random.pick(&["httproutes", "httproutes", "grpcroutes", "tlsroutes", "tcproutes"]);
            let hosts = [random.pick(&HOSTS), random.pick(&HOSTS)];
            let backend = (random.pick(&[namespace, namespace, "infra"]), service);
            let spec = route_spec(&hosts[..random.below(3)], random.pick(&["/", "/a"]), backend);
            world.set_named(resource, (namespace, age), is_present.then_some(spec));
        }
    }
}

#[test]
fn incremental_result_equals_a_build_from_scratch() {
    let certificates = [(); 2].map(|()| ReferencedData::with_certificate(&["*.x.test"]));
    let mut n_kept = 0;
    for seed in 0..kactor_skip::quick_or_all(3, 10) {
        let (mut world, mut random) = (World::new(), Random(seed));
        let ports = ("gateway-ports".to_owned(), "9000-9001".to_owned());
        world.data.insert(settings::key(), ReferencedData::new([ports]));
        world.set_gateway_object("gatewayclasses", json!({"controllerName": CONTROLLER}));
        set_random_gateway(&mut world, &mut random);
        for step in 0..50 {
            for _ in 0..=random.below(3) {
                change_something(&mut world, &mut random, &certificates);
            }
            let n_translated = world.check_update(&format!("seed {seed}, step {step}"));
            n_kept += world.objects.list("httproutes").len().saturating_sub(n_translated);
        }
    }
    assert!(n_kept > 0, "every route was always translated");
}

fn world_with_open_gateway() -> World {
    let mut world = World::new();
    let allowed = json!({"namespaces": {"from": "All"}});
    world.set_gateway(
        json!({"name": "l", "protocol": "HTTP", "port": 80, "allowedRoutes": allowed}),
    );
    world
}

#[test]
fn change_translates_only_the_routes_that_it_touches() {
    let mut world = world_with_open_gateway();
    let set = |world: &mut World, age: usize, host: &str, path: &str| {
        let spec = route_spec(&[&format!("{host}{age}.test")], path, ("team", &format!("s{age}")));
        world.set_named("httproutes", ("team", age), Some(spec));
    };
    for age in 0..30 {
        world.set_endpoint("team", &format!("s{age}"), 1);
        set(&mut world, age, "h", "/");
    }
    assert_eq!(world.check_update("the start"), 30);
    // The first record of a listener without a hostname concerns every route.
    world.record_claims();
    world.check_update("the first records");
    world.write_statuses();
    assert_eq!(world.check_update("new statuses"), 0);

    let old = world.builder.config().sets[0].routes.clone();
    set(&mut world, 7, "h", "/new");
    assert_eq!(world.check_update("a new path"), 1);
    let pairs = old.iter().zip(world.builder.config().sets[0].routes.iter());
    assert_eq!(pairs.filter(|it| !Arc::ptr_eq(it.0, it.1)).count(), 1);
    set(&mut world, 8, "new", "/");
    assert_eq!(world.check_update("a new host"), 1);
    world.record_claims();
    assert_eq!(world.check_update("its record"), 0);
    world.set_endpoint("team", "s9", 2);
    assert_eq!(world.check_update("a new endpoint"), 1);
    set(&mut world, 40, "h", "/");
    assert_eq!(world.check_update("a new route"), 1);
    world.set_endpoint("team", "s40", 1);
    assert_eq!(world.check_update("its Service"), 1);
    world.set_named("httproutes", ("team", 20), None);
    assert_eq!(world.check_update("a deleted route"), 0);
    world.write_statuses();
    assert_eq!(world.check_update("a new count of attached routes"), 0);
    world.apply_line("ns/other label=a:b");
    assert_eq!(world.check_update("a new namespace"), 0);
}

#[test]
fn gateway_or_grant_of_a_tenant_does_not_rebuild_the_routes_of_others() {
    let mut world = world_with_open_gateway();
    world.set_endpoint("team", "web", 1);
    world.set_named("httproutes", ("team", 1), Some(route_spec(&["r.test"], "/", ("team", "web"))));
    for (age, host) in [(1, "a.team.test"), (2, "a.new.test")] {
        world.set_ingress(("team", age), &[], json!({"rules": [rule(host, &["/"], "web")]}));
    }
    world.update(false);
    world.record_claims();
    world.update(false);
    for (hostname, n_ingresses) in [("x.test", 0), ("", 0), ("*.new.test", 1)] {
        let n_before = world.builder.n_translated();
        let listener = json!({"name": "l", "protocol": "HTTP", "port": 80, "hostname": hostname});
        let spec = json!({"gatewayClassName": "it", "listeners": [listener]});
        world.set_named("gateways", ("other", 5), Some(spec));
        assert_eq!(world.check_update(hostname), 0, "{hostname}");
        assert_eq!(world.builder.n_translated() - n_before, n_ingresses, "{hostname}");
    }
    let from = json!({"group": GATEWAY_GROUP, "kind": "HTTPRoute", "namespace": "team"});
    let grant = json!({"from": [from], "to": [{"kind": "Service"}]});
    world.set_named("referencegrants", ("other", 0), Some(grant));
    assert_eq!(world.check_update("a grant"), 0);
}

#[test]
fn quarantined_gateway_keeps_its_port() {
    run(|env| async move {
        let mut world = World::new();
        let ports = ("gateway-ports".to_owned(), "9000".to_owned());
        world.data.insert(settings::key(), ReferencedData::new([ports]));
        let listener = json!({"name": "l", "protocol": "TCP", "port": 9000});
        world.set_gateway(listener.clone());
        world.update(false);
        world.write_statuses();

        let dir = tempfile::tempdir().unwrap();
        let key = format!("/{GATEWAY_GROUP}/gateways/infra/it");
        let entry = json!({"key": key, "uid": "", "generation": 0, "crashes": 4, "lastCrash": Timestamp::EPOCH});
        std::fs::write(dir.path().join(HISTORY_FILE), json!({"objects": [entry]}).to_string())
            .unwrap();
        world.objects.quarantine =
            ObjectQuarantine(Quarantine::open(env.disk.clone(), dir.path(), Timestamp::EPOCH));
        let rival = json!({"gatewayClassName": "it", "listeners": [listener]});
        world.set_named("gateways", ("a", 0), Some(rival));
        for (is_quarantined, n_ports) in [(true, 0), (true, 0), (false, 1)] {
            if !is_quarantined {
                world.objects.quarantine = ObjectQuarantine::default();
            }
            world.builder.invalidate_all();
            world.update(false);
            world.write_statuses();
            assert_eq!(world.builder.config().base.gateways.ports.len(), n_ports);
            let problems = world.builder.own.tally.problems.texts();
            let refusal = problems.iter().find(|it| it.contains("is used by another Gateway"));
            assert!(refusal.is_some_and(|it| it.contains("o0")), "{problems:?}");
        }
    });
}

#[test]
fn room_within_the_limits_passes_between_routes() {
    let mut world = world_with_open_gateway();
    let set = |world: &mut World, age: usize, n_hosts: usize| {
        let hosts: Vec<String> = (0..n_hosts).map(|it| format!("h{it}.test")).collect();
        let hosts: Vec<&str> = hosts.iter().map(String::as_str).collect();
        let mut spec = route_spec(&hosts, "/", ("team", "web"));
        let mut rule = spec["rules"][0].clone();
        rule["matches"] = (0..100).map(|it| json!({"path": {"value": format!("/{it}")}})).collect();
        spec["rules"] = json!([rule]);
        world.set_named("httproutes", ("team", age), Some(spec));
    };
    let is_last_refused = |world: &World| {
        world.builder.config().sets[0].routes.last().unwrap().1.fixed_status.is_some()
    };
    for age in 0..5 {
        set(&mut world, age, if age < 4 { 50 } else { 1 });
    }
    world.update(false);
    for (n_hosts, is_refused) in [(49, false), (50, true)] {
        assert_ne!(is_last_refused(&world), is_refused);
        let n_before = world.builder.own.gateway_routes.n_translated;
        set(&mut world, 0, n_hosts);
        world.update(false);
        assert_eq!(world.builder.own.gateway_routes.n_translated - n_before, 2);
        assert_eq!(is_last_refused(&world), is_refused);
    }
}

/// The route's Service names a pod of another namespace, as that of an idle Knative revision does.
#[test]
fn route_says_why_a_foreign_pod_is_refused_until_the_administrator_shares_it() {
    let slice = |id: &str, service: &str, address: &str, port: u16| {
        let (labels, ports) =
            (json!({"kubernetes.io/service-name": service}), json!([{"port": port}]));
        let endpoints = json!([{"addresses": [address]}]);
        format!("slice/{id} .metadata.labels={labels} .ports={ports} .endpoints={endpoints}")
    };
    let (activator, other) = ("10.244.1.5", "10.244.1.6");
    for (setting, address, port, is_allowed) in [
        ("", activator, 8012, false),
        ("system", activator, 8012, true),
        ("other, system/activator", activator, 8012, true),
        ("system/activator", activator, 9090, false),
        ("system/unknown", activator, 8012, false),
        ("system/", activator, 8012, false),
        // The shared Service lists this pod of a third namespace.
        ("system/activator", other, 8012, false),
        // A host-network pod of the namespace has the node's address.
        ("system", "192.0.2.2", 22, false),
    ] {
        let (mut world, case) = (World::new(), format!("{setting}: {address}:{port}"));
        let entry = ("shared-backends".to_owned(), setting.to_owned());
        world.data.insert(settings::key(), ReferencedData::new([entry]));
        for line in [
            r#"node/n .spec.podCIDR="10.244.1.0/24" .status.addresses=[{"type":"InternalIP","address":"192.0.2.2"}]"#,
            r#"svc/infra/web .spec.ports=[{"port":80}]"#,
            "pod/third/other ip=10.244.1.6",
            "pod/system/agent ip=192.0.2.2 .spec.hostNetwork=true",
            &slice("infra/web", "web", address, port),
        ] {
            world.apply_line(line);
        }
        world.set_gateway(json!({"name": "http", "protocol": "HTTP", "port": 80}));
        let route = world.set_http_route("rev.test", "/");
        let resolved_refs = |world: &mut World| {
            world.check_update(&case);
            let status = world.builder.gateways().statuses.iter().find(|it| it.key == route);
            status.unwrap().status["parents"][0]["conditions"][1].clone()
        };
        let refused = resolved_refs(&mut world);
        assert_eq!(refused["reason"], "ForbiddenTarget", "{case}");
        let message = refused["message"].as_str().unwrap();
        assert!(message.contains(address) && message.contains("shared-backends"), "{message}");

        world.apply_line("pod/system/activator ip=10.244.1.5");
        resolved_refs(&mut world);
        world.apply_line(&slice("system/a", "activator", activator, 8012));
        world.apply_line(&slice("system/b", "activator", other, 8012));
        assert_eq!(resolved_refs(&mut world)["status"] == "True", is_allowed, "{case}");
        let config = world.builder.config().to_config();
        let n_endpoints: usize =
            config.routes.iter().flat_map(|it| &it.1.backends).map(|it| it.endpoints.len()).sum();
        assert_eq!(n_endpoints, usize::from(is_allowed), "{case}");

        world.apply_line("pod/system/activator ip=10.244.1.5 phase=Succeeded");
        assert_eq!(resolved_refs(&mut world)["status"], "False", "{case}");
    }
}
