//! Network namespaces for tests, so that they never touch the real host's network, and tests of pods' links.

use std::net::{Ipv4Addr, UdpSocket};
use std::path::PathBuf;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread::Builder;

use nix::sched::{CloneFlags, unshare};

use super::route_socket::{KernelRoute, RouteSocket};
use crate::cidr::Cidr;
use crate::netns;

/// Runs `test` in a new namespace with `addresses` and routes to `networks` on loopback. Skipped without root.
pub(crate) fn in_test_namespace(
    addresses: &[Ipv4Addr],
    networks: &[Cidr],
    test: impl FnOnce() + Send,
) {
    if !nix::unistd::geteuid().is_root() {
        return kactor_skip::skip("namespaces and netfilter need root");
    }
    let run = || {
        unshare(CloneFlags::CLONE_NEWNET).unwrap();
        let mut netlink = RouteSocket::open().unwrap();
        let lo = netlink.require_index("lo").unwrap();
        netlink.set_link_up(lo, "lo").unwrap();
        addresses.iter().for_each(|it| netlink.add_address(lo, *it, 32).unwrap());
        networks
            .iter()
            .for_each(|it| netlink.add_route(lo, &KernelRoute::new(*it, None, None)).unwrap());
        test();
    };
    std::thread::scope(|scope| {
        let result = scope.spawn(run).join();
        result.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
    });
}

/// An additional network namespace that exists until this value is dropped.
pub(crate) struct TestNamespace {
    pub path: PathBuf,
    _keep_alive: SyncSender<()>,
}

impl TestNamespace {
    pub(crate) fn new() -> Self {
        let (keep_alive, dropped) = sync_channel::<()>(0);
        let (tid_sender, tid_receiver) = sync_channel(0);
        let run = move || {
            unshare(CloneFlags::CLONE_NEWNET).unwrap();
            tid_sender.send(nix::unistd::gettid()).unwrap();
            let _ = dropped.recv(); // Returns when the `TestNamespace` is dropped.
        };
        Builder::new().spawn(run).unwrap();
        let path = format!("/proc/self/task/{}/ns/net", tid_receiver.recv().unwrap());
        Self { path: path.into(), _keep_alive: keep_alive }
    }

    pub(crate) fn run<T: Send>(&self, work: impl FnOnce() -> T + Send) -> T {
        netns::run_in(&self.path, work).unwrap()
    }

    /// Replies to each datagram on `port` with `name` and the sender's address, until the process exits.
    pub(crate) fn serve(&self, port: u16, name: &'static str) {
        let socket = self.run(|| UdpSocket::bind((Ipv4Addr::UNSPECIFIED, port)).unwrap());
        let respond = move || {
            while let Ok((_, from)) = socket.recv_from(&mut [0; 16]) {
                let _ = socket.send_to(format!("{name} {}", from.ip()).as_bytes(), from);
            }
        };
        Builder::new().spawn(respond).unwrap();
    }
}

#[test]
fn link_is_kept_when_the_runtime_has_taken_its_address() {
    in_test_namespace(&[], &[], || {
        let [gateway, first, second] = [1, 2, 3].map(|it| Ipv4Addr::new(10, 244, 0, it));
        let [pod_cidr, service_cidr] =
            ["10.244.0.0/24", "10.96.0.0/16"].map(|it| it.parse().unwrap());
        let dns_address = Ipv4Addr::new(10, 96, 0, 10);
        let bridge =
            super::BridgeConfig { gateway, pod_cidr, service_cidr, dns_address, serves_dns: true };
        let (names, pod) = (super::NetworkNames::for_node("t"), TestNamespace::new());
        super::set_up_bridge(&names, &bridge).unwrap();
        let connect = |address: Ipv4Addr| {
            super::connect_pod(&names, "a", &pod.path, &[(address.into(), gateway.into())])
                .unwrap();
            RouteSocket::open().unwrap().require_index(&names.pod_link("a")).unwrap()
        };
        let link = connect(first);
        pod.run(|| {
            let mut netlink = RouteSocket::open().unwrap();
            let index = netlink.require_index("eth0").unwrap();
            netlink.remove_address(index, first, 32).unwrap();
        });
        assert_eq!(connect(first), link);
        assert_ne!(connect(second), link);
    });
}

#[test]
fn dns_address_is_on_a_link_that_plugins_skip() {
    in_test_namespace(&[], &[], || {
        let [pod_cidr, service_cidr] =
            ["10.244.0.0/24", "10.96.0.0/16"].map(|it| it.parse().unwrap());
        let (gateway, dns_address) = (Ipv4Addr::new(10, 244, 0, 1), Ipv4Addr::new(10, 96, 0, 10));
        let bridge =
            super::BridgeConfig { gateway, pod_cidr, service_cidr, dns_address, serves_dns: true };
        let (names, mut netlink) =
            (super::NetworkNames::for_node("t"), RouteSocket::open().unwrap());
        let links_with_addresses = || {
            let mut netlink = RouteSocket::open().unwrap();
            let addresses = netlink.addresses_of(crate::cidr::IpFamily::V4).unwrap();
            let others = addresses.into_iter().filter(|it| !it.1.is_loopback());
            Vec::from_iter(others.map(|it| netlink.link_by_index(it.0).unwrap().unwrap().name))
        };
        for _ in ["first start", "upgrade from 0.3"] {
            super::set_up_bridge_for_cni(&names, &bridge).unwrap();
            let links = links_with_addresses();
            assert!(links.len() == 1 && links[0].starts_with("veth"), "{links:?}");
            assert!(names.is_pod_link(&links[0]), "0.3 would not take it for its own");
            let client = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).unwrap();
            client.connect((Ipv4Addr::new(10, 96, 0, 1), 443)).unwrap();
            assert_eq!(client.local_addr().unwrap().ip(), dns_address, "the route to Services");
            let index = netlink.require_index(&names.bridge).unwrap();
            netlink.add_address(index, dns_address, 32).unwrap();
        }
        super::set_up_bridge(&names, &bridge).unwrap();
        assert_eq!(links_with_addresses(), [names.bridge.as_str(); 2]);
        super::set_up_bridge_for_cni(&names, &bridge).unwrap();
        super::remove_all(&names).unwrap();
        assert_eq!(links_with_addresses(), [""; 0]);
    });
}
