//! Answers a `WorkQuery` about this host, by joining the actors' work queues with the requests in flight.

use std::cmp::Reverse;
use std::time::Duration;

use futures::future::join_all;
use kactor_protocol::inspection::{ROWS_MAX, TopSortKey};
use kactor_protocol::work::{
    ActorLoad, DiskLoad, LinkLatency, QueueItemState, QueueReport, QueueStatus, RequestRow,
    WorkQuery, WorkReport,
};
use tokio::sync::oneshot;

use super::ActorWork;
use super::request_log::RequestLog;
use crate::cell::ActorCell;
use crate::inspect::{STATE_TIMEOUT, clamp_limit};
use crate::mailbox::ControlMessage;
use crate::system::ActorSystem;

/// How many of a host's slowest links are reported.
const LINKS_MAX: usize = 16;
/// How many of an object's requests are shown with its decisions.
const OBJECT_REQUESTS_MAX: usize = 10;

impl ActorSystem {
    /// Handles an administrator's query about the work of this host.
    pub async fn query_work(&self, query: WorkQuery) -> WorkReport {
        let (host, env) = (self.host(), self.env());
        let log = env.work.0.requests.lock().clone();
        let mut report = WorkReport::default();
        match query {
            WorkQuery::Load { by, limit } => return self.load(&log, by, clamp_limit(limit)).await,
            WorkQuery::Queue { actor, limit } => {
                let Some(cell) = self.entry(&actor) else { return report };
                let ActorWork { status, mut items, .. } = self.work_of(&cell).await;
                let total = items.len() as u64;
                items.sort_by_key(|it| (it.state, Reverse(it.age_ms), it.next_attempt_ms));
                items.truncate(clamp_limit(limit));
                let mut requests = log.in_flight(host);
                requests.retain(|it| it.actor.as_deref() == Some(actor.as_str()));
                for item in items.iter_mut().filter(|it| it.state == QueueItemState::Running) {
                    let mut own = requests.iter().filter(|it| it.item.as_ref() == Some(&item.key));
                    item.waits_for = own.find_map(|it| it.waits_for.clone());
                }
                report.queues.push(QueueReport { host: host.clone(), actor, status, total, items });
            }
            WorkQuery::Requests { user, limit } => {
                let is_selected = |row: &RequestRow| user.as_ref().is_none_or(|it| *it == row.user);
                let selected = log.in_flight(host).into_iter().filter(is_selected);
                report.requests = selected.take(clamp_limit(limit)).collect();
                report.slow_requests = log.slow(host).into_iter().filter(is_selected).collect();
                report.clients = log.clients(host, env.monotonic());
                report.clients.retain(|it| is_selected(&it.last_request));
            }
            WorkQuery::Decisions { key } => {
                report.decisions = env.work.decisions_about(host, &key);
                let own = log.in_flight(host).into_iter().filter(|it| is_for_object(it, &key));
                report.requests = own.take(OBJECT_REQUESTS_MAX).collect();
            }
            WorkQuery::Steps { keys } => {
                let keys = keys.iter().take(ROWS_MAX as usize);
                report.steps = keys.flat_map(|it| self.trace_events().steps(it)).collect();
            }
        }
        report
    }

    async fn work_of(&self, cell: &ActorCell) -> ActorWork {
        if !cell.info.stats().reports_work {
            return ActorWork::default();
        }
        let (sender, work) = oneshot::channel();
        cell.mailbox.push_control(ControlMessage::Work(sender));
        tokio::select! {
            biased;
            Ok(work) = work => work,
            () = self.env().sleep(STATE_TIMEOUT) => {
                ActorWork { status: QueueStatus::Unresponsive, ..ActorWork::default() }
            }
        }
    }

    async fn load(&self, log: &RequestLog, by: TopSortKey, limit: usize) -> WorkReport {
        let (host, now, cells) = (self.host(), self.env().monotonic(), self.entries(""));
        let mut requests = log.in_flight(host);
        let mut report = WorkReport {
            clients: log.clients(host, now),
            stages: log.stages(host, &requests, now),
            repeated_writes: self.env().work.repeated_writes(),
            ..WorkReport::default()
        };
        requests.retain(|it| it.actor.is_some());
        let reports: Vec<_> = cells.iter().map(|it| self.work_of(it)).collect();
        let reports = join_all(reports).await;
        for (cell, work) in cells.iter().zip(reports) {
            report.actors.push(actor_load(cell, &work, &requests, now));
            let ActorWork { status, mut items, disk_syncs, round_trips, .. } = work;
            report.disks.extend(disk_syncs.map(|syncs| DiskLoad { host: host.clone(), syncs }));
            report.links.extend(round_trips.into_iter().map(|(peer, time)| LinkLatency {
                host: host.clone(),
                peer,
                round_trip_us: time.as_micros() as u64,
            }));
            items.retain(|it| it.state.is_pending() && it.last_error.is_some());
            let (actor, total) = (cell.info.address.name.clone(), items.len() as u64);
            if let Some(item) = items.into_iter().max_by_key(|it| it.retries) {
                let (host, items) = (host.clone(), vec![item]);
                report.queues.push(QueueReport { host, actor, status, total, items });
            }
        }
        ActorLoad::sort(&mut report.actors, by);
        report.actors.truncate(limit);
        report.links.sort_by_key(|it| Reverse(it.round_trip_us));
        report.links.truncate(LINKS_MAX);
        report
    }
}

fn actor_load(
    cell: &ActorCell,
    work: &ActorWork,
    requests: &[RequestRow],
    now: Duration,
) -> ActorLoad {
    let row = cell.summary();
    let handling = cell.info.current_message_row(now).filter(|it| it.elapsed_ms > 0);
    let pending = || work.items.iter().filter(|it| it.state.is_pending());
    let item = pending().max_by_key(|it| it.age_ms);
    let request = requests.iter().find(|it| it.actor.as_deref() == Some(row.address.name.as_str()));
    let ages = [
        handling.as_ref().map(|it| it.elapsed_ms),
        item.map(|it| it.age_ms),
        request.map(|it| it.age_ms),
    ];
    let waits_for = match (handling, request, item.map(|it| it.state)) {
        (Some(it), ..) => Some(format!("its handler of {}", it.message)),
        (_, Some(RequestRow { waits_for: Some(wait), .. }), _) => Some(wait.to_string()),
        (_, Some(_), _) => Some("the API".to_owned()),
        (.., Some(QueueItemState::Retrying)) => Some("a retry after an error".to_owned()),
        _ if work.status == QueueStatus::Unresponsive => Some("unknown: no response".to_owned()),
        _ => None,
    };
    let stats = cell.info.stats();
    ActorLoad {
        busy: stats.recent_busy.stats(now),
        finished: work.finished.unwrap_or_else(|| stats.recent_messages.stats(now)),
        pending: pending().count() as u64 + u64::from(row.mailbox_len),
        oldest_ms: ages.into_iter().flatten().fold(row.oldest_wait_ms, u64::max),
        waits_for,
        row,
    }
}

/// Whether the request is about the object, or is sent for it. A Deployment works through ReplicaSets and a CronJob
/// through Jobs, whose names are the owner's with one suffix.
fn is_for_object(request: &RequestRow, key: &str) -> bool {
    let is_for_item = request.item.as_ref().is_some_and(|item| {
        let owner_prefix = match (item.group(), item.resource()) {
            ("apps", "replicasets") => Some("/apps/deployments"),
            ("batch", "jobs") => Some("/batch/cronjobs"),
            _ => None,
        };
        let owner = owner_prefix.zip(item.name().rsplit_once('-'));
        let owner =
            owner.map(|(prefix, (name, _))| format!("{prefix}/{}/{name}", item.namespace()));
        item.as_str() == key || owner.as_deref() == Some(key)
    });
    request.key == key || is_for_item
}
