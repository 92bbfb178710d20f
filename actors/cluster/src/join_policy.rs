//! Decides whether a host may join, and in which role. `records.rs` stores the result, and `cli` issues the
//! certificate.
//!
//! Every rejection names the cause and what to do. The order of checks matters: a caller without a valid token learns
//! nothing about hosts.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use kactor_protocol::ids::ReplicaId;
use kactor_protocol::{HostId, Timestamp};
use serde::{Deserialize, Serialize};

use crate::host::{HostRecord, HostRole, Hosts, KeyHash, NO_PORT};
use crate::token::{TokenRecord, TokenRole};

/// With `any` tokens, hosts join as control hosts until there are this many.
pub const CONTROL_HOSTS_TARGET: usize = 3;
/// Maximum number of non-voting control hosts, because each learner stores all Secrets.
pub const LEARNERS_MAX: usize = 2;

/// A host that requests to join, with its key and token already parsed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JoiningHost {
    pub host: HostId,
    pub key_hash: KeyHash,
    /// The hash of the token secret that the host presented.
    pub secret_hash: KeyHash,
    pub address: SocketAddr,
    pub version: String,
    pub feature_level: u32,
    /// The reason that the host gave for being unable to run as a worker, if any.
    pub worker_unsupported: Option<String>,
}

impl JoiningHost {
    fn is_behind_nat(&self) -> bool {
        self.address.port() == NO_PORT
    }

    /// Whether other hosts could not tell this host and the one with `record` apart by their addresses.
    pub(crate) fn has_address_of(&self, record: &HostRecord) -> bool {
        record.address == self.address && !self.is_behind_nat()
    }
}

/// The cluster state that the decision on a join depends on.
#[derive(Debug, Clone, Copy)]
pub struct JoinState<'a> {
    pub token: Option<&'a TokenRecord>,
    pub hosts: &'a Hosts,
    pub voters: &'a BTreeSet<ReplicaId>,
    /// The cluster's current or upcoming feature level (like etcd's cluster version). A kactor that does not support it
    /// cannot apply the Raft log.
    pub feature_level: u32,
    pub next_replica: ReplicaId,
    pub cluster: &'a str,
}

/// A successful join: the host's record, and the token with this use recorded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JoinGrant {
    pub record: HostRecord,
    pub token: TokenRecord,
}

/// Why a host may not join. The serde renames keep the variant names that released versions use.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum JoinRejection {
    #[error(
        "the token is not known to this cluster; create one with `kactor token create` on a control host"
    )]
    UnknownToken,
    #[error(
        "the token expired at {at}; create a new one with `kactor token create` on a control host"
    )]
    ExpiredToken { at: Timestamp },
    #[error("the token was revoked; create a new one with `kactor token create` on a control host")]
    RevokedToken,
    #[error(
        "the token allows {uses_max} use(s) and was already used by {used_by}; create a new one with \
             `kactor token create` on a control host"
    )]
    UsedToken { uses_max: u32, used_by: String },
    #[error(
        "a {token} token cannot join a {wanted} host; create one with `kactor token create --role \
             {wanted}` on a control host"
    )]
    WrongRole { token: String, wanted: HostRole },
    #[error(
        "{host} is a worker, and a token does not change that; to make it a control host, run `kactor promote \
         {host}` on a control host. To join it again as a worker, use `kactor token create --role worker`"
    )]
    IsWorker { host: HostId },
    #[error(
        "the name {host} belongs to a host with a different key; if this machine replaces that host, as after a \
         snapshot restore, run `kactor leave --host {host}` on a control host and join again, which keeps the \
         volumes that wait for {host}. Otherwise choose another name with --node-name"
    )]
    NameTaken { host: HostId },
    #[error("{host} is leaving the cluster; join again when `kactor status` no longer lists it")]
    Leaving { host: HostId },
    #[error(
        "two control hosts are already waiting to become voters ({waiting}); join again once they are \
             voters, or remove one with `kactor leave --host NAME`"
    )]
    #[serde(rename = "LearnersWait")]
    TooManyLearners { waiting: String },
    #[error(
        "the address {address} is already used by host {host}; choose another with --listen or, if that host \
         is gone, run `kactor leave --host {host}` on a control host"
    )]
    AddressTaken { address: SocketAddr, host: HostId },
    #[error(
        "the cluster is at feature level {cluster}, but this kactor ({version}) only supports up to \
             {ours}; upgrade it"
    )]
    TooOld { cluster: u32, ours: u32, version: String },
    #[error(
        "another host with a different key joined as {host} but has not started yet, so the name is \
             reserved until {until}; choose another with --node-name, try again after that time, or remove \
             that host with `kactor leave --host {host}` on a control host"
    )]
    #[serde(rename = "NameKept")]
    NameReserved { host: HostId, until: Timestamp },
    #[error("{host} would join as a worker, but cannot run as a worker: {why}")]
    #[serde(rename = "NoWorker")]
    CannotBeWorker { host: HostId, why: String },
}

/// Decides on one join request.
pub fn decide_join(
    joining_host: &JoiningHost,
    state: JoinState<'_>,
    now: Timestamp,
) -> Result<JoinGrant, JoinRejection> {
    let matching_token = state.token.filter(|it| it.secret_hash == joining_host.secret_hash);
    let token = matching_token.ok_or(JoinRejection::UnknownToken)?;
    if token.revoked {
        return Err(JoinRejection::RevokedToken);
    }
    if now >= token.expires_at {
        return Err(JoinRejection::ExpiredToken { at: token.expires_at });
    }
    let existing = existing_record(joining_host, state.hosts, now)?;
    // The host that used the token may retry, because the response may have been lost.
    let is_retry = existing.is_some() && token.used_by.contains(&joining_host.host);
    let has_expired_reservation =
        |it: &HostId| state.hosts.get(it).is_some_and(|it| it.is_reservation_expired(now));
    let used_by: Vec<&HostId> =
        token.used_by.iter().filter(|it| !has_expired_reservation(it)).collect();
    if used_by.len() >= token.uses_max as usize && !is_retry {
        let used_by = join_names(used_by.into_iter());
        return Err(JoinRejection::UsedToken { uses_max: token.uses_max, used_by });
    }
    let has_same_address = |(host, it): &(&HostId, &HostRecord)| {
        let is_reserved = !it.is_former(state.cluster) && !it.is_reservation_expired(now);
        **host != joining_host.host && joining_host.has_address_of(it) && is_reserved
    };
    if let Some((host, it)) = state.hosts.iter().find(has_same_address) {
        return Err(JoinRejection::AddressTaken { address: it.address, host: host.clone() });
    }
    if joining_host.feature_level < state.feature_level {
        let (cluster, ours) = (state.feature_level, joining_host.feature_level);
        return Err(JoinRejection::TooOld { cluster, ours, version: joining_host.version.clone() });
    }
    let role = choose_role((joining_host, now), token.role, existing, state)?;
    let mut token = token.clone();
    if !is_retry {
        token.used_by.retain(|it| !has_expired_reservation(it));
        token.record_use(joining_host.host.clone());
    }
    let record = HostRecord {
        key_hash: joining_host.key_hash,
        role,
        // Always a new replica ID: the host may have lost its disk, and with it its votes.
        replica: (role == HostRole::Control).then_some(state.next_replica),
        cluster: state.cluster.to_owned(),
        address: joining_host.address,
        version: joining_host.version.clone(),
        feature_level: joining_host.feature_level,
        joined_at: now,
        started_at: now,
        leaving: false,
        is_pending: true,
        next_role: None,
    };
    Ok(JoinGrant { record, token })
}

/// Returns this host's existing record. A name is bound to a key once its host has started.
fn existing_record<'a>(
    joining_host: &JoiningHost,
    hosts: &'a Hosts,
    now: Timestamp,
) -> Result<Option<&'a HostRecord>, JoinRejection> {
    let host = || joining_host.host.clone();
    match hosts.get(&joining_host.host) {
        Some(it) if it.key_hash == joining_host.key_hash && it.leaving => {
            Err(JoinRejection::Leaving { host: host() })
        }
        Some(it) if it.key_hash != joining_host.key_hash => match it.reserved_until() {
            None => Err(JoinRejection::NameTaken { host: host() }),
            Some(until) if now < until => Err(JoinRejection::NameReserved { host: host(), until }),
            Some(_) => Ok(None),
        },
        existing => Ok(existing),
    }
}

fn choose_role(
    (joining_host, now): (&JoiningHost, Timestamp),
    token: TokenRole,
    existing: Option<&HostRecord>,
    state: JoinState<'_>,
) -> Result<HostRole, JoinRejection> {
    let others = || state.hosts.iter().filter(|(host, _)| **host != joining_host.host);
    let is_control = |it: &HostRecord| {
        it.is_control_of(state.cluster) && !it.leaving && !it.is_reservation_expired(now)
    };
    let n_control = others().filter(|(_, it)| is_control(it)).count();
    let role = match (token, existing.map(|it| it.role)) {
        (TokenRole::Worker, Some(HostRole::Control)) => {
            let wanted = HostRole::Control;
            return Err(JoinRejection::WrongRole { token: token.to_string(), wanted });
        }
        (TokenRole::Control, Some(HostRole::Worker)) => {
            return Err(JoinRejection::IsWorker { host: joining_host.host.clone() });
        }
        (TokenRole::Control, _) | (_, Some(HostRole::Control)) if joining_host.is_behind_nat() => {
            let wanted = HostRole::Worker;
            return Err(JoinRejection::WrongRole { token: token.to_string(), wanted });
        }
        (TokenRole::Any, _) if joining_host.is_behind_nat() => HostRole::Worker,
        (TokenRole::Worker, _) => HostRole::Worker,
        (TokenRole::Control, _) => HostRole::Control,
        (TokenRole::Any, Some(role)) => role,
        (TokenRole::Any, None) if n_control < CONTROL_HOSTS_TARGET => HostRole::Control,
        (TokenRole::Any, None) => HostRole::Worker,
    };
    let is_learner = |it: &HostRecord| {
        is_control(it) && it.replica.is_some_and(|id| !state.voters.contains(&id))
    };
    let learners: Vec<&HostId> =
        others().filter(|(_, it)| is_learner(it)).map(|(host, _)| host).collect();
    if role == HostRole::Control && learners.len() >= LEARNERS_MAX {
        return Err(JoinRejection::TooManyLearners { waiting: join_names(learners.into_iter()) });
    }
    if let (HostRole::Worker, Some(reason)) = (role, &joining_host.worker_unsupported) {
        return Err(JoinRejection::CannotBeWorker {
            host: joining_host.host.clone(),
            why: reason.clone(),
        });
    }
    Ok(role)
}

fn join_names<'a>(hosts: impl Iterator<Item = &'a HostId>) -> String {
    let names: Vec<&str> = hosts.map(HostId::as_str).collect();
    if names.is_empty() { "no host".to_owned() } else { names.join(", ") }
}

#[cfg(test)]
mod tests;
