//! Tests with the queries of common resolvers.

use hickory_proto::op::{OpCode, Query};
use hickory_proto::rr::rdata::A;
use hickory_proto::rr::{Name, RData, Record};

use super::*;

const PATH: &str = "shop.svc.k svc.k k Corp.";

fn pod(uid: &str, host: u8, search_path: Option<&str>) -> DnsPod {
    let address = Ipv4Addr::new(10, 0, 0, host);
    DnsPod { uid: uid.into(), address, search_path: search_path.map(Into::into) }
}

fn with_two_pods() -> FailedLookups {
    let mut lookups = FailedLookups::default();
    lookups.set_pods(vec![pod("a", 1, Some(PATH)), pod("b", 2, Some(PATH))]);
    lookups
}

/// Each word is a name after its response: `+` an address, `-` NXDOMAIN, `!` SERVFAIL, `0` no data, `@` an alias
/// without an address, and `6` NXDOMAIN for AAAA. `NAME*` stands for the name in each of the cluster's search domains.
fn send(lookups: &mut FailedLookups, host: u8, words: &str, second: u64) {
    let expand = |word: &str| match word.strip_suffix('*') {
        Some(word) => ["shop.svc.k", "svc.k", "k"].map(|it| format!("{word}.{it}")).to_vec(),
        None => vec![word.to_owned()],
    };
    for word in words.split(' ').flat_map(expand) {
        let (kind, name) = word.split_at(1);
        let name = Name::from_ascii(format!("{name}.")).unwrap();
        let mut response = Message::response(1, OpCode::Query);
        let record_type = if kind == "6" { RecordType::AAAA } else { RecordType::A };
        response.add_query(Query::query(name.clone(), record_type));
        match kind {
            "+" => {
                response.answers = vec![Record::from_rdata(name, 5, RData::A(A::new(1, 1, 1, 1)))]
            }
            "-" | "6" => response.metadata.response_code = ResponseCode::NXDomain,
            "!" => response.metadata.response_code = ResponseCode::ServFail,
            _ => {}
        }
        let (client, now) = (IpAddr::from([10, 0, 0, host]), Timestamp::from_seconds(second));
        lookups.observe(client, &response.to_vec().unwrap(), kind == "@", now);
    }
}

fn report(lookups: &FailedLookups, uid: &str, second: u64) -> Option<String> {
    let query = LookupQuery { uid: uid.to_owned(), has_ended: false };
    let failures = lookups.of_pod(&query, Timestamp::from_seconds(second))?;
    let lines = failures.iter().map(|it| format!("{} {:?} {}", it.name, it.failure, it.count));
    Some(lines.collect::<Vec<_>>().join(", "))
}

#[test]
fn only_a_search_without_an_answer_is_a_failure() {
    for (queries, expected) in [
        ("+db.shop.svc.k 6db.shop.svc.k", ""),
        ("-db.bank.shop.svc.k +db.bank.svc.k", ""),
        ("-db.shop.shop.svc.k +db.shop.svc.k", ""),
        ("-db.shop.svc.k* -db.shop.svc.k.corp +db.shop.svc.k", ""),
        ("-a.org* !a.org.corp !a.org.corp +a.org", ""),
        ("-a.org* -a.org.corp 0a.org", ""),
        // With a low `ndots`; two searches at once; all domains at once.
        ("-db.bank -db.bank.shop.svc.k +db.bank.svc.k", ""),
        ("-a.org.shop.svc.k -a.org* +a.org -a.org.svc.k -a.org.k +a.org", ""),
        ("+db.shop.svc.k -db.svc.k -db.k -db.corp", ""),
        ("-db* -db.corp -db", "db NotFound 1"),
        ("-DB* -db.corp !db -db* -db.corp !db", "db NotFound 2"),
        ("-db* -db.corp -db +db.shop.svc.k", "db NotFound 1"),
        (
            "-db.bank* -db.shop.shop.svc.k +db.shop.svc.k -db.bank.corp -db.bank",
            "db.bank NotFound 1",
        ),
        ("-db.bank.svc.k* -db.bank.svc.k.corp -db.bank.svc.k", "db.bank.svc.k NotFound 1"),
        ("-db.bank.svc.k -db.bank.svc.k", "db.bank.svc.k NotFound 2"),
        ("-a.org* !a.org.corp !a.org !a.org", "a.org UpstreamFailed 1"),
        ("!a.org -a.org* -a.org.corp", "a.org UpstreamFailed 1"),
        // musl gives up at the first SERVFAIL.
        ("-a.org* !a.org.corp", "a.org UpstreamFailed 1"),
        ("@far.shop.svc.k", "far.shop.svc.k NotFound 1"),
    ] {
        let mut lookups = with_two_pods();
        send(&mut lookups, 1, queries, 0);
        assert_eq!(report(&lookups, "a", 20).unwrap(), expected, "{queries}");
        send(&mut lookups, 1, "+web.shop.svc.k", 20);
        assert_eq!(report(&lookups, "a", 20).unwrap(), expected, "ended: {queries}");
        assert_eq!(report(&lookups, "a", 3600).unwrap(), "", "{queries}");
        assert_eq!(report(&lookups, "b", 20).unwrap(), "");
    }
}

#[test]
fn search_in_progress_is_no_failure_until_the_pod_has_ended() {
    for (queries, second, expected) in [
        ("-a.org.shop.svc.k", 0, ""),
        ("-a.org*", 10, ""),
        ("-db* -db.corp -db", 0, "db NotFound 1"),
    ] {
        let mut lookups = with_two_pods();
        send(&mut lookups, 1, queries, 0);
        assert_eq!(report(&lookups, "a", second).unwrap(), expected, "{queries}");
        let last = LookupQuery { uid: "a".to_owned(), has_ended: true };
        assert_eq!(lookups.of_pod(&last, Timestamp::EPOCH).unwrap().len(), 1, "{queries}");
    }
}

#[test]
fn noisy_pod_displaces_only_its_own_names() {
    let mut lookups = with_two_pods();
    send(&mut lookups, 2, "-a.org", 0);
    for nth in 0..1000 {
        send(&mut lookups, 1, &format!("-n{nth}* -n{nth}.corp -n{nth}"), 0);
        send(&mut lookups, 3, "-stranger.org", 0);
    }
    let noisy = report(&lookups, "a", 5).unwrap();
    assert!(
        noisy.split(", ").count() == NAMES_MAX && noisy.ends_with("n999 NotFound 1"),
        "{noisy}"
    );
    assert!(lookups.0.len() == 2 && lookups.0.values().all(|it| it.searches.len() <= SEARCHES_MAX));
    assert_eq!(report(&lookups, "b", 5).unwrap(), "a.org NotFound 1");
}

#[test]
fn names_survive_a_restart_of_the_node_but_not_of_the_address() {
    let mut lookups = with_two_pods();
    (1..=2).for_each(|host| send(&mut lookups, host, "-a.org", 0));
    lookups.set_pods(vec![pod("a", 1, None), pod("c", 2, Some(PATH)), pod("d", 3, None)]);
    let reports = ["a", "b", "c", "d"].map(|it| report(&lookups, it, 5));
    assert_eq!(reports, [Some("a.org NotFound 1".to_owned()), None, Some(String::new()), None]);
}
