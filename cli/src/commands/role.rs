//! `kactor promote` and `kactor demote`: change a host's role, and wait until it runs in the new one.
//!
//! The command only records the wish, and the leader carries it out. So an interrupted command changes nothing about the
//! outcome, and running it again only waits.

use std::net::SocketAddr;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::bail;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use kactor_apiserver::ClusterRequest;
use kactor_client::admin_api::settings::{Setting, SettingSource};
use kactor_client::admin_api::status::{HostStatus, MemberRole, MemberStatus};
use kactor_client::blocking::block_on;
use kactor_client::{ApiClient, send_cluster_request};
use kactor_cluster::host::HostRole;
use kactor_cluster::membership_policy::voter_count;
use kactor_data_dir::DataDir;
use kactor_runtime::env::Env;
use kactor_text::terminal::escape;

use crate::flags::RoleArgs;
use crate::progress::Progress;
use crate::prompt;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
const STATUS_TIMEOUT: Duration = Duration::from_secs(3);
/// Every host has these from its join.
const INHERITED_SETTINGS: [&str; 4] = ["cluster-domain", "network", "pod-cidr", "service-cidr"];

pub fn run(args: &RoleArgs, role: HostRole) -> anyhow::Result<ExitCode> {
    let dir = DataDir::find(args.data_dir.as_deref())?;
    let (env, name) = (Env::host(), args.host.as_str());
    block_on(async {
        let client = ApiClient::for_data_dir(&dir)?;
        let status = client.status().await?;
        let before = status.hosts();
        if let Some(risk) = describe_risk(&status, name, role).filter(|_| !args.yes) {
            println!("{}", escape(&risk));
            if !prompt::confirm("this change of role")? {
                println!("nothing was changed");
                return Ok(ExitCode::FAILURE);
            }
        }
        let request = match role {
            HostRole::Control => ClusterRequest::Promote { host: name.to_owned() },
            HostRole::Worker => ClusterRequest::Demote { host: name.to_owned() },
        };
        let is_changed = send_cluster_request(&client, &request).await?["changed"] == true;
        let others = before.iter().filter(|it| is_control(it) || it.name == name);
        let observers = others.filter_map(|it| it.address.parse().ok()).collect();
        let change = RoleChange { env: &env, client: &client, observers, name, role };
        let after = change.wait(Duration::from_secs(args.timeout)).await?;
        println!("{}", describe_result(&after, name));
        if role == HostRole::Worker && is_changed {
            println!(
                "it has deleted its store and the cluster's keys; its snapshots, any `before-*` directories and the \
                 kubeconfigs there still hold secrets"
            );
        }
        println!("{}", describe_voters(&after));
        Ok(ExitCode::SUCCESS)
    })
}

/// `kactor recover --keep-one-voter`.
pub(super) fn keep_one_voter(dir: &DataDir) -> anyhow::Result<ExitCode> {
    block_on(async {
        let client = ApiClient::for_data_dir(dir)?;
        send_cluster_request(&client, &ClusterRequest::KeepOneVoter).await?;
        println!("{}", describe_voters(client.status().await?.hosts()));
        println!(
            "`kactor status` does not report one voter as a problem until there have been three again"
        );
        Ok(ExitCode::SUCCESS)
    })
}

/// Returns what the administrator must know before the change.
fn describe_risk(status: &HostStatus, name: &str, role: HostRole) -> Option<String> {
    let hosts = status.hosts();
    if role == HostRole::Worker {
        return loses_tolerance(hosts, name).then(|| {
            format!("without {name}, the cluster has one voter, and the API stops if it fails")
        });
    }
    // A worker refuses these settings, so it cannot have them yet.
    let is_own_choice = |it: &&Setting| {
        it.shared_value.is_some()
            && matches!(it.source, SettingSource::Flag | SettingSource::File)
            && !INHERITED_SETTINGS.contains(&it.name.as_str())
    };
    let own_choices = status.host.settings.iter().filter(is_own_choice);
    let flags: Vec<String> = own_choices.map(|it| format!("--{}", it.name)).collect();
    let is_worker = hosts.iter().any(|it| it.name == name && it.role == MemberRole::Worker);
    (is_worker && !flags.is_empty()).then(|| {
        format!(
            "this host has settings that all control hosts must share: {}. Put them into the configuration file on \
             {name} now, without restarting kactor there; otherwise it will serve the API without them",
            flags.join(", ")
        )
    })
}

fn is_control(host: &MemberStatus) -> bool {
    matches!(host.role, MemberRole::Voter | MemberRole::Learner) && !host.leaving
}

fn n_voters(hosts: &[MemberStatus]) -> usize {
    hosts.iter().filter(|it| it.role == MemberRole::Voter).count()
}

/// Whether the cluster survives the loss of a voter now, but would not without this host.
pub(super) fn loses_tolerance(hosts: &[MemberStatus], name: &str) -> bool {
    let n_staying = hosts.iter().filter(|it| is_control(it) && it.name != name).count();
    n_voters(hosts) >= 3 && voter_count(n_staying) == 1
}

fn describe_result(hosts: &[MemberStatus], name: &str) -> String {
    let role = hosts.iter().find(|it| it.name == name).map(|it| &it.role);
    let role = match role {
        Some(MemberRole::Voter) => "a control host, and votes",
        Some(MemberRole::Learner) => {
            "a control host, and a learner: it has a copy of the store but no vote"
        }
        _ => "a worker",
    };
    format!("{} is {role}", escape(name))
}

/// Says how many voters there are and, if there is only one, how to get three.
pub(super) fn describe_voters(hosts: &[MemberStatus]) -> String {
    let voters = hosts.iter().filter(|it| it.role == MemberRole::Voter);
    let names =
        escape(&voters.map(|it| it.name.as_str()).collect::<Vec<_>>().join(", ")).to_string();
    if n_voters(hosts) > 1 {
        return format!("the voters are {names}");
    }
    let n_missing = 3_usize.saturating_sub(hosts.iter().filter(|it| is_control(it)).count());
    let worker = hosts.iter().find(|it| it.role == MemberRole::Worker && !it.leaving);
    let promote = worker.map(|it| format!("run `kactor promote {}`, or ", escape(&it.name)));
    let advice = match (n_missing, promote.unwrap_or_default()) {
        (0, _) => "there are three once all control hosts run and have caught up".to_owned(),
        (1, promote) => format!("for three voters, {promote}add a host"),
        (_, promote) => {
            format!("three voters need two more control hosts: for each, {promote}add a host")
        }
    };
    format!("{names} is the only voter, so the API stops if it fails; {advice}")
}

struct RoleChange<'a> {
    env: &'a Env,
    client: &'a ApiClient,
    /// The hosts that may lead. The one that this command runs on may be the one that restarts.
    observers: Vec<SocketAddr>,
    name: &'a str,
    role: HostRole,
}

impl RoleChange<'_> {
    /// Returns the hosts as the leader knows them, because another control host may not have seen the request yet.
    async fn hosts_on_leader(&self) -> Option<Vec<MemberStatus>> {
        let ask = async |address: Option<SocketAddr>| {
            let status = match address {
                Some(it) => {
                    self.client.with_address(it).with_timeout(STATUS_TIMEOUT).status().await
                }
                None => self.client.status().await,
            };
            let status = status.ok().filter(|it| it.control().is_some_and(|it| it.store.is_leader));
            status.map(|it| it.hosts().to_vec())
        };
        let addresses = self.observers.iter().copied().map(Some).chain([None]);
        let answers: FuturesUnordered<_> = addresses.map(ask).collect();
        answers.filter_map(std::future::ready).next().await
    }

    async fn wait(&self, timeout: Duration) -> anyhow::Result<Vec<MemberStatus>> {
        let (name, deadline) = (escape(self.name), self.env.monotonic() + timeout);
        let mut progress = Progress::new(self.env);
        loop {
            if let Some(hosts) = self.hosts_on_leader().await {
                let Some(host) = hosts.iter().find(|it| it.name == self.name) else {
                    bail!("{name} has left the cluster");
                };
                let has_role = is_control(host) == (self.role == HostRole::Control);
                match host.next_role {
                    None if has_role => return Ok(hosts),
                    Some(next) if next == self.role => {}
                    _ => bail!("another command has canceled the change of {name}'s role"),
                }
            }
            if self.env.monotonic() >= deadline {
                bail!(
                    "{name} does not run in its new role yet; the leader keeps trying, and `kactor status` shows why"
                );
            }
            progress.show(&format!("waiting for {name} to restart in its new role"));
            self.env.sleep(POLL_INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Hosts `a`, `b`… with the roles that the letters v, l and w stand for.
    fn hosts(roles: &str) -> Vec<MemberStatus> {
        let host = |(role, name): (char, char)| MemberStatus {
            name: name.to_string(),
            role: match role {
                'v' => MemberRole::Voter,
                'l' => MemberRole::Learner,
                _ => MemberRole::Worker,
            },
            ..MemberStatus::default()
        };
        roles.chars().zip('a'..).map(host).collect()
    }

    #[test]
    fn only_the_loss_of_the_third_control_host_costs_the_tolerance() {
        for (roles, name, expected) in
            [("vvvw", "c", true), ("vvvw", "d", false), ("vvvl", "c", false), ("vl", "b", false)]
        {
            assert_eq!(loses_tolerance(&hosts(roles), name), expected, "{roles} without {name}");
        }
    }

    #[test]
    fn promotion_names_the_settings_that_the_worker_lacks() {
        let status = |name: &str, source: &str| {
            let setting =
                kactor_json::json!({ "name": name, "source": source, "sharedValue": "x" });
            let hosts = kactor_json::json!([{ "name": "b", "role": "worker" }]);
            let status = kactor_json::json!({ "host": { "settings": [setting] }, "hosts": hosts });
            kactor_client::admin_api::parse::<HostStatus>(&status).unwrap()
        };
        for (name, source, is_named) in [
            ("audit-log", "file", true),
            ("audit-log", "default", false),
            ("pod-cidr", "flag", false),
        ] {
            let risk = describe_risk(&status(name, source), "b", HostRole::Control);
            assert_eq!(risk.is_some_and(|it| it.contains(name)), is_named, "{name} {source}");
        }
    }

    #[test]
    fn one_voter_comes_with_the_way_to_three() {
        for (roles, expected) in [
            ("vvvw", "the voters are a, b, c"),
            ("vlw", "for three voters, run `kactor promote c`, or add a host"),
            ("vl", "for three voters, add a host"),
            ("vww", "two more control hosts: for each, run `kactor promote b`, or add a host"),
        ] {
            let text = describe_voters(&hosts(roles));
            assert!(text.ends_with(expected), "{roles}: {text}");
        }
    }
}
