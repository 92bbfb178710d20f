//! Tests of watches and reads, with the in-memory log.
//!
//! Keys have the form `/GROUP/RESOURCE/NAMESPACE/NAME`. The core group is empty, hence `//pods/`.

#![allow(clippy::unwrap_used, reason = "test helpers report failures by panicking")]

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use kactor_counting_allocator::HeapUsage;
use kactor_protocol::ids::{Revision, Uid};
use kactor_protocol::store::{Key, Precondition, Propose, StoreValue, Write};
use kactor_protocol::time::Deadline;
use kactor_runtime::env::HostRuntime;
use kactor_state::Command;
use kactor_store::{
    MirrorEvent, MirrorWatch, ReadError, Store, WATCH_BUFFER_LEN_MAX, Watch, WatchClosed, WatchItem,
};

fn with_store<F: Future<Output = ()>>(test: impl FnOnce(Store) -> F) {
    let runtime = HostRuntime::with_http_executors(1);
    let store = Store::in_memory(runtime.env().clone());
    runtime.block_on(test(store)).unwrap();
}

async fn put(store: &Store, key: &str, body: &'static str) -> Revision {
    let write = Write::Put {
        key: Key::parse(key).unwrap(),
        precondition: Precondition::None,
        value: StoreValue {
            storage_version: 1,
            flags: 0,
            uid: Uid::from("u"),
            body: Bytes::from_static(body.as_bytes()),
        },
        expires_at: None,
    };
    let deadline = Deadline::after(store.env().monotonic(), Duration::from_secs(10));
    store.propose(Propose::single_write(write), deadline).await.unwrap().revision
}

/// Formats the watch's pending items: `name@revision` for a change, `~revision` for progress.
fn drain(watch: &mut Watch) -> String {
    let mut out = Vec::new();
    loop {
        match watch.next().now_or_never() {
            None => return out.join(" "),
            Some(Ok(WatchItem::Change(it))) => {
                out.push(format!("{}@{}", it.key.name(), it.revision))
            }
            Some(Ok(WatchItem::Progress(revision))) => out.push(format!("~{revision}")),
            Some(Err(reason)) => return [out.join(" "), format!("{reason:?}")].join(" "),
        }
    }
}

#[test]
fn delivers_past_and_live_changes_once_in_order() {
    with_store(|store| async move {
        put(&store, "//pods/default/a", "1").await;
        put(&store, "//nodes//n", "1").await;
        put(&store, "//pods/other/b", "1").await;
        let mut all = store.watch("", Revision(1)).unwrap();
        let mut pods = store.watch("//pods/", Revision::ZERO).unwrap();
        let mut namespace = store.watch("//pods/default/", Revision::ZERO).unwrap();
        let mut single_key = store.watch("//pods/other/b", Revision::ZERO).unwrap();
        assert_eq!(drain(&mut pods), "a@1 b@3");
        put(&store, "//pods/default/c", "1").await;
        put(&store, "//pods/default/c", "1").await; // Identical bytes do not create a revision.
        put(&store, "//pods/other/b", "2").await;
        assert_eq!(drain(&mut all), "n@2 b@3 c@4 b@5");
        assert_eq!(drain(&mut pods), "c@4 b@5");
        assert_eq!(drain(&mut namespace), "a@1 c@4 ~5");
        assert_eq!(drain(&mut single_key), "b@3 b@5");
    });
}

#[test]
fn watch_from_future_revision_skips_earlier_changes() {
    with_store(|store| async move {
        let mut watch = store.watch("", Revision(2)).unwrap();
        assert_eq!(drain(&mut watch), "");
        for name in ["a", "b", "c"] {
            put(&store, &format!("//pods/default/{name}"), "1").await;
        }
        assert_eq!(drain(&mut watch), "c@3");
    });
}

#[test]
fn indexed_watch_sees_objects_enter_and_leave() {
    with_store(|store| async move {
        store.set_index_fn(
            "//pods/",
            Arc::new(|it| std::str::from_utf8(&it.value.body).ok().map(Arc::from)),
        );
        let mut n1 = store.watch_by_index("//pods/", "n1", Revision::ZERO).unwrap();
        assert_eq!(drain(&mut n1), "");
        put(&store, "//pods/default/a", "n1").await;
        put(&store, "//pods/default/b", "n2").await;
        put(&store, "//pods/default/a", "n2").await;
        put(&store, "//pods/default/a", "n3").await;
        assert_eq!(drain(&mut n1), "a@1 a@3 ~4");
        let mut late_watch = store.watch_by_index("//pods/", "n1", Revision::ZERO).unwrap();
        assert_eq!(drain(&mut late_watch), "a@1 a@3 ~4");
    });
}

#[test]
fn slow_watcher_is_closed_and_can_resume() {
    with_store(|store| async move {
        let mut slow = store.watch("//pods/", Revision::ZERO).unwrap();
        assert_eq!(drain(&mut slow), "");
        for nth in 0..=WATCH_BUFFER_LEN_MAX {
            let body = if nth.is_multiple_of(2) { "even" } else { "odd" };
            put(&store, "//pods/default/a", body).await;
        }
        assert_eq!(slow.next().await, Err(WatchClosed::Slow));
        let mut resumed = store.watch("//pods/", Revision::ZERO).unwrap();
        let n_changes = drain(&mut resumed).split(' ').count();
        assert_eq!(n_changes, WATCH_BUFFER_LEN_MAX + 1);
    });
}

#[test]
fn compaction_and_restore_close_watches() {
    with_store(|store| async move {
        let deadline = Deadline::after(store.env().monotonic(), Duration::from_secs(10));
        for body in ["1", "2", "3"] {
            put(&store, "//pods/default/a", body).await;
        }
        let mut lagging = store.watch("", Revision(1)).unwrap();
        let mut live = store.watch("", Revision(3)).unwrap();
        assert_eq!(drain(&mut live), "");
        let now = store.env().wall();
        store.submit(Command::Compact { now, revision: Revision(3) }, deadline).await.unwrap();
        assert_eq!(drain(&mut lagging), " Compacted");
        assert_eq!(drain(&mut live), "", "the watch already saw the compacted changes");
        assert!(store.watch("", Revision(2)).is_err());
        store.submit(Command::BeginRestoreEpoch { now }, deadline).await.unwrap();
        assert_eq!(drain(&mut live), " Restored");
    });
}

#[test]
fn wait_applied_returns_at_revision_or_deadline() {
    with_store(|store| async move {
        let short_deadline = Deadline::after(store.env().monotonic(), Duration::from_millis(20));
        assert_eq!(store.wait_applied(Revision(1), short_deadline).await, Err(ReadError::Timeout));
        let long_deadline = Deadline::after(store.env().monotonic(), Duration::from_secs(10));
        let wait = store.wait_applied(Revision(1), long_deadline);
        let (wait_result, _) =
            futures::future::join(wait, put(&store, "//pods/default/a", "1")).await;
        assert_eq!(wait_result, Ok(()));
        assert_eq!(store.read_index(long_deadline).await, Ok(Revision(1)));
        store.shared_state().stop();
        assert_eq!(store.wait_applied(Revision(9), long_deadline).await, Err(ReadError::Stopped));
        let mut watch = store.watch("", Revision(1)).unwrap();
        assert_eq!(watch.next().await, Err(WatchClosed::Stopped));
    });
}

#[test]
fn slow_mirror_watch_resumes_without_relist() {
    with_store(|store| async move {
        put(&store, "//pods/default/old", "{}").await;
        let mut watch = MirrorWatch::new("//pods/");
        watch.drain(&store, |_| ());
        let mut written = Vec::new();
        for nth in 0..WATCH_BUFFER_LEN_MAX + 10 {
            written.push(put(&store, &format!("//pods/default/p{nth}"), "{}").await);
        }
        let mut received = Vec::new();
        watch.drain(&store, |event| match event {
            MirrorEvent::Put(it) => received.push(it.modified),
            MirrorEvent::Reset | MirrorEvent::Delete(_) => panic!("unexpected relist or deletion"),
        });
        assert_eq!(received, written);
    });
}

#[test]
fn catching_up_does_not_build_the_changes_of_other_keys() {
    with_store(|store| async move {
        for nth in 0..1000 {
            put(&store, &format!("//pods/busy/p{nth}"), "1").await;
        }
        put(&store, "//pods/quiet/p", "1").await;
        for (prefix, expected) in [("//persistentvolumes/", "~1001"), ("//pods/quiet/", "p@1001")] {
            let before = HeapUsage::of_this_thread().n_allocations;
            assert_eq!(drain(&mut store.watch(prefix, Revision::ZERO).unwrap()), expected);
            let n_allocations = HeapUsage::of_this_thread().n_allocations - before;
            assert!(n_allocations < 50, "{prefix}: {n_allocations} allocations");
        }
    });
}
