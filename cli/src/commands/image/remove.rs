//! Removes an image from this host or, like an import through the API, from all nodes.

use std::path::Path;

use anyhow::{Context, ensure};
use kactor_apiserver::ImageRequest;
use kactor_client::ApiClient;
use kactor_model::json;
use kactor_text::terminal::escape;

use super::receivers::{self, Receivers};
use super::{TIMEOUT, send, send_to};
use crate::flags::remote::RemoteArgs;

/// A part of the error of a node that lacks the image, which has no code of its own.
const NOT_FOUND: &str = "not found on this";

pub(super) async fn run(
    reference: &str,
    data_dir: Option<&Path>,
    remote: &RemoteArgs,
) -> anyhow::Result<()> {
    let client = remote.client(data_dir)?;
    let request = ImageRequest::Remove { reference: reference.to_owned() };
    match remote.uses_kubeconfig(data_dir) {
        true => from_all_nodes(client, &request).await,
        false => send(&client.with_timeout(TIMEOUT), &request).await.map(drop),
    }
}

/// A node that fails does not stop the others.
async fn from_all_nodes(client: ApiClient, request: &ImageRequest) -> anyhow::Result<()> {
    let list = client.get("/api/v1/nodes").await.and_then(|it| it.json());
    let list = list.context("failed to list the nodes")?;
    let Receivers { nodes, left_out } = receivers::choose(json::list(&list, "items"));
    for (name, reason) in left_out {
        eprintln!("warning: {} keeps the image: {reason}", escape(name));
    }
    let (client, mut removed_from, mut failures) =
        (client.with_timeout(TIMEOUT), Vec::new(), Vec::new());
    for node in nodes {
        match send_to(&client, Some(node), request).await.map_err(|it| format!("{it:#}")) {
            Ok(_) => removed_from.push(node),
            Err(error) if error.contains(NOT_FOUND) => {}
            Err(error) => failures.push(format!("{node}: {error}")),
        }
    }
    if !removed_from.is_empty() {
        eprintln!("note: the image has left {}", escape(&removed_from.join(", ")));
    }
    ensure!(failures.is_empty(), "failed to remove the image from {}", failures.join("; "));
    ensure!(
        !removed_from.is_empty(),
        "no node has this image; `kactor image list` shows the names"
    );
    Ok(())
}
