//! Runs a command that looks at the simulated cluster, in a copy of the process.

use std::io::{IsTerminal, Write};
use std::process::ExitCode;

use anyhow::Context;
use kactor_client::ApiClient;
use kactor_json::Value;
use kactor_model::json;
use kactor_simulations::SimCluster;
use kactor_text::format::error_chain;
use kactor_text::terminal::escape_lines;
use kactor_why::ObjectRef;
use nix::sys::signal::{self, SigHandler, Signal};
use nix::sys::wait::{WaitStatus, waitpid};
use nix::unistd::{ForkResult, fork};

use super::commands::Look;
use crate::commands::{inspect, status, trace, why, work};
use crate::flags::InspectCommand;
use crate::flags::history::ObjectFormat;
use crate::print;

/// Returns whether the command succeeded. In the copy, this function does not return.
pub async fn run_in_copy(
    cluster: &SimCluster,
    host: Option<&str>,
    command: &Look,
) -> anyhow::Result<bool> {
    std::io::stdout().flush()?;
    // SAFETY: a simulation has one thread, and this command starts no other, so the copy holds no foreign lock.
    match unsafe { fork() }.context("failed to copy the simulation")? {
        ForkResult::Parent { child } => loop {
            match waitpid(child, None) {
                Err(nix::errno::Errno::EINTR) => {}
                status => return Ok(status? == WaitStatus::Exited(child, 0)),
            }
        },
        ForkResult::Child => {
            // SAFETY: the default action runs no handler code.
            let _ = unsafe { signal::signal(Signal::SIGINT, SigHandler::SigDfl) };
            std::panic::set_hook(Box::new(|panic| {
                eprintln!("{}", escape_lines(&panic.to_string()));
                std::process::abort(); // The copy must never go on as a second REPL.
            }));
            let result = run(cluster, host, command).await;
            let result = result.inspect_err(|it| eprintln!("{}", escape_lines(&error_chain(it))));
            let _ = std::io::stdout().flush();
            std::process::exit(i32::from(!result.is_ok_and(|it| it == ExitCode::SUCCESS)))
        }
    }
}

async fn run(cluster: &SimCluster, host: Option<&str>, command: &Look) -> anyhow::Result<ExitCode> {
    let mut client = ApiClient::for_simulation(cluster.lookout(host).map_err(anyhow::Error::msg)?)?;
    let command = match command {
        Look::Get { object, namespace, output } => {
            client.namespace.clone_from(namespace);
            return get(client, object, *output).await.map(|()| ExitCode::SUCCESS);
        }
        Look::Status { output } => {
            return status::print_own(&client, *output).await.map(|()| ExitCode::SUCCESS);
        }
        Look::Inspection(command) => command,
    };
    let connect = command.connect();
    client.namespace = connect.remote.namespace.clone().unwrap_or(client.namespace);
    match command {
        InspectCommand::Why { .. } => why::execute(&client, command.clone()).await,
        InspectCommand::Trace { .. } => trace::print_trace(&client, command, connect.output).await,
        InspectCommand::Top { .. }
        | InspectCommand::Queue { .. }
        | InspectCommand::Requests { .. }
        | InspectCommand::Decisions { .. } => work::execute(&client, command).await,
        _ => inspect::execute(&client, command, connect.output).await,
    }
}

async fn get(client: ApiClient, object: &str, output: Option<ObjectFormat>) -> anyhow::Result<()> {
    let is_list = !object.contains('/');
    let named = if is_list { format!("{object}/") } else { object.to_owned() };
    let key = why::resolve_key(&client, &named, &client.namespace).await?;
    let path = why::object_path(&client, &ObjectRef::from_key(&key)).await?;
    if is_list && output.is_none() {
        print!("{}", render_table(&client.with_tables().get(&path).await?.json()?));
        return Ok(());
    }
    let mut found = client.get(&path).await?.json()?;
    if let Some(metadata) = found["metadata"].as_object_mut() {
        metadata.remove("managedFields"); // As kubectl does.
    }
    let yaml = || serde_saphyr::to_string(&found);
    match output {
        Some(ObjectFormat::Json) => print::json(&found),
        _ if std::io::stdout().is_terminal() => print!("{}", escape_lines(&yaml()?)),
        _ => print!("{}", yaml()?),
    }
    Ok(())
}

/// Includes the columns of `kubectl get -o wide` that say where a pod runs.
fn render_table(table: &Value) -> String {
    let columns = json::list(table, "columnDefinitions").iter().enumerate();
    let shown =
        columns.filter(|(_, it)| it["priority"].as_u64().unwrap_or(0) == 0 || it["name"] == "Node");
    let (indexes, header): (Vec<usize>, Vec<String>) =
        shown.map(|(index, it)| (index, json::text(it, "name").to_uppercase())).unzip();
    let cell = |it: &Value| it.as_str().map_or_else(|| it.to_string(), str::to_owned);
    let row = |row: &Value| indexes.iter().map(|it| cell(&row["cells"][*it])).collect();
    let rows: Vec<Vec<String>> = json::list(table, "rows").iter().map(row).collect();
    print::table(&Vec::from_iter(header.iter().map(String::as_str)), &rows)
}
