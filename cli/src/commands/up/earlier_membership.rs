//! Cleans a host that joins again after it has left. The cluster has forgotten its pods, and gives it other addresses.

use anyhow::Context;
use kactor_data_dir::DataDir;

use super::report::print_line;
use crate::commands::down::remove_from_host;

/// Removes the pods, their network, and the saved DNS zone and Ingress routes. Volumes and images stay.
pub(super) fn remove_leftovers(dir: &DataDir) -> anyhow::Result<()> {
    if ![dir.pods(), dir.docker(), dir.cri()].iter().any(|it| it.exists()) {
        return Ok(());
    }
    print_line("removing the pods from this host's earlier membership; its volumes are kept");
    remove_from_host(dir, true).context("failed to clean this host before it joins")
}
