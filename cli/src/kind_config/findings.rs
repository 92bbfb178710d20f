//! What the translation of kind's file collects: flags of `kactor up`, warnings and refusals.

use std::collections::BTreeMap;
use std::fmt::Display;

use anyhow::ensure;
use clap::Command;
use clap::error::ErrorKind;

use crate::command_line;
use crate::envtest::switches;

/// Gates that Kubernetes has removed because they are always on, and that files for older versions still set.
const GRADUATED_GATES: [&str; 6] = [
    "EphemeralContainers",
    "LocalStorageCapacityIsolation",
    "PodSecurity",
    "SidecarContainers",
    "StatefulSetMinReadySeconds",
    "ValidatingAdmissionPolicy",
];

/// The value of each flag, by its name without dashes.
#[derive(Debug, Clone, Default)]
pub struct UpFlags(BTreeMap<&'static str, String>);

impl UpFlags {
    /// An empty value removes the flag.
    pub fn set(&mut self, name: &'static str, value: &str) {
        match value {
            "" => self.0.remove(name),
            _ => self.0.insert(name, value.to_owned()),
        };
    }

    /// For a flag that takes a list with commas.
    pub fn append(&mut self, name: &'static str, value: &str) {
        let list = self.0.get(name).map_or(value.to_owned(), |it| format!("{it},{value}"));
        self.set(name, &list);
    }

    /// Those of `other` win, except that disabled components add up.
    pub fn merge(&mut self, other: &Self) {
        for (name, value) in &other.0 {
            if *name == "disable" { self.append(name, value) } else { self.set(name, value) }
        }
    }

    pub fn to_arguments(&self) -> Vec<String> {
        self.0.iter().map(|(name, value)| format!("--{name}={value}")).collect()
    }
}

pub struct Findings {
    up: Command,
    warnings: Vec<String>,
    refusals: Vec<String>,
}

impl Findings {
    pub fn new() -> Self {
        Self { up: command_line::up_command(), warnings: Vec::new(), refusals: Vec::new() }
    }

    pub fn warn(&mut self, field: &str, reason: impl Display) {
        push_once(&mut self.warnings, format!("{field} has no effect: {reason}"));
    }

    pub fn refuse(&mut self, field: &str, advice: impl Display) {
        push_once(&mut self.refusals, format!("{field}: {advice}"));
    }

    /// Refuses a value that `kactor up` would refuse, so that no node has to fail for it.
    pub fn check_flag(&mut self, field: &str, name: &str, value: &str) -> bool {
        let error = self.up.try_get_matches_from_mut(["up", &format!("--{name}={value}")]).err();
        // `up` takes Go's `--switch=true` before clap sees it, and another field may set a required flag.
        let is_tolerated =
            |kind| matches!(kind, ErrorKind::TooManyValues | ErrorKind::MissingRequiredArgument);
        let Some(error) = error.filter(|it| !is_tolerated(it.kind())) else { return true };
        self.refuse(field, command_line::summarize(&error));
        false
    }

    pub fn check_gate(&mut self, field: &str, name: &str, value: &str) {
        let is_on = GRADUATED_GATES.contains(&name).then_some(true).or(switches::is_gate_on(name));
        self.check_switch(&format!("{field}.{name}"), is_on, value);
    }

    pub fn check_api(&mut self, field: &str, name: &str, value: &str) {
        self.check_switch(&format!("{field}.{name}"), switches::is_api_served(name), value);
    }

    fn check_switch(&mut self, field: &str, is_on: Option<bool>, value: &str) {
        if let Some(reason) = switches::conflict(is_on, value) {
            self.refuse(field, reason);
        }
    }

    /// Fails if anything was refused.
    pub fn into_warnings(self) -> anyhow::Result<Vec<String>> {
        let refusals = self.refusals.join("\n  ");
        ensure!(refusals.is_empty(), "kactor does not support these settings:\n  {refusals}");
        Ok(self.warnings)
    }
}

/// The cluster's patches are applied once for each node.
fn push_once(lines: &mut Vec<String>, line: String) {
    if !lines.contains(&line) {
        lines.push(line);
    }
}
