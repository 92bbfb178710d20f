//! `kactor recover`: turns a stopped control host that has permanently lost its quorum into a single-host cluster.
//!
//! The state on its own disk, with every journal (WAL) entry applied, becomes the state of a new restore epoch, as in a
//! restore from a snapshot. Keys and certificates are kept. The new store is built in `recover.new`. Once it is
//! complete, a plan file with the remaining steps is written there, and running the command again only finishes those
//! steps. `up` refuses to start until they are finished.
//!
//! A restore epoch identifies one continuous history of the store.

use std::os::unix::fs::MetadataExt;
use std::process::ExitCode;

use anyhow::{Context, bail};
use futures::future::join_all;
use kactor_client::cluster_probe::is_same_cluster;
use kactor_cluster::host::{FIRST_REPLICA, HostRole, KnownHost};
use kactor_cluster::origin::{ClusterOrigin, OriginKind};
use kactor_data_dir::host_identity::HostIdentity;
use kactor_data_dir::recovery::{RecoveryPlan, finish};
use kactor_data_dir::store_swap::{
    backup_dir_name, create_private_dir, ensure_stopped, sync_staged,
};
use kactor_data_dir::{DataDir, integrity, stored_file};
use kactor_host::data_disk;
use kactor_host::replica::{self, rebuild};
use kactor_protocol::Timestamp;
use kactor_replica::data_dir::ReplicaIdentity;
use kactor_replica::recovery::{self, RecoveredReplica};
use kactor_replica::snapshot_file;
use kactor_replica::state_db::FileStateDb;
use kactor_runtime::env::{Env, HostRuntime};
use kactor_text::format::format_duration;
use kactor_volume_ops::recovery_marker::RecoveryMarker;

use crate::flags::RecoverArgs;
use crate::prompt::confirm;

mod join_again;
mod keep_copy;
mod keys_from;
mod rebuild_store;
mod reject_entry;

pub fn run(args: &RecoverArgs) -> anyhow::Result<ExitCode> {
    let dir = DataDir::find(args.data_dir.as_deref())?;
    data_disk::check_mounted(&dir)?;
    if args.keep_this_copy {
        return keep_copy::run(&dir, args.yes);
    }
    if args.keep_one_voter {
        return super::role::keep_one_voter(&dir);
    }
    ensure_stopped(&dir)?;
    if let Some(index) = args.reject_entry {
        return reject_entry::run(&dir, index, args.yes);
    }
    if let Some(file) = &args.keys_from {
        return keys_from::run(&dir, file, args);
    }
    if args.join_again {
        return join_again::run(&dir, args.yes);
    }
    // The recovered cluster takes this host's keys as its own.
    if dir.check_not_interrupted().is_ok() {
        integrity::repair_stopped(&Env::host(), &dir, false)?;
    }
    let host_identity = check_preconditions(&dir)?;
    if args.rebuild_store {
        return rebuild_store::run(&dir, args.yes);
    }
    let runtime = HostRuntime::start();
    let recovered = runtime.block_on(recover(runtime.env(), &dir, host_identity, args));
    let recovered = recovered.context("failed to start the async runtime")?;
    runtime.stop();
    let Some(plan) = recovered? else {
        println!("nothing was changed");
        return Ok(ExitCode::FAILURE);
    };
    println!("recovered: revision {}, epoch {}", plan.revision, plan.restore_epoch);
    println!("the old store was moved to {}", dir.root().join(&plan.backup_dir).display());
    println!("start it with: kactor up --data-dir {}", dir.root().display());
    println!(
        "other control hosts rejoin automatically when they return (if not, `kactor status` shows what to \
             do); remove a host that will never return with `kactor leave --host NAME`"
    );
    Ok(ExitCode::SUCCESS)
}

/// Checks that this is a control host of a multi-host cluster and that no other operation was interrupted. Changes
/// nothing.
fn check_preconditions(dir: &DataDir) -> anyhow::Result<HostIdentity> {
    let root = dir.root().display();
    if dir.restore_staging_dir().exists()
        || dir.joining_marker().exists()
        || dir.rejoining_marker().exists()
    {
        bail!(
            "a restore or a join was interrupted in {root}; finish that first (`kactor up` shows how)"
        );
    }
    kactor_host::join::check_has_not_left(dir)?;
    let Some(host_identity) = HostIdentity::read(dir)? else {
        if dir.store().exists() {
            bail!(
                "the host in {root} is the only host of its cluster and needs no recovery; start it with \
                     `kactor up`, or restore a snapshot (`kactor snapshot restore FILE --force`)"
            );
        }
        bail!("{root} contains no cluster; use another --data-dir");
    };
    if host_identity.role == HostRole::Worker {
        bail!(
            "{} is a worker and has no store; recover a control host instead, and the workers reconnect \
                 automatically",
            host_identity.node
        );
    }
    Ok(host_identity)
}

/// Returns `None` if the user declined.
async fn recover(
    env: &Env,
    dir: &DataDir,
    host_identity: HostIdentity,
    args: &RecoverArgs,
) -> anyhow::Result<Option<RecoveryPlan>> {
    let _lock = dir.lock_for_command("recover")?;
    if let Some(plan) = RecoveryPlan::read(dir)? {
        println!("finishing an interrupted recovery of {}", dir.root().display());
        RecoveryMarker::ensure(dir)?;
        finish(dir, &plan)?;
        return Ok(Some(plan));
    }
    // With `--keep-this-cluster`, record the recovery as a restore. Other hosts then rejoin this cluster even if they
    // still have a quorum, which they do not do after an ordinary recovery.
    let origin_kind =
        if args.keep_this_cluster { OriginKind::Restored } else { OriginKind::Recovered };
    if origin_kind == OriginKind::Recovered {
        ensure_others_are_down(&host_identity).await?;
    }
    replica::require_store(env, dir)?;
    let last_written_at = journal_last_written(dir);
    let local_state = async {
        let (_store_lock, mut database) = replica::open_stopped(env, dir)?;
        anyhow::Ok(recovery::recover_replica(env, &dir.store(), &mut database).await?)
    };
    let local_state = local_state.await.map_err(|it| rebuild::with_advice(dir, it))?;
    let is_only_voter =
        local_state.voters.len() < 2 && local_state.voters.contains(&local_state.identity.replica);
    if is_only_voter && origin_kind == OriginKind::Recovered {
        bail!(
            "{} is the only voter of its cluster and needs no recovery; start it with `kactor up`. If it has \
             stopped participating after a disk rollback, recover the other control host, or keep this host's data \
             with `kactor recover --keep-this-cluster`",
            host_identity.node
        );
    }
    print!(
        "{}",
        describe_recovery(env, &host_identity, &local_state, last_written_at, origin_kind)
    );
    if !args.yes && !confirm("a recovery")? {
        return Ok(None);
    }
    let plan = build_new_store(env, dir, local_state, origin_kind).await?;
    RecoveryMarker::ensure(dir)?;
    finish(dir, &plan)?;
    Ok(Some(plan))
}

/// Fails if another control host responds, because the cluster may then still have a quorum.
async fn ensure_others_are_down(host_identity: &HostIdentity) -> anyhow::Result<()> {
    let is_other =
        |it: &&KnownHost| it.role == HostRole::Control && it.host.as_str() != host_identity.node;
    let others: Vec<&KnownHost> = host_identity.hosts.iter().filter(is_other).collect();
    let probes = others.iter().map(|it| is_same_cluster(it.address, &host_identity.ca));
    let matching = others.iter().zip(join_all(probes).await).filter(|(_, is_same)| *is_same);
    let responding: Vec<String> =
        matching.map(|(it, _)| format!("{} ({})", it.host, it.address)).collect();
    if responding.is_empty() {
        return Ok(());
    }
    bail!(
        "other control hosts are still responding: {}. If the only voter's disk was rolled back, do \
             not start this host, because it may lose the writes that the voter lacks; to keep them, run \
             `kactor recover --keep-this-cluster`. Otherwise, if the others have a quorum, this host needs no \
             recovery: start it with `kactor up`, or run `kactor recover --join-again` if they have removed it. \
             If they have no quorum, stop kactor on them first (`kactor down`); when \
             restarted, they rejoin the recovered cluster automatically",
        responding.join(", ")
    )
}

/// When the journal was last written. The cluster had a leader at that time or later.
fn journal_last_written(dir: &DataDir) -> Option<Timestamp> {
    let journal = std::fs::read_dir(dir.store().join("journal")).ok()?;
    let mtimes = journal.filter_map(|it| u64::try_from(it.ok()?.metadata().ok()?.mtime()).ok());
    mtimes.max().map(|seconds| Timestamp(seconds * 1000))
}

/// Describes the local state and what the recovery will do.
fn describe_recovery(
    env: &Env,
    host_identity: &HostIdentity,
    local_state: &RecoveredReplica,
    last_written_at: Option<Timestamp>,
    origin_kind: OriginKind,
) -> String {
    use std::fmt::Write;
    let name = |id: &u64| match local_state.members.get(id).filter(|it| !it.is_empty()) {
        Some(host) => host.clone(),
        None => format!("replica {id}"),
    };
    let own_replica = local_state.identity.replica;
    let names = |ids: Vec<u64>| ids.iter().map(name).collect::<Vec<_>>().join(", ");
    let voters: Vec<u64> = local_state.voters.iter().copied().collect();
    let removed_members: Vec<u64> =
        local_state.members.keys().copied().filter(|it| *it != own_replica).collect();
    let role = if local_state.voters.contains(&own_replica) { "a voter" } else { "not a voter" };
    let mut out = String::new();
    let _ = writeln!(
        out,
        "{}, replica {own_replica} of cluster {}, {role}",
        host_identity.node, local_state.identity.cluster
    );
    let rows = [
        (
            "term",
            format!("{} (the last entry is from term {})", local_state.term, local_state.last.term),
        ),
        ("log", format!("up to entry {}, all entries can be applied", local_state.last.index)),
        (
            "committed",
            match local_state.committed_index {
                0 => "unknown: there is no checkpoint yet".to_owned(),
                index => format!("at least up to entry {index}, the last checkpoint"),
            },
        ),
        ("revision", local_state.state.revision().0.to_string()),
        ("written", last_written_at.map_or("unknown".to_owned(), |it| format_with_age(env, it))),
        ("voters", names(voters)),
    ];
    for (label, text) in rows {
        let _ = writeln!(out, "  {label:<10} {text}");
    }
    let _ = writeln!(out, "this host will become a single-host cluster:");
    if !removed_members.is_empty() {
        let _ = writeln!(
            out,
            "  - {} removed from the membership; a host that returns without a quorum moves its store \
                 aside and rejoins automatically",
            match removed_members.len() {
                1 => format!("{} is", names(removed_members)),
                _ => format!("{} are", names(removed_members)),
            }
        );
    }
    let _ = writeln!(
        out,
        "  - {}",
        match origin_kind {
            OriginKind::Recovered =>
                "hosts that return with a quorum of their own reject writes until you choose which \
                     cluster to keep",
            OriginKind::Restored =>
                "the control hosts of the other cluster move their stores aside and rejoin; data that \
                     only they have is lost",
        }
    );
    let _ = writeln!(
        out,
        "  - all {} entries after the checkpoint are kept, because any of them may have been acknowledged \
             to a client",
        local_state.n_possibly_uncommitted()
    );
    let _ = writeln!(
        out,
        "  - any writes that the others committed after entry {} without this host are lost, and cannot \
             be identified",
        local_state.last.index
    );
    let _ = writeln!(out, "  - revisions jump ahead, which forces every client to relist");
    let _ = writeln!(
        out,
        "  - keys, kubeconfigs, tokens and workers are kept; the old store is moved aside, not deleted"
    );
    out
}

fn format_with_age(env: &Env, at: Timestamp) -> String {
    let seconds = env.wall().0.saturating_sub(at.0) / 1000;
    format!("{} ({} ago)", at.rfc3339(), format_duration(seconds))
}

/// Builds the new store next to the old one.
async fn build_new_store(
    env: &Env,
    dir: &DataDir,
    local_state: RecoveredReplica,
    origin_kind: OriginKind,
) -> anyhow::Result<RecoveryPlan> {
    let staging_dir = dir.recovery_staging_dir();
    if staging_dir.exists() {
        std::fs::remove_dir_all(&staging_dir).with_context(|| {
            format!("failed to remove {}, left by an earlier recovery", staging_dir.display())
        })?;
    }
    create_private_dir(&staging_dir)?;
    let RecoveredReplica { identity: old_identity, mut state, .. } = local_state;
    let origin =
        ClusterOrigin { kind: origin_kind, at: env.wall(), previous_cluster: old_identity.cluster };
    state.apply(state.applied_index() + 1, origin.command(env.random_uuid().into())?);
    let identity = ReplicaIdentity { cluster: env.random_uuid(), replica: FIRST_REPLICA.0 };
    let store = staging_dir.join("store");
    let state = {
        let mut database = FileStateDb::open(&store.join("applied"))
            .context("failed to create the state machine database")?;
        snapshot_file::restore(env, state, &store, &identity, &mut database).await?
    };
    let plan = RecoveryPlan {
        cluster: identity.cluster,
        backup_dir: backup_dir_name(env, "recover"),
        revision: state.revision().0,
        restore_epoch: state.restore_epoch(),
    };
    sync_staged(&staging_dir)?;
    stored_file::write(&dir.recovery_plan(), &plan)?;
    Ok(plan)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn description_names_removed_hosts_and_kept_entries() {
        let env = Env::host();
        let recovered = RecoveredReplica {
            identity: ReplicaIdentity { cluster: "old-cluster".to_owned(), replica: 3 },
            term: 5,
            last: kactor_replica::record::LogIdRecord { term: 4, index: 812 },
            committed_index: 600,
            voters: [1, 2, 3].into(),
            members: [(1, "a".to_owned()), (2, "b".to_owned()), (3, "c".to_owned())].into(),
            state: kactor_state::ClusterState::new(),
        };
        let identity = HostIdentity {
            pod_cidr: String::new(),
            service_cidr: String::new(),
            ..kactor_test_support::hosts::member_identity("c")
        };
        let text = describe_recovery(&env, &identity, &recovered, None, OriginKind::Recovered);
        for expected in [
            "c, replica 3 of cluster old-cluster, a voter",
            "5 (the last entry is from term 4)",
            "at least up to entry 600",
            "voters     a, b, c",
            "a, b are removed",
            "all 212 entries after the checkpoint are kept",
            "after entry 812",
        ] {
            assert!(text.contains(expected), "{expected:?} is not in\n{text}");
        }
    }
}
