//! Decides which process owns a host name: the first one, for as long as it responds.
//!
//! A process is identified by its boot ID, which changes at every start. A process that runs on a copy of a host's data
//! directory has the same name and key. Treating it as a restart of the host would disconnect the healthy original. So
//! a new boot ID is only admitted once the current process stops responding on its existing connections. Rejected boot
//! IDs are remembered; otherwise a duplicate could keep retrying until the original is slow once.
//!
//! The first process may well be the copy, and nothing here can tell. So both are reported, and a person chooses.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use kactor_protocol::HostId;
use parking_lot::{Mutex, MutexGuard};
use quinn::{Connection, Runtime};

use crate::connection::CLOSE_SUPERSEDED;
use crate::dial;

const SUPERSEDED_REASON: &[u8] = b"superseded by a new incarnation of the host";
/// How long a process may take to acknowledge a probe, in addition to a few round trips.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// Replaces `PROBE_TIMEOUT` if the new process has a different address. In that case the old process may just be
/// stalled, and replacing it would lock it out, so it gets more time.
const OTHER_ADDRESS_PROBE_TIMEOUT: Duration = Duration::from_secs(3);
const ROUND_TRIPS: u32 = 4;
/// Maximum number of connections tracked per process: one per message priority, plus their replacements.
const CONNECTIONS_MAX: usize = 4;
/// Maximum number of rejected boot IDs remembered per host.
const DUPLICATES_MAX: usize = 64;
/// A rejected process dials every few seconds, so it is gone after this long without an attempt.
const REPORT_DURATION: Duration = Duration::from_secs(15);

/// Two processes with one host's name and key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DuplicateHost {
    pub host: HostId,
    pub admitted: SocketAddr,
    pub rejected: SocketAddr,
}

struct RejectedProcess {
    boot_id: u64,
    address: SocketAddr,
    last_attempt: Instant,
}

struct HostProcess {
    boot_id: u64,
    /// Of its newest connection.
    address: SocketAddr,
    /// The process's connections, newest last.
    connections: VecDeque<Connection>,
    duplicates: VecDeque<RejectedProcess>,
}

#[derive(Default)]
pub(crate) struct HostNameOwners(Mutex<BTreeMap<HostId, HostProcess>>);

impl HostNameOwners {
    fn locked(&self) -> MutexGuard<'_, BTreeMap<HostId, HostProcess>> {
        self.0.lock()
    }

    /// Returns the hosts for which a second process keeps connecting.
    pub fn duplicates(&self, now: Instant) -> Vec<DuplicateHost> {
        let mut out = Vec::new();
        for (host, process) in self.locked().iter() {
            // A rejected process that has been restarted and admitted is no longer a second one.
            let others = process.duplicates.iter().filter(|it| it.address != process.address);
            let recent = others
                .filter(|it| now.saturating_duration_since(it.last_attempt) < REPORT_DURATION);
            let addresses = BTreeSet::from_iter(recent.map(|it| it.address));
            out.extend(addresses.into_iter().map(|rejected| DuplicateHost {
                host: host.clone(),
                admitted: process.address,
                rejected,
            }));
        }
        out
    }

    /// Completes when the process with this boot ID may use the connection.
    pub async fn admit(
        &self,
        host: &HostId,
        boot_id: u64,
        connection: &Connection,
        runtime: &Arc<dyn Runtime>,
    ) -> Result<(), DuplicateHostError> {
        let address = connection.remote_address();
        let attempt = || RejectedProcess { boot_id, address, last_attempt: runtime.now() };
        let existing = match self.locked().get_mut(host) {
            None => VecDeque::new(),
            Some(current) if current.boot_id == boot_id => {
                current.track(connection);
                return Ok(());
            }
            Some(current) if current.duplicates.iter().any(|it| it.boot_id == boot_id) => {
                return Err(current.reject(host, attempt()));
            }
            Some(current) => current.connections.clone(),
        };
        let responsive = existing.iter().map(|it| {
            let is_same_address = it.remote_address() == address;
            let timeout = if is_same_address { PROBE_TIMEOUT } else { OTHER_ADDRESS_PROBE_TIMEOUT };
            Box::pin(probe(it, timeout, runtime))
        });
        let responsive = futures::future::join_all(responsive).await.contains(&true);
        let mut processes = self.locked();
        let current = processes.entry(host.clone()).or_insert_with(|| HostProcess {
            boot_id,
            address,
            connections: VecDeque::new(),
            duplicates: VecDeque::new(),
        });
        if responsive && current.boot_id != boot_id {
            return Err(current.reject(host, attempt()));
        }
        if current.boot_id != boot_id {
            current.boot_id = boot_id;
            // Fail the requests that still wait on the old connections.
            current
                .connections
                .drain(..)
                .for_each(|it| it.close(CLOSE_SUPERSEDED, SUPERSEDED_REASON));
        }
        current.track(connection);
        Ok(())
    }
}

impl HostProcess {
    fn reject(&mut self, host: &HostId, process: RejectedProcess) -> DuplicateHostError {
        self.duplicates.retain(|it| it.boot_id != process.boot_id);
        if self.duplicates.len() == DUPLICATES_MAX {
            self.duplicates.pop_front();
        }
        self.duplicates.push_back(process);
        DuplicateHostError { host: host.clone(), admitted: self.address }
    }

    fn track(&mut self, connection: &Connection) {
        self.address = connection.remote_address();
        self.connections
            .retain(|it| it.close_reason().is_none() && it.stable_id() != connection.stable_id());
        if self.connections.len() == CONNECTIONS_MAX {
            self.connections.pop_front();
        }
        self.connections.push_back(connection.clone());
    }
}

/// The message is sent to the rejected process.
#[derive(Debug, thiserror::Error)]
#[error(
    "two machines claim to be host {host}, and the one at {admitted} was first. One is a copy of the other: stop kactor \
     on the one with the older data, and if that is the other one, restart kactor here"
)]
pub(crate) struct DuplicateHostError {
    host: HostId,
    admitted: SocketAddr,
}

/// Probes whether the peer still holds the connection, by waiting for it to acknowledge an empty stream.
async fn probe(connection: &Connection, timeout: Duration, runtime: &Arc<dyn Runtime>) -> bool {
    if connection.close_reason().is_some() {
        return false;
    }
    let acknowledged = async {
        let Ok(mut stream) = connection.open_uni().await else { return false };
        stream.finish().is_ok() && matches!(stream.stopped().await, Ok(None))
    };
    tokio::select! {
        biased;
        is_acknowledged = acknowledged => is_acknowledged,
        () = dial::sleep(runtime, timeout + connection.rtt() * ROUND_TRIPS) => false,
    }
}
