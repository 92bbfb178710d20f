//! `up --network`: whether kactor or the CNI plugins of this host connect pods.
//!
//! The data directory keeps which: pods stay connected while kactor is stopped, and only who connected them can let them go.

use std::path::PathBuf;

use anyhow::{Context, bail};
use clap::ValueEnum;
use kactor_cluster::unread::Unread;
use kactor_network::cni::{self, Places, Plugins};
use kactor_network::links;
use kactor_runtime::env::{Command, Env};
use serde_json::Value;

use crate::args::Runtime;
use crate::compose::Plan;
use crate::data_dir::DataDir;

/// What connects pods.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum PodNetwork {
    /// kactor itself: nothing is to be installed.
    Own,
    /// The CNI plugins of this host (/opt/cni/bin, /usr/lib/cni), as /etc/cni/net.d says: Flannel, Calico, Cilium or your own.
    Cni,
}

/// Whether its pods have packets.
pub fn has_packets(runtime: Runtime) -> bool {
    !matches!(runtime, Runtime::Hollow | Runtime::None)
}

pub fn folder(dir: &DataDir) -> PathBuf {
    dir.root().join("network")
}

fn records(dir: &DataDir) -> PathBuf {
    folder(dir).join("cni")
}

/// The latest version of the choice's file; one that says none is the first.
const VERSION: u32 = 1;

/// The file that has the choice, `NAME VERSION`; without one it is kactor's own network.
fn note(dir: &DataDir) -> PathBuf {
    folder(dir).join("connected-by")
}

fn kept(dir: &DataDir) -> PodNetwork {
    let text = std::fs::read_to_string(note(dir)).unwrap_or_default();
    if text.split_whitespace().next() == Some("cni") { PodNetwork::Cni } else { PodNetwork::Own }
}

fn refuse_later(dir: &DataDir) -> anyhow::Result<()> {
    let text = std::fs::read_to_string(note(dir)).unwrap_or_default();
    match text.split_whitespace().nth(1).map(str::parse::<u32>) {
        Some(Ok(version)) if version > VERSION => {
            let file = note(dir).display().to_string();
            bail!(Unread::newer(file, (version, VERSION), text.as_bytes()))
        }
        _ => Ok(()),
    }
}

/// The network that this start has, or why it cannot have the one that was asked for.
pub fn check(
    dir: &DataDir,
    asked: Option<PodNetwork>,
    runtime: Runtime,
) -> anyhow::Result<PodNetwork> {
    if !has_packets(runtime) {
        if asked == Some(PodNetwork::Cni) {
            bail!(
                "--network cni connects containers, and --runtime hollow and none have none; take --runtime embedded (needs root)"
            );
        }
        return Ok(PodNetwork::Own);
    }
    refuse_later(dir)?;
    let before = kept(dir);
    let wanted = asked.unwrap_or(before);
    if wanted != before && has_pods(dir, before) {
        let (who, flag) = match before {
            PodNetwork::Own => ("kactor itself", "own"),
            PodNetwork::Cni => ("CNI plugins", "cni"),
        };
        bail!(
            "pods of {} are connected by {who}: use --network {flag}, or remove them first (`kactor down --purge --keep-data`)",
            dir.root().display()
        );
    }
    Ok(wanted)
}

fn has_pods(dir: &DataDir, network: PodNetwork) -> bool {
    match network {
        PodNetwork::Cni => std::fs::read_dir(records(dir)).is_ok_and(|mut it| it.next().is_some()),
        PodNetwork::Own => {
            let text = std::fs::read(folder(dir).join("addresses.json")).unwrap_or_default();
            let ledger: Value = serde_json::from_slice(&text).unwrap_or_default();
            ledger["leases"].as_object().is_some_and(|it| !it.is_empty())
        }
    }
}

/// Keeps the choice, and makes the host ready for plugins if they are it.
pub async fn choose(env: &Env, plan: &Plan) -> anyhow::Result<()> {
    if !has_packets(plan.runtime) {
        return Ok(());
    }
    let dir = &plan.dir;
    let network = plan.network.unwrap_or_else(|| kept(dir));
    if network != kept(dir) {
        let name = if network == PodNetwork::Cni { "cni" } else { "own" };
        let written = std::fs::create_dir_all(folder(dir))
            .and_then(|()| std::fs::write(note(dir), format!("{name} {VERSION}\n")));
        written.with_context(|| format!("writing {}", note(dir).display()))?;
    }
    if network == PodNetwork::Cni {
        filter_bridges(env).await;
    }
    Ok(())
}

/// Pods on one bridge answer each other past the translation of services unless frames pass the host's rules, and Flannel does not
/// even begin without.
async fn filter_bridges(env: &Env) {
    if links::filter_bridges().is_ok() {
        return;
    }
    let load = Command {
        program: "modprobe".into(),
        args: vec!["br_netfilter".to_owned()],
        env: Vec::new(),
        dir: None,
    };
    // What matters is whether the setting is there afterwards.
    let _ = env.processes.run(&load, Vec::new(), 0).await;
    if links::filter_bridges().is_err() {
        tracing::warn!(
            "the kernel's br_netfilter cannot be loaded: where a plugin puts pods on a bridge, services may not answer them, and Flannel does not start"
        );
    }
}

/// Where the plugins are, if they connect pods.
pub fn plugins(dir: &DataDir) -> Option<Places> {
    (kept(dir) == PodNetwork::Cni).then(|| Places::standard(records(dir)))
}

/// What `up` says while there is no network yet.
pub fn missing(env: &Env, plan: &Plan) -> Option<&'static str> {
    let places = plugins(&plan.dir).filter(|_| has_packets(plan.runtime))?;
    Plugins::new(env.clone(), places).network().is_err().then_some(
        "the node is Ready once /etc/cni/net.d has a configuration: install Flannel, Calico, Cilium or your own",
    )
}

/// Lets the plugins take back what they made.
pub fn purge(dir: &DataDir) -> anyhow::Result<()> {
    if !has_pods(dir, PodNetwork::Cni) {
        return Ok(());
    }
    let (env, places) = (Env::machine(), Places::standard(records(dir)));
    crate::client::block_on(async {
        cni::purge(&env, places).await;
        Ok(())
    })
}

/// Once pods and their links are gone, nobody is connected, whatever plugins could not take back.
pub fn forget(dir: &DataDir) -> anyhow::Result<()> {
    let (ledger, records) = (folder(dir).join("addresses.json"), records(dir));
    if ledger.exists() {
        std::fs::remove_file(&ledger).with_context(|| format!("removing {}", ledger.display()))?;
    }
    if records.exists() {
        std::fs::remove_dir_all(&records)
            .with_context(|| format!("removing {}", records.display()))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_connected_pods_goes_on_until_they_are_gone() {
        let temp = tempfile::tempdir().unwrap();
        let dir = DataDir::find(Some(temp.path())).unwrap();
        let asked = |network| check(&dir, network, Runtime::Embedded).map_err(|it| it.to_string());
        let write = |file: &str, text: &str| {
            let path = folder(&dir).join(file);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        };
        assert_eq!(asked(None), Ok(PodNetwork::Own));
        write("addresses.json", r#"{"leases":{}}"#);
        assert_eq!(asked(Some(PodNetwork::Cni)), Ok(PodNetwork::Cni));
        write("addresses.json", r#"{"leases":{"a":{"address":"10.244.0.2"}}}"#);
        let refused = asked(Some(PodNetwork::Cni)).unwrap_err();
        assert!(refused.contains("connected by kactor itself: use --network own"), "{refused}");
        write("connected-by", "cni\n");
        assert_eq!(asked(None), Ok(PodNetwork::Cni));
        assert!(plugins(&dir).is_some());
        write("connected-by", "other 2\n");
        let refused = asked(None).unwrap_err();
        assert!(refused.contains("connected-by is of format 2"), "{refused}");
        write("connected-by", "cni 1\n");
        write("cni/a.json", "{}");
        let refused = asked(Some(PodNetwork::Own)).unwrap_err();
        assert!(refused.contains("connected by CNI plugins: use --network cni"), "{refused}");
        forget(&dir).unwrap();
        assert_eq!(asked(Some(PodNetwork::Own)), Ok(PodNetwork::Own));
        let hollow = check(&dir, Some(PodNetwork::Cni), Runtime::Hollow).unwrap_err().to_string();
        assert!(hollow.starts_with("--network cni connects containers"), "{hollow}");
    }
}
