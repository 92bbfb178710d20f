//! The actors of a host that keep failing, and its clock and disk, as `kactor status` reports them.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::address::ActorName;
use crate::time::Timestamp;

/// Replaces the sender's previous report. Each host sends it to every control host while it has failing actors, and
/// once more when it has none. An older control host refuses it, which the sender ignores.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReportFailingActors {
    pub actors: Vec<FailingActor>,
}

/// Any host sends this to the actor `vitals` of a connected host, for `kactor status`. An older or overloaded host
/// refuses it, which the sender ignores.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetVitals {}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostVitals {
    pub clock: Timestamp,
    /// How long the journal's current write has waited for the disk. 0 on a worker.
    pub sync_wait_ms: u64,
}

/// An actor that keeps failing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailingActor {
    pub actor: ActorName,
    pub failure: Failure,
    pub since: Timestamp,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Failure {
    Errors {
        last: String,
    },
    Panics {
        last: String,
    },
    /// An activation has not finished.
    Stuck,
}

impl fmt::Display for FailingActor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (actor, since) = (&self.actor, self.since.rfc3339());
        match &self.failure {
            Failure::Errors { last } => {
                write!(f, "actor {actor} has been failing since {since}: {last}")
            }
            Failure::Panics { last } => {
                write!(f, "actor {actor} has been panicking since {since}: {last}")
            }
            Failure::Stuck => write!(f, "actor {actor} has been stuck since {since}"),
        }
    }
}
