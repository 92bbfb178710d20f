//! The hosts of a scenario, and the check that its steps name only those that can do what is asked.

use std::time::Duration;

use super::{Scenario, UserAction};
use crate::cluster::SimClusterSpec;
use crate::faults::{Fault, FaultTargets, HostFault, HostSelector};

/// A scenario of at least this length gets the lifetimes of real certificates.
const LONG_RUN: Duration = Duration::from_secs(24 * 3600);
const REAL_CERTIFICATE_LIFETIME: Duration = Duration::from_secs(365 * 24 * 3600);

impl Scenario {
    pub fn has_control_nodes(&self) -> bool {
        self.control_nodes.unwrap_or(self.n_workers == 0)
    }

    pub(super) fn is_long(&self) -> bool {
        self.duration >= LONG_RUN
    }

    pub(super) fn cluster_spec(&self) -> SimClusterSpec {
        let upgraded = self.actions.iter().filter_map(|it| match &it.action {
            UserAction::Upgrade(host) => Some(host.clone()),
            _ => None,
        });
        let mut spec = SimClusterSpec {
            has_control_nodes: self.has_control_nodes(),
            workers: self.workers.clone(),
            container_behavior: self.container_behavior.clone(),
            outdated_hosts: upgraded.collect(),
            ..SimClusterSpec::new(self.n_control, self.n_workers)
        };
        // The first host raises the level before the others join, unless it is outdated too.
        if !spec.outdated_hosts.is_empty() {
            spec.outdated_hosts.insert("c1".to_owned());
        }
        if self.is_long() {
            spec.certificate_lifetime = REAL_CERTIFICATE_LIFETIME;
        }
        spec
    }

    /// Returns the names of the hosts that the scenario starts with.
    pub(super) fn hosts(&self) -> FaultTargets {
        let names = |prefix: char, n: usize| (1..=n).map(|nth| format!("{prefix}{nth}")).collect();
        FaultTargets {
            control_hosts: names('c', self.n_control),
            workers: names('w', self.n_workers),
            has_control_nodes: self.has_control_nodes(),
        }
    }

    pub(super) fn check_hosts(&self) -> Result<(), String> {
        let hosts = self.check_actions().map_err(|it| format!("faults: {it}"))?;
        let names: Vec<&str> = hosts.all().into_iter().map(String::as_str).collect();
        for step in &self.faults.faults {
            if let Some(host) = step.fault.hosts().into_iter().find(|it| !names.contains(it)) {
                let names = names.join(", ");
                return Err(format!(
                    "faults: \"{step}\": unknown host {host}; the hosts are {names}"
                ));
            }
        }
        self.check_restores(&hosts.workers).map_err(|it| format!("faults: {it}"))
    }

    /// Returns all hosts, with those that join.
    fn check_actions(&self) -> Result<FaultTargets, String> {
        let mut hosts = self.hosts();
        for it in &self.actions {
            match &it.action {
                UserAction::Join(host) => {
                    let next =
                        |prefix: char, names: &[String]| format!("{prefix}{}", names.len() + 1);
                    let (control, worker) =
                        (next('c', &hosts.control_hosts), next('w', &hosts.workers));
                    match host {
                        _ if *host == control => hosts.control_hosts.push(control),
                        _ if *host == worker => hosts.workers.push(worker),
                        _ => {
                            return Err(format!(
                                "\"{it}\": the next host is {control} or {worker}"
                            ));
                        }
                    }
                }
                UserAction::Drain(host) if !hosts.nodes().contains(&host) => {
                    let hint = match hosts.control_hosts.contains(host) {
                        true => "; with `controlNodes: true`, control hosts run pods too",
                        false => "",
                    };
                    return Err(format!("\"{it}\": unknown worker {host}{hint}"));
                }
                UserAction::Demote(host)
                    if hosts.all().contains(&host) && !hosts.nodes().contains(&host) =>
                {
                    return Err(format!("\"{it}\": a worker runs pods; set `controlNodes: true`"));
                }
                UserAction::Remove(host)
                | UserAction::Upgrade(host)
                | UserAction::Promote(host)
                | UserAction::Demote(host)
                    if !hosts.all().contains(&host) =>
                {
                    return Err(format!("\"{it}\": unknown host {host}"));
                }
                _ => {}
            }
        }
        Ok(hosts)
    }

    fn check_restores(&self, workers: &[String]) -> Result<(), String> {
        let mut is_saved = false;
        for step in &self.faults.faults {
            match &step.fault {
                Fault::SaveSnapshot => is_saved = true,
                Fault::OnHost(_, HostFault::RestoreSnapshot) if !is_saved => {
                    return Err(format!(
                        "\"{step}\": no snapshot was saved before this (\"save snapshot\")"
                    ));
                }
                Fault::OnHost(HostSelector::Host(host), HostFault::RestoreSnapshot)
                    if workers.contains(host) =>
                {
                    return Err(format!("\"{step}\": cannot restore a snapshot on a worker"));
                }
                Fault::OnHost(HostSelector::Host(host), it)
                    if it.needs_control_host() && workers.contains(host) =>
                {
                    return Err(format!(
                        "\"{step}\": this fault applies only to control hosts, because workers have no store"
                    ));
                }
                _ => {}
            }
        }
        Ok(())
    }
}
