//! `--embedded-registry`: a layer comes from its registry once, and a private image only reaches pods that could pull it.

#![expect(
    clippy::disallowed_methods,
    reason = "the registry and the benchmark run outside the cluster"
)]

use std::time::{Duration, Instant};

use kactor_tests::harness::{Kubectl, TestHost, TestHosts, busybox, kubectl, skip, wait_until};

use self::registry::{Image, PASSWORD, Registry};

mod registry;

struct Site {
    hosts: TestHosts,
    kubectl: Kubectl,
    registry: Registry,
}

impl Site {
    /// Two control hosts and a worker, so that the hosts do not all ask the same API server.
    fn start(flags: &[&str]) -> Option<Self> {
        let (Some(binary), true) = (kubectl::kubectl_binaries().pop(), busybox::is_available())
        else {
            skip("this needs kubectl and the package busybox-static");
            return None;
        };
        let mut hosts = TestHosts::new(3)?;
        let registry = Registry::start(&hosts.all()[0]);
        for (index, role) in [None, Some("control"), Some("worker")].into_iter().enumerate() {
            let mut args = role.map(|it| hosts.join_args(it)).unwrap_or_default();
            let host = hosts.host(index);
            let file = host.dir().join("registries.yaml");
            let address = registry.address;
            let text = format!("mirrors: {{'{address}': {{endpoint: ['http://{address}']}}}}");
            std::fs::write(&file, text).unwrap();
            args.extend(["--registries".to_owned(), file.display().to_string()]);
            args.push("--disable-default-registry-endpoint".to_owned());
            host.set_runtime("embedded");
            host.spawn_with(&[&Vec::from_iter(args.iter().map(String::as_str)), flags].concat());
            host.wait_ready();
        }
        let kubectl = Kubectl::for_host(binary, &hosts.all()[0], "default");
        kubectl.wait_for(&["get", "serviceaccount", "default"], |_| true);
        kubectl.ok(&["wait", "--for=condition=Ready", "nodes", "--all", "--timeout=120s"]);
        Some(Self { hosts, kubectl, registry })
    }

    /// Creates the pods `NAME-HOST`.
    fn run(&self, name: &str, image: &str, hosts: &[u8], settings: PodSettings) {
        let PodSettings { secret, policy } = settings;
        let address = self.registry.address;
        let pods = hosts.iter().map(|host| {
            format!(
                "{{apiVersion: v1, kind: Pod, metadata: {{name: {name}-{host}}}, spec: {{nodeName: host-{host}, \
                 restartPolicy: Never, imagePullSecrets: [{{name: '{secret}'}}], containers: [{{name: main, \
                 image: '{address}/{image}', imagePullPolicy: {policy}}}]}}}}"
            )
        });
        self.kubectl.set_up(&Vec::from_iter(pods).join("\n---\n"));
    }

    fn wait_for(&self, name: &str, hosts: &[u8], status: &str) {
        for host in hosts {
            let args = ["get", "pod", &format!("{name}-{host}"), "-o", "jsonpath={.status}"];
            self.kubectl.wait_for(&args, |it| it.contains(status));
        }
    }

    fn add_secret(&self, name: &str, password: &str) {
        let server = format!("--docker-server={}", self.registry.address);
        let login = ["--docker-username=u", &format!("--docker-password={password}"), &server];
        self.kubectl.ok(&[&["create", "secret", "docker-registry", name], &login[..]].concat());
    }
}

#[derive(Clone, Copy)]
struct PodSettings {
    secret: &'static str,
    policy: &'static str,
}

const PLAIN: PodSettings = PodSettings { secret: "", policy: "IfNotPresent" };
const FLAGS: &[&str] = &["--embedded-registry"];
const ALL: &[u8] = &[1, 2, 3];

#[test]
fn layer_leaves_its_registry_once() {
    let Some(site) = Site::start(FLAGS) else { return };
    let (registry, image) = (&site.registry, Image::new("first", 3, 600_000));
    registry.add("app:1", &image);
    registry.hold_layers();
    site.run("first", "app:1", ALL, PLAIN);
    wait_until("every host has a part of a layer that is still on its way", || {
        let has_part = |host: &&TestHost| {
            let parts = std::fs::read_dir(host.data_dir().join("images/downloads")).unwrap();
            parts.flatten().any(|it| it.metadata().is_ok_and(|it| it.len() > 100_000))
        };
        let n_hosts = site.hosts.all().iter().filter(has_part).count();
        if n_hosts == 3 { Ok(()) } else { Err(format!("{n_hosts} have one")) }
    });
    registry.release_layers();
    site.wait_for("first", ALL, "Succeeded");
    assert_eq!(registry.n_downloads(&image), [1; 4]);

    // The layers of a public image serve another repository too, and a damaged copy fails no pull.
    let image = Image::new("second", 2, 1000);
    registry.add("base:1", &image);
    registry.add("derived:1", &image);
    site.run("base", "base:1", &[3], PLAIN);
    site.wait_for("base", &[3], "Succeeded");
    let blobs = site.hosts.all()[2].data_dir().join("images/blobs/sha256");
    let damaged = blobs.join(image.layer_digests()[2].trim_start_matches("sha256:"));
    std::fs::write(&damaged, vec![1; damaged.metadata().unwrap().len() as usize]).unwrap();
    site.run("derived", "derived:1", &[2], PLAIN);
    site.wait_for("derived", &[2], "Succeeded");
    assert_eq!(registry.n_downloads(&image), [1, 1, 2]);
}

#[test]
fn pull_goes_on_when_the_host_that_downloads_dies() {
    let Some(mut site) = Site::start(FLAGS) else { return };
    let image = Image::new("a", 1, 600_000);
    site.registry.add("app:1", &image);
    site.registry.hold_layers();
    site.run("app", "app:1", &[3], PLAIN);
    let has_part = |site: &Site, index: usize| {
        let name = image.layer_digests()[1].replace("sha256:", "images/downloads/");
        let len = site.hosts.all()[index].data_dir().join(name).metadata().map_or(0, |it| it.len());
        if len > 100_000 { Ok(()) } else { Err(format!("it has {len} bytes")) }
    };
    wait_until("the worker downloads", || has_part(&site, 2));
    site.run("app", "app:1", &[1, 2], PLAIN);
    wait_until("the control hosts follow it", || has_part(&site, 0).and(has_part(&site, 1)));
    assert_eq!(site.registry.n_downloads(&image), [1, 1]);
    site.hosts.host(2).kill();
    wait_until("one of them takes over", || match site.registry.n_downloads(&image)[..] {
        [1, 1] => Err("none has asked the registry".to_owned()),
        _ => Ok(()),
    });
    site.registry.release_layers();
    site.wait_for("app", &[1, 2], "Succeeded");
    assert!(site.registry.n_downloads(&image).iter().all(|it| *it <= 2));
}

#[test]
fn private_image_reaches_only_pods_that_could_pull_it() {
    let Some(mut site) = Site::start(FLAGS) else { return };
    let (private, public) = (Image::new("secret", 1, 1000), Image::new("open", 1, 1000));
    site.registry.add("private:1", &private);
    site.registry.add("public:1", &public);
    // A tenant's own repository names the private layer, which it does not have.
    site.registry.add_without_layers("tenant:1", &private);
    site.add_secret("right", PASSWORD);
    site.add_secret("wrong", "other");
    site.run("owner", "private:1", &[3], PodSettings { secret: "right", ..PLAIN });
    site.run("open", "public:1", &[3], PLAIN);
    site.wait_for("owner", &[3], "Succeeded");
    site.wait_for("open", &[3], "Succeeded");
    site.run("tenant", "tenant:1", &[1], PLAIN);
    site.wait_for("tenant", &[1], "not found");

    site.registry.stop();
    // A node reports its images when it starts, and then only every 30 seconds.
    site.hosts.host(2).stop();
    site.hosts.host(2).spawn_with(FLAGS);
    site.hosts.host(2).wait_ready();
    let names = ["get", "node", "host-3", "-o", "jsonpath={..names}"];
    site.kubectl.wait_for(&names, |it| it.contains("private:1") && it.contains("public:1"));
    // Its success shows that this host's API server knows the report too.
    site.run("public", "public:1", &[2], PLAIN);
    site.wait_for("public", &[2], "Succeeded");
    for (name, settings) in [
        ("anonymous", PLAIN),
        ("wrong", PodSettings { secret: "wrong", ..PLAIN }),
        ("always", PodSettings { secret: "right", policy: "Always" }),
    ] {
        site.run(name, "private:1", &[2], settings);
        site.wait_for(name, &[2], "connection refused");
    }
    site.run("right", "private:1", &[2], PodSettings { secret: "right", ..PLAIN });
    site.wait_for("right", &[2], "Succeeded");
    assert_eq!(site.kubectl.ok(&["logs", "right-2"]).trim(), "secret");
    site.run("later", "private:1", &[2], PLAIN);
    site.wait_for("later", &[2], "connection refused");
}

#[test]
#[ignore = "a benchmark; run tests/benches/shared-layers"]
fn time_of_pulls_through_a_slow_uplink() {
    for flags in [FLAGS, &[]] {
        let site = Site::start(flags).expect("the benchmark cannot run here");
        site.registry.limit_to_bytes_per_second(50_000_000 / 8);
        let measure = |name: &str, hosts: &[u8]| -> Duration {
            let image = Image::new(name, 5, 20_000_000);
            site.registry.add(&format!("{name}:1"), &image);
            let started = Instant::now();
            site.run(name, &format!("{name}:1"), hosts, PLAIN);
            site.wait_for(name, hosts, "Succeeded");
            started.elapsed()
        };
        let (one, three) = (measure("one", &[3]), measure("three", ALL));
        let ratio = three.as_secs_f64() / one.as_secs_f64();
        println!("{flags:?}: one node {one:.1?}, three nodes {three:.1?}, ratio {ratio:.2}");
        if !flags.is_empty() {
            let started = Instant::now();
            site.run("one", "one:1", &[1, 2], PLAIN);
            site.wait_for("one", &[1, 2], "Succeeded");
            println!("two more nodes, once the first has it: {:.1?}", started.elapsed());
        }
    }
}
