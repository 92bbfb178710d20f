//! Sends an administrator's inspection request to one or all hosts and merges the responses.
//!
//! The result has the same shape as a single host's response, with the host name added to each entry. Hosts that did
//! not respond are listed in the JSON field `unanswered`, each with its error in `why`.

use std::time::Duration;

use futures::StreamExt;
use kactor_json::{Value, json};
use kactor_protocol::frame::Rejection;
use kactor_protocol::inspection::{
    ForwardInspection, InspectionQuery, InspectionReply, ROWS_MAX, TopSortKey,
};
use kactor_protocol::work::{WorkQuery, WorkReport};
use kactor_protocol::{ActorAddress, ActorName, HostId, Incarnation};
use kactor_runtime::{ActorRef, ActorSystem};

use crate::connections_actor::{CONNECTIONS, ConnectionsActor};
use crate::host_transport::HostTransport;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of hosts queried concurrently.
const CONCURRENCY_MAX: usize = 16;

/// The hosts to inspect.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum InspectTarget {
    One(HostId),
    All,
}

#[derive(Debug, thiserror::Error)]
enum QueryError {
    #[error("host not found; known hosts: {}", .known_hosts.join(", "))]
    UnknownHost { known_hosts: Vec<String> },
    #[error(transparent)]
    Unanswered(#[from] Rejection),
}

impl HostTransport {
    /// Queries the target hosts and merges their responses.
    pub async fn inspect_hosts(
        &self,
        system: &ActorSystem,
        target: InspectTarget,
        query: InspectionQuery,
    ) -> Value {
        let requests = self.hosts_of(target).into_iter().map(|host| async {
            let response = self.query_host(system, &host, query.clone()).await;
            (host, response)
        });
        let mut requests = futures::stream::iter(requests).buffered(CONCURRENCY_MAX);
        let mut merged = ResponseMerger::new(&query);
        while let Some((host, response)) = requests.next().await {
            merged.push(&host, response);
        }
        merged.finish()
    }

    /// Asks the target hosts about their work.
    pub async fn inspect_work(
        &self,
        system: &ActorSystem,
        target: InspectTarget,
        query: WorkQuery,
    ) -> Vec<(HostId, Result<WorkReport, Rejection>)> {
        let requests = self.hosts_of(target).into_iter().map(|host| async {
            let report = if host == *self.host() {
                Ok(system.query_work(query.clone()).await)
            } else {
                let deadline = system.deadline(REQUEST_TIMEOUT);
                connections_actor(system, &host).ask(query.clone(), deadline).await
            };
            (host, report)
        });
        futures::stream::iter(requests).buffered(CONCURRENCY_MAX).collect().await
    }

    fn hosts_of(&self, target: InspectTarget) -> Vec<HostId> {
        if let InspectTarget::One(host) = target {
            return vec![host];
        }
        let mut hosts: Vec<_> = self.directory().snapshot().into_keys().collect();
        hosts.push(self.host().clone());
        hosts.sort();
        hosts.dedup();
        hosts
    }

    async fn query_host(
        &self,
        system: &ActorSystem,
        host: &HostId,
        query: InspectionQuery,
    ) -> Result<InspectionReply, QueryError> {
        if host == self.host() {
            return Ok(system.query(query).await);
        }
        if self.directory().get(host).is_none() {
            let names = self.hosts_of(InspectTarget::All);
            let known_hosts = names.iter().map(ToString::to_string).collect();
            return Err(QueryError::UnknownHost { known_hosts });
        }
        let request = connections_actor(system, host)
            .ask(ForwardInspection { query }, system.deadline(REQUEST_TIMEOUT));
        Ok(request.await?)
    }
}

/// Merges replies that were obtained in another way, as [`HostTransport::inspect_hosts`] does.
pub fn merge_inspections(
    query: &InspectionQuery,
    replies: impl IntoIterator<Item = (HostId, Result<InspectionReply, Rejection>)>,
) -> Value {
    let mut merged = ResponseMerger::new(query);
    replies.into_iter().for_each(|(host, it)| merged.push(&host, it.map_err(QueryError::from)));
    merged.finish()
}

fn connections_actor(system: &ActorSystem, host: &HostId) -> ActorRef<ConnectionsActor> {
    let name = ActorName::new(CONNECTIONS).expect("built-in actor names are valid");
    system.remote(ActorAddress { host: host.clone(), name, incarnation: Incarnation(0) })
}

/// Accumulates responses. Lists are merged; other fields come from the first host.
struct ResponseMerger {
    order: MergeOrder,
    limit: usize,
    response: Option<Value>,
    not_found: Option<InspectionReply>,
    failed_hosts: Vec<Value>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum MergeOrder {
    ByName,
    ByTime,
    Descending(&'static str),
}

impl ResponseMerger {
    fn new(query: &InspectionQuery) -> Self {
        let (order, limit) = match query {
            InspectionQuery::Top { by, limit } => {
                let field = match by {
                    TopSortKey::Busy => "busy_us",
                    TopSortKey::Handled => "handled",
                    TopSortKey::Mailbox => "mailbox_len",
                    TopSortKey::OldestWait => "oldest_wait_ms",
                    TopSortKey::Restarts => "restarts",
                };
                (MergeOrder::Descending(field), *limit)
            }
            InspectionQuery::Actors { limit, .. } => (MergeOrder::ByName, *limit),
            InspectionQuery::Trace { limit, .. }
            | InspectionQuery::TraceOf { limit, .. }
            | InspectionQuery::Why { limit, .. }
            | InspectionQuery::Tap { limit, .. }
            | InspectionQuery::Dead { limit } => (MergeOrder::ByTime, *limit),
            InspectionQuery::Inspect { .. } | InspectionQuery::Mailbox { .. } => {
                (MergeOrder::ByName, ROWS_MAX)
            }
        };
        let limit = limit.min(ROWS_MAX) as usize;
        Self { order, limit, response: None, not_found: None, failed_hosts: Vec::new() }
    }

    fn push(&mut self, host: &HostId, response: Result<InspectionReply, QueryError>) {
        let reply = match response {
            Err(reason) => {
                return self.failed_hosts.push(json!({ "host": host, "why": reason.to_string() }));
            }
            Ok(it @ InspectionReply::NotFound { .. }) => {
                self.not_found.get_or_insert(it);
                return;
            }
            Ok(it) => it,
        };
        let Ok(mut reply_json) = kactor_json::to_value(reply) else { return };
        for list in list_fields(&mut reply_json) {
            for row in list {
                row["host"] = json!(host);
            }
        }
        let Some(merged) = &mut self.response else {
            self.response = Some(reply_json);
            return;
        };
        for (list, other) in list_fields(merged).into_iter().zip(list_fields(&mut reply_json)) {
            list.append(other);
        }
        // Sum the hosts' dead letter counts.
        if let (Some(total), Some(other)) =
            (merged.pointer_mut("/Dead/total"), reply_json.pointer("/Dead/total"))
        {
            *total = json!(total.as_u64().unwrap_or(0) + other.as_u64().unwrap_or(0));
        }
        self.sort_and_truncate();
    }

    fn sort_and_truncate(&mut self) {
        let (order, limit) = (self.order, self.limit);
        for list in self.response.as_mut().map(list_fields).into_iter().flatten() {
            let number = |row: &Value, field: &str| row[field].as_u64().unwrap_or_default();
            let text = |row: &Value, pointer: &str| {
                row.pointer(pointer).and_then(Value::as_str).unwrap_or_default().to_owned()
            };
            // The sort is stable, so ties keep each host's own order.
            match order {
                MergeOrder::ByTime => {
                    list.sort_by_key(|it| number(it, "at"));
                    list.drain(..list.len().saturating_sub(limit));
                }
                MergeOrder::ByName => {
                    list.sort_by_cached_key(|it| (text(it, "/address/name"), text(it, "/host")));
                    list.truncate(limit);
                }
                MergeOrder::Descending(field) => {
                    list.sort_by_key(|it| std::cmp::Reverse(number(it, field)));
                    list.truncate(limit);
                }
            }
        }
    }

    fn finish(self) -> Value {
        let Self { response, not_found, failed_hosts, .. } = self;
        let mut response = response.unwrap_or_else(|| {
            let describe_missing = || match failed_hosts.first() {
                Some(it) => format!("a response from {}", it["host"].as_str().unwrap_or("a host")),
                None => "a response".to_owned(),
            };
            let reply =
                not_found.unwrap_or_else(|| InspectionReply::NotFound { what: describe_missing() });
            kactor_json::to_value(reply).unwrap_or_default()
        });
        if !failed_hosts.is_empty() {
            response["unanswered"] = Value::Array(failed_hosts);
        }
        response
    }
}

/// Returns the list fields of a response, ordered by name.
fn list_fields(response: &mut Value) -> Vec<&mut Vec<Value>> {
    let variants = response.as_object_mut().into_iter().flat_map(|it| it.values_mut());
    let fields = variants.filter_map(Value::as_object_mut).flat_map(|it| it.values_mut());
    fields.filter_map(Value::as_array_mut).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use kactor_protocol::inspection::TraceEventRow;
    use kactor_protocol::{EnvelopeId, Timestamp, TraceId};

    fn host(name: &str) -> HostId {
        HostId::new(name).unwrap()
    }

    /// Builds a reply to `kactor why`. In JSON, its trace events are under the key `notes`.
    fn why_reply(timestamps: &[u64]) -> InspectionReply {
        let trace_event = |at: &u64| TraceEventRow {
            at: Timestamp(*at),
            actor: "scheduler".into(),
            key: "//pods/default/web".into(),
            trace: TraceId(1),
            cause: EnvelopeId(0),
            text: "bound".into(),
        };
        InspectionReply::Why { trace_events: timestamps.iter().map(trace_event).collect() }
    }

    #[test]
    fn merges_entries_by_time_and_adds_host_names() {
        let query = InspectionQuery::Why { key: String::new(), limit: 3 };
        let mut merged = ResponseMerger::new(&query);
        merged.push(&host("a"), Ok(why_reply(&[10, 30])));
        merged.push(&host("b"), Ok(why_reply(&[20, 40])));
        merged.push(&host("c"), Err(Rejection::Overloaded.into()));
        let response = merged.finish();
        let rows = response["Why"]["notes"].as_array().unwrap();
        let seen: Vec<_> = rows.iter().map(|it| (it["at"].clone(), it["host"].clone())).collect();
        let row = |at: u64, host: &str| (json!(at), json!(host));
        assert_eq!(seen, [row(20, "b"), row(30, "a"), row(40, "b")], "the newest entries are kept");
        assert_eq!(
            response["unanswered"],
            json!([{ "host": "c", "why": Rejection::Overloaded.to_string() }])
        );
        let mut plain = response.clone();
        plain.as_object_mut().unwrap().remove("unanswered");
        assert_eq!(
            kactor_json::from_value::<InspectionReply>(plain).unwrap(),
            why_reply(&[20, 30, 40])
        );
    }

    #[test]
    fn sums_dead_letters_and_reports_not_found() {
        let mut merged = ResponseMerger::new(&InspectionQuery::Dead { limit: 5 });
        for name in ["a", "b"] {
            merged.push(
                &host(name),
                Ok(InspectionReply::Dead { dead_letters: Vec::new(), total: 4 }),
            );
        }
        assert_eq!(merged.finish(), json!({ "Dead": { "letters": [], "total": 8 } }));
        let mut merged = ResponseMerger::new(&InspectionQuery::Dead { limit: 5 });
        merged.push(&host("a"), Err(Rejection::Overloaded.into()));
        assert_eq!(merged.finish()["NotFound"]["what"], "a response from a");
    }
}
