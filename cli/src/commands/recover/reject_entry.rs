//! `kactor recover --reject-entry INDEX`: makes all control hosts skip one Raft log entry.
//!
//! This is for an entry that no replica can apply. The command records the rejection on one stopped host. When that
//! host starts, the other control hosts copy the record and then restart; none of them takes part in Raft until it has
//! the record.

use std::panic::{self, PanicHookInfo};
use std::process::ExitCode;

use anyhow::Context;
use kactor_data_dir::DataDir;
use kactor_host::replica;
use kactor_protocol::store::{Key, Write};
use kactor_replica::recovery::{self, FailingCommand};
use kactor_replica::rejected_entries;
use kactor_runtime::env::{Env, HostRuntime};
use kactor_store::Command;
use kactor_text::terminal::escape;

use crate::prompt::confirm;

/// Maximum number of a transaction's writes that are listed.
const LISTED_WRITES_MAX: usize = 8;

pub fn run(dir: &DataDir, index: u64, yes: bool) -> anyhow::Result<ExitCode> {
    let runtime = HostRuntime::start();
    let rejected = runtime.block_on(reject(runtime.env(), dir, index, yes));
    let is_done = rejected.context("failed to start the async runtime")??;
    runtime.stop();
    if !is_done {
        println!("nothing was changed");
        return Ok(ExitCode::FAILURE);
    }
    println!(
        "entry {index} will be skipped; start this host with: kactor up --data-dir {}",
        dir.root().display()
    );
    println!("the other control hosts will adopt this decision and restart automatically");
    Ok(ExitCode::SUCCESS)
}

async fn reject(env: &Env, dir: &DataDir, index: u64, yes: bool) -> anyhow::Result<bool> {
    replica::require_store(env, dir)?;
    let _lock = dir.lock_for_command("recover")?;
    let (store, (_store_lock, database)) = (dir.store(), replica::open_stopped(env, dir)?);
    let FailingCommand { id, command, cause } = {
        let mut database = database;
        let _silencer = PanicSilencer::new();
        recovery::find_failing_command(env, &store, &mut database, index).await?
    };
    println!("entry {index} of term {} contains: {}", id.term, escape(&describe_command(&command)));
    println!("it cannot be applied: {}", escape(&cause));
    println!("no control host will apply it; if it was acknowledged, that write is lost");
    if !yes && !confirm("rejecting an entry")? {
        return Ok(false);
    }
    rejected_entries::reject(env, &store, id).await?;
    Ok(true)
}

/// Suppresses panic output until it is dropped. The entry's panic is reported as an ordinary message instead.
struct PanicSilencer(Option<PanicHook>);

type PanicHook = Box<dyn Fn(&PanicHookInfo<'_>) + Sync + Send>;

impl PanicSilencer {
    fn new() -> Self {
        let previous_hook = panic::take_hook();
        panic::set_hook(Box::new(|_| {}));
        Self(Some(previous_hook))
    }
}

impl Drop for PanicSilencer {
    fn drop(&mut self) {
        self.0.take().into_iter().for_each(panic::set_hook);
    }
}

/// Describes a command without showing any object's body.
fn describe_command(command: &Command) -> String {
    let Command::Transact { proposal, .. } = command else {
        return "an internal command from the leader".to_owned();
    };
    let verb = |it: &Write| match it {
        Write::Put { .. } => "put",
        Write::Delete { .. } => "delete",
        Write::Touch { .. } | Write::Add { .. } => "count",
    };
    let object = |key: &Key| match key.namespace() {
        "" => format!("{} {}", key.resource(), key.name()),
        namespace => format!("{} {namespace}/{}", key.resource(), key.name()),
    };
    let writes = proposal.writes.iter().take(LISTED_WRITES_MAX);
    let mut listed: Vec<String> =
        writes.map(|it| format!("{} {}", verb(it), object(it.key()))).collect();
    if proposal.writes.len() > LISTED_WRITES_MAX {
        listed.push(format!("and {} more", proposal.writes.len() - LISTED_WRITES_MAX));
    }
    listed.join(", ")
}
