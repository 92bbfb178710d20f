//! The reference plugins as Debian has them, in kactor's place: they connect pods, services and names stay.

use kactor_network::cni::Places;

use super::*;

pub(super) const PROGRAMS: &str = "/usr/lib/cni";

/// True if the plugins, and what portmap starts, are on this machine.
pub(super) fn are_installed() -> bool {
    let there =
        ["bridge", "host-local", "portmap"].iter().all(|it| Path::new(PROGRAMS).join(it).exists())
            && ["/usr/sbin/iptables", "/sbin/iptables"].iter().any(|it| Path::new(it).exists());
    if !there {
        eprintln!("skipped: containernetworking-plugins or iptables is not installed");
    }
    there
}

pub(super) fn configuration(leases: &Path) -> Value {
    json!({ "cniVersion": "0.4.0", "name": "kernel-test", "plugins": [
        {
            "type": "bridge", "bridge": "cni-test", "isGateway": true, "hairpinMode": true,
            "ipam": {
                "type": "host-local", "dataDir": leases,
                "ranges": [[{ "subnet": "10.244.0.0/24" }]], "routes": [{ "dst": "0.0.0.0/0" }],
            },
        },
        { "type": "portmap", "capabilities": { "portMappings": true } },
    ] })
}

/// Addresses that host-local has given.
fn leased(leases: &Path) -> Vec<String> {
    let names = fs::read_dir(leases.join("kernel-test")).unwrap();
    let names = names.map(|it| it.unwrap().file_name().into_string().unwrap());
    let mut out: Vec<String> = names.filter(|it| it.starts_with("10.")).collect();
    out.sort();
    out
}

#[test]
fn plugins_connect_pods_and_services_reach_them() {
    if !is_root() || !are_installed() {
        return;
    }
    on_a_fresh_host(|| {
        set_bridge_filter("1");
        let (data, net_d) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let leases = data.path().join("leases");
        let places = Places {
            configurations: net_d.path().to_owned(),
            programs: vec![PROGRAMS.into()],
            records: data.path().join("cni"),
            patience: Duration::from_secs(30),
        };
        let config = NetworkConfig { plugins: Some(places), ..config(data.path()) };
        let (a, b) = (pod(), pod());
        let host_port = HostPort {
            host_address: None,
            host_port: 8081,
            container_port: 8080,
            protocol: "TCP".to_owned(),
        };
        let run = || {
            let machine = Machine::start();
            let network = Network::new(machine.env().clone(), config.clone()).unwrap();
            network.configure("10.244.0.0/24").unwrap();
            (machine, network)
        };
        let connect = |machine: &Machine, network: &std::sync::Arc<Network>| {
            let (net, ports) = (network.clone(), [host_port.clone()]);
            let (netns_a, netns_b) = (a.netns.clone(), b.netns.clone());
            let connected = machine.block_on(async move {
                let one = net.attach("uid-a", &netns_a, &ports).await.unwrap()[0];
                let other = net.attach("uid-b", &netns_b, &[]).await.unwrap()[0];
                objects(&net, &[one, other]);
                net.settled().await;
                [one, other]
            });
            connected.unwrap()
        };

        let (machine, network) = run();
        assert!(network.lacks().unwrap().ends_with("cni plugin not initialized"));
        let file = net_d.path().join("10-test.conflist");
        fs::write(&file, configuration(&leases).to_string()).unwrap();
        assert_eq!(network.lacks(), None);
        let addresses = connect(&machine, &network);
        assert_eq!(leased(&leases), addresses.map(|it| it.to_string()));
        serve(&a, 8080, "a");
        serve(&b, 8080, "b");
        let service = (Ipv4Addr::new(10, 96, 0, 7), 80);
        let gateway = Ipv4Addr::new(10, 244, 0, 1);
        assert_eq!(who(service), both(), "the cluster address from the host");
        assert_eq!(who((gateway, 30080)), both(), "the node port");
        assert!(ask((gateway, 8081)).unwrap().starts_with("a "), "the host port, by portmap");
        let is_filtered = Path::new("/proc/sys/net/bridge/bridge-nf-call-iptables").exists();
        let dns = network.dns_address();
        let inside = || {
            let found = resolve(dns, "web.default.svc.cluster.local.");
            assert_eq!(address(&found), Some(service.0), "a name from a pod");
            // Without the kernel's br_netfilter pods of one bridge answer past the translation.
            if is_filtered {
                assert_eq!(who(service), both(), "the cluster address from a pod");
            }
        };
        netns::inside(&a.netns, inside).unwrap();
        machine.stop();

        let (machine, network) = run();
        assert_eq!(connect(&machine, &network), addresses, "a restart keeps addresses");
        assert_eq!(who(service), both());
        fs::remove_file(&file).unwrap();
        let net = network.clone();
        let gone = machine.block_on(async move {
            for uid in ["uid-a", "uid-a", "uid-b"] {
                net.detach(uid).await.unwrap();
            }
            net.connected()
        });
        assert!(gone.unwrap().is_empty());
        assert!(leased(&leases).is_empty(), "the plugins have their addresses back");
        machine.stop();
        purge(INSTANCE).unwrap();
    });
}
