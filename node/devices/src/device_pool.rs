//! The devices that plugins currently advertise, and the choice of devices for a container. This module performs no
//! I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::error::DeviceShortageError;
use crate::health::HealthStatus;

/// The capacity of one resource.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DeviceCount {
    pub capacity: u64,
    /// Excludes unhealthy devices.
    pub allocatable: u64,
}

/// Keyed by resource name.
pub type DeviceCounts = BTreeMap<String, DeviceCount>;

/// The devices of one resource.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct DevicePool {
    /// Device IDs, each with whether it is healthy.
    devices: BTreeMap<String, bool>,
    /// When the plugin disconnected.
    disconnected_at: Option<Duration>,
}

impl DevicePool {
    /// Replaces the devices with the plugin's complete list.
    pub fn set_devices(&mut self, devices: BTreeMap<String, bool>) {
        *self = Self { devices, disconnected_at: None };
    }

    /// Marks all devices unhealthy. They count toward capacity for a grace period but cannot be allocated.
    pub fn mark_disconnected(&mut self, now: Duration) {
        self.devices.values_mut().for_each(|it| *it = false);
        self.disconnected_at = Some(now);
    }

    pub fn count(&self, now: Duration, grace_period: Duration) -> DeviceCount {
        if self.disconnected_at.is_some_and(|it| now.saturating_sub(it) >= grace_period) {
            return DeviceCount::default();
        }
        let count = |n: usize| u64::try_from(n).unwrap_or(u64::MAX);
        DeviceCount {
            capacity: count(self.devices.len()),
            allocatable: count(self.healthy().count()),
        }
    }

    /// A device's health is unknown while its plugin is disconnected or does not list it.
    pub fn health(&self, id: &str) -> HealthStatus {
        match self.devices.get(id).filter(|_| self.disconnected_at.is_none()) {
            Some(true) => HealthStatus::Healthy,
            Some(false) => HealthStatus::Unhealthy,
            None => HealthStatus::Unknown,
        }
    }

    pub fn healthy(&self) -> impl Iterator<Item = &String> {
        self.devices.iter().filter(|(_, is_healthy)| **is_healthy).map(|(id, _)| id)
    }

    /// Returns the candidates for a container that requests `count` devices. `in_use` are allocated already; `reusable`
    /// come from an init container of the same pod and are used first.
    pub fn candidates(
        &self,
        resource: &str,
        count: usize,
        in_use: &BTreeSet<String>,
        reusable: &BTreeSet<String>,
    ) -> Result<DeviceCandidates, DeviceShortageError> {
        let healthy: BTreeSet<&String> = self.healthy().collect();
        if healthy.is_empty() {
            return Err(DeviceShortageError::NoneHealthy { resource: resource.to_owned() });
        }
        let reused = reusable.iter().filter(|it| healthy.contains(it)).take(count);
        let reused: BTreeSet<String> = reused.cloned().collect();
        let free = healthy.into_iter().filter(|it| !in_use.contains(*it) && !reused.contains(*it));
        let free: BTreeSet<String> = free.cloned().collect();
        let needed = count - reused.len();
        if free.len() < needed {
            return Err(DeviceShortageError::TooFew {
                resource: resource.to_owned(),
                requested: needed,
                available: free.len(),
            });
        }
        Ok(DeviceCandidates { reused, free, count })
    }
}

/// Enough devices to satisfy a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct DeviceCandidates {
    /// Devices reused from init containers. They are always chosen.
    pub reused: BTreeSet<String>,
    pub free: BTreeSet<String>,
    pub count: usize,
}

impl DeviceCandidates {
    /// Chooses the devices, starting with those that the plugin prefers.
    pub fn choose(self, preferred: &[String]) -> BTreeSet<String> {
        let Self { reused: mut chosen, free, count } = self;
        let preferred = preferred.iter().filter(|it| free.contains(*it));
        for it in preferred.chain(&free) {
            if chosen.len() >= count {
                break;
            }
            chosen.insert(it.clone());
        }
        chosen
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id_set(ids: &str) -> BTreeSet<String> {
        ids.split_whitespace().map(str::to_owned).collect()
    }

    /// `a` is healthy, `!a` is unhealthy.
    fn pool(devices: &str) -> DevicePool {
        let mut pool = DevicePool::default();
        let devices = devices.split_whitespace();
        let devices =
            devices.map(|it| (it.trim_start_matches('!').to_owned(), !it.starts_with('!')));
        pool.set_devices(devices.collect());
        pool
    }

    #[test]
    fn disconnect_clears_allocatable_then_capacity() {
        let mut it = pool("a b !c");
        let count = |it: &DevicePool, seconds: u64| {
            let count = it.count(Duration::from_secs(seconds), Duration::from_secs(300));
            (count.capacity, count.allocatable)
        };
        assert_eq!(count(&it, 0), (3, 2));
        it.mark_disconnected(Duration::from_secs(10));
        assert_eq!((count(&it, 309), count(&it, 310)), ((3, 0), (0, 0)));
        it.set_devices([("a".to_owned(), true)].into());
        assert_eq!(count(&it, 999), (1, 1));
    }

    #[test]
    fn allocates_free_healthy_devices() {
        for (in_use, reusable, count, preferred, expected) in [
            ("", "", 2, "", Ok("a b")),
            ("", "", 2, "c x b", Ok("b c")),
            ("a", "", 2, "a", Ok("b c")),
            ("a", "a", 2, "c", Ok("a c")),
            ("a b", "a b", 1, "", Ok("a")),
            ("a b", "", 2, "", Err("Requested: 2, Available: 1")),
        ] {
            let candidates =
                pool("a b c !d").candidates("x.y/z", count, &id_set(in_use), &id_set(reusable));
            let preferred: Vec<String> = preferred.split_whitespace().map(str::to_owned).collect();
            match (
                candidates.map(|it| it.choose(&preferred)).map_err(|it| it.to_string()),
                expected,
            ) {
                (Ok(chosen), Ok(expected)) => {
                    assert_eq!(chosen, id_set(expected), "{in_use} {reusable}")
                }
                (Err(error), Err(expected)) => assert!(error.ends_with(expected), "{error}"),
                (actual, expected) => panic!("{actual:?} instead of {expected:?}"),
            }
        }
        let error =
            pool("!a").candidates("x.y/z", 1, &id_set(""), &id_set("")).unwrap_err().to_string();
        assert_eq!(error, "no healthy devices present; cannot allocate unhealthy devices x.y/z");
    }
}
