//! `kactor image`: manages the node's local images, which need no registry.
//!
//! The running kactor owns its images, so every command is sent to it. A tarball is passed by path and read by the
//! server.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context;
use kactor_apiserver::ImageRequest;
use kactor_client::ApiClient;
use kactor_client::admin_api::parse;
use kactor_client::blocking::block_on;
use kactor_data_dir::DataDir;
use kactor_drivers::Image;
use kactor_runtime::env::Env;

use crate::flags::{ImageCommand, OutputFormat};
use crate::print::table;
use crate::progress::Progress;

/// Importing may hash several gigabytes and write them to a slow disk.
const IMPORT_TIMEOUT: Duration = Duration::from_secs(3600);

pub fn run(command: &ImageCommand) -> anyhow::Result<ExitCode> {
    let images = send(command)?;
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

/// Sends the command to the running kactor and returns the affected images.
fn send(command: &ImageCommand) -> anyhow::Result<Vec<Image>> {
    let (dir_arg, request, activity) = match command {
        ImageCommand::Import { file, data_dir, .. } => {
            let path = std::fs::canonicalize(file)
                .with_context(|| format!("failed to open the tarball {}", file.display()))?;
            let size = path.metadata().map_or(0, |it| it.len());
            let activity = format!("importing {}, {}", file.display(), megabytes(size));
            (data_dir, ImageRequest::Import { path }, activity)
        }
        ImageCommand::List { data_dir, .. } => {
            (data_dir, ImageRequest::List, "listing images".to_owned())
        }
        ImageCommand::Rm { reference, data_dir } => {
            let request = ImageRequest::Remove { reference: reference.clone() };
            (data_dir, request, format!("removing {reference}"))
        }
    };
    block_on(async {
        let client = match command {
            ImageCommand::List { remote, .. } => remote.client(dir_arg.as_deref())?,
            _ => ApiClient::for_data_dir(&DataDir::find(dir_arg.as_deref())?)?,
        };
        let client = client.with_timeout(IMPORT_TIMEOUT);
        let request = kactor_json::to_value(&request)?;
        let response = client.post("/kactor/v1/images", &request);
        let response = Progress::new(&Env::host()).during(&activity, response).await?;
        parse(&response.json()?)
    })
}

fn megabytes(bytes: u64) -> String {
    format!("{:.1} MB", bytes as f64 / 1e6)
}
