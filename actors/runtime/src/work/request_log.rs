//! The API requests in flight, the last slow ones, and the recent totals of each user and each stage.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use kactor_protocol::HostId;
use kactor_protocol::work::{
    ClientLoad, RequestRow, RequestStage, SLOW_MS, StageLoad, StageWait, WindowStats,
};

use super::meter::WindowMeter;
use super::requests::RequestRecord;

/// Maximum number of users, and of stages. The least active one makes room for a new one.
const METERS_MAX: usize = 128;
const SLOW_REQUESTS_MAX: usize = 32;
/// The nodes share one entry, so that those of a large cluster do not keep evicting each other.
const NODE_USER_PREFIX: &str = "system:node:";

/// A query formats a clone, so that requests do not wait for it.
#[derive(Default, Clone)]
pub(super) struct RequestLog {
    n_begun: u64,
    /// An entry lives as long as its request, so the API's own limits bound these.
    in_flight: BTreeMap<u64, Arc<RequestRecord>>,
    slow: VecDeque<Arc<RequestRecord>>,
    users: BTreeMap<String, UserTotals>,
    stages: BTreeMap<(RequestStage, String), WindowMeter>,
}

#[derive(Clone)]
struct UserTotals {
    finished: WindowMeter,
    failed: WindowMeter,
    last_error: Option<String>,
    last: Arc<RequestRecord>,
}

impl RequestLog {
    pub fn begin(&mut self, record: Arc<RequestRecord>) -> u64 {
        self.n_begun += 1;
        self.in_flight.insert(self.n_begun, record);
        self.n_begun
    }

    pub fn finish(&mut self, id: u64, record: &Arc<RequestRecord>, now: Duration) {
        self.in_flight.remove(&id);
        let elapsed = now.saturating_sub(record.started_at);
        if elapsed >= Duration::from_millis(SLOW_MS) {
            self.slow.truncate(SLOW_REQUESTS_MAX - 1);
            self.slow.push_front(record.clone());
        }
        let mut progress = record.progress.lock();
        if let Some((stage, name, wait)) = progress.longest.clone() {
            let key = (stage, name);
            if !self.stages.contains_key(&key) {
                make_room(&mut self.stages, |it| it.stats(now).total_us);
            }
            self.stages.entry(key).or_default().record(now, wait);
        }
        let is_node = record.is_internal && record.user().starts_with(NODE_USER_PREFIX);
        let user = if is_node { NODE_USER_PREFIX } else { record.user() };
        let totals = match self.users.get_mut(user) {
            Some(totals) => totals,
            None => {
                make_room(&mut self.users, |it| it.finished.stats(now).count);
                let (finished, failed, last_error) = Default::default();
                let totals = UserTotals { finished, failed, last_error, last: record.clone() };
                self.users.entry(user.to_owned()).or_insert(totals)
            }
        };
        totals.finished.record(now, elapsed);
        totals.last = record.clone();
        if let Some(error) = progress.error.take() {
            totals.failed.record(now, elapsed);
            totals.last_error = Some(error);
        }
    }

    /// Oldest first.
    pub fn in_flight(&self, host: &HostId) -> Vec<RequestRow> {
        self.in_flight.values().map(|it| it.row(host)).collect()
    }

    pub fn slow(&self, host: &HostId) -> Vec<RequestRow> {
        self.slow.iter().map(|it| it.row(host)).collect()
    }

    pub fn clients(&self, host: &HostId, now: Duration) -> Vec<ClientLoad> {
        let load = |(user, totals): (&String, &UserTotals)| {
            let failed = totals.failed.stats(now).count;
            let user = if user == NODE_USER_PREFIX { format!("{user}*") } else { user.clone() };
            ClientLoad {
                is_internal: totals.last.is_internal,
                finished: totals.finished.stats(now),
                failed,
                last_error: totals.last_error.clone().filter(|_| failed > 0),
                last_request: RequestRow { user, ..totals.last.row(host) },
            }
        };
        self.users.iter().map(load).filter(|it| it.finished.count > 0).collect()
    }

    pub fn stages(&self, host: &HostId, in_flight: &[RequestRow], now: Duration) -> Vec<StageLoad> {
        let mut stages = BTreeMap::<_, (u64, u64, WindowStats)>::new();
        for (key, meter) in &self.stages {
            stages.insert(key.clone(), (0, 0, meter.stats(now)));
        }
        for wait in in_flight.iter().filter_map(|it| it.waits_for.as_ref()) {
            let (waiting, for_ms, _) = stages.entry((wait.stage, wait.name.clone())).or_default();
            (*waiting, *for_ms) = (*waiting + 1, wait.for_ms.max(*for_ms));
        }
        let loads = stages.into_iter().map(|((stage, name), (waiting, for_ms, finished))| {
            let wait = StageWait { stage, name, for_ms };
            StageLoad { host: host.clone(), wait, waiting, finished }
        });
        loads.filter(|it| it.waiting + it.finished.count > 0).collect()
    }
}

fn make_room<K: Ord + Clone, V>(map: &mut BTreeMap<K, V>, activity: impl Fn(&V) -> u64) {
    if map.len() >= METERS_MAX
        && let Some(key) = map.iter().min_by_key(|it| activity(it.1)).map(|it| it.0.clone())
    {
        map.remove(&key);
    }
}
