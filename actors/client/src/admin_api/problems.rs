//! The problems that `kactor status` reports.
//!
//! Background work needs no code here: it returns its errors, and they become problems of the kind `Actor`.
//! To report anything else, add a [`ProblemKind`] and register a source with the host's `ProblemRegistry`
//! (kactor-control's `status/registry.rs`).
//!
//! The overall health status, the JSON fields `problems` (the list) and `wrong` (its
//! one-line summary), and the exit code of `--strict` are all derived from the list.

use kactor_model::hosts::{PROBLEM_CONDITIONS, STARTING_REASON};
use kactor_protocol::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Maximum number of problems listed per kind; the rest are counted.
const PROBLEMS_PER_KIND_MAX: usize = 5;
/// Maximum quoted length of a condition's message, in characters.
const CONDITION_MESSAGE_CHARS_MAX: usize = 1000;

/// What a problem is about.
///
/// The most severe kind is declared first.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub enum ProblemKind {
    /// Two Raft clusters run with the same cluster identity (private keys).
    SplitBrain,
    /// Two machines have the name and key of one host.
    DuplicateHost,
    // Slow syncs, silent hosts and failed reads can all be its symptoms, so it comes before them, as in `kactor top`.
    /// A cgroup's limit stops kactor on a host most of the time.
    Starved,
    NoQuorum,
    /// A problem with this host's store or disk, or with a replica that the leader knows to be unhealthy.
    Store,
    /// A problem with the membership or the certificates of hosts.
    Hosts,
    /// The cluster had three voters, and now its API depends on one host.
    FaultTolerance,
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
    /// The process that serves cluster DNS and Ingresses on this host is not running.
    Dataplane,
    /// An ingress proxy may serve outdated rules, or cannot serve something that it should.
    Ingress,
    /// A key rotation is unfinished, or the rotated keys cannot be read.
    Keys,
    /// A stored object cannot be decrypted.
    UnreadableObject,
    /// A file of the data directory is damaged or missing.
    DamagedFile,
    /// A volume has diverged or waits for its newest copy, or a host has orphans or lacks a disk for volumes.
    Volume,
    /// A scheduled snapshot failed or is overdue.
    Snapshot,
    /// A volume's backup failed or is overdue, or its restore is unfinished.
    VolumeBackup,
    /// The Ingress proxy or cluster DNS on this host crashed or hung recently, and runs again.
    DataplaneRestart,
    /// An actor on any host keeps failing, keeps panicking or is stuck.
    Actor,
    /// A kind that only a newer kactor knows.
    #[serde(untagged)]
    Other(String),
}

/// Identifies what is wrong, for programs: a component, an actor or a condition, as `NAME` or `NAME@HOST`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
pub struct Cause(String);

impl Cause {
    /// A component that reports the errors of an actor takes that actor's name, so that they are listed once.
    pub fn new(name: &str) -> Self {
        Self(name.to_owned())
    }

    pub fn on_host(name: &str, host: &str) -> Self {
        Self(format!("{name}@{host}"))
    }

    /// For a kind that has a single cause. `NoQuorum` becomes `no-quorum`.
    fn of_kind(kind: &ProblemKind) -> Self {
        let mut name = String::new();
        for letter in format!("{kind:?}").chars() {
            if letter.is_ascii_uppercase() && !name.is_empty() {
                name.push('-');
            }
            name.push(letter.to_ascii_lowercase());
        }
        Self(name)
    }
}

/// A problem whose kind the caller knows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    pub cause: Cause,
    pub message: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Problem {
    pub kind: ProblemKind,
    /// Hosts of 0.3 and earlier send none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cause: Option<Cause>,
    /// What is wrong and, where known, what to do.
    pub message: String,
}

impl Problem {
    /// Whether two hosts report the same problem. Without a cause, only the kind can tell.
    pub fn is_same_as(&self, other: &Self) -> bool {
        let causes = self.cause.as_ref().zip(other.cause.as_ref());
        self.kind == other.kind && causes.is_none_or(|(own, other)| own == other)
    }
}

/// Problems in order of severity, and within a kind in the order in which they were added.
#[derive(Debug, Default)]
pub struct Problems(Vec<Problem>);

impl Problems {
    /// Adds the first few messages and counts the rest. An `Option` adds one message or none. The cause is named after
    /// the kind.
    pub fn push(&mut self, kind: ProblemKind, messages: impl IntoIterator<Item = String>) {
        let cause = Cause::of_kind(&kind);
        self.push_caused_by(kind, &cause, messages);
    }

    pub fn push_caused_by(
        &mut self,
        kind: ProblemKind,
        cause: &Cause,
        messages: impl IntoIterator<Item = String>,
    ) {
        let findings =
            messages.into_iter().map(|message| Finding { cause: cause.clone(), message });
        self.push_findings(kind, findings);
    }

    /// The entry that counts the unlisted findings has the cause of the first of them.
    pub fn push_findings(
        &mut self,
        kind: ProblemKind,
        findings: impl IntoIterator<Item = Finding>,
    ) {
        let mut findings = findings.into_iter();
        let mut listed: Vec<Finding> = findings.by_ref().take(PROBLEMS_PER_KIND_MAX).collect();
        if let Some(Finding { cause, .. }) = findings.next() {
            let message = format!("{} more of this kind", findings.count() + 1);
            listed.push(Finding { cause, message });
        }
        let end = self.0.partition_point(|it| it.kind <= kind);
        let to_problem = |it: Finding| Problem {
            kind: kind.clone(),
            cause: Some(it.cause),
            message: it.message,
        };
        self.0.splice(end..end, listed.into_iter().map(to_problem));
    }

    pub fn merge(&mut self, other: Self) {
        self.0.extend(other.0);
        self.0.sort_by(|a, b| a.kind.cmp(&b.kind));
    }

    pub fn contains(&self, kind: &ProblemKind) -> bool {
        self.0.iter().any(|it| it.kind == *kind)
    }

    pub fn has_cause(&self, cause: &Cause) -> bool {
        self.0.iter().any(|it| it.cause.as_ref() == Some(cause))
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
    pub reason: &'a str,
    pub message: &'a str,
    pub since: Option<Timestamp>,
}

impl NodeCondition<'_> {
    /// Describes the condition if it indicates a problem.
    pub fn problem(&self, node: &str) -> Option<Finding> {
        let state = match (self.kind, self.status) {
            ("Ready", "True") => return None,
            ("Ready", _) => "is NotReady".to_owned(),
            (kind, "True") if PROBLEM_CONDITIONS.contains(&kind) => format!("has {kind}"),
            _ => return None,
        };
        let since = self.since.map(|it| format!(" since {}", it.rfc3339())).unwrap_or_default();
        let message: String = self.message.chars().take(CONDITION_MESSAGE_CHARS_MAX).collect();
        let colon = if message.is_empty() { "" } else { ": " };
        let message = format!("node {node} {state}{since}{colon}{message}");
        let name = if self.reason == STARTING_REASON { STARTING_REASON } else { self.kind };
        Some(Finding { cause: Cause::on_host(name, node), message })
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
            let problem =
                NodeCondition { kind, status, reason: "", message: "why", since }.problem("n1");
            let expected =
                expected.map(|it| format!("node n1 {it} since 1970-01-01T00:00:00Z: why"));
            assert_eq!(problem.map(|it| it.message), expected, "{kind}={status}");
        }
    }

    #[test]
    fn list_is_bounded_per_kind_and_ordered_by_severity() {
        let mut problems = Problems::default();
        problems.push(ProblemKind::Store, None);
        assert_eq!(problems.summary(), None);
        problems.push(ProblemKind::NodeCondition, (0..5000).map(|it| it.to_string()));
        problems.push(ProblemKind::Actor, Some("last".to_owned()));
        problems.push(ProblemKind::NoQuorum, Some("first".to_owned()));
        problems.push(ProblemKind::NoQuorum, Some("second".to_owned()));
        let summary = problems.summary().unwrap();
        assert!(summary.starts_with("first. Also: second. Also: 0"), "{summary}");
        assert!(summary.ends_with("4. Also: 4995 more of this kind. Also: last"), "{summary}");
        let json = serde_json::to_string(&problems.into_vec()[0]).unwrap();
        assert_eq!(json, r#"{"kind":"NoQuorum","cause":"no-quorum","message":"first"}"#);
    }

    #[test]
    fn starvation_comes_before_its_symptoms() {
        for symptom in [ProblemKind::NoQuorum, ProblemKind::Store, ProblemKind::Hosts] {
            let mut problems = Problems::default();
            problems.push(symptom, Some("symptom".to_owned()));
            problems.push(ProblemKind::Starved, Some("cause".to_owned()));
            assert_eq!(problems.summary().unwrap(), "cause. Also: symptom");
        }
    }

    #[test]
    fn problems_are_compared_by_cause_unless_a_host_sends_none() {
        let problem = |kind, cause: Option<&str>, message: &str| Problem {
            kind,
            cause: cause.map(Cause::new),
            message: message.to_owned(),
        };
        let own = problem(ProblemKind::DamagedFile, Some("history"), "a");
        for (other, expected) in [
            (problem(ProblemKind::DamagedFile, Some("history"), "b"), true),
            (problem(ProblemKind::DamagedFile, Some("file-monitor"), "a"), false),
            (problem(ProblemKind::DamagedFile, None, "b"), true),
            (problem(ProblemKind::Store, None, "a"), false),
        ] {
            assert_eq!(own.is_same_as(&other), expected, "{other:?}");
        }
    }
}
