//! Locks that serialize writes to a namespace's ResourceQuotas.
//!
//! Concurrent writes to a quota are planned against the same revision, so all but one would conflict and retry. To
//! avoid that, the writers on one host take a lock. Conflicts between hosts are retried as usual.

use futures::lock::Mutex;
use kactor_protocol::store::Write;

/// The key prefix of ResourceQuotas.
pub(crate) const QUOTAS_PREFIX: &str = "//resourcequotas/";
/// Namespaces are hashed onto this many locks. A collision only causes a short wait.
const N_LOCKS: usize = 64;

pub(crate) struct QuotaLocks {
    locks: Vec<Mutex<()>>,
}

impl QuotaLocks {
    pub fn new() -> Self {
        Self { locks: (0..N_LOCKS).map(|_| Mutex::new(())).collect() }
    }

    /// Returns the lock that a transaction needs, if it writes a quota.
    pub fn lock_for(&self, writes: &[Write]) -> Option<&Mutex<()>> {
        let mut keys = writes.iter().map(Write::key);
        let quota = keys.find(|it| it.as_str().starts_with(QUOTAS_PREFIX))?;
        let add = |sum: usize, it: u8| sum.wrapping_mul(31).wrapping_add(usize::from(it));
        let hash = quota.namespace().bytes().fold(0, add);
        self.locks.get(hash % N_LOCKS)
    }
}
