//! The problems that `kactor status` reports.
//!
//! Background work needs no code here: it returns its errors, and they become problems of the kind `Actor`.
//! To report anything else, add a [`ProblemKind`] and push it in kactor-control's `status.rs` (the cluster),
//! `control/diagnosis.rs` (a control host) or `worker/admin.rs` (a worker).
//!
//! The overall health status, the JSON fields `problems` (the list) and `wrong` (its
//! one-line summary), and the exit code of `--strict` are all derived from the list.

use kactor_protocol::Timestamp;
use serde::{Deserialize, Serialize};

/// Maximum number of problems listed per kind; the rest are counted.
const PROBLEMS_PER_KIND_MAX: usize = 5;
/// Maximum quoted length of a condition's message, in characters.
const CONDITION_MESSAGE_CHARS_MAX: usize = 1000;
/// Node conditions that indicate a problem when they are True. The last two are set by node-problem-detector.
const PROBLEM_CONDITIONS: [&str; 9] = [
    "DiskPressure",
    "MemoryPressure",
    "PIDPressure",
    "NetworkUnavailable",
    "HostNetworkProblem",
    "PodRuntimeProblem",
    "ProtectionDisabled",
    "KernelDeadlock",
    "ReadonlyFilesystem",
];

/// The `kind` field of an entry of `problems`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ProblemKind {
    /// Two Raft clusters run with the same cluster identity (private keys).
    SplitBrain,
    NoQuorum,
    /// A problem with this host's store or disk, or with a replica that the leader knows to be unhealthy.
    Store,
    /// A problem with the membership or the certificates of hosts.
    Hosts,
    /// Two machines have the name and key of one host.
    DuplicateHost,
    /// A host's clock is known to be wrong, or far from this host's.
    Clock,
    /// The control hosts differ in a setting that must be equal, or a backup setting is not in force.
    Settings,
    /// A file of `--manifests` cannot be applied, or an object cannot be pruned.
    Manifests,
    /// The admission webhooks or policies from files could not be reloaded.
    Admission,
    Starting,
    NodeUnreachable,
    NodeCondition,
    /// A host's Node has another address than the one from which the host reaches the cluster, or two share one.
    NodeAddress,
    /// A host has no test result for the path to another host's pods.
    PodPath,
    /// An object that this host ignores because handling it caused crashes.
    Quarantined,
    /// A scheduled snapshot failed or is overdue.
    Snapshot,
    /// A volume's backup failed or is overdue, or its restore is unfinished.
    VolumeBackup,
    /// A volume has diverged or waits for its newest copy, or a host has orphans or lacks a disk for volumes.
    Volume,
    /// A key rotation is unfinished, or the rotated keys cannot be read.
    Keys,
    /// The process that serves cluster DNS and Ingresses on this host is not running.
    Dataplane,
    /// The Ingress proxy or cluster DNS on this host crashed or hung recently, and runs again.
    DataplaneRestart,
    /// An ingress proxy may serve outdated rules, or cannot serve something that it should.
    Ingress,
    /// A file of the data directory is damaged or missing.
    DamagedFile,
    /// A stored object cannot be decrypted.
    UnreadableObject,
    /// An actor on any host keeps failing, keeps panicking or is stuck.
    Actor,
    /// A kind that only a newer kactor knows.
    #[serde(untagged)]
    Other(String),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Problem {
    pub kind: ProblemKind,
    /// What is wrong and, where known, what to do.
    pub message: String,
}

/// Problems in order of severity.
#[derive(Debug, Default)]
pub struct Problems(Vec<Problem>);

impl Problems {
    /// Adds the first few messages and counts the rest. An `Option` adds one message or none.
    pub fn push(&mut self, kind: ProblemKind, messages: impl IntoIterator<Item = String>) {
        let mut messages = messages.into_iter();
        let listed = messages.by_ref().take(PROBLEMS_PER_KIND_MAX);
        self.0.extend(listed.map(|message| Problem { kind: kind.clone(), message }));
        let n_more = messages.count();
        if n_more > 0 {
            self.0.push(Problem { kind, message: format!("{n_more} more of this kind") });
        }
    }

    pub fn contains(&self, kind: &ProblemKind) -> bool {
        self.0.iter().any(|it| it.kind == *kind)
    }

    pub fn mentions(&self, text: &str) -> bool {
        self.0.iter().any(|it| it.message.contains(text))
    }

    pub fn into_vec(self) -> Vec<Problem> {
        self.0
    }

    /// Returns all messages on one line, for the JSON field `wrong`.
    pub fn summary(&self) -> Option<String> {
        summarize(self.0.iter().map(|it| it.message.as_str()))
    }
}

/// Joins messages into one line; `None` if there are none.
pub fn summarize<'a>(messages: impl Iterator<Item = &'a str>) -> Option<String> {
    Some(messages.collect::<Vec<_>>().join(". Also: ")).filter(|it| !it.is_empty())
}

/// An entry of a Node's `status.conditions`.
#[derive(Debug, Clone, Copy)]
pub struct NodeCondition<'a> {
    pub kind: &'a str,
    pub status: &'a str,
    pub message: &'a str,
    pub since: Option<Timestamp>,
}

impl NodeCondition<'_> {
    /// Describes the condition if it indicates a problem.
    pub fn problem(&self, node: &str) -> Option<String> {
        let state = match (self.kind, self.status) {
            ("Ready", "True") => return None,
            ("Ready", _) => "is NotReady".to_owned(),
            (kind, "True") if PROBLEM_CONDITIONS.contains(&kind) => format!("has {kind}"),
            _ => return None,
        };
        let since = self.since.map(|it| format!(" since {}", it.rfc3339())).unwrap_or_default();
        let message: String = self.message.chars().take(CONDITION_MESSAGE_CHARS_MAX).collect();
        let colon = if message.is_empty() { "" } else { ": " };
        Some(format!("node {node} {state}{since}{colon}{message}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unhealthy_conditions_are_problems() {
        for (kind, status, expected) in [
            ("Ready", "True", None),
            ("Ready", "False", Some("is NotReady")),
            ("Ready", "Unknown", Some("is NotReady")),
            ("DiskPressure", "True", Some("has DiskPressure")),
            ("DiskPressure", "False", None),
            ("DiskPressure", "Unknown", None),
            ("HostNetworkProblem", "True", Some("has HostNetworkProblem")),
            ("PodRuntimeProblem", "True", Some("has PodRuntimeProblem")),
            ("ProtectionDisabled", "True", Some("has ProtectionDisabled")),
            ("EtcdIsVoter", "True", None),
        ] {
            let since = Some(Timestamp(0));
            let problem = NodeCondition { kind, status, message: "why", since }.problem("n1");
            let expected =
                expected.map(|it| format!("node n1 {it} since 1970-01-01T00:00:00Z: why"));
            assert_eq!(problem, expected, "{kind}={status}");
        }
    }

    #[test]
    fn list_is_bounded_per_kind() {
        let mut problems = Problems::default();
        problems.push(ProblemKind::Store, None);
        assert_eq!(problems.summary(), None);
        problems.push(ProblemKind::NodeCondition, (0..5000).map(|it| it.to_string()));
        problems.push(ProblemKind::Hosts, Some("last".to_owned()));
        let summary = problems.summary().unwrap();
        assert!(summary.ends_with("4. Also: 4995 more of this kind. Also: last"), "{summary}");
    }
}
