//! `kactor image`: manages the node's local images, which need no registry.
//!
//! The running kactor owns its images, so every command is sent to it.

use std::process::ExitCode;
use std::time::Duration;

use kactor_apiserver::ImageRequest;
use kactor_client::ApiClient;
use kactor_client::admin_api::parse;
use kactor_client::blocking::block_on;
use kactor_drivers::Image;
use kactor_runtime::env::Env;

use crate::flags::{ImageCommand, OutputFormat};
use crate::print::table;
use crate::progress::Progress;

pub(super) mod import;
mod receivers;
mod remove;

/// Importing may hash several gigabytes and write them to a slow disk.
const TIMEOUT: Duration = Duration::from_secs(3600);

pub fn run(command: &ImageCommand) -> anyhow::Result<ExitCode> {
    let images = execute(command)?;
    match command {
        ImageCommand::Import { output: OutputFormat::Json, .. }
        | ImageCommand::List { output: OutputFormat::Json, .. } => {
            println!("{}", serde_json::to_string_pretty(&images)?);
        }
        ImageCommand::Import { .. } => {
            images.iter().for_each(|it| println!("imported {} ({})", it.tags.join(", "), it.id));
        }
        ImageCommand::List { .. } => {
            let row = |it: &Image| {
                let id: String = it.id.chars().take(19).collect();
                vec![it.tags.join(" "), id, megabytes(it.size_bytes)]
            };
            let rows: Vec<_> = images.iter().map(row).collect();
            print!("{}", table(&["NAMES", "ID", "SIZE"], &rows));
        }
        ImageCommand::Rm { reference, .. } => println!("removed {reference}"),
    }
    Ok(ExitCode::SUCCESS)
}

/// Returns the affected images.
fn execute(command: &ImageCommand) -> anyhow::Result<Vec<Image>> {
    let env = Env::host();
    match command {
        ImageCommand::Import { file, data_dir, remote, .. } => {
            import::run(&env, file, data_dir.as_deref(), remote)
        }
        ImageCommand::List { data_dir, remote, .. } => {
            let client = remote.client(data_dir.as_deref())?.with_timeout(TIMEOUT);
            block_on(
                Progress::new(&env).during("listing images", send(&client, &ImageRequest::List)),
            )
        }
        ImageCommand::Rm { reference, data_dir, remote } => {
            let removal = remove::run(reference, data_dir.as_deref(), remote);
            block_on(Progress::new(&env).during(&format!("removing {reference}"), removal))?;
            Ok(Vec::new())
        }
    }
}

async fn send(client: &ApiClient, request: &ImageRequest) -> anyhow::Result<Vec<Image>> {
    send_to(client, None, request).await
}

/// Without a node, the host that answers runs the request itself.
async fn send_to(
    client: &ApiClient,
    node: Option<&str>,
    request: &ImageRequest,
) -> anyhow::Result<Vec<Image>> {
    // A Node's name has no character that a query would have to escape.
    let query = node.map(|it| format!("?node={it}")).unwrap_or_default();
    let body = kactor_json::to_value(request)?;
    parse(&client.post(&format!("/kactor/v1/images{query}"), &body).await?.json()?)
}

fn megabytes(bytes: u64) -> String {
    format!("{:.1} MB", bytes as f64 / 1e6)
}
