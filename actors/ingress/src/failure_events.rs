//! Writes the failures that proxies report as Events, where `kactor why` finds them.
//!
//! An object has one Event for each host. It is updated in place while requests fail, and once more when they have
//! stopped failing. These Events bypass the controller's `EventWriter`: clients decide how often they change, and must
//! not use up the queue or the rate limit of the Events about an object's configuration.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kactor_cache::events::EventWrite;
use kactor_cache::events::writer::{EventWriteFn, EventWriteResult};
use kactor_cache::{ClusterCache, Meta};
use kactor_protocol::Timestamp;
use kactor_protocol::store::Key;
use kactor_runtime::env::{Env, Executor};
use ring::digest::{SHA256, digest};
use serde_json::json;
use tokio::sync::Semaphore;

use crate::failure_log::{FAILURES_MAX, RouteFailure, clean_message};
use crate::requests;

/// `kactor why` ignores an Event that has missed two of these updates, for example because its host is down.
const REFRESH_INTERVAL: Duration = Duration::from_secs(120);
const ROUND_INTERVAL: Duration = Duration::from_secs(2);
const WRITES_PER_ROUND_MAX: usize = 32;
const MESSAGE_BYTES_MAX: usize = 1024;

/// The failures of each host that currently reports to this controller.
pub(crate) type HostFailures = BTreeMap<String, Vec<RouteFailure>>;

#[derive(Debug, PartialEq)]
struct EventUpdate {
    object: Key,
    host: String,
    causes: String,
    is_over: bool,
}

pub(crate) struct FailureEvents {
    /// For each object and host, the causes that were last written, and when.
    written: BTreeMap<(Key, String), (String, Duration)>,
    next_round: Duration,
    /// Held while a round is written.
    writing: Arc<Semaphore>,
}

impl Default for FailureEvents {
    fn default() -> Self {
        let writing = Arc::new(Semaphore::new(1));
        Self { written: BTreeMap::new(), next_round: Duration::ZERO, writing }
    }
}

/// A proxy is not trusted, so it can only name an Ingress or a route.
fn object_of(source: &str) -> Option<Key> {
    let (kind, name) = source.split_once(' ')?;
    let (namespace, name) = name.split_once('/')?;
    match kind {
        "ingress" => Key::new("networking.k8s.io", "ingresses", namespace, name).ok(),
        _ if kind.ends_with("route") => {
            Key::new("gateway.networking.k8s.io", &format!("{kind}s"), namespace, name).ok()
        }
        _ => None,
    }
}

impl FailureEvents {
    /// Starts the writes that are due, unless earlier ones are still in flight.
    pub fn report(
        &mut self,
        env: &Env,
        cache: &ClusterCache,
        sink: EventWriteFn,
        hosts: &HostFailures,
    ) {
        let now = env.monotonic();
        let permit = self.writing.clone().try_acquire_owned().ok();
        let Some(permit) = permit.filter(|_| now >= self.next_round) else { return };
        let updates = self.plan(hosts, &|it| cache.meta(it).is_some(), now);
        let writes: Vec<_> = updates
            .iter()
            .filter_map(|it| event_writes(it, cache.meta(&it.object)?, env.wall()))
            .collect();
        if writes.is_empty() {
            return;
        }
        self.next_round = now + ROUND_INTERVAL;
        env.spawn(Executor::Api, async move {
            // A failed write is repeated at the next refresh.
            for [update, create] in writes {
                if sink(requests::NAME.into(), update).await == EventWriteResult::NotFound {
                    sink(requests::NAME.into(), create).await;
                }
            }
            drop(permit);
        });
    }

    fn plan(
        &mut self,
        hosts: &HostFailures,
        exists: &dyn Fn(&Key) -> bool,
        now: Duration,
    ) -> Vec<EventUpdate> {
        let mut current: BTreeMap<(Key, String), Vec<String>> = BTreeMap::new();
        for (host, failures) in hosts {
            for failure in failures.iter().take(FAILURES_MAX) {
                let Some(object) = object_of(&failure.source).filter(exists) else { continue };
                current
                    .entry((object, host.clone()))
                    .or_default()
                    .push(clean_message(&failure.message));
            }
        }
        // A worker that has stopped reporting may now report to another control host, so nothing is known about it.
        self.written.retain(|(object, host), _| hosts.contains_key(host) && exists(object));
        let mut due = Vec::new();
        for (key, (causes, _)) in &self.written {
            if !current.contains_key(key) {
                let (object, host) = key.clone();
                due.push(EventUpdate { object, host, causes: causes.clone(), is_over: true });
            }
        }
        for (key, causes) in current {
            let causes = causes.join("; ");
            if self
                .written
                .get(&key)
                .is_none_or(|it| it.0 != causes || now >= it.1 + REFRESH_INTERVAL)
            {
                due.push(EventUpdate { object: key.0, host: key.1, causes, is_over: false });
            }
        }
        // Each namespace's first update comes before any namespace's second.
        let mut n_by_namespace: BTreeMap<String, usize> = BTreeMap::new();
        let rank = |update: EventUpdate| {
            let n_updates = n_by_namespace.entry(update.object.namespace().to_owned()).or_default();
            *n_updates += 1;
            (*n_updates, update)
        };
        let mut ranked: Vec<_> = due.into_iter().map(rank).collect();
        ranked.sort_by_key(|it| it.0);
        ranked.truncate(WRITES_PER_ROUND_MAX);
        for (_, update) in &ranked {
            let key = (update.object.clone(), update.host.clone());
            match update.is_over {
                true => self.written.remove(&key),
                false => self.written.insert(key, (update.causes.clone(), now)),
            };
        }
        ranked.into_iter().map(|it| it.1).collect()
    }
}

/// Returns the write that updates the Event, and the one that creates it. Every control host derives the same name.
fn event_writes(update: &EventUpdate, meta: &Meta, now: Timestamp) -> Option<[EventWrite; 2]> {
    let EventUpdate { object, host, causes, is_over } = update;
    let hash = digest(&SHA256, format!("{} {host}", meta.uid.as_str()).as_bytes());
    let prefix = &object.name()[..object.name().floor_char_boundary(200)];
    let name = format!("{prefix}.{}", hex::encode(&hash.as_ref()[..8]));
    let key = Key::new("", "events", object.namespace(), &name).ok()?;
    let (severity, reason, mut message) = match *is_over {
        true => (
            "Normal",
            "ProxyRecovered",
            format!("Requests no longer fail on host {host} with {causes}"),
        ),
        false => ("Warning", "ProxyError", format!("Requests fail on host {host} with {causes}")),
    };
    message.truncate(message.floor_char_boundary(MESSAGE_BYTES_MAX));
    let time = now.to_string();
    let patch =
        json!({"type": severity, "reason": reason, "message": message, "lastTimestamp": time});
    let body = json!({
        "apiVersion": "v1",
        "kind": "Event",
        "metadata": {"name": name, "namespace": object.namespace()},
        "involvedObject": {
            "apiVersion": meta.api_version,
            "kind": meta.kind,
            "namespace": object.namespace(),
            "name": object.name(),
            "uid": meta.uid.as_str(),
        },
        "type": severity,
        "reason": reason,
        "message": message,
        "source": {"component": requests::NAME, "host": host},
        "reportingComponent": requests::NAME,
        "count": 1,
        "firstTimestamp": time,
        "lastTimestamp": time,
    });
    Some([EventWrite::Increment { key: key.clone(), patch }, EventWrite::Create { key, body }])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan(events: &mut FailureEvents, host: &str, sources: &[&str], second: u64) -> Vec<String> {
        let failure =
            |it: &&str| RouteFailure { source: (*it).to_owned(), message: "x".to_owned() };
        let hosts = HostFailures::from([(host.to_owned(), sources.iter().map(failure).collect())]);
        let updates =
            events.plan(&hosts, &|it| it.name() != "deleted", Duration::from_secs(second));
        let describe = |it: &EventUpdate| {
            format!("{} {}", it.object.name(), if it.is_over { "over" } else { "fails" })
        };
        updates.iter().map(describe).collect()
    }

    #[test]
    fn an_event_is_written_when_failures_start_last_and_end() {
        let mut events = FailureEvents::default();
        let web = ["httproute a/web", "secret a/key", "ingress a/deleted"];
        assert_eq!(plan(&mut events, "n1", &web, 0), ["web fails"]);
        assert!(plan(&mut events, "n1", &web, 119).is_empty());
        assert_eq!(plan(&mut events, "n1", &web, 120), ["web fails"]);
        assert_eq!(plan(&mut events, "n1", &[], 125), ["web over"]);
        assert!(plan(&mut events, "n1", &[], 130).is_empty());
        assert_eq!(plan(&mut events, "n1", &web, 135), ["web fails"]);
        assert!(plan(&mut events, "n2", &[], 140).is_empty(), "n1 has stopped reporting");
        assert!(events.written.is_empty());
    }

    #[test]
    fn namespaces_take_turns() {
        let many: Vec<_> = (0..100).map(|it| format!("ingress a/n{it}")).collect();
        let sources: Vec<&str> = many.iter().map(String::as_str).chain(["ingress z/web"]).collect();
        let updates = plan(&mut FailureEvents::default(), "n1", &sources, 0);
        assert_eq!((updates.len(), updates[1].as_str()), (WRITES_PER_ROUND_MAX, "web fails"));
    }
}
