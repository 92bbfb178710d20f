//! `kactor recover --keep-this-copy`: accepts a data directory that was copied or is on another machine.

use std::process::ExitCode;

use anyhow::ensure;
use kactor_data_dir::DataDir;
use kactor_host::machine_record;
use kactor_text::terminal::escape;

use crate::prompt::confirm;

pub fn run(dir: &DataDir, yes: bool) -> anyhow::Result<ExitCode> {
    ensure!(
        dir.is_owned_by_kactor(),
        "{} is not a kactor data directory; pass the same --data-dir as to `kactor up`",
        dir.root().display()
    );
    let Some(reason) = machine_record::check(dir) else {
        println!("nothing to do: {} is not held as a copy", dir.root().display());
        return Ok(ExitCode::SUCCESS);
    };
    println!("{} may be a copy: {}", dir.root().display(), escape(&reason));
    println!("  - pods will start on its volumes, without what the original has written since");
    println!("  - kactor must never run on the original again");
    if !yes && !confirm("keeping this copy")? {
        println!("nothing was changed");
        return Ok(ExitCode::FAILURE);
    }
    machine_record::accept(dir)?;
    println!("this copy is now the original; waiting pods start at their next retry");
    Ok(ExitCode::SUCCESS)
}
