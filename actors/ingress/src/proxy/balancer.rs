//! Chooses a backend and an endpoint for a request: by canary rules, session affinity, weight and round robin.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use http::{HeaderMap, HeaderValue};
use ring::digest::{SHA256, digest};

use super::headers::cookie;
use super::rotation::RotationState;
use crate::route_table::{Backend, Canary, CookieAffinity, Route, choose_by_weight, spread};
use crate::tls::BackendConnector;

/// The round-robin counter of one route or backend. With a shared counter, one route's traffic would skew another
/// route's balancing.
pub(super) struct RoundRobinCounter(AtomicU64);

impl RoundRobinCounter {
    pub fn starting_at(sequence: u64) -> Self {
        Self(AtomicU64::new(sequence))
    }

    pub fn next(&self) -> u64 {
        self.0.fetch_add(1, Ordering::Relaxed)
    }
}

/// The proxy's runtime state for a `Backend`.
pub(super) struct BackendState {
    pub rotation: RotationState,
    pub tls: Option<Arc<BackendConnector>>,
    /// The affinity cookie's value for each endpoint, if the route has affinity.
    pub cookie_values: Vec<String>,
}

/// Returns an endpoint's affinity cookie value. It is the same on every host, so affinity works whichever host the
/// client connects to.
pub(super) fn cookie_value(source: &str, endpoint: SocketAddr) -> String {
    let hash = digest(&SHA256, format!("{source} {endpoint}").as_bytes());
    hex::encode(&hash.as_ref()[..12])
}

#[derive(Clone, Copy)]
pub(super) struct Destination<'a> {
    pub backend: &'a Backend,
    pub state: &'a BackendState,
    /// The index of the endpoint that the client's affinity cookie names.
    pub pinned: Option<usize>,
}

impl<'a> Destination<'a> {
    pub fn new(backend: &'a Backend, state: &'a BackendState) -> Self {
        Self { backend, state, pinned: None }
    }

    /// Returns the `Set-Cookie` header, unless the client is already pinned to this endpoint.
    pub fn affinity_cookie(
        &self,
        affinity: &CookieAffinity,
        endpoint: usize,
        is_https: bool,
    ) -> Option<HeaderValue> {
        let value =
            self.state.cookie_values.get(endpoint).filter(|_| self.pinned != Some(endpoint))?;
        let secure = if is_https || affinity.is_always_secure { "; Secure" } else { "" };
        HeaderValue::try_from(format!("{}={value}{}{secure}", affinity.name, affinity.attributes))
            .ok()
    }
}

/// The state of a route's backends.
pub(super) struct Balancer {
    pub counter: RoundRobinCounter,
    pub backends: Vec<BackendState>,
    pub canary: Option<BackendState>,
}

impl Balancer {
    /// Returns `None` if the route has no backend with a weight.
    pub fn choose<'a>(&'a self, route: &'a Route, headers: &HeaderMap) -> Option<Destination<'a>> {
        let pin = route.policies.affinity.as_ref().and_then(|it| cookie(headers, &it.name));
        let destination = |backend, state: &'a BackendState| {
            let pinned =
                pin.and_then(|pin| state.cookie_values.iter().position(|it| it.as_bytes() == pin));
            Destination { backend, state, pinned }
        };
        // The counter is shared between threads. To avoid contention, skip it if there is only one backend.
        let has_choice = route.backends.len() > 1 || self.canary.is_some();
        let sequence = if has_choice { self.counter.next() } else { 0 };
        let index = choose_by_weight(&route.backends, sequence)?;
        let primary = destination(&route.backends[index], &self.backends[index]);
        let canary = route.policies.canary.as_ref().zip(self.canary.as_ref());
        let Some((canary, state)) = canary.filter(|it| !it.0.backend.endpoints.is_empty()) else {
            return Some(primary);
        };
        let alternative = destination(&canary.backend, state);
        // A weight of 0% or 100% moves pinned clients too, so that a rollout can be aborted or completed.
        let is_canary =
            requested_canary(canary, headers).unwrap_or_else(|| match canary.backend.weight {
                0 => false,
                weight if weight >= canary.weight_total => true,
                _ if primary.pinned.is_some() => false,
                weight => {
                    alternative.pinned.is_some()
                        || spread(sequence, canary.weight_total.into()) < weight.into()
                }
            });
        Some(if is_canary { alternative } else { primary })
    }
}

/// Returns whether the request opts in to the canary or out of it, or `None` if it does neither.
fn requested_canary(canary: &Canary, headers: &HeaderMap) -> Option<bool> {
    let parse = |value: &[u8]| match value {
        b"always" => Some(true),
        b"never" => Some(false),
        _ => None,
    };
    let header = canary.header.as_ref().and_then(|it| headers.get(it));
    let by_header = header.and_then(|header| match &canary.header_value {
        Some(expected) => expected.matches_if_light(header.as_bytes()).then_some(true),
        None => parse(header.as_bytes()),
    });
    by_header.or_else(|| parse(cookie(headers, canary.cookie.as_ref()?)?))
}
