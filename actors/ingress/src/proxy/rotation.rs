//! Chooses among a backend's endpoints in turn, and avoids those to which a connection has just failed.
//!
//! Only a failure to connect counts, because a client can provoke any other. While there is none, a choice takes no
//! lock and reads no clock, and a success is never recorded.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

use super::balancer::RoundRobinCounter;

/// Maximum number of endpoints to which one request or connection tries to connect.
const ENDPOINTS_TRIED_MAX: usize = 3;
/// As nginx's `fail_timeout`.
const AVOID_TIME: Duration = Duration::from_secs(10);
/// How long the others stay away while one request tries the endpoint again. Longer than the default connect timeout.
const TRIAL_TIME: Duration = Duration::from_secs(4);

/// The state of one backend of one route, so that no tenant's settings affect the choices of another.
pub(super) struct RotationState {
    pub counter: RoundRobinCounter,
    has_failures: AtomicBool,
    failures: Mutex<BTreeMap<SocketAddr, Avoidance>>,
}

struct Avoidance {
    until: Duration,
    is_on_trial: bool,
}

impl RotationState {
    pub fn starting_at(sequence: u64) -> Self {
        Self {
            counter: RoundRobinCounter::starting_at(sequence),
            has_failures: AtomicBool::new(false),
            failures: Mutex::default(),
        }
    }

    /// Returns `None` if there are no endpoints.
    pub fn over<'a>(&'a self, endpoints: &'a [SocketAddr]) -> Option<EndpointRotation<'a>> {
        (!endpoints.is_empty()).then_some(EndpointRotation { endpoints, state: self })
    }
}

#[derive(Clone, Copy)]
pub(crate) struct EndpointRotation<'a> {
    pub endpoints: &'a [SocketAddr],
    state: &'a RotationState,
}

impl EndpointRotation<'_> {
    pub fn attempts_max(self) -> usize {
        self.endpoints.len().min(ENDPOINTS_TRIED_MAX)
    }

    /// Returns the index of the endpoint to try first. If all have failed, none is avoided.
    pub fn first(self, pinned: Option<usize>, now: impl FnOnce() -> Duration) -> usize {
        if self.endpoints.len() == 1 {
            return 0;
        }
        if self.state.has_failures.load(Ordering::Relaxed)
            && let Some(index) = self.first_usable(pinned, now())
        {
            return index;
        }
        pinned.unwrap_or_else(|| self.take_turn())
    }

    /// Returns the index to try after `index`: the next one that has not failed, or else the one that is due first.
    pub fn after(self, index: usize) -> usize {
        let (failures, len) = (self.state.failures.lock(), self.endpoints.len());
        let others = (1..len).map(|step| (index + step) % len);
        others
            .min_by_key(|it| failures.get(&self.endpoints[*it]).map(|it| it.until))
            .unwrap_or(index)
    }

    pub fn record_failure(self, endpoint: SocketAddr, now: Duration) {
        let mut failures = self.state.failures.lock();
        failures.insert(endpoint, Avoidance { until: now + AVOID_TIME, is_on_trial: false });
        // The addresses of an auth server change with its DNS records.
        if failures.len() > self.endpoints.len() {
            failures.retain(|it, _| self.endpoints.contains(it));
        }
        self.state.has_failures.store(true, Ordering::Relaxed);
    }

    fn take_turn(self) -> usize {
        (self.state.counter.next() % self.endpoints.len() as u64) as usize
    }

    #[cold]
    fn first_usable(self, pinned: Option<usize>, now: Duration) -> Option<usize> {
        let (mut failures, len) = (self.state.failures.lock(), self.endpoints.len());
        for step in 0..len {
            // A new turn spreads the failed endpoint's share evenly. A pinned client always gets the same substitute.
            let index = pinned.map_or_else(|| self.take_turn(), |it| (it + step) % len);
            match failures.get_mut(&self.endpoints[index]) {
                None => {}
                Some(it) if now < it.until => continue,
                Some(it) if !it.is_on_trial => {
                    *it = Avoidance { until: now + TRIAL_TIME, is_on_trial: true };
                }
                Some(_) => {
                    failures.remove(&self.endpoints[index]);
                    self.state.has_failures.store(!failures.is_empty(), Ordering::Relaxed);
                }
            }
            return Some(index);
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn endpoints() -> [SocketAddr; 3] {
        [1, 2, 3].map(|it| SocketAddr::from(([192, 0, 2, it], 80)))
    }

    fn shares(rotation: EndpointRotation<'_>, seconds: u64) -> [usize; 3] {
        let mut shares = [0; 3];
        for _ in 0..12 {
            shares[rotation.first(None, || Duration::from_secs(seconds))] += 1;
        }
        shares
    }

    #[test]
    fn failed_endpoint_is_avoided_then_tried_once_then_used_again() {
        let (state, endpoints) = (RotationState::starting_at(0), endpoints());
        let rotation = state.over(&endpoints).unwrap();
        rotation.record_failure(endpoints[1], Duration::ZERO);
        assert_eq!(shares(rotation, 9), [6, 0, 6]);
        assert_eq!((rotation.first(Some(1), || Duration::ZERO), rotation.after(0)), (2, 2));
        assert_eq!(shares(rotation, 10)[1], 1);
        rotation.record_failure(endpoints[1], Duration::from_secs(13));
        assert_eq!([22, 23, 26, 27].map(|it| shares(rotation, it)[1]), [0, 1, 0, 4]);
        assert_eq!(rotation.first(Some(1), || panic!("the fast path reads the clock")), 1);
    }

    #[test]
    fn none_is_avoided_if_all_have_failed() {
        let (state, endpoints) = (RotationState::starting_at(0), endpoints());
        let rotation = state.over(&endpoints).unwrap();
        for (endpoint, seconds) in endpoints.into_iter().zip([3, 2, 1]) {
            rotation.record_failure(endpoint, Duration::from_secs(seconds));
        }
        assert_eq!((shares(rotation, 4), rotation.after(0)), ([4, 4, 4], 2));
    }
}
