//! When certificates are ordered: renewal, back-off, budgets, and the check of the serving hosts.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use kactor_protocol::Timestamp;

use super::{names, secret};
use crate::acme::ExternalAccount;
use crate::acme::certificate::{CertificateId, IssuedCertificate, SecretContent, Validity};
use crate::acme::error::{FailureKind, IssueError, Problem};
use crate::acme::schedule::{Decision, RenewalAdvice, Schedule, has_slot};
use crate::acme::self_check::{CheckVerdict, ProbeResult, judge};
use crate::acme::state::{AcmeState, SHARED_ACCOUNT, account_name};

const DIRECTORY: &str = "https://ca.test/dir";
const GOLDEN: &str = include_str!("../state.1.json");
const FIRST_ORDER: Decision = Decision::Order { is_renewal: false };

fn minute(minute: u64) -> Timestamp {
    Timestamp::from_seconds(1_000_000 + minute * 60)
}

/// Decides about the missing Secret `tls`, after the state has been stored and read again.
fn decide(state: &AcmeState, namespace: &str, hosts: &str, now: u64) -> Decision {
    let state = AcmeState::parse(&serde_json::to_string(state).unwrap(), DIRECTORY).unwrap();
    let schedule = Schedule { state: &state, advice: &BTreeMap::new(), now: minute(now) };
    schedule.decide(&secret(namespace, "tls"), &names(hosts), &SecretContent::Empty)
}

fn refusal(retry_after_minutes: Option<u64>) -> IssueError {
    let retry_after = retry_after_minutes.map(|it| Duration::from_secs(it * 60));
    IssueError { retry_after, ..IssueError::fatal("refused") }
}

fn blocked_until(decision: &Decision) -> Option<Timestamp> {
    if let Decision::Blocked { until, .. } = decision { *until } else { None }
}

#[test]
fn state_keeps_its_format() {
    let state = AcmeState::parse(GOLDEN, DIRECTORY).unwrap();
    assert_eq!(serde_json::to_string(&state).unwrap(), GOLDEN.trim());
    assert_eq!(state.challenges()[0].answers["a.test"], "one.print");
    assert!(AcmeState::parse(GOLDEN, "https://other.test").unwrap().accounts.is_empty());
    assert!(AcmeState::parse("{\"format\":2}", DIRECTORY).is_err());
    assert!(AcmeState::parse("", DIRECTORY).is_err());

    let golden = include_str!("../state.1.optional.json");
    let state = AcmeState::parse(golden, DIRECTORY).unwrap();
    assert_eq!(serde_json::to_string(&state).unwrap(), golden.trim());
}

#[test]
fn certificate_is_renewed_in_time_and_when_its_names_change() {
    let id = CertificateId { authority_key: "a".to_owned(), serial: "b".to_owned() };
    let mut state = AcmeState::new(DIRECTORY);
    state.accounts = AcmeState::parse(GOLDEN, DIRECTORY).unwrap().accounts;
    let certificate = IssuedCertificate {
        names: names("a.test b.test"),
        validity: Validity { not_before: minute(0), not_after: minute(120) },
        id: Some(id.clone()),
        seal: state.seal(SHARED_ACCOUNT, &names("a.test b.test")),
    };
    for seal in [None, state.seal(SHARED_ACCOUNT, &names("a.test"))] {
        let forged = SecretContent::Certificate(IssuedCertificate { seal, ..certificate.clone() });
        let schedule = Schedule { state: &state, advice: &BTreeMap::new(), now: minute(80) };
        assert_eq!(
            schedule.decide(&secret("shop", "tls"), &certificate.names, &forged),
            FIRST_ORDER
        );
    }
    let (content, renewal) =
        (SecretContent::Certificate(certificate), Decision::Order { is_renewal: true });
    for (hosts, advised, now, expected) in [
        ("a.test b.test", None, 79, Decision::Keep(minute(80))),
        ("a.test b.test", None, 80, renewal.clone()),
        ("a.test b.test", Some(10), 10, renewal.clone()),
        ("a.test b.test", Some(85), 80, Decision::Keep(minute(85))),
        ("a.test b.test", Some(500), 80, Decision::Keep(minute(90))),
        ("a.test", None, 1, FIRST_ORDER),
        ("a.test b.test c.test", None, 1, FIRST_ORDER),
    ] {
        let advice = RenewalAdvice { renew_at: advised.map(minute), refresh_at: minute(0) };
        let advice = BTreeMap::from([(id.clone(), advice)]);
        let schedule = Schedule { state: &state, advice: &advice, now: minute(now) };
        let decision = schedule.decide(&secret("shop", "tls"), &names(hosts), &content);
        assert_eq!(decision, expected, "{hosts} {advised:?} {now}");
    }
}

#[test]
fn gateway_with_its_own_address_cannot_reuse_the_validations_of_others() {
    let state = AcmeState::parse(GOLDEN, DIRECTORY).unwrap();
    assert_eq!(state.orders[&secret("shop", "web")].account(), "shop");
    assert_eq!(account_name("bank", &names("b.test")), "bank");
    assert_eq!(account_name("bank", &names("")), SHARED_ACCOUNT);
}

#[test]
fn delays_from_a_wrong_clock_are_forgotten() {
    let (mut state, next_year) = (AcmeState::new(DIRECTORY), minute(365 * 24 * 60));
    state.record_failure((&secret("shop", "tls"), &names("a.test")), &refusal(Some(1)), next_year);
    state.record_pause(&refusal(None), next_year);
    state.budgets.record_order("shop", next_year);
    state.prune(&BTreeMap::new(), minute(0));
    assert_eq!(decide(&state, "shop", "a.test", 0), FIRST_ORDER);
}

#[test]
fn failures_back_off_and_obey_retry_after() {
    let (mut state, key, hosts) =
        (AcmeState::new(DIRECTORY), secret("shop", "tls"), names("a.test"));
    for (now, next) in [(0, 5), (5, 15), (15, 35), (35, 75)] {
        assert_eq!(decide(&state, "shop", "a.test", now), FIRST_ORDER);
        state.record_failure((&key, &hosts), &refusal(None), minute(now));
        assert_eq!(blocked_until(&decide(&state, "shop", "a.test", now)), Some(minute(next)));
    }
    assert_eq!(decide(&state, "shop", "b.test", 36), FIRST_ORDER, "other names are tried at once");
    state.prune(&BTreeMap::new(), minute(36));
    assert_eq!(decide(&state, "shop", "a.test", 36), FIRST_ORDER, "asking again retries");

    state.record_failure((&key, &hosts), &refusal(Some(860)), minute(40));
    state.prune(&BTreeMap::new(), minute(41));
    assert_eq!(blocked_until(&decide(&state, "shop", "a.test", 899)), Some(minute(900)));
    assert_eq!(decide(&state, "bank", "c.test", 41), FIRST_ORDER);

    state.record_pause(&refusal(Some(19)), minute(41));
    assert_eq!(blocked_until(&decide(&state, "bank", "c.test", 59)), Some(minute(60)));
}

#[test]
fn one_namespace_cannot_use_up_the_budgets_or_the_queue() {
    let mut state = AcmeState::new(DIRECTORY);
    state.record_failure((&secret("bank", "old"), &names("c.test")), &refusal(None), minute(0));
    for index in 0..1000 {
        state.record_failure(
            (&secret("shop", &format!("s{index}")), &names("a.test")),
            &refusal(None),
            minute(1),
        );
    }
    assert!(state.failures.len() <= 300 && state.failures.contains_key(&secret("bank", "old")));

    for _ in 0..30 {
        assert_eq!(decide(&state, "shop", "a.test", 0), FIRST_ORDER);
        state.budgets.record_order("shop", minute(0));
    }
    assert_eq!(blocked_until(&decide(&state, "shop", "a.test", 0)), Some(minute(4)));
    assert_eq!(decide(&state, "bank", "a.test", 0), FIRST_ORDER);
    let schedule = Schedule { state: &state, advice: &BTreeMap::new(), now: minute(4) };
    let (shop, zoo) = (secret("shop", "tls"), secret("zoo", "tls"));
    assert_eq!(schedule.pick(vec![(shop.clone(), false), (zoo.clone(), false)]).unwrap().0, zoo);
    assert_eq!(schedule.pick(vec![(zoo, false), (shop.clone(), true)]).unwrap().0, shop);

    for index in 0..25 {
        state.budgets.record_certificate(
            "bank",
            &names(&format!("h{index}.example.com")),
            minute(0),
        );
    }
    assert_eq!(blocked_until(&decide(&state, "bank", "example.com", 0)), Some(minute(404)));
    assert_eq!(decide(&state, "bank", "example.org", 0), FIRST_ORDER);
    assert_eq!(decide(&state, "zoo", "a.example.com", 0), FIRST_ORDER);
    state.budgets.refund_certificate("bank", &names("h0.example.com"));
    assert_eq!(decide(&state, "bank", "example.com", 0), FIRST_ORDER);

    for (n_orders, n_names, expected) in
        [(7, 4, true), (8, 1, false), (1, 100, true), (2, 5, false)]
    {
        let orders = std::iter::repeat_n(("shop", n_names), n_orders);
        assert_eq!(has_slot(orders.clone(), "shop"), expected, "{n_orders} of {n_names}");
        assert!(has_slot(orders, "bank"));
    }
    assert!(!has_slot(std::iter::repeat_n(("shop", 100), 16), "bank"));
}

#[test]
fn only_failures_of_the_ca_or_the_account_stop_all_orders() {
    for (kind, detail, status, expected) in [
        ("rejectedIdentifier", "forbidden by policy", 400, FailureKind::Refused),
        ("unauthorized", "got: too many new orders", 403, FailureKind::Refused),
        ("unauthorized", "for deactivated.test", 403, FailureKind::Refused),
        ("unauthorized", "has status \"deactivated\"", 403, FailureKind::DeactivatedAccount),
        ("rateLimited", "too many certificates", 429, FailureKind::RateLimited),
        ("rateLimited", "too many new orders (300)", 429, FailureKind::BlockedAccount),
        ("rateLimited", "Service busy; retry later.", 503, FailureKind::Temporary),
        ("serverInternal", "maintenance", 503, FailureKind::Temporary),
        ("malformed", "no such order", 404, FailureKind::Temporary),
        ("orderNotReady", "it is processing", 403, FailureKind::Temporary),
        ("accountDoesNotExist", "unknown", 400, FailureKind::UnknownAccount),
    ] {
        let body = serde_json::json!({"type": format!("urn:ietf:params:acme:error:{kind}"), "detail": detail});
        let error =
            IssueError::of_response(status, &Problem::parse(body.to_string().as_bytes()), None);
        assert_eq!(error.kind, expected, "{error}");
        assert_eq!(error.message, format!("the CA reports {kind}: {detail}"));
    }
    let of_proxy = IssueError::of_response(403, &Problem::parse(b"<html>"), None);
    assert_eq!(of_proxy.kind, FailureKind::Temporary);
}

#[test]
fn external_key_is_read_in_any_base64_and_never_printed() {
    for text in ["-_-_AQ", "+/+/AQ==\n", " -_-_\r\nAQ=="] {
        let account = ExternalAccount::new("id", text).unwrap();
        assert_eq!(account.key, [0xfb, 0xff, 0xbf, 1]);
        assert_eq!(format!("{account:?}"), "ExternalAccount { key_id: \"id\", .. }");
    }
    for (id, text) in [("id", "\n"), ("id", "key: AAAA"), ("", "AAAA")] {
        assert!(!ExternalAccount::new(id, text).unwrap_err().to_string().contains("AAAA"));
    }
}

#[test]
fn validation_waits_for_every_serving_host() {
    use ProbeResult::{Correct, Unreachable, Wrong};
    let address = |host: u8| SocketAddr::from(([192, 0, 2, host], 80));
    for (results, listed, seconds, expected) in [
        ([Correct, Correct], [1, 2], 0, "passed"),
        ([Correct, Wrong], [1, 2], 119, "retry"),
        ([Correct, Wrong], [1, 2], 120, "failed"),
        ([Correct, Wrong], [9, 9], 119, "retry"),
        ([Correct, Wrong], [1, 1], 59, "retry"),
        ([Correct, Wrong], [1, 1], 60, "passed"),
        ([Correct, Unreachable], [1, 2], 9, "retry"),
        ([Correct, Unreachable], [1, 2], 10, "passed"),
        ([Unreachable, Unreachable], [1, 2], 120, "failed"),
    ] {
        let results = [(address(1), results[0]), (address(2), results[1])];
        let listed: BTreeSet<_> = listed.into_iter().map(|it| address(it).ip()).collect();
        let verdict = match judge(&results, &listed, Duration::from_secs(seconds)) {
            CheckVerdict::Passed => "passed",
            CheckVerdict::Retry => "retry",
            CheckVerdict::Failed(_) => "failed",
        };
        assert_eq!(verdict, expected, "{results:?} {listed:?} {seconds}");
    }
}
