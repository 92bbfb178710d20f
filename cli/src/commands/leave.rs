//! `kactor leave`: permanently removes a host from the cluster. Its pods are evicted, its Raft membership ends and its
//! name becomes available.
//!
//! Pods are evicted first, which respects PodDisruptionBudgets. Then the host is marked as leaving and the leader
//! removes it step by step. Another host must confirm the removal, because a removed host receives no more updates.
//! Finally its Node and any pods still bound to it are deleted. A host that no control host can reach cannot terminate
//! its pods, so the command does not wait for them.

use std::net::SocketAddr;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, bail};
use kactor_apiserver::ClusterRequest;
use kactor_client::admin_api::status::{MemberRole, MemberStatus};
use kactor_client::blocking::block_on;
use kactor_client::{ApiClient, send_cluster_request};
use kactor_cluster::host::HostRole;
use kactor_data_dir::DataDir;
use kactor_data_dir::host_identity::HostIdentity;
use kactor_data_dir::stored_file::write_private;
use kactor_json::{Value, json};
use kactor_objects::{json, meta};
use kactor_runtime::env::Env;

use self::drain::Drain;
use super::{down, role};
use crate::flags::LeaveArgs;
use crate::progress::Progress;
use crate::prompt;

mod drain;
mod volumes;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// A host that no control host can reach for this long is considered permanently down, not merely restarting.
const UNREACHABLE_TIMEOUT: Duration = Duration::from_secs(3);
/// How long another control host may take to report its status, which lists its peer connections.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);
/// The page size for listing pods; no node runs more pods than this.
const PODS_MAX: usize = 1000;

pub fn run(args: &LeaveArgs) -> anyhow::Result<ExitCode> {
    let dir = DataDir::find(args.data_dir.as_deref())?;
    let running_kactor = dir.require_running()?;
    let name = args.host.clone().unwrap_or_else(|| running_kactor.node.clone());
    let is_local = name == running_kactor.node;
    if HostIdentity::read(&dir)?.is_some_and(|it| it.role == HostRole::Worker) {
        bail!(
            "this host is a worker; to remove a host, run `kactor leave --host {name}` on a control host"
        );
    }
    let env = Env::host();
    let mut voters_line = None;
    let was_removed = block_on(async {
        let client = ApiClient::for_data_dir(&dir)?;
        let loses_tolerance = role::loses_tolerance(client.status().await?.hosts(), &name);
        let other_control_hosts = other_control_host_addresses(&client, &name).await?;
        let target = args.move_volumes_to.as_deref();
        let moved = volumes::announce(&env, &client, &name, target).await?;
        if !args.yes && !confirm_leave(&name, is_local, loses_tolerance)? {
            println!("nothing was changed");
            return Ok(false);
        }
        if let Some(target) = target {
            volumes::move_away(&env, &client, &name, &moved, target).await?;
        }
        // The timeout starts here, because a copy takes as long as it takes.
        let deadline = env.monotonic() + Duration::from_secs(args.timeout);
        let removal = HostRemoval { env: &env, name: &name, deadline };
        removal.drain(&client, &other_control_hosts).await?;
        let command = ClusterRequest::Leave { host: Some(name.clone()) };
        // The leader can remove this host before it has seen its own request commit, and then it never responds.
        if let Err(error) = send_cluster_request(&client, &command).await
            && !(is_local && removal.is_removed(&client, &other_control_hosts).await)
        {
            return Err(error);
        }
        removal.wait_until_removed(&client, &other_control_hosts).await?;
        removal.delete_node(&client, &other_control_hosts).await?;
        if loses_tolerance {
            let hosts = remaining_hosts(&client, &other_control_hosts).await;
            voters_line = hosts.map(|it| role::describe_voters(&it));
        }
        Ok(true)
    })?;
    if !was_removed {
        return Ok(ExitCode::FAILURE);
    }
    println!("{name} has been removed from the cluster");
    voters_line.iter().for_each(|it| println!("{it}"));
    if is_local {
        write_private(&dir.left_marker(), b"")?;
        down::stop(&dir, &running_kactor)?;
        kactor_host::node::offline::remove(&dir, None)?;
        kactor_dataplane::purge(&dir)?;
        println!(
            "stopped kactor with pid {}; this host still has its volumes and the cluster's keys. To return with \
             them, run `kactor recover --join-again`. Once you need none of its volumes, `kactor down --purge` \
             deletes everything",
            running_kactor.pid
        );
    } else {
        println!(
            "that host keeps its volumes and, if it was a control host, the cluster's keys; unless it will join \
             again (`kactor recover --join-again`) or you need its volumes, delete both there with `kactor down \
             --purge`"
        );
    }
    Ok(ExitCode::SUCCESS)
}

fn confirm_leave(name: &str, is_local: bool, loses_tolerance: bool) -> anyhow::Result<bool> {
    let suffix = if is_local { " (this host)" } else { "" };
    println!("{name}{suffix} will leave the cluster:");
    println!(
        "  - its pods will be evicted (or deleted immediately if the host is unreachable) and its Node \
             will be deleted"
    );
    println!(
        "  - it will no longer be a Raft member; another control host becomes a voter in its place, if there is one"
    );
    if loses_tolerance {
        println!("  - the cluster will have one voter, and the API will stop if that host fails");
    }
    println!("  - it can return only by joining again");
    prompt::confirm("`kactor leave`")
}

/// Returns the addresses of the remaining control hosts, the leader first. Fails if the host does not exist or no
/// control host would remain.
async fn other_control_host_addresses(
    client: &ApiClient,
    name: &str,
) -> anyhow::Result<Vec<SocketAddr>> {
    let status = client.status().await?;
    let hosts = status.hosts();
    if !hosts.iter().any(|it| it.name == name) {
        let node = client.get(&format!("/api/v1/nodes/{name}")).await.and_then(|it| it.json());
        if node
            .is_ok_and(|it| meta::kind(&it) == "Node" && !kactor_model::hosts::is_kactor_host(&it))
        {
            bail!(
                "the node {name} is not a kactor host; run `kubectl drain {name}`, stop its kubelet, and run \
                 `kubectl delete node {name}`"
            );
        }
        bail!("{name} is not a member of this cluster; `kactor status` lists the hosts");
    }
    let mut other_control_hosts: Vec<&MemberStatus> = hosts
        .iter()
        .filter(|it| it.name != name && !it.leaving)
        .filter(|it| matches!(it.role, MemberRole::Voter | MemberRole::Learner))
        .collect();
    if other_control_hosts.is_empty() {
        bail!(
            "cannot remove {name}, the only control host; `kactor down --purge` deletes the cluster and its volumes"
        );
    }
    other_control_hosts.sort_by_key(|it| !it.is_leader);
    Ok(other_control_hosts.iter().filter_map(|it| it.address.parse().ok()).collect())
}

/// Returns the hosts as the first remaining control host that responds lists them.
async fn remaining_hosts(
    client: &ApiClient,
    other_control_hosts: &[SocketAddr],
) -> Option<Vec<MemberStatus>> {
    for address in other_control_hosts {
        if let Ok(status) = client.with_address(*address).status().await {
            return Some(status.hosts().to_vec());
        }
    }
    None
}

/// The removal of one host.
struct HostRemoval<'a> {
    env: &'a Env,
    name: &'a str,
    deadline: Duration,
}

impl HostRemoval<'_> {
    /// Cordons the node, evicts its pods, and waits until they have terminated or the host turns out to be unreachable.
    async fn drain(
        &self,
        client: &ApiClient,
        other_control_hosts: &[SocketAddr],
    ) -> anyhow::Result<()> {
        let cordon = json!({ "spec": { "unschedulable": true } });
        let mut cordoned = client.merge_patch(&self.node_path(), &cordon).await?;
        // The outcome is unknown if the leader has changed, as it may have for a host that left just before.
        if cordoned.code == 504 {
            cordoned = client.merge_patch(&self.node_path(), &cordon).await?;
        }
        if cordoned.code == 404 {
            return Ok(()); // The host has no Node.
        }
        cordoned.json().context("failed to cordon the node")?;
        let drain = Drain::new(&self.pods(client).await?);
        let mut progress = Progress::new(self.env);
        let mut last_reachable_at = self.env.monotonic();
        loop {
            let pods = self.pods(client).await?;
            let remaining = drain.remaining(&pods);
            if remaining.is_empty() {
                return Ok(());
            }
            let mut blocker = String::new();
            for pod in remaining.iter().filter(|it| !meta::is_terminating(it)) {
                let eviction = json!({
                    "apiVersion": "policy/v1", "kind": "Eviction",
                    "metadata": { "name": meta::name(pod), "namespace": meta::namespace(pod) },
                });
                let response =
                    client.post(&format!("{}/eviction", pod_path(pod)), &eviction).await?;
                // 429 means that a PodDisruptionBudget currently blocks the eviction.
                if response.code != 404
                    && let Err(error) = response.json()
                {
                    blocker = format!(" ({}: {error:#})", meta::full_name(pod));
                }
            }
            if self.is_reachable(client, other_control_hosts).await? {
                last_reachable_at = self.env.monotonic();
            } else if self.env.monotonic() >= last_reachable_at + UNREACHABLE_TIMEOUT {
                println!(
                    "no control host can reach {}; deleting its pods without waiting",
                    self.name
                );
                return Ok(());
            }
            let message = format!(
                "waiting for {} pods on {} to terminate{blocker}",
                remaining.len(),
                self.name
            );
            if self.env.monotonic() >= self.deadline {
                bail!(
                    "timed out {message}; the node remains cordoned; run the command again or increase \
                         --timeout"
                );
            }
            progress.show(&message);
            self.env.sleep(POLL_INTERVAL).await;
        }
    }

    fn node_path(&self) -> String {
        format!("/api/v1/nodes/{}", self.name)
    }

    async fn pods(&self, client: &ApiClient) -> anyhow::Result<Vec<Value>> {
        let path =
            format!("/api/v1/pods?fieldSelector=spec.nodeName%3D{}&limit={PODS_MAX}", self.name);
        Ok(json::list(&client.get(&path).await?.json()?, "items").to_vec())
    }

    /// Whether any control host is connected to the leaving host.
    async fn is_reachable(
        &self,
        client: &ApiClient,
        other_control_hosts: &[SocketAddr],
    ) -> anyhow::Result<bool> {
        if drain::can_reach(&client.status().await?, self.name) {
            return Ok(true);
        }
        for address in other_control_hosts {
            let other = client.with_address(*address).with_timeout(STATUS_TIMEOUT);
            if other.status().await.is_ok_and(|it| drain::can_reach(&it, self.name)) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Deletes the Node and its pods. This must come last: while the host is a member, its agent would register the
    /// Node again.
    async fn delete_node(
        &self,
        client: &ApiClient,
        other_control_hosts: &[SocketAddr],
    ) -> anyhow::Result<()> {
        for address in other_control_hosts.iter().cycle() {
            let Err(error) = self.try_delete_node(&client.with_address(*address)).await else {
                break;
            };
            if self.env.monotonic() >= self.deadline {
                let name = self.name;
                return Err(error.context(format!(
                    "{name} was removed from the cluster, but deleting its Node failed; run `kubectl \
                         delete node {name}`"
                )));
            }
            self.env.sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    async fn try_delete_node(&self, client: &ApiClient) -> anyhow::Result<()> {
        delete(client, &self.node_path()).await?;
        for pod in self.pods(client).await? {
            delete(client, &format!("{}?gracePeriodSeconds=0", pod_path(&pod))).await?;
        }
        Ok(())
    }

    /// Whether the first remaining control host that responds no longer lists the host.
    async fn is_removed(&self, client: &ApiClient, other_control_hosts: &[SocketAddr]) -> bool {
        let hosts = remaining_hosts(client, other_control_hosts).await.unwrap_or_default();
        !hosts.is_empty() && !hosts.iter().any(|it| it.name == self.name)
    }

    async fn wait_until_removed(
        &self,
        client: &ApiClient,
        other_control_hosts: &[SocketAddr],
    ) -> anyhow::Result<()> {
        let mut progress = Progress::new(self.env);
        loop {
            if self.is_removed(client, other_control_hosts).await {
                return Ok(());
            }
            if self.env.monotonic() >= self.deadline {
                bail!(
                    "{} is marked as leaving but has not been removed yet; the leader will keep trying, \
                         and `kactor status` on another control host shows why",
                    self.name
                );
            }
            progress.show(&format!("waiting for {} to be removed", self.name));
            self.env.sleep(POLL_INTERVAL).await;
        }
    }
}

fn pod_path(pod: &Value) -> String {
    format!("/api/v1/namespaces/{}/pods/{}", meta::namespace(pod), meta::name(pod))
}

async fn delete(client: &ApiClient, path: &str) -> anyhow::Result<()> {
    let response = client.delete(path).await?;
    if response.code == 404 { Ok(()) } else { response.json().map(drop) }
}
