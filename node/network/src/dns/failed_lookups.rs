//! Records the names for which each pod got no address.
//!
//! No IO. A resolver tries a name with each search domain and without one, so one lookup is several queries, and most
//! misses are normal. Misses are therefore collected in a `Search`, which an answer cancels. Only queries of type A
//! count: resolvers send them beside AAAA, and programs try types such as SRV and TXT without needing an answer.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use hickory_proto::op::{Message, ResponseCode};
use hickory_proto::rr::RecordType;
use kactor_facts::{FailedLookup, LookupFailure};
use kactor_protocol::Timestamp;
use serde::{Deserialize, Serialize};

/// For each pod. A new name replaces the one that failed longest ago.
pub const NAMES_MAX: usize = 32;
const SEARCHES_MAX: usize = 32;
/// A name is forgotten this long after its last failure.
const RETENTION: Duration = Duration::from_secs(3600);
/// A search without a query for this long has ended. It is longer than upstream servers may take.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(15);
/// A search's second query is for a cluster name, and follows at once. Without it, the name was absolute.
const SECOND_QUERY_TIMEOUT: Duration = Duration::from_secs(1);
/// The bit of `Search::tried` for the name without a search domain. The bits below it are for the domains.
const BARE: usize = 63;

/// A pod of this node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DnsPod {
    pub uid: Box<str>,
    pub address: Ipv4Addr,
    /// The search domains, separated by spaces. `None` changes nothing, because a node that has just restarted does not
    /// know them yet.
    pub search_path: Option<Box<str>>,
}

/// Asks for a pod's failed lookups.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct LookupQuery {
    pub uid: String,
    /// Whether the pod has ended, so that none of its searches will continue.
    pub has_ended: bool,
}

/// The failed lookups of a node's pods. Other clients are ignored.
#[derive(Debug, Default)]
pub struct FailedLookups(BTreeMap<IpAddr, PodLookups>);

#[derive(Debug, Default)]
struct PodLookups {
    uid: Box<str>,
    search_path: Box<str>,
    /// The oldest first.
    searches: Vec<Search>,
    failures: Vec<FailedLookup>,
}

/// A lookup that has had only misses so far.
#[derive(Debug)]
struct Search {
    name: String,
    /// A bit for each search domain that was tried, and `BARE`.
    tried: u64,
    failure: LookupFailure,
    last_seen: Timestamp,
}

impl FailedLookups {
    /// Forgets all other pods.
    pub fn set_pods(&mut self, pods: Vec<DnsPod>) {
        let mut earlier = std::mem::take(&mut self.0);
        for DnsPod { uid, address, search_path } in pods {
            let address = IpAddr::from(address);
            let known = earlier.remove(&address).filter(|it| it.uid == uid);
            let pod = match search_path.map(|it| it.to_ascii_lowercase().into()) {
                Some(search_path) => {
                    Some(PodLookups { uid, search_path, ..known.unwrap_or_default() })
                }
                None => known,
            };
            self.0.extend(pod.map(|it| (address, it)));
        }
    }

    /// Takes note of an encoded response. `is_alias` says that it follows a CNAME of the cluster to an outside name.
    pub fn observe(&mut self, client: IpAddr, response: &[u8], is_alias: bool, now: Timestamp) {
        let Some(pod) = self.0.get_mut(&client) else { return };
        // Most responses are answers that cancel nothing, and are not worth parsing.
        let has_error_code = response.get(3).is_some_and(|it| it & 0xf != 0);
        if !has_error_code && !is_alias && pod.searches.is_empty() {
            return;
        }
        let Ok(response) = Message::from_vec(response) else { return };
        let [query] = response.queries.as_slice() else { return };
        if query.query_type() != RecordType::A {
            return;
        }
        let has_address = response.answers.iter().any(|it| it.record_type() == RecordType::A);
        let is_dangling = is_alias && !has_address && !response.metadata.truncation;
        let failure = match response.metadata.response_code {
            ResponseCode::NoError if !is_dangling => None,
            ResponseCode::NoError | ResponseCode::NXDomain => Some(LookupFailure::NotFound),
            _ => Some(LookupFailure::UpstreamFailed),
        };
        let name = query.name().to_ascii().to_ascii_lowercase();
        pod.observe(name.strip_suffix('.').unwrap_or(&name), failure, now);
    }

    /// Returns `None` if the pod is unknown.
    pub fn of_pod(&self, query: &LookupQuery, now: Timestamp) -> Option<Vec<FailedLookup>> {
        let pod = self.0.values().find(|it| *it.uid == *query.uid)?;
        Some(pod.report(if query.has_ended { now.plus(SEARCH_TIMEOUT) } else { now }))
    }
}

impl PodLookups {
    /// `failure` is `None` if the name exists.
    fn observe(&mut self, name: &str, failure: Option<LookupFailure>, now: Timestamp) {
        self.end_searches(now);
        let readings = readings(name, &self.search_path);
        let step_of =
            |search: &Search| readings.iter().find(|it| it.0 == search.name).map(|it| it.1);
        let is_next = |search: &Search| step_of(search).is_some_and(|it| !search.has_tried(it));
        let Some(failure) = failure else {
            self.searches.retain(|it| !is_next(it));
            if self.searches.is_empty() {
                self.searches = Vec::new(); // Frees the memory.
            }
            return;
        };
        // Resolvers repeat a query that the upstream servers failed to answer.
        let is_retry = |search: &Search| {
            failure == LookupFailure::UpstreamFailed
                && search.tried.count_ones() > 1
                && step_of(search).is_some()
        };
        let index = self.searches.iter().position(is_next);
        let index = index.or_else(|| self.searches.iter().rposition(is_retry));
        if let Some(search) = index.map(|it| &mut self.searches[it]) {
            let step = step_of(search).expect("both conditions require a step");
            // The name as the program gave it says most about the cause.
            if step == BARE || !search.has_tried(BARE) {
                search.failure = failure;
            }
            (search.tried, search.last_seen) = (search.tried | 1 << step, now);
        } else if self.searches.len() < SEARCHES_MAX {
            let (name, step) = readings.iter().min_by_key(|it| it.0.len()).expect("`BARE` fits");
            let (name, tried) = ((*name).to_owned(), 1 << step);
            self.searches.push(Search { name, tried, failure, last_seen: now });
        }
    }

    /// Ends the searches that have timed out. If there is no room for another, it also ends those that have failed.
    fn end_searches(&mut self, now: Timestamp) {
        let Self { searches, failures, search_path, .. } = self;
        let is_full = searches.len() == SEARCHES_MAX;
        searches.retain(|search| {
            let is_over = now.since(search.last_seen) >= SEARCH_TIMEOUT;
            let failed = (is_over || is_full).then(|| search.outcome(search_path, now)).flatten();
            let is_open = !is_over && failed.is_none();
            failed.into_iter().for_each(|it| add_failure(failures, it));
            is_open
        });
    }

    fn report(&self, now: Timestamp) -> Vec<FailedLookup> {
        let mut failures = self.failures.clone();
        for failed in self.searches.iter().filter_map(|it| it.outcome(&self.search_path, now)) {
            add_failure(&mut failures, failed);
        }
        failures.retain(|it| now.since(it.last_seen) < RETENTION);
        failures
    }
}

impl Search {
    fn has_tried(&self, step: usize) -> bool {
        self.tried & 1 << step != 0
    }

    /// Returns the failure, if the search is known to have failed by now.
    fn outcome(&self, search_path: &str, now: Timestamp) -> Option<FailedLookup> {
        let n_tried = self.tried.count_ones() as usize;
        let wait = match n_tried {
            _ if n_tried > domains(search_path).count() => Duration::ZERO,
            1 => SECOND_QUERY_TIMEOUT,
            _ if self.has_tried(0) || self.has_tried(BARE) => SEARCH_TIMEOUT,
            // The resolver has asked for all domains at once, and the first one was answered.
            _ => return None,
        };
        if now.since(self.last_seen) < wait {
            return None;
        }
        let only_domain = domains(search_path).find(|it| self.tried == 1 << it.0);
        let name = match only_domain {
            Some((_, domain)) => format!("{}.{domain}", self.name),
            None => self.name.clone(),
        };
        // No upstream server could have known such a name.
        let is_internal = self.has_tried(BARE) && (!name.contains('.') || name.ends_with(".svc"));
        let failure = if is_internal { LookupFailure::NotFound } else { self.failure };
        Some(FailedLookup { name, failure, count: 1, last_seen: self.last_seen })
    }
}

fn domains(search_path: &str) -> impl Iterator<Item = (usize, &str)> {
    let domains = search_path.split(' ').map(|it| it.trim_end_matches('.'));
    domains.filter(|it| !it.is_empty()).take(BARE).enumerate()
}

/// Returns each name that a program may have looked up to cause this query, with the step of its search.
fn readings<'a>(name: &'a str, search_path: &str) -> Vec<(&'a str, usize)> {
    let strip = |(step, domain)| Some((name.strip_suffix(domain)?.strip_suffix('.')?, step));
    domains(search_path).filter_map(strip).chain([(name, BARE)]).collect()
}

fn add_failure(failures: &mut Vec<FailedLookup>, mut new: FailedLookup) {
    if let Some(index) =
        failures.iter().position(|it| it.name == new.name && it.failure == new.failure)
    {
        let earlier = failures.remove(index);
        if new.last_seen.since(earlier.last_seen) < RETENTION {
            new.count += earlier.count;
            new.last_seen = new.last_seen.max(earlier.last_seen);
        }
    } else if failures.len() == NAMES_MAX {
        failures.remove(0);
    }
    failures.push(new);
}

#[cfg(test)]
mod tests;
