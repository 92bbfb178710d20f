//! `SharedLimits`: the resources that requests take from the whole proxy, each divided between namespaces.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;

use crate::fairness::{FairQueue, SlotPool, tenant_of};

const MIRRORED_MAX: usize = 256;
const BUFFERED_BODIES_MAX: usize = 1024;
/// Applies to access logs that a namespace has switched on itself, and not to the administrator's setting.
const ACCESS_LINES_PER_SECOND_MAX: u32 = 500;

pub(super) struct SharedLimits {
    /// Mirrored requests in flight. Without a slot, a request is not mirrored.
    pub mirrors: SlotPool,
    /// Request bodies that are kept for a retry. Without a slot, a body is streamed.
    pub buffered_bodies: SlotPool,
    pub costly_routing: FairQueue,
    /// The current second, and each namespace's access log lines in it.
    access_lines: Mutex<(u64, BTreeMap<String, u32>)>,
}

impl Default for SharedLimits {
    fn default() -> Self {
        Self {
            mirrors: SlotPool::new(MIRRORED_MAX),
            buffered_bodies: SlotPool::new(BUFFERED_BODIES_MAX),
            costly_routing: FairQueue::default(),
            access_lines: Mutex::default(),
        }
    }
}

impl SharedLimits {
    /// Whether a request for the object `source` may be written to the access log.
    pub fn admit_access_line(&self, source: &str, now: Duration) -> bool {
        let mut lines = self.access_lines.lock();
        if lines.0 < now.as_secs() {
            *lines = (now.as_secs(), BTreeMap::new());
        }
        let n_lines = lines.1.entry(tenant_of(source).to_owned()).or_default();
        *n_lines += 1;
        if *n_lines == ACCESS_LINES_PER_SECOND_MAX + 1 {
            tracing::warn!(namespace = ?tenant_of(source), "dropping a namespace's access log for the rest of this second");
        }
        *n_lines <= ACCESS_LINES_PER_SECOND_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_namespace_has_its_own_access_log_rate() {
        let limits = SharedLimits::default();
        for (source, second, expected) in [
            ("ingress a/x", 0, 500),
            ("ingress a/y", 0, 0),
            ("ingress b/x", 0, 500),
            ("ingress a/y", 1, 500),
        ] {
            let admit = |_: &u32| limits.admit_access_line(source, Duration::from_secs(second));
            assert_eq!((0..600).filter(admit).count(), expected, "{source} at {second}");
        }
    }
}
