//! Briefly delays the appends that only tell a follower the new commit index, so that the next entry can carry it.
//!
//! Otherwise each of a series of writes costs two round trips per follower. A follower that forwards a batch learns of
//! its commit from the reply (`forward_batch.rs`). One that forwards reads or single writes is told immediately,
//! because its clients wait until it has caught up. This never delays entries.

use std::time::Duration;

use futures::future::{Either, select};
use futures::stream::{self, BoxStream, Stream, StreamExt};
use kactor_runtime::env::Env;
use openraft::raft::AppendEntriesRequest;

use crate::raft_types::TypeConfig;

type AppendRequest = AppendEntriesRequest<TypeConfig>;

const DELAY_MAX: Duration = Duration::from_millis(3);

/// Holds back each request without entries, and drops it if another one follows in time: that one has the same previous
/// entry and at least the same commit index. The last request of the stream, such as a heartbeat, is not held back.
pub(crate) fn delay_commits(
    env: Env,
    requests: impl Stream<Item = AppendRequest> + Send + Unpin + 'static,
    is_follower_waiting: impl Fn() -> bool + Send + 'static,
) -> BoxStream<'static, AppendRequest> {
    let state = (env, requests.fuse(), is_follower_waiting);
    Box::pin(stream::unfold(state, |(env, mut requests, is_follower_waiting)| async move {
        let mut request = requests.next().await?;
        let send_at = env.monotonic() + DELAY_MAX;
        while request.entries.is_empty() && !is_follower_waiting() {
            match select(env.clock.sleep_until(send_at), requests.next()).await {
                Either::Right((Some(newer), _)) => request = newer,
                _ => break,
            }
        }
        Some((request, (env, requests, is_follower_waiting)))
    }))
}

#[cfg(test)]
mod tests {
    use kactor_sim_world::SimWorld;
    use openraft::EntryPayload;

    use super::*;
    use crate::raft_types::{CommittedLeaderId, Entry, LogId, Vote};

    /// The millisecond at which a request is ready or is sent, and whether it has entries.
    type TimedRequest = (u64, bool);

    fn append_request(has_entries: bool) -> AppendRequest {
        let log_id = LogId { leader_id: CommittedLeaderId::new(1), index: 1 };
        AppendRequest {
            vote: Vote::new_committed(1, 1),
            prev_log_id: None,
            entries: Vec::from_iter(
                has_entries.then_some(Entry { log_id, payload: EntryPayload::Blank }),
            ),
            leader_commit: None,
        }
    }

    fn sent_requests(ready: &'static [TimedRequest], is_waiting: bool) -> Vec<TimedRequest> {
        SimWorld::run(1, |world| async move {
            let env = world.host("leader").env().clone();
            let (clock, start) = (env.clock.clone(), env.monotonic());
            let requests = stream::iter(ready).then(move |(ms, has_entries)| {
                let is_ready = clock.sleep_until(start + Duration::from_millis(*ms));
                async move {
                    is_ready.await;
                    append_request(*has_entries)
                }
            });
            let elapsed_ms = || (env.monotonic() - start).as_millis() as u64;
            let sent = delay_commits(env.clone(), requests.boxed(), move || is_waiting);
            sent.map(|it| (elapsed_ms(), !it.entries.is_empty())).collect().await
        })
    }

    #[test]
    fn delays_only_commits_that_nobody_waits_for() {
        let (entries, commit) = (true, false);
        const SERIES: &[TimedRequest] = &[(0, true), (1, false), (2, true)];
        assert_eq!(sent_requests(SERIES, false), [(0, entries), (2, entries)]);
        assert_eq!(sent_requests(SERIES, true), SERIES);
        // Further commits do not extend the delay.
        let commits = &[(0, false), (2, false), (50, true)];
        assert_eq!(sent_requests(commits, false), [(3, commit), (50, entries)]);
        assert_eq!(sent_requests(&[(0, false)], false), [(0, commit)], "a heartbeat");
    }
}
