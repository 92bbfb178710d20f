//! The syntax of a scenario's user actions ("changes" in the manual) and expectations. Faults are in
//! `faults/syntax.rs`.
//!
//! User actions: `at 2m scale deployment/web to 5`, `restart daemonset/log`, `delete pod/a`, `drain w1`, `write 2500
//! objects of 8kB`. Expectations: `deployment/web is Available within 5m`, `never fewer than 2 ready of
//! deployment/web`, `pod/large stays Pending`.

use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use kactor_json::Value;
use kactor_objects::meta;
use kactor_protocol::store::Key;

use super::ScenarioFileReader;
use super::kinds::ScenarioKinds;
use super::manifests::{self, Manifest};
use crate::duration_range::{DisplayDuration, parse_duration};
use crate::faults::{Fault, TimedFault, TimedWords};

/// A user action on the cluster's objects.
#[derive(Debug, Clone, PartialEq)]
pub enum UserAction {
    /// `apply FILE`, with the file's objects.
    Apply(PathBuf, Vec<Manifest>),
    Delete(ObjectTarget),
    Scale(ObjectTarget, u32),
    /// Replaces every pod according to the update strategy.
    Restart(ObjectTarget),
    /// Like `kubectl drain`: cordons the worker and evicts its pods.
    Drain(String),
    /// Adds a control host or a worker, as the first letter of its name says.
    Join(String),
    /// Like `kactor leave`.
    Remove(String),
    /// Like `kactor promote`.
    Promote(String),
    /// Like `kactor demote`.
    Demote(String),
    /// Restarts a host with a version that supports the next feature level.
    Upgrade(String),
    /// Creates `n_objects` ConfigMaps of `n_bytes` each, in sequence, to grow the store's log.
    Write {
        n_objects: u32,
        n_bytes: u32,
    },
}

/// A user action and its time, relative to when the manifests were applied.
#[derive(Debug, Clone, PartialEq)]
pub struct TimedAction {
    pub at: Duration,
    /// The period with which it is repeated, for as long as the scenario lasts.
    pub every: Option<Duration>,
    pub action: UserAction,
}

/// One line of a scenario's `faults` list.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum ScenarioStep {
    Fault(TimedFault),
    Action(TimedAction),
}

/// An object reference: `deployment/web` or `deployment/NAMESPACE/web`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ObjectTarget {
    /// A singular, plural or short name, as in kubectl.
    pub kind: String,
    pub namespace: String,
    pub name: String,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Expectation {
    /// The condition is True for the current generation, within the time limit and at the end.
    Condition { target: ObjectTarget, condition: String, within: Duration },
    /// The object is deleted within the time limit.
    Deleted { target: ObjectTarget, within: Duration },
    /// Once the object has `n` ready pods, it never has fewer.
    MinReady { n: u64, target: ObjectTarget },
    /// The pod, or at least one pod that the object owns, is Pending at the end.
    StaysPending(ObjectTarget),
    /// The pod, or the pods that the object owns, do not fail the run if they are Pending at the end.
    MayStayPending(ObjectTarget),
}

const ACTION_USAGE: &str = "a change is one of: apply FILE | delete KIND/NAME | scale KIND/NAME to N | restart KIND/NAME | drain HOST | join HOST | remove HOST | promote HOST | demote HOST | upgrade HOST | write N objects of SIZE, with `at TIME` before it";
const EXPECTATION_USAGE: &str = "an expectation is one of: KIND/NAME is CONDITION within TIME | KIND/NAME is gone within TIME | never fewer than N ready of KIND/NAME | KIND/NAME stays Pending | KIND/NAME may stay Pending";

impl ScenarioStep {
    /// Parses a step and reads the files that it names.
    ///
    /// # Errors
    /// Names the invalid word, or lists the valid forms.
    pub fn parse(text: &str, read: ScenarioFileReader<'_>) -> Result<Self, String> {
        let timed = TimedWords::parse(text)?;
        let action_verbs = [
            "apply", "delete", "scale", "restart", "drain", "join", "remove", "promote", "demote",
            "upgrade", "write",
        ];
        if timed.words.first().is_none_or(|it| !action_verbs.contains(it)) {
            let fault = Fault::parse(&timed.words).map_err(|it| format!("{it}; {ACTION_USAGE}"))?;
            return timed.with_fault(fault).map(Self::Fault);
        }
        let TimedWords { at, duration, every, words } = timed;
        if duration.is_some() {
            return Err(
                "a change to the cluster's objects has no duration; remove `for`".to_owned()
            );
        }
        let action = UserAction::parse(&words, read)?;
        if every.is_some() && matches!(action, UserAction::Join(_) | UserAction::Remove(_)) {
            return Err("a host joins or leaves only once; remove `every`".to_owned());
        }
        Ok(Self::Action(TimedAction { at, every, action }))
    }
}

/// Maximum payload size, leaving space for the rest of the object.
const SIZE_MAX: u32 = 1_000_000;
/// Size units from largest to smallest. A size is printed in the first one that divides it.
const SIZE_UNITS: [(&str, u32); 3] = [("MB", 1_000_000), ("kB", 1_000), ("B", 1)];

/// Parses a size such as `8kB`.
fn parse_size(text: &str) -> Result<u32, String> {
    let digits_end = text.find(|it: char| !it.is_ascii_digit()).unwrap_or(text.len());
    let (number, unit) = text.split_at(digits_end);
    let unit = SIZE_UNITS.iter().find(|it| it.0 == unit);
    let size = unit.zip(number.parse::<u32>().ok());
    let size = size
        .ok_or_else(|| format!("invalid size {text:?}; expected a value like 800B, 8kB or 1MB"))?;
    let (unit, number) = (size.0.1, size.1);
    number
        .checked_mul(unit)
        .filter(|it| *it <= SIZE_MAX)
        .ok_or_else(|| format!("{text} is too large; an object in a scenario has at most 1MB"))
}

impl UserAction {
    fn parse(words: &[&str], read: ScenarioFileReader<'_>) -> Result<Self, String> {
        Ok(match *words {
            ["apply", file] => {
                let path = Path::new(file);
                Self::Apply(path.to_owned(), manifests::parse_file(file, &read(path)?)?)
            }
            ["delete", target] => Self::Delete(ObjectTarget::parse(target)?),
            ["scale", target, "to", n] => {
                let n = n.parse().map_err(|_| format!("invalid number of replicas {n:?}"))?;
                Self::Scale(ObjectTarget::parse(target)?, n)
            }
            ["restart", target] => Self::Restart(ObjectTarget::parse(target)?),
            ["drain", worker] => Self::Drain(worker.to_owned()),
            ["join", host] => Self::Join(host.to_owned()),
            ["remove", host] => Self::Remove(host.to_owned()),
            ["promote", host] => Self::Promote(host.to_owned()),
            ["demote", host] => Self::Demote(host.to_owned()),
            ["upgrade", host] => Self::Upgrade(host.to_owned()),
            ["write", n, "objects", "of", size] => {
                let n_objects =
                    n.parse().map_err(|_| format!("invalid number of objects {n:?}"))?;
                Self::Write { n_objects, n_bytes: parse_size(size)? }
            }
            _ => return Err(ACTION_USAGE.to_owned()),
        })
    }

    /// Checks that the target's kind exists and supports the action.
    pub(super) fn check_kind(&self, kinds: &ScenarioKinds) -> Result<(), String> {
        match self {
            Self::Delete(target) | Self::Scale(target, _) => kinds.by_name(&target.kind).map(drop),
            Self::Restart(target) => match kinds.by_name(&target.kind)?.resource() {
                "deployments" | "statefulsets" | "daemonsets" => Ok(()),
                other => Err(format!(
                    "{other} cannot be restarted; only Deployments, StatefulSets and DaemonSets can"
                )),
            },
            Self::Apply(..)
            | Self::Drain(_)
            | Self::Join(_)
            | Self::Remove(_)
            | Self::Promote(_)
            | Self::Demote(_)
            | Self::Upgrade(_)
            | Self::Write { .. } => Ok(()),
        }
    }
}

impl ObjectTarget {
    pub(super) fn of(object: &Value) -> Self {
        let namespace = Some(meta::namespace(object)).filter(|it| !it.is_empty());
        Self {
            kind: meta::kind(object).to_lowercase(),
            namespace: namespace.unwrap_or("default").to_owned(),
            name: meta::name(object).to_owned(),
        }
    }

    pub(super) fn key(&self, kinds: &ScenarioKinds) -> Option<Key> {
        kinds.key(&self.kind, &self.namespace, &self.name)
    }

    fn parse(text: &str) -> Result<Self, String> {
        let words: Vec<&str> = text.split('/').collect();
        let (kind, namespace, name) = match *words {
            [kind, name] => (kind, "default", name),
            [kind, namespace, name] => (kind, namespace, name),
            _ => {
                return Err(format!(
                    "invalid object {text:?}; expected KIND/NAME or KIND/NAMESPACE/NAME"
                ));
            }
        };
        Ok(Self { kind: kind.to_owned(), namespace: namespace.to_owned(), name: name.to_owned() })
    }
}

impl Expectation {
    /// Parses an expectation.
    ///
    /// # Errors
    /// Names the invalid word, or lists the valid forms.
    pub fn parse(text: &str) -> Result<Self, String> {
        let words: Vec<&str> = text.split_whitespace().collect();
        Ok(match *words {
            [target, "is", "gone", "within", within] => Self::Deleted {
                target: ObjectTarget::parse(target)?,
                within: parse_duration(within)?,
            },
            [target, "is", condition, "within", within] => Self::Condition {
                target: ObjectTarget::parse(target)?,
                condition: condition.to_owned(),
                within: parse_duration(within)?,
            },
            ["never", "fewer", "than", n, "ready", "of", target] => {
                let n = n.parse().map_err(|_| format!("invalid number {n:?}"))?;
                Self::MinReady { n, target: ObjectTarget::parse(target)? }
            }
            [target, "stays", "Pending"] => Self::StaysPending(ObjectTarget::parse(target)?),
            [target, "may", "stay", "Pending"] => {
                Self::MayStayPending(ObjectTarget::parse(target)?)
            }
            _ => return Err(EXPECTATION_USAGE.to_owned()),
        })
    }

    pub fn within(&self) -> Duration {
        match self {
            Self::Condition { within, .. } | Self::Deleted { within, .. } => *within,
            Self::MinReady { .. } | Self::StaysPending(_) | Self::MayStayPending(_) => {
                Duration::ZERO
            }
        }
    }

    pub fn target(&self) -> &ObjectTarget {
        match self {
            Self::Condition { target, .. }
            | Self::Deleted { target, .. }
            | Self::MinReady { target, .. }
            | Self::StaysPending(target)
            | Self::MayStayPending(target) => target,
        }
    }
}

impl fmt::Display for ObjectTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.namespace.as_str() {
            "default" => write!(f, "{}/{}", self.kind, self.name),
            namespace => write!(f, "{}/{namespace}/{}", self.kind, self.name),
        }
    }
}

impl fmt::Display for UserAction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Apply(path, _) => write!(f, "apply {}", path.display()),
            Self::Delete(target) => write!(f, "delete {target}"),
            Self::Scale(target, n) => write!(f, "scale {target} to {n}"),
            Self::Restart(target) => write!(f, "restart {target}"),
            Self::Drain(worker) => write!(f, "drain {worker}"),
            Self::Join(host) => write!(f, "join {host}"),
            Self::Remove(host) => write!(f, "remove {host}"),
            Self::Promote(host) => write!(f, "promote {host}"),
            Self::Demote(host) => write!(f, "demote {host}"),
            Self::Upgrade(host) => write!(f, "upgrade {host}"),
            Self::Write { n_objects, n_bytes } => {
                let fits = |it: &&(&str, u32)| n_bytes.is_multiple_of(it.1);
                let (unit, size) =
                    SIZE_UNITS.iter().find(fits).expect("every size is a multiple of one byte");
                write!(f, "write {n_objects} objects of {}{unit}", n_bytes / size)
            }
        }
    }
}

impl fmt::Display for TimedAction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "at {} {}", DisplayDuration(self.at), self.action)?;
        self.every.map_or(Ok(()), |it| write!(f, " every {}", DisplayDuration(it)))
    }
}

impl fmt::Display for Expectation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Condition { target, condition, within } => {
                write!(f, "{target} is {condition} within {}", DisplayDuration(*within))
            }
            Self::Deleted { target, within } => {
                write!(f, "{target} is gone within {}", DisplayDuration(*within))
            }
            Self::MinReady { n, target } => write!(f, "never fewer than {n} ready of {target}"),
            Self::StaysPending(target) => write!(f, "{target} stays Pending"),
            Self::MayStayPending(target) => write!(f, "{target} may stay Pending"),
        }
    }
}
