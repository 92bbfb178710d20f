//! Tests with Debian's reference CNI plugins: they connect pods, and kactor still provides Services and DNS.

use kactor_network::cni::CniSettings;

use super::*;

pub(super) const CNI_BIN_DIR: &str = "/usr/lib/cni";

/// Returns whether the plugins and iptables, which portmap runs, are installed.
pub(super) fn are_installed() -> bool {
    let is_installed = ["bridge", "host-local", "portmap"]
        .iter()
        .all(|it| Path::new(CNI_BIN_DIR).join(it).exists())
        && ["/usr/sbin/iptables", "/sbin/iptables"].iter().any(|it| Path::new(it).exists());
    if !is_installed {
        kactor_skip::skip("containernetworking-plugins or iptables is not installed");
    }
    is_installed
}

pub(super) fn configuration(leases_dir: &Path) -> Value {
    json!({ "cniVersion": "0.4.0", "name": "kernel-test", "plugins": [
        {
            "type": "bridge", "bridge": "cni-test", "isGateway": true, "hairpinMode": true,
            "ipam": {
                "type": "host-local", "dataDir": leases_dir,
                "ranges": [[{ "subnet": "10.244.0.0/24" }]], "routes": [{ "dst": "0.0.0.0/0" }],
            },
        },
        { "type": "portmap", "capabilities": { "portMappings": true } },
    ] })
}

/// Returns the addresses that host-local has allocated.
fn leased_addresses(leases_dir: &Path) -> Vec<String> {
    let names = fs::read_dir(leases_dir.join("kernel-test")).unwrap();
    let names = names.map(|it| it.unwrap().file_name().into_string().unwrap());
    let mut out: Vec<String> = names.filter(|it| it.starts_with("10.")).collect();
    out.sort();
    out
}

#[test]
fn cni_connects_pods_and_services_reach_them() {
    if !is_root() || !are_installed() {
        return;
    }
    in_new_namespace(|| {
        set_bridge_netfilter("1");
        let (data_dir, cni_config_dir) =
            (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let leases_dir = data_dir.path().join("leases");
        let settings = CniSettings {
            config_dir: cni_config_dir.path().to_owned(),
            bin_dirs: vec![CNI_BIN_DIR.into()],
            records_dir: data_dir.path().join("cni"),
            timeout: Duration::from_secs(30),
        };
        let config = NetworkConfig { cni: Some(settings), ..config(data_dir.path()) };
        let (a, b) = (new_namespace(), new_namespace());
        let host_port = PortMapping {
            host_address: None,
            host_port: 8081,
            container_port: 8080,
            protocol: "TCP".to_owned(),
        };
        let start_network = || {
            let runtime = HostRuntime::start();
            let network = NodeNetwork::new(runtime.env().clone(), config.clone()).unwrap();
            network.configure("10.244.0.0/24").unwrap();
            (runtime, network)
        };
        let connect = |runtime: &HostRuntime, network: &std::sync::Arc<NodeNetwork>| {
            let (net, ports) = (network.clone(), [host_port.clone()]);
            let (netns_a, netns_b) = (a.netns.clone(), b.netns.clone());
            let connected = runtime.block_on(async move {
                let address_a = net.attach("uid-a", &netns_a, &ports).await.unwrap()[0];
                let address_b = net.attach("uid-b", &netns_b, &[]).await.unwrap()[0];
                send_services(&net, &[address_a, address_b]);
                net.wait_until_applied().await;
                [address_a, address_b]
            });
            connected.unwrap()
        };

        let (runtime, network) = start_network();
        assert!(network.not_ready_reason().unwrap().ends_with("cni plugin not initialized"));
        let file = cni_config_dir.path().join("10-test.conflist");
        fs::write(&file, configuration(&leases_dir).to_string()).unwrap();
        assert_eq!(network.not_ready_reason(), None);
        let addresses = connect(&runtime, &network);
        assert_eq!(leased_addresses(&leases_dir), addresses.map(|it| it.to_string()));
        serve(&a, 8080, "a");
        serve(&b, 8080, "b");
        let service = (Ipv4Addr::new(10, 96, 0, 7), 80);
        let gateway = Ipv4Addr::new(10, 244, 0, 1);
        assert_eq!(responders(service), both_pods(), "the cluster IP from the host");
        assert_eq!(responders((gateway, 30080)), both_pods(), "the node port");
        assert!(fetch((gateway, 8081)).unwrap().starts_with("a "), "the host port through portmap");
        let has_bridge_netfilter =
            Path::new("/proc/sys/net/bridge/bridge-nf-call-iptables").exists();
        let dns = network.dns_address();
        let check_from_pod = || {
            let response = resolve(dns, "web.default.svc.cluster.local.");
            assert_eq!(first_a_record(&response), Some(service.0), "DNS lookup from a pod");
            // Without br_netfilter, replies between pods on one bridge bypass reverse NAT.
            if has_bridge_netfilter {
                assert_eq!(responders(service), both_pods(), "the cluster IP from a pod");
            }
        };
        netns::run_in(&a.netns, check_from_pod).unwrap();
        runtime.stop();

        let (runtime, network) = start_network();
        assert_eq!(connect(&runtime, &network), addresses, "a restart keeps addresses");
        assert_eq!(responders(service), both_pods());
        fs::remove_file(&file).unwrap();
        let net = network.clone();
        let still_attached = runtime.block_on(async move {
            for uid in ["uid-a", "uid-a", "uid-b"] {
                net.detach(uid).await.unwrap();
            }
            net.attached_pods()
        });
        assert!(still_attached.unwrap().is_empty());
        assert!(leased_addresses(&leases_dir).is_empty(), "the plugins released their addresses");
        runtime.stop();
        purge(NODE_ID).unwrap();
    });
}

#[test]
fn supports_early_cni_versions() {
    if !is_root() || !are_installed() {
        return;
    }
    in_new_namespace(|| {
        let (data_dir, cni_config_dir) =
            (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let leases_dir = data_dir.path().join("leases");
        let settings = CniSettings {
            config_dir: cni_config_dir.path().to_owned(),
            bin_dirs: vec![CNI_BIN_DIR.into()],
            records_dir: data_dir.path().join("cni"),
            timeout: Duration::from_secs(30),
        };
        let config = NetworkConfig { cni: Some(settings), ..config(data_dir.path()) };
        let runtime = HostRuntime::start();
        let network = NodeNetwork::new(runtime.env().clone(), config).unwrap();
        network.configure("10.244.0.0/24").unwrap();
        for version in ["0.3.0", "0.2.0", "0.1.0", ""] {
            let bridge = configuration(&leases_dir)["plugins"][0].clone();
            let list = json!({"cniVersion": version, "name": "kernel-test", "plugins": [bridge]});
            fs::write(cni_config_dir.path().join("10-test.conflist"), list.to_string()).unwrap();
            let pod = new_namespace();
            serve(&pod, 8080, "a");
            let (net, netns) = (network.clone(), pod.netns.clone());
            let attached = runtime.block_on(async move { net.attach("uid", &netns, &[]).await });
            let address = attached.unwrap().unwrap()[0];
            assert_eq!(fetch((address, 8080)).unwrap(), "a 10.244.0.1", "{version}");
            let net = network.clone();
            runtime.block_on(async move { net.detach("uid").await }).unwrap().unwrap();
            assert!(leased_addresses(&leases_dir).is_empty(), "{version}");
        }
        runtime.stop();
        purge(NODE_ID).unwrap();
    });
}
