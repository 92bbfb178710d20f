//! Tests of query handling, and of forwarding to a fake resolver.

use hickory_proto::rr::RData;
use hickory_proto::rr::rdata::{A, AAAA};
use kactor_json::json;
use kactor_protocol::node::NodeWatchKind;
use kactor_runtime::env::HostRuntime;

use super::*;

mod forwarding;

fn server(env: &Env, resolvers: Vec<SocketAddr>) -> DnsServer {
    let mut cache = NetworkCache::default();
    let name = ("default".to_owned(), "many".to_owned());
    let endpoints: Vec<_> =
        (0..60).map(|it| json!({"addresses": [format!("10.244.0.{it}")]})).collect();
    let slice = json!({
        "metadata": {"labels": {"kubernetes.io/service-name": "many"}},
        "addressType": "IPv4", "ports": [{"port": 80}], "endpoints": endpoints,
    });
    let service = json!({"spec": {"clusterIP": "None"}});
    cache.apply_change(NodeWatchKind::Services, name.clone(), Some(&service)).unwrap();
    cache.apply_change(NodeWatchKind::EndpointSlices, name, Some(&slice)).unwrap();
    let external_service =
        json!({"spec": {"type": "ExternalName", "externalName": "db.example.com"}});
    let name = ("default".to_owned(), "external".to_owned());
    cache.apply_change(NodeWatchKind::Services, name, Some(&external_service)).unwrap();
    cache.finish_relist(NodeWatchKind::Services);
    cache.finish_relist(NodeWatchKind::EndpointSlices);
    let zone = DnsZone::new("cluster.local", "10.96.0.0/16".parse().unwrap()).unwrap();
    let cache = Arc::new(Mutex::new(cache));
    let (own_address, upstreams) = ("10.96.0.10:53".parse().unwrap(), Arc::default());
    let resolvers = Arc::new(Mutex::new(resolvers));
    DnsServer {
        env: env.clone(),
        zone: Arc::new(zone),
        cache,
        resolvers,
        own_address,
        upstreams,
        failed_lookups: Arc::default(),
    }
}

fn encode_query(name: &str) -> Vec<u8> {
    let mut message = Message::new(7, MessageType::Query, OpCode::Query);
    message.add_query(Query::query(Name::from_ascii(name).unwrap(), RecordType::A));
    message.to_vec().unwrap()
}

fn expect_reply(action: QueryAction) -> Message {
    match action {
        QueryAction::Reply(bytes) => Message::from_vec(&bytes).unwrap(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn long_response_is_truncated_over_udp_but_not_tcp() {
    let runtime = HostRuntime::start();
    let server = server(runtime.env(), vec![]);
    let raw = encode_query("many.default.svc.cluster.local.");
    let truncated = expect_reply(server.respond(&raw, DnsTransport::Udp));
    assert_eq!(
        (truncated.metadata.truncation, truncated.answers.len()),
        (true, 29),
        "as many as fit in 512 bytes"
    );
    let full = expect_reply(server.respond(&raw, DnsTransport::Tcp));
    assert_eq!((full.metadata.truncation, full.answers.len()), (false, 60));
    assert_eq!(full.metadata.id, 7);
}

#[test]
fn unknown_name_returns_nxdomain_with_soa() {
    let runtime = HostRuntime::start();
    let server = server(runtime.env(), vec![]);
    let raw = encode_query("missing.default.svc.cluster.local.");
    let response = expect_reply(server.respond(&raw, DnsTransport::Udp));
    assert_eq!(response.metadata.response_code, ResponseCode::NXDomain);
    assert_eq!(response.authorities.len(), 1);
}

#[test]
fn returns_servfail_until_services_are_synced() {
    let runtime = HostRuntime::start();
    let server = DnsServer { cache: Arc::default(), ..server(runtime.env(), vec![]) };
    let raw = encode_query("many.default.svc.cluster.local.");
    let response = expect_reply(server.respond(&raw, DnsTransport::Udp));
    assert_eq!(response.metadata.response_code, ResponseCode::ServFail);
}

#[test]
fn rotates_headless_service_addresses() {
    let runtime = HostRuntime::start();
    let server = server(runtime.env(), vec![]);
    let raw = encode_query("many.default.svc.cluster.local.");
    let first_answer = || expect_reply(server.respond(&raw, DnsTransport::Tcp)).answers.remove(0);
    let initial = first_answer();
    assert!((0..20).any(|_| first_answer() != initial));
}

#[test]
fn malformed_query_returns_formerr_or_is_ignored() {
    let runtime = HostRuntime::start();
    let server = server(runtime.env(), vec![]);
    let raw = encode_query("many.default.svc.cluster.local.");
    for len in 0..raw.len() {
        let response = server.respond(&raw[..len], DnsTransport::Udp);
        if len < 12 {
            assert_eq!(response, QueryAction::Ignore);
        } else {
            assert_eq!(expect_reply(response).metadata.response_code, ResponseCode::FormErr);
        }
    }
    let mut reply = raw.clone();
    reply[2] |= 0x80; // Set QR. Responses must be ignored, or two servers could loop forever.
    assert_eq!(server.respond(&reply, DnsTransport::Udp), QueryAction::Ignore);
}

#[test]
fn forwards_to_host_resolver_and_ignores_wrong_id() {
    let runtime = HostRuntime::start();
    let env = runtime.env().clone();
    let forwarded = runtime.block_on(async move {
        let resolver = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let server = server(&env, vec![resolver.local_addr().unwrap()]);
        let raw = encode_query("www.example.com.");
        let QueryAction::Forward(request) = server.respond(&raw, DnsTransport::Udp) else {
            panic!("expected the query to be forwarded");
        };
        let fake_resolver = async {
            let mut buffer = [0; 512];
            let (len, from) = resolver.recv_from(&mut buffer).await.unwrap();
            let mut reply = Message::from_vec(&buffer[..len]).unwrap().into_response();
            let id = reply.metadata.id;
            reply.metadata.id = id.wrapping_add(1);
            reply.metadata.response_code = ResponseCode::Refused;
            resolver.send_to(&reply.to_vec().unwrap(), from).await.unwrap();
            reply.metadata.id = id;
            reply.metadata.response_code = ResponseCode::NXDomain;
            resolver.send_to(&reply.to_vec().unwrap(), from).await.unwrap();
        };
        let (reply, ()) =
            futures::join!(server.forward(&request, DnsTransport::Udp), fake_resolver);
        Message::from_vec(&reply).unwrap()
    });
    let forwarded = forwarded.unwrap();
    assert_eq!(forwarded.metadata.id, 7);
    assert_eq!(forwarded.metadata.response_code, ResponseCode::NXDomain);
}

/// Resolves the ExternalName Service `external` while the host's resolver returns addresses with these last octets.
fn resolve_external_name(last_octets: Vec<u8>, is_truncated: bool) -> Message {
    let runtime = HostRuntime::start();
    let env = runtime.env().clone();
    let response = runtime.block_on(async move {
        // The TCP socket never responds.
        let (sockets, resolver_address) = forwarding::bind_sockets().await;
        let (resolver, server) = (&sockets.udp, server(&env, vec![resolver_address]));
        let raw = encode_query("external.default.svc.cluster.local.");
        let QueryAction::FollowCname(pending) = server.respond(&raw, DnsTransport::Udp) else {
            panic!("expected a CNAME to a name outside the zone");
        };
        let fake_resolver = async {
            let mut buffer = [0; 512];
            let (len, from) = resolver.recv_from(&mut buffer).await.unwrap();
            let request = Message::from_vec(&buffer[..len]).unwrap();
            assert_eq!(request.edns.as_ref().unwrap().max_payload(), DATAGRAM_BYTES_MAX);
            let name = request.queries[0].name().clone();
            assert_eq!(name.to_string(), "db.example.com.");
            let mut reply = request.into_response();
            reply.metadata.truncation = is_truncated;
            for last in last_octets {
                let address = RData::A(A::new(192, 0, 2, last));
                reply.answers.push(Record::from_rdata(name.clone(), 60, address));
            }
            resolver.send_to(&reply.to_vec().unwrap(), from).await.unwrap();
        };
        let (reply, ()) =
            futures::join!(server.follow_cname(*pending, DnsTransport::Udp), fake_resolver);
        Message::from_vec(&reply).unwrap()
    });
    response.unwrap()
}

#[test]
fn external_name_includes_target_records() {
    let response = resolve_external_name(vec![5], false);
    let lines: Vec<String> = response.answers.iter().map(ToString::to_string).collect();
    assert_eq!(
        lines,
        [
            "external.default.svc.cluster.local. 5 IN CNAME db.example.com.",
            "db.example.com. 60 IN A 192.0.2.5"
        ]
    );
    assert_eq!(
        (response.metadata.id, response.queries.len(), response.metadata.truncation),
        (7, 1, false)
    );
}

#[test]
fn truncated_external_name_response_sets_tc() {
    assert!(resolve_external_name(vec![], true).metadata.truncation, "truncated by the resolver");
    assert!(
        resolve_external_name((0..40).collect(), false).metadata.truncation,
        "truncated by the UDP size limit"
    );
}

#[test]
fn returns_servfail_without_resolvers() {
    let runtime = HostRuntime::start();
    let server = server(runtime.env(), vec![]);
    let raw = encode_query("www.example.com.");
    let request = Message::from_vec(&raw).unwrap();
    let reply = runtime.block_on(async { server.forward(&request, DnsTransport::Udp).await });
    let reply = Message::from_vec(&reply.unwrap()).unwrap();
    assert_eq!(reply.metadata.response_code, ResponseCode::ServFail);
}

#[test]
fn rotates_ipv6_answers() {
    let record = |last: u16| {
        let address = std::net::Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0, last);
        Record::from_rdata(Name::root(), 5, RData::AAAA(AAAA(address)))
    };
    let mut answers = [record(1), record(2)];
    rotate(&mut answers, 1 << 32);
    assert_eq!(answers, [record(2), record(1)]);
}
