//! Estimates how many API Priority and Fairness seats a request needs. A list needs one seat per 100 kB of its previous
//! response; other requests need one seat.
//!
//! Kubernetes estimates lists from the number of stored objects. Remembering the last size is cheaper than counting,
//! and measures bytes.

use std::collections::BTreeMap;

use parking_lot::Mutex;

use crate::classify::RequestClass;
use crate::in_flight::RequestKind;
use crate::metrics::RequestLabels;
use crate::query::Query;

const BYTES_PER_SEAT: usize = 100_000;
const SEATS_MAX: u32 = 10;
/// Maximum number of large lists whose size is remembered.
const LISTS_LEN_MAX: usize = 1000;

/// Remembers the seats that large lists need.
#[derive(Debug, Default)]
pub(crate) struct WorkEstimator(Mutex<BTreeMap<RequestLabels, u32>>);

impl WorkEstimator {
    /// Returns `None` for a stream that holds no seat, even while it starts.
    pub fn seats_for(&self, class: &RequestClass, query: &Query) -> Option<u32> {
        let verb = class.labels.verb;
        // A watch from a given revision sends no initial events; other watches start like a list.
        let has_initial_list = matches!(query.get("resourceVersion"), None | Some("" | "0"));
        match verb {
            "LIST" if is_page(query) => Some(1),
            "WATCH" if !has_initial_list => Some(1),
            "LIST" | "WATCH" => {
                let list = RequestLabels { verb: "LIST", ..class.labels.clone() };
                let lists = self.0.lock();
                Some(lists.get(&list).copied().unwrap_or(1))
            }
            _ if class.kind == RequestKind::LongRunning => None,
            _ => Some(1),
        }
    }

    /// Records the size of a complete list response.
    pub fn record_list_size(&self, labels: &RequestLabels, bytes_len: usize) {
        let seats = u32::try_from(bytes_len.div_ceil(BYTES_PER_SEAT)).unwrap_or(u32::MAX);
        let mut lists = self.0.lock();
        if seats <= 1 {
            lists.remove(labels);
        } else if lists.len() < LISTS_LEN_MAX || lists.contains_key(labels) {
            lists.insert(labels.clone(), seats.min(SEATS_MAX));
        }
    }

    /// Whether the request lists a complete collection, so that its response size is representative.
    pub fn is_full_list(class: &RequestClass, query: &Query) -> bool {
        let selects = |it: &str| query.get(it).is_some();
        let is_partial = is_page(query) || selects("labelSelector") || selects("fieldSelector");
        class.labels.verb == "LIST" && !is_partial
    }
}

fn is_page(query: &Query) -> bool {
    query.get("limit").is_some_and(|it| !matches!(it, "" | "0"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn list_seats_follow_last_size_and_streams_need_none() {
        let estimator = WorkEstimator::default();
        let class = |verb, kind| {
            let labels = RequestLabels { resource: "pods", ..RequestLabels::other(verb) };
            RequestClass { labels, kind }
        };
        let (list, get) = (class("LIST", RequestKind::Read), class("GET", RequestKind::Read));
        let watch = class("WATCH", RequestKind::LongRunning);
        let seats_for =
            |class: &RequestClass, query: &str| estimator.seats_for(class, &Query::parse(query));
        assert_eq!(seats_for(&list, ""), Some(1));
        estimator.record_list_size(&list.labels, 250_000);
        for (class, query, expected) in [
            (&list, "", Some(3)),
            (&list, "labelSelector=a", Some(3)),
            (&list, "limit=500", Some(1)),
            (&watch, "watch=1", Some(3)),
            (&watch, "watch=1&resourceVersion=7", Some(1)),
            (&get, "", Some(1)),
            (&class("GET", RequestKind::LongRunning), "follow=true", None),
        ] {
            assert_eq!(seats_for(class, query), expected, "{} {query}", class.labels.verb);
        }
        estimator.record_list_size(&list.labels, usize::MAX);
        assert_eq!(seats_for(&list, ""), Some(SEATS_MAX));
        estimator.record_list_size(&list.labels, 10);
        assert_eq!(seats_for(&list, ""), Some(1));
        for (query, expected) in [("", true), ("limit=1", false), ("fieldSelector=a%3Db", false)] {
            assert_eq!(
                WorkEstimator::is_full_list(&list, &Query::parse(query)),
                expected,
                "{query}"
            );
        }
        assert!(!WorkEstimator::is_full_list(&get, &Query::parse("")));
    }
}
