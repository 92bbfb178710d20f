//! The ACME challenges (HTTP-01) that the proxy answers itself, ahead of all routes and their access rules.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

/// Under this name, every address answers every challenge, so that the leader can check a host. No CA validates it.
pub(crate) const SELF_CHECK_HOST: &str = "acme.kactor.invalid";

/// The challenges of one order.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct AcmeChallenges {
    pub namespace: String,
    /// The key authorization (`TOKEN.THUMBPRINT`) for each host.
    pub answers: BTreeMap<String, String>,
    /// The hosts that only a Gateway with its own address asks for. Such a Gateway may name any host, so the shared
    /// addresses must not vouch for it.
    pub private_hosts: BTreeSet<String>,
}

impl AcmeChallenges {
    /// `gateway` is `NAMESPACE/NAME` if the request came to a Gateway's own address.
    pub fn answer(&self, host: &str, token: &str, gateway: Option<&str>) -> Option<&str> {
        let has_token = |it: &&str| it.split_once('.').is_some_and(|it| it.0 == token);
        if host == SELF_CHECK_HOST {
            return self.answers.values().map(String::as_str).find(has_token);
        }
        let is_served = match gateway {
            Some(gateway) => gateway.split_once('/').is_some_and(|it| it.0 == self.namespace),
            None => !self.private_hosts.contains(host),
        };
        self.answers.get(host).map(String::as_str).filter(has_token).filter(|_| is_served)
    }
}
