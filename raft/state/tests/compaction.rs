//! Tests that history is bounded by age, size and count, and is eventually compacted.

#![allow(clippy::unwrap_used, reason = "test helpers report failures by panicking")]

use std::time::Duration;

use bytes::Bytes;
use kactor_protocol::ids::{Revision, Uid};
use kactor_protocol::store::{Key, Precondition, Propose, StoreValue, Write};
use kactor_protocol::time::Timestamp;
use kactor_state::{BodyCopy, ClusterState, Command, CompactionPolicy};

const POLICY: CompactionPolicy = CompactionPolicy {
    retention: Duration::from_secs(300),
    history_bytes_max: 100_000,
    versions_max: 1_000,
    versions_min: 100,
    history_bytes_min: 10_000,
};

struct Fixture {
    state: ClusterState,
    now: Timestamp,
}

impl Fixture {
    fn new() -> Self {
        Self { state: ClusterState::new(), now: Timestamp(1_000_000) }
    }

    fn apply(&mut self, command: Command) {
        self.state.apply(self.state.applied_index() + 1, command);
    }

    fn put(&mut self, name: &str, n_bytes: usize) {
        let write = Write::Put {
            key: Key::new("", "configmaps", "default", name).unwrap(),
            precondition: Precondition::None,
            value: StoreValue {
                storage_version: 1,
                flags: 0,
                uid: Uid::from("u"),
                body: Bytes::from(vec![self.state.revision().0 as u8; n_bytes]),
            },
            expires_at: None,
        };
        let now = self.now;
        self.apply(Command::Transact { now, proposal: Propose::single_write(write) });
    }

    fn wait(&mut self, seconds: u64) {
        self.now = self.now.plus(Duration::from_secs(seconds));
    }

    /// Runs the leader's periodic compaction.
    fn compact_if_due(&mut self) -> Option<Revision> {
        let revision = self.state.plan_compaction(&POLICY, self.now)?;
        let before = self.state.compacted();
        self.apply(Command::Compact { now: self.now, revision });
        assert!(self.state.compacted() > before, "the planned compaction had no effect");
        Some(revision)
    }
}

#[test]
fn idle_cluster_compacts_all_history() {
    let mut fixture = Fixture::new();
    for nth in 0..300 {
        fixture.put(&format!("a{}", nth % 10), 100);
    }
    assert_eq!(fixture.compact_if_due(), None, "the history is within the retention period");
    fixture.wait(200);
    assert_eq!(fixture.compact_if_due(), None);
    fixture.wait(111);
    assert_eq!(
        fixture.compact_if_due(),
        Some(Revision(300)),
        "revisions after the last recorded timestamp are compacted too"
    );
    assert_eq!((fixture.state.history_bytes(), fixture.state.n_objects()), (0, 10));
    fixture.wait(3_000);
    assert_eq!(fixture.compact_if_due(), None, "there is no history left to compact");
}

#[test]
fn compacts_few_versions_only_if_they_are_large() {
    for (n_bytes, should_compact) in [(10, false), (5_000, true)] {
        let mut fixture = Fixture::new();
        for _ in 0..10 {
            fixture.put("a", n_bytes);
        }
        fixture.wait(400);
        assert_eq!(fixture.compact_if_due().is_some(), should_compact, "{n_bytes} bytes each");
    }
}

/// Only a node's Lease changes.
#[test]
fn quiet_cluster_expires_a_revision_within_ten_minutes_and_seldom_compacts() {
    let (mut fixture, mut n_compactions) = (Fixture::new(), 0);
    for _ in 0..360 {
        fixture.put("lease", 10);
        fixture.wait(10);
        n_compactions += u32::from(fixture.compact_if_due().is_some());
        assert!(fixture.state.revision().0 - fixture.state.compacted().0 < 60);
    }
    assert!(n_compactions <= 20, "{n_compactions}");
}

#[test]
fn history_is_bounded_by_size_and_count_under_churn() {
    for (n_bytes, versions_max) in [(3_000, 1_000), (10, 1_100)] {
        let mut fixture = Fixture::new();
        for nth in 0..20_000 {
            fixture.put(&format!("a{}", nth % 10), n_bytes);
            if nth % 10 == 0 {
                fixture.compact_if_due();
            }
            let retained = fixture.state.revision().0 - fixture.state.compacted().0;
            assert!(
                fixture.state.history_bytes() <= 140_000,
                "{} bytes",
                fixture.state.history_bytes()
            );
            assert!(retained <= versions_max, "{retained} versions of {n_bytes} bytes");
        }
    }
}

/// Lists and watches of a large state get a proportionally larger history window.
#[test]
fn history_may_grow_to_half_of_live_size() {
    let mut fixture = Fixture::new();
    for nth in 0..100 {
        fixture.put(&format!("a{nth}"), 10_000);
    }
    for nth in 0..49 {
        fixture.put(&format!("a{nth}"), 10_000);
        assert_eq!(
            fixture.compact_if_due(),
            None,
            "{} bytes of history",
            fixture.state.history_bytes()
        );
    }
    for nth in 0..3 {
        fixture.put(&format!("a{nth}"), 10_000);
    }
    assert!(fixture.compact_if_due().is_some());
}

#[test]
fn damaged_body_does_not_affect_the_checksum_after_its_deletion() {
    let mut fixture = Fixture::new();
    for name in ["a", "b"] {
        fixture.put(name, 3);
    }
    let mut intact = fixture.state.clone();
    for (name, revision) in [("a", Revision(1)), ("b", Revision(2))] {
        let key = Key::new("", "configmaps", "default", name).unwrap();
        let (body, damage) = ("bad".into(), Default::default());
        fixture.state.use_body_copy(BodyCopy::standalone(key.clone(), revision, body, damage));
        let proposal =
            Propose::single_write(Write::Delete { key, precondition: Precondition::None });
        let command = Command::Transact { now: fixture.now, proposal };
        intact.apply(intact.applied_index() + 1, command.clone());
        fixture.apply(command);
        assert_eq!(fixture.state.checksums(), intact.checksums());
    }
}

#[test]
fn small_history_is_compacted_once_a_little_later() {
    let mut fixture = Fixture::new();
    fixture.put("a", 10);
    fixture.put("a", 10);
    for (seconds, expected) in [(400, None), (200, Some(Revision(2))), (7200, None)] {
        fixture.wait(seconds);
        assert_eq!(fixture.compact_if_due(), expected);
    }
}
