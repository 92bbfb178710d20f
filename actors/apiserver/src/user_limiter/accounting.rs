//! Tracks each user's memory, watches and streams, and checks them against the per-user limits. It does no I/O.

use std::collections::BTreeMap;
use std::sync::Arc;

use kactor_api::Status;

const RETRY_AFTER_SECONDS: u32 = 1;
const WAITERS_MAX: usize = 1000;
const JOINS_MAX: usize = 64;

/// The limits for one user on one control host.
#[derive(Debug, Clone, Copy)]
pub struct UserLimits {
    /// Memory for request and response bodies in flight. All users together may hold twice as much.
    pub memory_bytes: usize,
    pub watches: usize,
    /// Logs, exec, attach, port-forward and proxied requests.
    pub streams: usize,
}

impl Default for UserLimits {
    fn default() -> Self {
        // A control host supports 1,024 streams to nodes, and webhooks need some of them.
        Self { memory_bytes: 128 << 20, watches: 5000, streams: 768 }
    }
}

/// The resources that are limited by count.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LimitedResource {
    Watch,
    Stream,
    /// A request that is waiting for memory.
    Waiter,
    /// A request from a host to join the cluster. These have no user, and are counted by client address.
    Join,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct UserUsage {
    n_bytes: usize,
    /// Indexed by `LimitedResource`.
    counts: [usize; 4],
}

pub(super) struct UsageAccounts {
    limits: UserLimits,
    total: UserUsage,
    /// Only users who hold something.
    by_user: BTreeMap<Arc<str>, UserUsage>,
}

impl UsageAccounts {
    pub fn new(limits: UserLimits) -> Self {
        Self { limits, total: UserUsage::default(), by_user: BTreeMap::new() }
    }

    pub fn total_bytes(&self) -> usize {
        self.total.n_bytes
    }

    fn usage(&self, user: &str) -> UserUsage {
        self.by_user.get(user).copied().unwrap_or_default()
    }

    /// Caps one response at three quarters of a user's memory, so that a list of any size can be served, one at a time.
    pub fn capped(&self, n_bytes: usize) -> usize {
        n_bytes.min(self.limits.memory_bytes / 4 * 3)
    }

    /// A user who holds no more than this counts as a light user.
    fn light_user_bytes_max(&self) -> usize {
        self.limits.memory_bytes / 16
    }

    /// Light users have a reserve beyond the shared limit, so that a few heavy users cannot block everyone.
    fn allows(&self, user_bytes: usize, total: usize) -> bool {
        let limit = self.limits.memory_bytes;
        let reserve = if user_bytes <= self.light_user_bytes_max() { limit / 2 } else { 0 };
        user_bytes <= limit && total <= 2 * limit + reserve
    }

    pub fn fits(&self, user: &str, n_more: usize) -> bool {
        self.allows(self.usage(user).n_bytes + n_more, self.total.n_bytes + n_more)
    }

    /// Whether the user's watches must pause. Watches may go a little beyond what can be reserved, so that a user's
    /// lists alone never stall the watches.
    pub fn is_exhausted(&self, user: &str) -> bool {
        let minus_headroom = |n_bytes: usize| n_bytes.saturating_sub(self.light_user_bytes_max());
        !self.allows(minus_headroom(self.usage(user).n_bytes), minus_headroom(self.total.n_bytes))
    }

    pub fn out_of_memory(&self, user: &str) -> Status {
        let (user_mib, total) = (self.usage(user).n_bytes >> 20, self.total.n_bytes >> 20);
        let limit = self.limits.memory_bytes >> 20;
        let message = format!(
            "too much data in flight: user {user:?} holds {user_mib} of {limit} MiB, and all users {total} of {} MiB; \
             read pending responses, or list in pages with ?limit=",
            2 * limit
        );
        Status::too_many_requests(message, RETRY_AFTER_SECONDS)
    }

    pub fn replace_bytes(&mut self, user: &Arc<str>, old: usize, new: usize) {
        self.update_usage(user, |it| it.n_bytes = it.n_bytes - old + new);
    }

    pub fn increment(&mut self, user: &Arc<str>, resource: LimitedResource) -> Result<(), Status> {
        let (description, limit, total_limit_factor) = match resource {
            LimitedResource::Watch => ("watches", self.limits.watches, 6),
            LimitedResource::Stream => {
                ("log, exec, port-forward and proxy streams", self.limits.streams, 6)
            }
            LimitedResource::Waiter => ("requests waiting for memory", WAITERS_MAX, 10),
            LimitedResource::Join => ("join requests", JOINS_MAX, 16),
        };
        let index = resource as usize;
        let message = if self.usage(user).counts[index] >= limit {
            format!(
                "too many {description}: {user:?} has reached the limit of {limit}; close some first"
            )
        } else if self.total.counts[index] >= limit * total_limit_factor {
            format!(
                "too many {description}: this server has reached its limit of {}",
                limit * total_limit_factor
            )
        } else {
            self.update_usage(user, |it| it.counts[index] += 1);
            return Ok(());
        };
        Err(Status::too_many_requests(message, RETRY_AFTER_SECONDS))
    }

    pub fn release(&mut self, user: &Arc<str>, n_bytes: usize, resource: Option<LimitedResource>) {
        self.update_usage(user, |it| {
            it.n_bytes -= n_bytes;
            if let Some(resource) = resource {
                it.counts[resource as usize] -= 1;
            }
        });
    }

    fn update_usage(&mut self, user: &Arc<str>, change: impl Fn(&mut UserUsage)) {
        change(&mut self.total);
        let user_usage = self.by_user.entry(Arc::clone(user)).or_default();
        change(user_usage);
        if *user_usage == UserUsage::default() {
            self.by_user.remove(user);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    fn accounts_with(held: &[(&str, usize)]) -> UsageAccounts {
        let mut accounts = UsageAccounts::new(UserLimits::default());
        for (user, n_mib) in held {
            accounts.replace_bytes(&Arc::from(*user), 0, n_mib * MIB);
        }
        accounts
    }

    #[test]
    fn heavy_users_hit_limits_while_light_users_continue() {
        for (held, n_mib, fits) in [
            (&[("me", 110)][..], 18, true),
            (&[("me", 110)], 19, false),
            (&[("a", 128)], 96, true),
            (&[("a", 128), ("b", 128)], 9, false),
            (&[("a", 128), ("b", 128)], 8, true),
            (&[("a", 128), ("b", 128), ("many", 64)], 1, false),
        ] {
            assert_eq!(accounts_with(held).fits("me", n_mib * MIB), fits, "{held:?} {n_mib}");
        }
        let idle = accounts_with(&[("me", 1)]);
        assert!(idle.fits("me", idle.capped(usize::MAX)), "a list of any size is served");
    }

    #[test]
    fn watches_stall_only_beyond_what_lists_can_reserve() {
        assert!(!accounts_with(&[("me", 128), ("a", 128)]).is_exhausted("me"));
        assert!(accounts_with(&[("me", 137)]).is_exhausted("me"));
        assert!(!accounts_with(&[("a", 137), ("b", 137)]).is_exhausted("me"));
    }

    #[test]
    fn limits_watches_per_user_and_in_total_and_forgets_idle_users() {
        let mut accounts = UsageAccounts::new(UserLimits { watches: 1, ..UserLimits::default() });
        let users: Vec<Arc<str>> = (0..6).map(|it| it.to_string().into()).collect();
        for user in &users {
            accounts.increment(user, LimitedResource::Watch).unwrap();
            assert!(
                accounts
                    .increment(user, LimitedResource::Watch)
                    .unwrap_err()
                    .message
                    .contains("limit of 1")
            );
        }
        let full = accounts.increment(&"late".into(), LimitedResource::Watch).unwrap_err();
        assert!(full.code == 429 && full.message.contains("limit of 6"), "{full:?}");
        users.iter().for_each(|it| accounts.release(it, 0, Some(LimitedResource::Watch)));
        assert!(accounts.by_user.is_empty() && accounts.total == UserUsage::default());
    }
}
