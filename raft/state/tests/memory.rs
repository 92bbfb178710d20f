//! Limits the heap memory of an Event. A cluster keeps an hour of them, five for each pod that it replaces.

#![allow(clippy::unwrap_used, reason = "test helpers report failures by panicking")]

use std::sync::Arc;

use bytes::Bytes;
use kactor_counting_allocator::HeapUsage;
use kactor_protocol::ids::Uid;
use kactor_protocol::store::{Key, Precondition, Propose, StoreValue, Write};
use kactor_protocol::time::Timestamp;
use kactor_state::{BodyCopy, BodyFile, ClusterState, Command, DamageFlag};

const N_EVENTS: u64 = 10_000;
const BYTES_PER_EVENT_MAX: i64 = 52;
const BODY_BYTES: usize = 1000;

/// Creates an Event, and then moves its body out of the heap as a checkpoint does.
fn add_event(state: &mut ClusterState, nth: u64, file: &Arc<BodyFile>) {
    let now = Timestamp(1_800_000_000_000 + nth * 20);
    let name = format!("web-5d8f7c9b6d-{:05}.{:x}{:04x}", nth / 5, now.0, nth % 5);
    let key = Key::new("", "events", "default", &name).unwrap();
    let uid = Uid::from(format!("{nth:08x}-0000-4000-8000-{nth:012x}"));
    let range = nth as usize * BODY_BYTES..(nth as usize + 1) * BODY_BYTES;
    let body = file.contents.slice(range.clone());
    let value = StoreValue { storage_version: 1, flags: 0, uid, body };
    let expires_at = Some(Timestamp(now.0 + 3_600_000));
    let write =
        Write::Put { key: key.clone(), precondition: Precondition::Absent, value, expires_at };
    state.apply(nth + 1, Command::Transact { now, proposal: Propose::single_write(write) });
    state.use_body_copy(BodyCopy { key, revision: state.revision(), file: file.clone(), range });
}

#[test]
fn checkpointed_event_takes_little_heap() {
    let contents = Bytes::from(vec![0; N_EVENTS as usize * BODY_BYTES]);
    let file = Arc::new(BodyFile { contents, damage: DamageFlag::default() });
    let (before, mut state) = (HeapUsage::of_this_thread().live_bytes, ClusterState::new());
    (0..N_EVENTS).for_each(|nth| add_event(&mut state, nth, &file));
    let compact = Command::Compact { now: Timestamp(N_EVENTS), revision: state.revision() };
    state.apply(N_EVENTS + 1, compact);
    assert_eq!(state.n_objects(), N_EVENTS);
    let bytes_per_event = (HeapUsage::of_this_thread().live_bytes - before) / N_EVENTS as i64;
    println!("{bytes_per_event} live bytes per Event");
    assert!(bytes_per_event <= BYTES_PER_EVENT_MAX, "{bytes_per_event} live bytes per Event");
    // Snapshots and rewrites of the database clone the state.
    let (before, _clone) = (HeapUsage::of_this_thread().live_bytes, state.clone());
    assert!(HeapUsage::of_this_thread().live_bytes - before <= N_EVENTS as i64);
}
