//! Checks that each watch delivers the changes after its start revision, in order and without gaps.

use super::change_log::ChangeLog;
use super::history::{CollectionHistory, ServerUnderTest, WatchSession, WatchedEvent};
use super::violation::{Guarantee, Violations};

/// kactor keeps a replaced version for five minutes. The margin covers the time until a watch reports the change.
const RETENTION_MICROS: u64 = 120_000_000;

pub fn check(
    history: &CollectionHistory,
    server: ServerUnderTest,
    log: &ChangeLog,
    violations: &mut Violations,
) {
    for watch in &history.watches {
        check_watch(watch, server, log, violations);
    }
}

fn check_watch(
    watch: &WatchSession,
    server: ServerUnderTest,
    log: &ChangeLog,
    violations: &mut Violations,
) {
    let mut reached = watch.from_revision;
    for (time, event) in &watch.events {
        let position = log.position_at(reached);
        let evidence = || {
            let event = match event {
                WatchedEvent::Change(change, object) => format!("{change:?} {object}"),
                other => format!("{other:?}"),
            };
            vec![
                format!("{time}, {watch} had reached rv {reached} and delivered {event}"),
                format!("next {}", log.describe(position + 1)),
            ]
        };
        let (revision, expected_position) = match event {
            WatchedEvent::Change(_, object) if object.revision <= reached => {
                violations.add(Guarantee::OrderedWatches, *time, evidence);
                continue;
            }
            WatchedEvent::Change(_, object) => (object.revision, position + 1),
            WatchedEvent::Bookmark(revision) => (reached.max(*revision), position),
            WatchedEvent::Expired => {
                let current_at = log.change(position).map_or(0, |it| it.time.0);
                if server == ServerUnderTest::Kactor && time.0 < current_at + RETENTION_MICROS {
                    violations.add(Guarantee::ResumableWatches, *time, evidence);
                }
                continue;
            }
        };
        if log.position_at(revision) != expected_position {
            violations.add(Guarantee::CompleteWatches, *time, evidence);
        }
        reached = revision;
    }
}
