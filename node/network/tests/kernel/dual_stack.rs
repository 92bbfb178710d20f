//! IPv6 beside IPv4 on one host: pods' addresses, services, policies, and what the host is left with.
//!
//! The host has one wire, to a namespace that plays its router and everybody outside.

use std::io::ErrorKind;
use std::net::{Ipv6Addr, SocketAddrV6};
use std::process::Command;

use kactor_network::nft::{self, TableId};

use super::affinity::Run;
use super::*;

mod policies;

const GATEWAY: &str = "fd00:244::1";
const HOST: &str = "2001:db8::1";
const CLIENT: &str = "2001:db8::9";

/// Two pods that say their names on the ports 8080 to 8089; `a` has host ports.
pub(super) struct Scene {
    pub(super) run: Run,
    /// `fd00:244::2`.
    pub(super) a: Pod,
    /// `fd00:244::3`.
    pub(super) b: Pod,
    pub(super) outside: Pod,
}

/// Runs `ip` in the calling thread's namespace.
pub(super) fn ip(args: &str) -> String {
    let answer = Command::new("ip").args(args.split(' ')).output().unwrap();
    assert!(answer.status.success(), "ip {args}: {}", String::from_utf8_lossy(&answer.stderr));
    String::from_utf8(answer.stdout).unwrap()
}

pub(super) fn within<T: Send>(pod: &Pod, work: impl FnOnce() -> T + Send) -> T {
    netns::inside(&pod.netns, work).unwrap()
}

fn at(address: &str, port: u16) -> (IpAddr, u16) {
    (address.parse().unwrap(), port)
}

fn until(what: &str, mut is_so: impl FnMut() -> bool) {
    let came = (0..500).any(|_| {
        let is_there = is_so();
        std::thread::sleep(Duration::from_millis(if is_there { 0 } else { 20 }));
        is_there
    });
    assert!(came, "never: {what}");
}

/// As `serve`, for both families.
fn serve_both(pod: &Pod, port: u16, name: &'static str) {
    let listener = within(pod, || TcpListener::bind((Ipv6Addr::UNSPECIFIED, port)).unwrap());
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let Ok(from) = stream.peer_addr() else { continue };
            let _ = write!(stream, "{name} {}", from.ip().to_canonical());
        }
    });
}

fn wire() -> Pod {
    let outside = pod();
    ip(&format!("link add eth0 type veth peer name eth0 netns {}", outside.netns.display()));
    let set_up = |own: &str, link_local: &str| {
        ip(&format!("addr add {own}/64 dev eth0 nodad"));
        ip(&format!("addr add {link_local}/64 dev eth0 nodad"));
        ip("link set eth0 up");
    };
    set_up(HOST, "fe80::7");
    within(&outside, || {
        set_up(CLIENT, "fe80::9");
        ip(&format!("route add 2001:db8:b::/64 via {HOST}"));
    });
    serve_both(&outside, 8080, "outside");
    until("the wire carries", || ask(at(CLIENT, 8080)).is_ok());
    outside
}

/// The router says that it is the way out, for half an hour (RFC 4861, 4.2).
fn advertise(router: &Pod) {
    use nix::sys::socket::{AddressFamily, SockFlag, SockProtocol, SockType, socket};
    within(router, || {
        fs::write("/proc/sys/net/ipv6/conf/eth0/hop_limit", "255").unwrap();
        let raw = socket(
            AddressFamily::Inet6,
            SockType::Raw,
            SockFlag::SOCK_CLOEXEC,
            SockProtocol::IcmpV6,
        );
        let link = nix::net::if_::if_nametoindex("eth0").unwrap();
        let to = SocketAddrV6::new("fe80::7".parse().unwrap(), 0, 0, link);
        let message = [134, 0, 0, 0, 64, 0, 0x07, 0x08, 0, 0, 0, 0, 0, 0, 0, 0];
        UdpSocket::from(raw.unwrap()).send_to(&message, to).unwrap();
    });
    until("the host has heard", || ip("-6 route show default").contains("proto ra"));
}

fn dual_config(data: &Path) -> NetworkConfig {
    NetworkConfig { service_cidr6: Some("fd00:96::/112".to_owned()), ..config(data) }
}

fn start(config: NetworkConfig) -> Run {
    let machine = Machine::start();
    let network = Network::new(machine.env().clone(), config).unwrap();
    network.configure("10.244.0.0/24,fd00:244::/64").unwrap();
    Run { machine, network }
}

/// What a host has of IPv6, but for what the kernel gives its wire as time goes by.
fn traces6() -> Vec<String> {
    let all = ip("-6 route show table all") + &ip("-6 -brief addr");
    let mut out: Vec<String> =
        all.lines().filter(|it| !it.contains("eth0")).map(str::to_owned).collect();
    let table = format!("kactor_{INSTANCE}");
    for name in [&table, &format!("{table}.policies"), &format!("{table}.try")] {
        out.extend(
            nft::exists(TableId { family: Family::V6, name }).unwrap().then(|| name.clone()),
        );
    }
    let allowed = nft::forwarding::handles(TableId { family: Family::V6, name: &table });
    out.extend(allowed.unwrap().into_iter().flatten().map(|it| format!("rule {it:?} of FORWARD")));
    out
}

fn set_bridge_filters(value: &str) {
    set_bridge_filter(value);
    let path = "/proc/sys/net/bridge/bridge-nf-call-ip6tables";
    if Path::new(path).exists() {
        fs::write(path, value).unwrap();
    }
}

/// Runs `test` on a dual-stack host that has its way out from its router, and sees that nothing is left.
pub(super) fn in_scene(bridge_filter: &'static str, test: impl FnOnce(&Scene) + Send + 'static) {
    if !is_root() {
        return;
    }
    on_a_fresh_host(move || {
        set_bridge_filters(bridge_filter);
        Family::BOTH.into_iter().for_each(close_forwarding_of);
        let outside = wire();
        advertise(&outside);
        let (data, before) = (tempfile::tempdir().unwrap(), (traces(), traces6()));
        let run = start(dual_config(data.path()));
        let (a, b) = (pod(), pod());
        let port = |(address, host_port): (&str, u16)| HostPort {
            host_address: address.parse().ok(),
            host_port,
            container_port: 8080,
            protocol: "TCP".to_owned(),
        };
        let ports = [("", 9000), (HOST, 9001), ("0.0.0.0", 9002), ("::", 9003)].map(port);
        for (name, pod, ports, last) in [("a", &a, &ports[..], 2), ("b", &b, &[][..], 3)] {
            let uid = format!("uid-{name}");
            let given = run.machine.block_on(run.network.attach(&uid, &pod.netns, ports));
            assert_eq!(
                format!("{:?}", given.unwrap().unwrap()),
                format!("[10.244.0.{last}, fd00:244::{last}]")
            );
            (8080..8090).for_each(|it| serve_both(pod, it, name));
        }
        run.settle();
        let scene = Scene { run, a, b, outside };
        test(&scene);
        scene.run.machine.stop();
        purge(INSTANCE).unwrap();
        assert_eq!((traces(), traces6()), before, "something is left behind");
    });
}

/// The service `name` with these endpoints, which serve its port 80 on each of `ports`.
fn tell(
    run: &Run,
    name: &str,
    mut service: Value,
    endpoints: &[&str],
    ports: std::ops::Range<u16>,
) {
    service["spec"]["ports"][0]["port"] = json!(80);
    service["spec"]["clusterIP"] = service["spec"]["clusterIPs"][0].clone();
    run.network.changed(Feed::Services, "default", name, Some(&service));
    let protocol = &service["spec"]["ports"][0]["protocol"];
    for (family, port) in
        Family::BOTH.into_iter().flat_map(|it| ports.clone().map(move |port| (it, port)))
    {
        let ours = endpoints.iter().filter(|it| family.has(at(it, 0).0));
        // `b` is said to be on another node.
        let endpoint = |it: &&str| json!({"addresses": [it], "nodeName": if it.ends_with('2') { "n1" } else { "n2" }});
        let slice = json!({
            "metadata": {"labels": {"kubernetes.io/service-name": name}}, "addressType": family.to_string(),
            "ports": [{"port": port, "protocol": protocol}], "endpoints": ours.map(endpoint).collect::<Vec<_>>(),
        });
        run.network.changed(
            Feed::EndpointSlices,
            "default",
            &format!("{name}-{family}-{port}"),
            Some(&slice),
        );
    }
    run.settle();
}

const ALL: [&str; 4] = ["10.244.0.2", "10.244.0.3", "fd00:244::2", "fd00:244::3"];

fn service(spec: Value) -> Value {
    let mut out = json!({"spec": {"ports": [{}]}});
    out["spec"].as_object_mut().unwrap().extend(spec.as_object().unwrap().clone());
    out
}

fn is_refused(to: (IpAddr, u16)) -> bool {
    ask(to).is_err_and(|it| it.kind() == ErrorKind::ConnectionRefused)
}

/// Whether nothing at all answers for a while.
pub(super) fn is_silent(to: (IpAddr, u16)) -> bool {
    let tried = TcpStream::connect_timeout(&to.into(), Duration::from_millis(500));
    tried.is_err_and(|it| it.kind() == ErrorKind::TimedOut)
}

fn pods_and_services_are_reached(scene: &Scene) {
    let Scene { run, a, b, outside } = scene;
    within(a, || {
        assert_eq!(ask(at("fd00:244::3", 8080)).unwrap(), "b fd00:244::2");
        assert_eq!(ask(at("10.244.0.3", 8080)).unwrap(), "b 10.244.0.2");
        assert_eq!(ask(at(CLIENT, 8080)).unwrap(), format!("outside {HOST}"), "masqueraded");
    });
    let web = json!({"clusterIPs": ["fd00:96::7", "10.96.0.7"], "externalIPs": ["2001:db8:b::7"], "ports": [{"nodePort": 30080}]});
    tell(run, "web", service(web), &ALL, 8080..8081);
    tell(run, "many", service(json!({"clusterIPs": ["fd00:96::8"]})), &ALL[2..], 8080..8090);
    let sticky = json!({"clusterIPs": ["fd00:96::9"], "sessionAffinity": "ClientIP"});
    tell(run, "sticky", service(sticky), &ALL[2..], 8080..8081);
    let empty =
        json!({"clusterIPs": ["10.96.0.6", "fd00:96::6"], "externalIPs": ["2001:db8:b::6"]});
    tell(run, "empty", service(empty), &ALL[..2], 8080..8081);
    let from_inside = || {
        for to in [
            at("fd00:96::7", 80),
            at("10.96.0.7", 80),
            at("fd00:96::8", 80),
            at(HOST, 30080),
            at("2001:db8:b::7", 80),
        ] {
            assert_eq!(who(to), both(), "{to:?}");
        }
        assert_eq!(who(at("fd00:96::9", 80)).len(), 1, "one client, one endpoint");
        assert!(is_refused(at("fd00:96::6", 80)), "its endpoints are of IPv4");
    };
    from_inside();
    [a, b].into_iter().for_each(|it| within(it, from_inside));
    within(outside, || {
        for to in [at(HOST, 30080), at("2001:db8:b::7", 80)] {
            assert_eq!(who(to), both(), "{to:?}");
            assert!(ask(to).unwrap().ends_with(GATEWAY), "answers come back through the host");
        }
        for port in [9000, 9001, 9003] {
            assert_eq!(ask(at(HOST, port)).unwrap(), format!("a {CLIENT}"), "host port {port}");
        }
        assert!(is_refused(at(HOST, 9002)), "a host port of IPv4");
    });
    within(a, || assert!(is_refused(at("2001:db8:b::6", 80))));
    assert!(ask(at("10.244.0.1", 9002)).is_ok() && is_refused(at("10.244.0.1", 9003)));
    assert!(is_refused(at("::1", 9000)) && is_refused(at("::1", 30080)), "loopback");
    let linked = run.network.of("default");
    assert_eq!(linked.iter().find(|it| it.name == "web").unwrap().address, "fd00:96::7");
}

#[test]
fn pods_and_services_are_reached_by_both_families_on_a_plain_host() {
    in_scene("0", pods_and_services_are_reached);
}

#[test]
fn pods_and_services_are_reached_by_both_families_where_bridges_are_filtered() {
    in_scene("1", pods_and_services_are_reached);
}

#[test]
fn a_load_balancer_keeps_its_clients_address_its_ranges_and_its_health() {
    in_scene("0", |Scene { run, outside, .. }| {
        let balancer = |range: &str, endpoints: &[&str]| {
            let mut object = service(json!({
                "clusterIPs": ["10.96.0.7", "fd00:96::7"], "externalTrafficPolicy": "Local",
                "healthCheckNodePort": 30100, "loadBalancerSourceRanges": ["0.0.0.0/0", range],
            }));
            object["status"] = json!({"loadBalancer": {"ingress": [{"ip": "2001:db8:b::1"}]}});
            tell(run, "web", object, endpoints, 8080..8081);
        };
        let health = |address: &str| {
            let mut stream = TcpStream::connect(at(address, 30100)).ok()?;
            stream.write_all(b"GET /healthz HTTP/1.1\r\n\r\n").unwrap();
            let mut text = String::new();
            stream.read_to_string(&mut text).unwrap();
            Some(text[9..12].to_owned())
        };
        let front = at("2001:db8:b::1", 80);
        balancer("2001:db8::/64", &ALL);
        within(outside, || {
            assert_eq!(who(front), ["a".to_owned()].into());
            assert_eq!(ask(front).unwrap(), format!("a {CLIENT}"));
            until("healthy", || health(HOST).as_deref() == Some("200"));
        });
        balancer("2001:db8:7::/64", &ALL);
        assert!(within(outside, || is_silent(front)), "outside of its ranges");
        balancer("2001:db8::/64", &["10.244.0.2", "fd00:244::3"]);
        assert!(within(outside, || is_silent(front)), "no endpoint of IPv6 is here");
        assert_eq!(health(HOST).as_deref(), Some("503"));
        until("healthy by IPv4", || health("127.0.0.1").as_deref() == Some("200"));
    });
}

#[test]
fn a_udp_client_follows_its_endpoint_and_hears_when_the_last_is_gone() {
    in_scene("0", |Scene { run, a, b, .. }| {
        let bind = |port| {
            let socket = UdpSocket::bind((Ipv6Addr::UNSPECIFIED, port)).unwrap();
            socket.set_read_timeout(Some(Duration::from_secs(5))).unwrap();
            socket
        };
        let object = service(json!({"clusterIPs": ["fd00:96::7"], "ports": [{"protocol": "UDP"}]}));
        let client = bind(0);
        client.connect(at("fd00:96::7", 80)).unwrap();
        for (pod, address) in [(a, "fd00:244::2"), (b, "fd00:244::3")] {
            let server = within(pod, || bind(5353));
            tell(run, "dns", object.clone(), &[address], 5353..5354);
            client.send(b"?").unwrap();
            assert_eq!(server.recv(&mut [0; 4]).unwrap(), 1, "{address}");
        }
        tell(run, "dns", object, &[], 5353..5354);
        // The kernel tells its own sender at once, and by ICMP too.
        let _ = client.send(b"?");
        assert_eq!(client.recv(&mut [0; 4]).unwrap_err().kind(), ErrorKind::ConnectionRefused);
    });
}

#[test]
fn a_host_that_forwards_keeps_listening_to_its_router() {
    in_scene("0", |scene| {
        assert!(ip("-6 route show default").contains("proto ra"), "the route was dropped");
        ip("-6 route del default");
        advertise(&scene.outside);
    });
}

#[test]
fn a_restart_leaves_pods_their_links_and_gives_ipv6_to_one_that_lacks_it() {
    if !is_root() {
        return;
    }
    on_a_fresh_host(|| {
        let (data, a) = (tempfile::tempdir().unwrap(), pod());
        let attach = |run: Run| {
            run.attach("uid-a", &a);
            run.machine.stop();
            within(&a, || (ip("-brief link show eth0"), ip("-6 -brief addr show eth0")))
        };
        assert_eq!(attach(Run::start(data.path())).1, "");
        let dual = attach(start(dual_config(data.path())));
        assert!(dual.1.trim().ends_with(" fd00:244::2/128"), "{dual:?}");
        let hardware = |it: &str| it.split_whitespace().nth(2).unwrap().to_owned();
        assert_eq!(hardware(&attach(start(dual_config(data.path()))).0), hardware(&dual.0));
        purge(INSTANCE).unwrap();
    });
}

#[test]
fn without_ipv6_on_the_host_an_ipv4_cluster_runs_and_a_dual_stack_one_says_why_not() {
    if !is_root() {
        return;
    }
    on_a_fresh_host(|| {
        let setting = |name: &str| format!("/proc/sys/net/ipv6/conf/all/{name}");
        fs::write(setting("disable_ipv6"), "1").unwrap();
        let (data, a) = (tempfile::tempdir().unwrap(), pod());
        // Nothing but `service_cidr6` makes a node dual-stack.
        let run = start(config(data.path()));
        let address = run.attach("uid-a", &a);
        serve(&a, 8080, "a");
        objects(&run.network, &[address]);
        run.settle();
        assert!(ask(at("10.96.0.7", 80)).is_ok());
        assert!(
            traces6().iter().all(|it| !it.contains("::") && !it.contains("kactor_")),
            "{:?}",
            traces6()
        );
        assert_eq!(fs::read_to_string(setting("forwarding")).unwrap(), "0\n");
        let dual = Network::new(run.machine.env().clone(), dual_config(data.path())).unwrap();
        let error = dual.configure("10.244.0.0/24,fd00:244::/64").unwrap_err();
        assert!(error.contains("this host has IPv6 switched off"), "{error}");
        let error = dual.configure("10.244.0.0/24,fd00:96::/64").unwrap_err();
        assert_eq!(error, "pods (fd00:96::/64) and services (fd00:96::/112) overlap");
        run.machine.stop();
        purge(INSTANCE).unwrap();
    });
}
