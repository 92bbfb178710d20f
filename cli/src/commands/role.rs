//! `kactor promote` and `kactor demote`: change a host's role, and wait until it runs in the new one.
//!
//! The command only records the wish, and the leader carries it out. So an interrupted command changes nothing about the
//! outcome, and running it again only waits.

use std::net::SocketAddr;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::bail;
use kactor_apiserver::ClusterRequest;
use kactor_client::admin_api::status::{MemberRole, MemberStatus};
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

pub fn run(args: &RoleArgs, role: HostRole) -> anyhow::Result<ExitCode> {
    let dir = DataDir::find(args.data_dir.as_deref())?;
    let (env, name) = (Env::host(), args.host.as_str());
    block_on(async {
        let client = ApiClient::for_data_dir(&dir)?;
        let status = client.status().await?;
        let before = status.hosts();
        if role == HostRole::Worker && loses_tolerance(before, name) && !args.yes {
            println!(
                "without {}, the cluster has one voter, and the API stops if it fails",
                escape(name)
            );
            if !prompt::confirm("`kactor demote`")? {
                println!("nothing was changed");
                return Ok(ExitCode::FAILURE);
            }
        }
        let request = match role {
            HostRole::Control => ClusterRequest::Promote { host: name.to_owned() },
            HostRole::Worker => ClusterRequest::Demote { host: name.to_owned() },
        };
        let is_changed = send_cluster_request(&client, &request).await?["changed"] == true;
        let others = before.iter().filter(|it| is_control(it) && it.name != name);
        let mut observers: Vec<SocketAddr> =
            others.filter_map(|it| it.address.parse().ok()).collect();
        observers.dedup();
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
    /// The other control hosts. The host itself restarts, and may be the one that this command runs on.
    observers: Vec<SocketAddr>,
    name: &'a str,
    role: HostRole,
}

impl RoleChange<'_> {
    /// Returns the hosts as the leader knows them, because another control host may not have seen the request yet.
    async fn hosts_on_leader(&self) -> Option<Vec<MemberStatus>> {
        let others = self.observers.iter().map(|it| self.client.with_address(*it));
        for client in std::iter::once(self.client.clone()).chain(others) {
            let Ok(status) = client.with_timeout(STATUS_TIMEOUT).status().await else { continue };
            if status.control().is_some_and(|it| it.store.is_leader) {
                return Some(status.hosts().to_vec());
            }
        }
        None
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
