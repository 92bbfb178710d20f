//! The entry point of the hidden command that runs a `Step`.

use std::path::Path;
use std::process::ExitCode;

use anyhow::Context;

use crate::cluster::LocalCluster;
use crate::step::Step;
use crate::{keeper, lifecycle, network, node, process, requirements, saved, user_namespace};

/// The process must have no other thread yet. `start_log` sends the errors of tasks to stderr.
pub fn step_main(args: &[String], start_log: fn()) -> ExitCode {
    dispatch(args, start_log).unwrap_or_else(|error| {
        eprintln!("{error:#}");
        ExitCode::FAILURE
    })
}

fn dispatch(args: &[String], start_log: fn()) -> anyhow::Result<ExitCode> {
    let [step, dir, rest @ ..] = args else { anyhow::bail!("this command is internal to kactor") };
    process::close_inherited_descriptors()?;
    let _ = rustix::thread::set_name(c"kactor-local");
    let cluster = || LocalCluster::open(Path::new(dir))?.context("the cluster has been deleted");
    match serde_json::from_str(step)? {
        Step::MapIds => user_namespace::map_ids_of_parent()?,
        Step::TryNamespaces => requirements::try_namespaces()?,
        Step::Keeper { skipped_ports } => {
            start_log();
            keeper::main(cluster()?, &skipped_ports)?;
        }
        Step::Switch => network::switch_main(&cluster()?)?,
        Step::Uplink => network::uplink_main(&cluster()?)?,
        Step::Rewire => network::rewire(&cluster()?)?,
        Step::Boot { node, has_scope } => node::boot(cluster()?.node(node), has_scope)?,
        Step::Init { node, cgroup } => node::init_main(cluster()?.node(node), cgroup.as_deref())?,
        Step::Exec { node } => return node::exec(cluster()?.node(node), rest),
        Step::Pack { files } => {
            let cluster = cluster()?;
            user_namespace::become_root_for_files()?;
            saved::pack::pack(&cluster, &files)?;
        }
        Step::Unpack { files, id } => {
            user_namespace::become_root_for_files()?;
            saved::unpack::unpack(&files, id, Path::new(dir))?;
        }
        Step::Spare { files, id } => saved::spare::main(Path::new(dir), &files, id)?,
        Step::RemoveTree => lifecycle::remove_tree_as_root(Path::new(dir))?,
    }
    Ok(ExitCode::SUCCESS)
}
