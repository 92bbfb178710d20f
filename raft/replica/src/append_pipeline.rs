//! Sends appends to a follower without waiting for the responses to earlier ones, as etcd does.
//!
//! With a slow link or disk, new entries would otherwise wait up to a round trip and a sync before they are even sent.
//! The leader still waits a few milliseconds for each response. On a fast network that makes the next append larger,
//! which costs less CPU time per entry. A follower that nobody waits for gets no more appends than that even if it
//! responds at once, which spares it most of its syncs.

use std::collections::VecDeque;
use std::pin::pin;
use std::time::Duration;

use futures::future::{Either, select};
use futures::stream::{self, FuturesOrdered, Stream, StreamExt};
use kactor_runtime::env::Env;
use openraft::errors::RPCError;
use openraft::raft::{AppendEntriesRequest, AppendResult};

use crate::convert::AppendBounds;
use crate::log_store::entry_size_bound;
use crate::raft_types::TypeConfig;

type AppendRequest = AppendEntriesRequest<TypeConfig>;
type RpcResult<T> = Result<T, RPCError<TypeConfig>>;

/// Maximum number of appends in flight to one follower.
const WINDOW_LEN: usize = 8;
/// No further append is sent while this many bytes are in flight, because heartbeats wait behind them on the link.
const WINDOW_BYTES: usize = 256 << 10;
/// The minimum time between appends that are in flight together, and between those to a spare follower.
const SEND_INTERVAL: Duration = Duration::from_millis(5);

/// Sends each request with `send`, which is also told how many earlier ones are still in flight. Returns the results in
/// order, up to the first one that is not a complete success. `is_spare` says whether nobody waits for the follower.
pub(crate) fn pipeline_appends<F>(
    env: Env,
    requests: impl Stream<Item = AppendRequest> + Unpin,
    send: impl Fn(AppendRequest, u32) -> F,
    is_spare: impl Fn() -> bool,
) -> impl Stream<Item = RpcResult<AppendResult<TypeConfig>>>
where
    F: Future<Output = RpcResult<AppendResult<TypeConfig>>>,
{
    let send = move |request: AppendRequest, n_ahead| {
        let last = AppendBounds::of(&request).last;
        let response = send(request, n_ahead);
        async move { Ok((response.await?, last)) }
    };
    let pipeline = AppendPipeline {
        env,
        requests: requests.fuse(),
        send,
        in_flight: FuturesOrdered::new(),
        sizes: VecDeque::new(),
        next_send_at: Duration::ZERO,
    };
    stream::unfold(Some(pipeline), move |pipeline| {
        let is_spare = is_spare();
        async move {
            let mut pipeline = pipeline?;
            let response = pipeline.next_response(is_spare).await?;
            let is_complete = matches!(&response, Ok((Ok(matching), last)) if matching == last);
            Some((response.map(|(result, _)| result), is_complete.then_some(pipeline)))
        }
    })
}

struct AppendPipeline<R, S, F: Future> {
    env: Env,
    requests: stream::Fuse<R>,
    send: S,
    in_flight: FuturesOrdered<F>,
    /// The bytes of each request in `in_flight`.
    sizes: VecDeque<usize>,
    next_send_at: Duration,
}

impl<R, S, F> AppendPipeline<R, S, F>
where
    R: Stream<Item = AppendRequest> + Unpin,
    S: Fn(AppendRequest, u32) -> F,
    F: Future,
{
    /// Sends requests while the window allows, until the oldest one is answered.
    async fn next_response(&mut self, is_spare: bool) -> Option<F::Output> {
        if self.in_flight.is_empty() {
            if is_spare {
                self.env.clock.sleep_until(self.next_send_at).await;
            }
            let request = self.requests.next().await?;
            self.start(request);
        }
        loop {
            let is_open = self.sizes.len() < WINDOW_LEN
                && self.sizes.iter().sum::<usize>() < WINDOW_BYTES
                && !self.requests.is_done();
            let next_request = async {
                if !is_open {
                    std::future::pending::<()>().await;
                }
                // A request holds all entries up to the time at which it is taken from the stream.
                self.env.clock.sleep_until(self.next_send_at).await;
                self.requests.next().await
            };
            let request = match select(self.in_flight.next(), pin!(next_request)).await {
                Either::Left((response, _)) => {
                    self.sizes.pop_front();
                    return response;
                }
                Either::Right((request, _)) => request,
            };
            if let Some(request) = request {
                self.start(request);
            }
        }
    }

    fn start(&mut self, request: AppendRequest) {
        let n_ahead = self.sizes.len() as u32;
        self.sizes.push_back(request.entries.iter().map(entry_size_bound).sum());
        self.in_flight.push_back((self.send)(request, n_ahead));
        self.next_send_at = self.env.monotonic() + SEND_INTERVAL;
    }
}

#[cfg(test)]
mod tests {
    use kactor_sim_world::SimWorld;

    use super::*;
    use crate::raft_types::Vote;

    /// Returns the millisecond at which each of three appends is answered, by a follower that takes 1 ms for each.
    fn response_times(is_spare: bool) -> Vec<u128> {
        SimWorld::run(1, move |world| async move {
            let env = world.host("leader").env().clone();
            let start = env.monotonic();
            let requests = stream::iter(0..3).map(|_| AppendRequest {
                vote: Vote::new_committed(1, 1),
                prev_log_id: None,
                entries: Vec::new(),
                leader_commit: None,
            });
            let send = |_, _| async {
                env.sleep(Duration::from_millis(1)).await;
                Ok(Ok(None))
            };
            let responses = pipeline_appends(env.clone(), requests, send, || is_spare);
            responses.map(|_| (env.monotonic() - start).as_millis()).collect().await
        })
    }

    #[test]
    fn only_a_series_of_appends_to_a_spare_follower_is_slowed_down() {
        assert_eq!(response_times(false), [1, 2, 3]);
        assert_eq!(response_times(true), [1, 6, 11]);
    }
}
