//! Tests of what the proxy does for Gateways: TCP and UDP ports, misdirected requests, and mirrored bodies.

use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncReadExt, BufReader};
use tokio::net::{TcpStream, UdpSocket};

use super::backend::MockBackend;
use super::harness::{Cluster, TestProxy, exchange, has_program, loopback, request, run};
use crate::config::DedicatedGateway;
use crate::config::gateways::{
    AddressScope, GatewayPort, HttpsListener, PortAction, TransportPort,
};
use crate::listening_sockets::ListeningSockets;
use crate::route_table::{Backend, BackendProtocol, Entrypoint, HostMatch, RequestMirror};
use crate::{
    IngressListen, IngressPorts, IngressProxy, IngressServer, IngressSpec, ProxyConfig,
    ProxyListener,
};

fn backend(port: u16) -> Backend {
    Backend::new(1, vec![loopback(port)], BackendProtocol::Http1)
}

/// Returns a spec that forwards one port, for a Gateway that is limited to `address`.
fn forwarding(port: TransportPort, address: [u8; 4], target: u16) -> Option<Arc<IngressSpec>> {
    let scope = AddressScope { is_dedicated: false, addresses: [IpAddr::from(address)].into() };
    let source = "tcproute default/r".to_owned();
    let action = PortAction::Forward { source, backends: vec![backend(target)] };
    let mut config = ProxyConfig::default();
    config.gateways.ports.push(GatewayPort { port, scope, action });
    let ports = IngressPorts { http: 1, https: 2 };
    let listen = IngressListen { addresses: vec![Ipv4Addr::LOCALHOST.into()], ports };
    Some(Arc::new(IngressSpec { listen, proxy: config.into() }))
}

#[test]
fn tcp_port_is_forwarded_only_at_the_address_of_its_gateway() {
    run(|env| async move {
        let web = MockBackend::start(&env, "web").await;
        let socket = std::net::TcpListener::bind(loopback(0)).unwrap();
        let address = socket.local_addr().unwrap();
        let (server, port) = (IngressServer::new(&env), TransportPort::Tcp(address.port()));
        server.set_sockets(ListeningSockets::default());
        server.apply(forwarding(port, [127, 0, 0, 1], web.port));
        assert_eq!(server.status().failed_ports[0].0, port);

        server.set_sockets(ListeningSockets::new(vec![OwnedFd::from(socket)], Vec::new()));
        server.apply(forwarding(port, [127, 0, 0, 1], web.port));
        assert!(server.status().failed_ports.is_empty());
        let mut stream = BufReader::new(TcpStream::connect(address).await.unwrap());
        let response = exchange(&mut stream, &request("GET", "a.test/", &[], "")).await;
        assert_eq!(response.backend(), "web");

        server.apply(forwarding(port, [192, 0, 2, 1], web.port));
        let mut stream = TcpStream::connect(address).await.unwrap();
        assert_eq!(stream.read(&mut [0]).await.unwrap(), 0, "the connection is closed");
    });
}

#[test]
fn udp_client_keeps_its_session_until_the_endpoint_is_removed() {
    run(|env| async move {
        let socket = std::net::UdpSocket::bind(loopback(0)).unwrap();
        let address = socket.local_addr().unwrap();
        let server = IngressServer::new(&env);
        server.set_sockets(ListeningSockets::new(vec![OwnedFd::from(socket)], Vec::new()));
        let client = UdpSocket::bind(loopback(0)).await.unwrap();
        client.connect(address).await.unwrap();
        let first = UdpSocket::bind(loopback(0)).await.unwrap();
        let second = UdpSocket::bind(loopback(0)).await.unwrap();
        for endpoint in [&first, &second] {
            let target = endpoint.local_addr().unwrap().port();
            server.apply(forwarding(TransportPort::Udp(address.port()), [127, 0, 0, 1], target));
            let (mut buffer, mut sessions) = (vec![0; 65_535], Vec::new());
            for length in [1, 60_000] {
                client.send(&buffer[..length]).await.unwrap();
                let (received, session) = endpoint.recv_from(&mut buffer).await.unwrap();
                endpoint.send_to(&buffer[..=received], session).await.unwrap();
                assert_eq!(client.recv(&mut buffer).await.unwrap(), length + 1);
                sessions.push(session);
                if length == 1 {
                    env.panic_actors("ingress/udp").await;
                }
            }
            assert_eq!(sessions[0], sessions[1]);
        }
    });
}

#[test]
fn request_for_another_listener_than_the_handshake_is_misdirected() {
    if !has_program("curl") {
        return;
    }
    run(|env| async move {
        let mut cluster = Cluster::default();
        cluster.service("web", &[MockBackend::start(&env, "web").await.port]);
        for (name, url) in [("a", "a.test/"), ("w", "*.w.test/"), ("i", "ingress.test/")] {
            cluster.ingress(name, url, "web", &[]);
        }
        let mut config = cluster.config();
        for (_, route) in &mut config.routes {
            route.has_host_fallback = !route.source.ends_with("/i");
        }
        config.gateways.https_listeners = ["a.test", "*.w.test", "ingress.test"]
            .map(|it| HttpsListener {
                hostname: it.to_owned(),
                port: None,
                scope: AddressScope::default(),
                certificate_set: None,
            })
            .into();
        let server = TestProxy::start(&env, config);
        for (server_name, host, expected) in [
            ("a.test", "a.test", 200),
            ("a.test", "x.w.test", 421),
            ("x.w.test", "y.w.test", 200),
            ("other.test", "a.test", 421),
            ("a.test", "other.test", 404),
            ("a.test", "ingress.test", 200),
            ("127.0.0.1", "a.test", 200),
        ] {
            let (url, header) = (format!("{server_name}/"), format!("host: {host}"));
            let response = server.curl(&url, &["-H", &header]).await.unwrap();
            assert_eq!(response.status(), expected, "{server_name} {host}");
        }
    });
}

#[test]
fn mirror_gets_a_large_body_even_if_the_backend_does_not_read_it() {
    run(|env| async move {
        let mirror = MockBackend::start(&env, "mirror").await;
        let web = [MockBackend::start(&env, "web").await.port];
        let body = "x".repeat(2 << 20);
        for (endpoints, expected) in [(&web[..], 200), (&[], 503)] {
            let mut cluster = Cluster::default();
            cluster.service("web", endpoints);
            cluster.ingress("web", "a.test/", "web", &[]);
            let mut config = cluster.config();
            let backend = backend(mirror.port);
            config.routes[0].1.mirrors =
                vec![RequestMirror { backend, numerator: 1, denominator: 1 }];
            let server = TestProxy::start(&env, config);
            let mut stream = server.connect().await;
            let response = exchange(&mut stream, &request("POST", "a.test/", &[], &body)).await;
            assert_eq!(response.status(), expected);
            let mut copies = Vec::new();
            while copies.is_empty() {
                env.sleep(Duration::from_millis(2)).await;
                copies = mirror.take_requests();
            }
            assert_eq!(copies[0].body.len(), body.len());
        }
    });
}

#[test]
fn catch_all_route_on_another_port_gets_no_host_of_another_namespace() {
    run(|env| async move {
        let mut cluster = Cluster::default();
        cluster.service("web", &[MockBackend::start(&env, "web").await.port]);
        cluster.ingress("web", "own.test/", "web", &[]);
        let mut config = cluster.config();
        let shared = config.routes.iter().find(|it| it.0 == Entrypoint::Http).unwrap().1.clone();
        let route = |source: &str, host: HostMatch| {
            let mut route = shared.clone();
            (route.source, route.host) = (source.to_owned(), host);
            (Entrypoint::Http, route)
        };
        let cases = [
            ("ingress default/other", "mine.test", 200),
            ("ingress bank/web", "bank.test", 404),
            ("claimed host", "guarded.test", 404),
            ("gateway infra/g", "listener.test", 200),
        ];
        config.routes.extend(cases.map(|it| route(it.0, HostMatch::Exact(it.1.to_owned()))));
        let socket = std::net::TcpListener::bind(loopback(0)).unwrap();
        let (address, name) = (socket.local_addr().unwrap(), "infra/g:port".to_owned());
        config.gateways.ports.push(GatewayPort {
            port: TransportPort::Tcp(address.port()),
            scope: AddressScope::default(),
            action: PortAction::Route { entrypoint: Entrypoint::Http, route_set: name.clone() },
        });
        let routes = vec![route("httproute default/all", HostMatch::Any)];
        config.dedicated_gateways.push(DedicatedGateway { name, routes, ..Default::default() });
        let proxy = IngressProxy::new(&env).unwrap();
        proxy.set_config(config);
        let _listener = ProxyListener::serve_gateway_port(&env, socket, &proxy).unwrap();
        for (_, host, expected) in cases.into_iter().chain([("", "free.test", 200)]) {
            let mut stream = BufReader::new(TcpStream::connect(address).await.unwrap());
            let response =
                exchange(&mut stream, &request("GET", &format!("{host}/"), &[], "")).await;
            assert_eq!(response.status(), expected, "{host}");
        }
    });
}
