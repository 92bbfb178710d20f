//! Removes what another Kubernetes left on this host, for `doctor --remove-leftovers` and `import`.

use anyhow::{bail, ensure};
use kactor_client::blocking::block_on;
use kactor_network::leftovers::{ChosenParts, Leftovers};
use kactor_runtime::env::Env;

use crate::prompt;

pub fn find(chosen: ChosenParts) -> anyhow::Result<Leftovers> {
    ensure!(
        nix::unistd::geteuid().is_root(),
        "looking for another Kubernetes requires root: run this as root"
    );
    block_on(async { Ok(Leftovers::find(&Env::host(), chosen).await?) })
}

/// Lists the leftovers on stderr and removes them if the user agrees.
pub fn remove(found: &Leftovers, is_confirmed: bool) -> anyhow::Result<()> {
    if let Some(running) = found.running() {
        bail!("nothing was removed: {running}");
    }
    let items = found.removable();
    if items.is_empty() {
        eprintln!("no other Kubernetes has left anything on this host");
        return Ok(());
    }
    eprintln!(
        "this removes what another Kubernetes left on this host, which recreates it if it is started:"
    );
    items.iter().for_each(|it| eprintln!("  - {it}"));
    ensure!(is_confirmed || prompt::confirm("removing them")?, "nothing was removed");
    block_on(async { Ok(found.remove(&Env::host()).await?) })?;
    eprintln!("removed");
    Ok(())
}
