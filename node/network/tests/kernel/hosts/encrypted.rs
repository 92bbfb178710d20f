//! Hosts that encrypt: all works as in clear, and the router between them sees nothing of it, whatever a host does.
//!
//! The tests play the API: they take what nodes write of their keys, and feed it to all.

use std::collections::BTreeMap;
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::Mutex;

use kactor_agent::ports::{ControlPlane, Unanswered, Voice};
use kactor_network::encryption::KEY_ANNOTATION;
use kactor_protocol::node::{ApiReply, ApiVerb, CallApi};
use nix::sys::socket::{AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType, recv, socket};

use super::both_families::{NODES, ipv6_goes_round, with_ipv6};
use super::*;

const SECRET: &[u8] = b"what one pod tells another";

fn encrypting(config: &mut NetworkConfig) {
    with_ipv6(config);
    let switch = r#"{"version":1,"podNetworks":["10.244.0.0/16","fd00:244::/56"]}"#;
    fs::write(config.data_dir.join("encryption.json"), switch).unwrap();
}

fn no_longer(config: &mut NetworkConfig) {
    with_ipv6(config);
    fs::remove_file(config.data_dir.join("encryption.json")).unwrap();
}

fn device() -> String {
    kactor_network::names::Names::of(INSTANCE).encrypted
}

pub(super) fn has_table() -> bool {
    kactor_network::nft::exists(&format!("kactor_{INSTANCE}.encrypted")).unwrap()
}

#[derive(Default)]
struct Api {
    /// By node; null for one that was taken back.
    keys: Mutex<BTreeMap<String, Value>>,
    warnings: Mutex<Vec<String>>,
}

#[async_trait::async_trait]
impl ControlPlane for Api {
    async fn call(&self, call: CallApi) -> Result<ApiReply, Unanswered> {
        assert_eq!((call.verb, call.target.resource.as_str()), (ApiVerb::MergePatch, "nodes"));
        let patch: Value = serde_json::from_slice(&call.body).unwrap();
        let key = patch["metadata"]["annotations"][KEY_ANNOTATION].clone();
        self.keys.lock().unwrap().insert(call.target.name.unwrap(), key);
        Ok(ApiReply { code: 200, body: call.body })
    }
}

impl Api {
    fn key(&self, node: &str) -> Value {
        self.keys.lock().unwrap().get(node).cloned().unwrap_or_default()
    }

    /// The host has started: it hears of all nodes, and writes another key than its Node has.
    fn meet(self: &Arc<Self>, host: &Host, pods: &[IpAddr]) {
        let (api, name, before) = (self.clone(), host.name, self.key(host.name));
        let warn =
            move |_: &str, text: &str| api.warnings.lock().unwrap().push(format!("{name}: {text}"));
        host.network.give_voice(Voice { control: self.clone(), warn: Box::new(warn) });
        objects(&host.network, pods);
        self.feed(host);
        until("the node writes its key", || self.key(name) != before);
    }

    fn feed(&self, host: &Host) {
        for (name, cidrs, address) in NODES {
            let mut node = node(cidrs, address);
            if let Some(key) = self.key(name).as_str() {
                node["metadata"] = json!({"annotations": {KEY_ANNOTATION: key}});
            }
            host.network.changed(Feed::Nodes, "", name, Some(&node));
        }
        host.network.complete(Feed::Nodes);
        settle(host);
    }

    #[track_caller]
    fn until_warned(&self, words: &str) {
        until(words, || self.warnings.lock().unwrap().iter().any(|it| it.contains(words)));
    }
}

fn cluster(router: &Pod) -> (Arc<Api>, Vec<Host>) {
    let (api, hosts) = (Arc::new(Api::default()), three_with(router, encrypting));
    let pods: Vec<IpAddr> = hosts.iter().map(|it| it.pod_address.into()).collect();
    hosts.iter().for_each(|it| api.meet(it, &pods));
    hosts.iter().for_each(|it| api.feed(it));
    until_all_hear(&hosts);
    (api, hosts)
}

fn until_all_hear(hosts: &[Host]) {
    for (from, to) in hosts.iter().zip(hosts.iter().cycle().skip(1)) {
        for (from, to) in [(from, to), (to, from)] {
            let ear = ear(to);
            until("a pod hears another", || {
                whisper(&from.pod, ear.local_addr().unwrap());
                ear.recv(&mut [0; 64]).is_ok()
            });
        }
    }
}

fn ear(host: &Host) -> UdpSocket {
    let open = || UdpSocket::bind((host.pod_address, 0)).unwrap();
    let socket = netns::inside(&host.pod.netns, open).unwrap();
    socket.set_nonblocking(true).unwrap();
    socket
}

fn whisper(from: &Pod, to: SocketAddr) {
    let send =
        || UdpSocket::bind(if to.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" })?.send_to(SECRET, to);
    netns::inside(&from.netns, send).unwrap().unwrap();
}

/// All that passes the router's links from now on. Between namespaces a packet in clear has arrived when it is sent.
struct Wire(OwnedFd);

impl Wire {
    fn at(router: &Pod) -> Self {
        let flags = SockFlag::SOCK_NONBLOCK | SockFlag::SOCK_CLOEXEC;
        let open = || socket(AddressFamily::Packet, SockType::Raw, flags, SockProtocol::EthAll);
        Self(netns::inside(&router.netns, open).unwrap().unwrap())
    }

    fn has_shown_the_secret(&self) -> bool {
        let mut frame = [0; 2048];
        while let Ok(len) = recv(self.0.as_raw_fd(), &mut frame, MsgFlags::empty()) {
            if frame[..len].windows(SECRET.len()).any(|it| it == SECRET) {
                return true;
            }
        }
        false
    }
}

/// `meanwhile` gets the pod, which lives on.
fn restart(
    hosts: &mut Vec<Host>,
    nth: usize,
    change: fn(&mut NetworkConfig),
    meanwhile: impl Fn(&Pod),
) {
    restart_without_api(hosts, nth, change, meanwhile);
    hear_of_own_node(hosts, nth);
}

fn hear_of_own_node(hosts: &[Host], nth: usize) {
    let host = &hosts[nth];
    in_space(host, || host.network.configure(NODES[nth].1).unwrap());
}

fn restart_without_api(
    hosts: &mut Vec<Host>,
    nth: usize,
    change: fn(&mut NetworkConfig),
    meanwhile: impl Fn(&Pod),
) {
    let host = hosts.remove(nth);
    host.machine.stop();
    meanwhile(&host.pod);
    let mut config = config(host._data.path());
    config.node_name = host.name.to_owned();
    change(&mut config);
    let start = || {
        let machine = Machine::start();
        let network = Network::new(machine.env().clone(), config).unwrap();
        (machine, network)
    };
    let (machine, network) = netns::inside(&host.space.netns, start).unwrap();
    hosts.insert(nth, Host { machine, network, ..host });
}

#[test]
fn pods_services_and_node_ports_work_and_the_wire_shows_nothing() {
    if !is_root() {
        return;
    }
    let router = router();
    let (_, hosts) = cluster(&router);
    let wire = Wire::at(&router);
    until_all_hear(&hosts);
    // Networks that no node has yet are the cluster's too, and a route of the administrator's is no way out.
    ip(&hosts[0].space, "route add 10.244.9.0/24 via 192.0.2.254");
    ip(&hosts[0].space, "-6 route add default via fe80::1 dev eth0");
    ip(&hosts[0].space, "neigh add fe80::1 lladdr 02:00:00:00:00:03 dev eth0");
    for to in ["10.244.8.2:9", "10.244.9.2:9", "[fd00:244:0:8::2]:9"] {
        whisper(&hosts[0].pod, to.parse().unwrap());
    }
    ip(&hosts[0].space, "route del 10.244.9.0/24");
    assert!(!wire.has_shown_the_secret());
    whisper(&hosts[0].pod, "192.0.2.254:9".parse().unwrap());
    assert!(wire.has_shown_the_secret(), "what leaves the cluster is seen");
    everybody_reaches_everybody(&hosts);
    let all: BTreeSet<String> = hosts.iter().map(|it| it.name.to_owned()).collect();
    let met = netns::inside(&router.netns, || who((Ipv4Addr::new(192, 0, 2, 1), 30080)));
    assert_eq!(met.unwrap(), all, "a node port");
    let (ear, own) =
        (ear(&hosts[1]), in_space(&hosts[0], || UdpSocket::bind("192.0.2.1:0").unwrap()));
    own.send_to(b"from the host's own address", ear.local_addr().unwrap()).unwrap();
    until("a host is heard by its gateway's address", || {
        ear.recv_from(&mut [0; 64]).is_ok_and(|it| it.1.ip() == IpAddr::from([10, 244, 0, 1]))
    });
    carries_much(&hosts[0], &hosts[1]);
    ipv6_goes_round(&hosts);
    ip(&router, "link set two mtu 1200");
    carries_much(&hosts[0], &hosts[2]);
    end(hosts);
}

#[test]
fn a_host_that_starts_again_is_a_stranger_until_its_new_key_is_known() {
    if !is_root() {
        return;
    }
    let router = router();
    let (api, mut hosts) = cluster(&router);
    let (wire, ear) = (Wire::at(&router), ear(&hosts[0]));
    let at = ear.local_addr().unwrap();
    restart(&mut hosts, 1, encrypting, |pod| whisper(pod, at));
    whisper(&hosts[1].pod, at);
    assert!(!wire.has_shown_the_secret(), "while kactor is away, and before it knows nodes");
    api.meet(&hosts[1], &[]);
    api.feed(&hosts[1]);
    whisper(&hosts[1].pod, at);
    let asked = netns::inside(&hosts[1].pod.netns, || ask((hosts[0].pod_address, 8080)));
    assert!(asked.unwrap().is_err() && ear.recv(&mut [0; 64]).is_err(), "a stranger is heard");
    hosts.iter().for_each(|it| api.feed(it));
    until_all_hear(&hosts);
    end(hosts);
}

#[test]
fn nothing_passes_to_or_from_a_host_that_does_not_encrypt_and_both_say_so() {
    if !is_root() {
        return;
    }
    let router = router();
    let (api, mut hosts) = cluster(&router);
    restart(&mut hosts, 1, no_longer, |_| ());
    let (a, b) = (&hosts[0], &hosts[1]);
    assert!(!in_space(b, has_table) && !in_space(b, traces).0.contains(&device()));
    api.meet(b, &[]);
    assert_eq!(api.key("b"), Value::Null, "it takes its key back");
    hosts.iter().for_each(|it| api.feed(it));
    let (wire, ears) = (Wire::at(&router), [ear(a), ear(b)]);
    whisper(&a.pod, ears[1].local_addr().unwrap());
    assert!(!wire.has_shown_the_secret());
    whisper(&b.pod, ears[0].local_addr().unwrap());
    whisper(&b.space, ears[0].local_addr().unwrap());
    assert!(wire.has_shown_the_secret(), "`b` sends in clear");
    api.until_warned("a: pods of a and b do not reach each other: a encrypts and b does not");
    api.until_warned("b: pods of b and a do not reach each other: a encrypts and b does not");
    assert!(ears.iter().all(|it| it.recv(&mut [0; 64]).is_err()));
    end(hosts);
}

#[test]
fn a_port_that_is_closed_between_hosts_is_told_and_a_lost_device_comes_back() {
    if !is_root() {
        return;
    }
    let router = router();
    let (api, hosts) = (Arc::new(Api::default()), three_with(&router, encrypting));
    ip(&router, "rule add ipproto udp dport 8473 blackhole");
    hosts.iter().for_each(|it| api.meet(it, &[]));
    hosts.iter().for_each(|it| api.feed(it));
    ip(&hosts[0].space, &format!("link del {}", device()));
    api.until_warned(":8473/udp: no answer; does kactor run there");
    ip(&router, "rule del ipproto udp dport 8473 blackhole");
    until_all_hear(&hosts);
    end(hosts);
}

#[test]
fn the_switch_holds_before_the_api_answers_and_steady_flows_go_on_behind_it() {
    if !is_root() {
        return;
    }
    let router = router();
    let mut hosts = three_with(&router, with_ipv6);
    tell(&hosts, &NODES);
    let ear = ear(&hosts[1]);
    let at = ear.local_addr().unwrap();
    let lead_to_ear = |host: &Host| {
        let ports = json!([{"port": 53, "protocol": "UDP", "nodePort": 30053}]);
        let service = json!({"spec": {"clusterIP": "10.96.0.53", "ports": ports}});
        let slice = json!({
            "metadata": {"labels": {"kubernetes.io/service-name": "udp"}}, "addressType": "IPv4",
            "ports": [{"port": at.port(), "protocol": "UDP"}], "endpoints": [{"addresses": [at.ip()]}],
        });
        host.network.changed(Feed::Services, "default", "udp", Some(&service));
        host.network.changed(Feed::EndpointSlices, "default", "udp-1", Some(&slice));
        settle(host);
    };
    let own = in_space(&hosts[0], || UdpSocket::bind("192.0.2.1:0").unwrap());
    let outside = netns::inside(&router.netns, || UdpSocket::bind("0.0.0.0:0").unwrap()).unwrap();
    let node_port = SocketAddr::from(([192, 0, 2, 1], 30053));
    let until_flows_arrive = |when: &str| {
        for (socket, to) in [(&own, at), (&outside, node_port)] {
            let (word, mut heard) = (format!("to {to} {when}"), [0; 64]);
            until(&word, || {
                socket.send_to(word.as_bytes(), to).unwrap();
                let mut all = std::iter::from_fn(|| {
                    ear.recv(&mut heard).ok().map(|len| heard[..len] == *word.as_bytes())
                });
                all.any(|it| it)
            });
        }
    };
    lead_to_ear(&hosts[0]);
    until_flows_arrive("in clear");
    let of_ipv6 = "[fd00:244:0:1::2]:9".parse().unwrap();
    for to in [at, of_ipv6] {
        let wire = Wire::at(&router);
        whisper(&hosts[0].pod, to);
        until("the wire shows what is in clear", || wire.has_shown_the_secret());
    }
    (0..3).for_each(|nth| restart_without_api(&mut hosts, nth, encrypting, |_| ()));
    let wire = Wire::at(&router);
    for to in [at, of_ipv6] {
        whisper(&hosts[0].pod, to);
        assert!(!wire.has_shown_the_secret(), "to {to}");
    }
    let api = Arc::new(Api::default());
    (0..3).for_each(|nth| hear_of_own_node(&hosts, nth));
    hosts.iter().for_each(|it| api.meet(it, &[]));
    hosts.iter().for_each(|it| api.feed(it));
    lead_to_ear(&hosts[0]);
    until_flows_arrive("encrypted");
    end(hosts);
}
