//! API consistency: each response describes a state that the cluster had, and that is as new as the request demands.
//!
//! The oracle sees the committed log, so it needs no search for an order of the requests. It looks for a revision, from
//! the time of the request until now, at which the response's claim is true. It also checks that no dry run is stored
//! and that no deleted UID returns.

use std::collections::BTreeMap;
use std::sync::Arc;

use kactor_protocol::ids::{Revision, Uid};
use kactor_protocol::store::Key;

use super::{new_changes, trim_history};
use crate::api_exchange::{Claim, DRY_RUN_VALUE, Fact, Freshness, NAMESPACE, ObjectPart};
use crate::events::{ObservedChange, ObservedEvent, SimEvent};
use crate::oracle::{EventRef, Oracle, Violation};

#[derive(Default)]
pub struct ConsistentApiOracle {
    revision: Revision,
    /// The highest revision that each host has ever applied.
    applied: BTreeMap<Arc<str>, Revision>,
    /// The versions of each object in `NAMESPACE`. `None` is a deletion.
    versions: BTreeMap<Key, BTreeMap<Revision, Option<Version>>>,
    deleted: BTreeMap<Uid, EventRef>,
    in_flight: BTreeMap<u64, SentRequest>,
}

struct Version {
    revision: Revision,
    label: String,
    status: String,
}

struct SentRequest {
    event_ref: EventRef,
    latest: Revision,
    local: Revision,
}

impl Oracle for ConsistentApiOracle {
    fn name(&self) -> &'static str {
        "consistent-api"
    }

    fn invariant(&self) -> &'static str {
        "Each response of the API describes a state that is as new as the request demands, and a deleted UID never \
         returns."
    }

    fn survives_restore(&self) -> bool {
        false
    }

    fn on_event(&mut self, observed: &ObservedEvent) -> Result<(), Violation> {
        for change in new_changes(&mut self.revision, observed) {
            self.record_change(change, observed)?;
        }
        let applied = match &observed.event {
            SimEvent::EntryApplied(entry) => entry.changes.last().map(ObservedChange::revision),
            SimEvent::StateInstalled(state) => Some(state.revision),
            SimEvent::ApiRequestSent { request } => {
                let local = self.applied.get(&observed.host).copied().unwrap_or_default();
                let sent =
                    SentRequest { event_ref: EventRef::of(observed), latest: self.revision, local };
                self.in_flight.insert(*request, sent);
                trim_history(&mut self.in_flight);
                None
            }
            SimEvent::ApiResponseReceived { request, exchange } => {
                let Some(sent) = self.in_flight.remove(request) else { return Ok(()) };
                return exchange.claims.iter().try_for_each(|it| self.check(it, &sent, observed));
            }
            _ => None,
        };
        if let Some(revision) = applied {
            let highest = self.applied.entry(observed.host.clone()).or_default();
            *highest = revision.max(*highest);
        }
        Ok(())
    }
}

impl ConsistentApiOracle {
    fn record_change(
        &mut self,
        change: &ObservedChange,
        observed: &ObservedEvent,
    ) -> Result<(), Violation> {
        let (key, revision) = (change.key(), change.revision());
        if key.namespace() != NAMESPACE {
            return Ok(());
        }
        let value = |part: ObjectPart| part.value_in(change.after()).to_owned();
        let (label, status) = (value(ObjectPart::Label), value(ObjectPart::Status));
        if label == DRY_RUN_VALUE {
            return Err(
                Violation::new(self, format!("a dry run changed {key}")).with_event(observed)
            );
        }
        let (previous, current) = (&change.change.previous, &change.change.current);
        if let Some(deletion) = current.as_ref().and_then(|it| self.deleted.get(&it.value.uid)) {
            let message = format!("{key} is back with the UID of a deleted object");
            return Err(Violation::new(self, message)
                .with_earlier(deletion, "deleted it")
                .with_event(observed));
        }
        if let (Some(previous), None) = (previous, current) {
            self.deleted.insert(previous.value.uid.clone(), EventRef::of(observed));
            trim_history(&mut self.deleted);
        }
        let versions = self.versions.entry(key.clone()).or_default();
        versions.insert(revision, current.as_ref().map(|_| Version { revision, label, status }));
        trim_history(versions);
        Ok(())
    }

    fn check(
        &self,
        claim: &Claim,
        sent: &SentRequest,
        observed: &ObservedEvent,
    ) -> Result<(), Violation> {
        let (since, subject) = match claim.freshness {
            Freshness::Latest => (sent.latest, "the cluster"),
            Freshness::Local => (sent.local, "this host"),
        };
        if self.was_true_since(&claim.fact, since) {
            return Ok(());
        }
        let message = format!(
            "the response implies that {}, which has not been true since revision {since}",
            claim.fact
        );
        let earlier = format!("received the request when {subject} had applied revision {since}");
        Err(Violation::new(self, message)
            .with_earlier(&sent.event_ref, earlier)
            .with_event(observed))
    }

    fn was_true_since(&self, fact: &Fact, since: Revision) -> bool {
        let any_version = |key, is_match: &dyn Fn(&Version) -> bool| {
            self.versions_since(key, since).flatten().any(is_match)
        };
        match fact {
            Fact::Absent(key) => self.versions_since(key, since).any(|it| it.is_none()),
            Fact::Present(key) => any_version(key, &|_| true),
            Fact::Version(key, revision) => any_version(key, &|it| it.revision == *revision),
            Fact::Value(key, ObjectPart::Label, value) => {
                any_version(key, &|it| it.label == *value)
            }
            Fact::Value(key, ObjectPart::Status, value) => {
                any_version(key, &|it| it.status == *value)
            }
            Fact::List { prefix, revision, items } => {
                let version_of = |key| Some((key, self.version_at(key, *revision)?.revision));
                let actual = self.keys_under(prefix).filter_map(version_of);
                *revision >= since && actual.eq(items.iter().map(|(key, it)| (key, *it)))
            }
            Fact::Changes { prefix, after, revisions } => {
                let later = |key| self.versions[key].range(Revision(after.0 + 1)..).map(|it| *it.0);
                let mut actual: Vec<Revision> = self.keys_under(prefix).flat_map(later).collect();
                actual.sort_unstable();
                actual.starts_with(revisions)
            }
        }
    }

    fn keys_under(&self, prefix: &str) -> impl Iterator<Item = &Key> {
        self.versions.keys().filter(move |it| it.as_str().starts_with(prefix))
    }

    fn version_at(&self, key: &Key, revision: Revision) -> Option<&Version> {
        self.versions.get(key)?.range(..=revision).next_back()?.1.as_ref()
    }

    /// Returns the object's state at `since`, and each later one.
    fn versions_since(&self, key: &Key, since: Revision) -> impl Iterator<Item = Option<&Version>> {
        let later = self
            .versions
            .get(key)
            .into_iter()
            .flat_map(move |it| it.range(Revision(since.0 + 1)..));
        std::iter::once(self.version_at(key, since)).chain(later.map(|it| it.1.as_ref()))
    }
}

#[cfg(test)]
mod tests {
    use kactor_json::json;

    use super::*;
    use crate::api_exchange::ApiExchange;
    use crate::oracles::harness::OracleHarness;

    const PREFIX: &str = "/networking.k8s.io/ingresses/consistency/";
    type Harness = OracleHarness<ConsistentApiOracle>;

    fn key(name: &str) -> Key {
        Key::parse(&format!("{PREFIX}{name}")).unwrap()
    }

    fn put(harness: &mut Harness, name: &str, value: &str) -> Result<(), Violation> {
        harness.put(key(name).as_str(), json!({"metadata": {"labels": {"value": value}}}))
    }

    /// `a` is written twice before the request to `host`, and deleted before the response. Only h1 applies anything.
    /// `fact` gets the revisions of these three changes.
    fn is_accepted(host: &str, freshness: Freshness, fact: &dyn Fn([Revision; 3]) -> Fact) -> bool {
        let mut harness = Harness::new(ConsistentApiOracle::default());
        put(&mut harness, "a", "off").unwrap();
        put(&mut harness, "a", "on").unwrap();
        harness.emit(host, SimEvent::ApiRequestSent { request: 1 }).unwrap();
        harness.delete(key("a").as_str()).unwrap();
        let last = harness.oracle.revision.0;
        let claims =
            vec![Claim { freshness, fact: fact([last - 2, last - 1, last].map(Revision)) }];
        let exchange = Arc::new(ApiExchange { summary: String::new(), claims });
        harness.emit(host, SimEvent::ApiResponseReceived { request: 1, exchange }).is_ok()
    }

    #[test]
    fn claim_must_be_true_at_some_time_since_the_request() {
        let value = |it: &str| Fact::Value(key("a"), ObjectPart::Label, it.to_owned());
        let list = |revision, item: Option<Revision>| Fact::List {
            prefix: PREFIX.to_owned(),
            revision,
            items: item.map(|it| (key("a"), it)).into_iter().collect(),
        };
        let changes =
            |after, revisions| Fact::Changes { prefix: PREFIX.to_owned(), after, revisions };
        type Case<'a> = (&'a dyn Fn([Revision; 3]) -> Fact, bool);
        let cases: [Case<'_>; 14] = [
            (&|_| value("on"), true),
            (&|_| value("off"), false),
            (&|_| Fact::Absent(key("a")), true),
            (&|_| Fact::Present(key("a")), true),
            (&|_| Fact::Present(key("b")), false),
            (&|it| Fact::Version(key("a"), it[1]), true),
            (&|it| Fact::Version(key("a"), it[0]), false),
            (&|it| list(it[1], Some(it[1])), true),
            (&|it| list(it[2], None), true),
            (&|it| list(it[1], None), false),
            (&|it| list(it[0], Some(it[0])), false),
            (&|it| changes(it[0], vec![it[1]]), true),
            (&|it| changes(it[0], vec![it[2]]), false),
            (&|it| changes(it[0], vec![it[1], it[1]]), false),
        ];
        for (nth, (fact, expected)) in cases.into_iter().enumerate() {
            assert_eq!(is_accepted("h2", Freshness::Latest, fact), expected, "case {nth}");
        }
    }

    #[test]
    fn local_read_may_lag_but_not_behind_its_own_host() {
        let stale = |it: [Revision; 3]| Fact::Version(key("a"), it[0]);
        assert!(is_accepted("h2", Freshness::Local, &stale));
        assert!(!is_accepted("h1", Freshness::Local, &stale));
    }

    #[test]
    fn rejects_returning_uid_and_stored_dry_run() {
        let mut harness = Harness::new(ConsistentApiOracle::default());
        put(&mut harness, "a", "on").unwrap();
        harness.delete(key("a").as_str()).unwrap();
        assert!(put(&mut harness, "a", "on").unwrap_err().message.contains("UID"));
        assert!(put(&mut harness, "b", DRY_RUN_VALUE).unwrap_err().message.contains("dry run"));
    }
}
