//! What a user or a node does to a cluster. An operation has no generated name or UID, so it fits both clusters.

use std::fmt;

use serde_json::Value;

use super::kinds::Kind;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Target {
    pub kind: Kind,
    pub name: String,
}

impl Target {
    pub fn new(kind: Kind, name: &str) -> Self {
        Self { kind, name: name.to_owned() }
    }

    /// A namespace has at most one workload of each kind. Its name is also the label `app` of its pods.
    pub fn workload(kind: Kind) -> Self {
        Self::new(kind, &kind.name().to_lowercase())
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Propagation {
    Background,
    Foreground,
    Orphan,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PodChange {
    LoseReadiness,
    Exit {
        code: u8,
    },
    Delete,
    ForceDelete,
    /// Changes the label that its workload selects.
    Relabel,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Operation {
    Create(Target, Value),
    /// A JSON merge patch.
    Patch(Target, Value),
    Delete(Target, Propagation),
    /// Appends an owner reference that is no controller.
    AddOwner {
        dependent: Target,
        owner: Target,
        blocks_deletion: bool,
    },
    /// Changes the `nth` live pod of `app`, counted around.
    ChangePod {
        app: String,
        nth: usize,
        change: PodChange,
    },
    /// Lets the stub node play at most this many rounds.
    PlayNode {
        rounds: usize,
    },
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} {}", self.kind, self.name)
    }
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Create(target, object) => write!(f, "create {target}: {object}"),
            Self::Patch(target, patch) => write!(f, "patch {target}: {patch}"),
            Self::Delete(target, propagation) => write!(f, "delete {target}: {propagation:?}"),
            Self::AddOwner { dependent, owner, blocks_deletion } => {
                write!(f, "let {owner} own {dependent}, blockOwnerDeletion={blocks_deletion}")
            }
            Self::ChangePod { app, nth, change } => write!(f, "pod {nth} of {app}: {change:?}"),
            Self::PlayNode { rounds } => write!(f, "the node plays up to {rounds} rounds"),
        }
    }
}
