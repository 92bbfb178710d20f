//! Brings a tarball to the nodes: by its path on this host, into each node of a local cluster, or through the API.

use std::fs::File;
use std::io::{self, IsTerminal, Read, Write};
use std::path::Path;
use std::process::Stdio;

use anyhow::{Context, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures::{StreamExt, stream};
use kactor_apiserver::ImageRequest;
use kactor_client::ApiClient;
use kactor_client::blocking::block_on;
use kactor_data_dir::DataDir;
use kactor_drivers::Image;
use kactor_local::{LocalCluster, LocalNode, NodeState};
use kactor_model::json;
use kactor_registries::uploads;
use kactor_runtime::env::Env;
use kactor_text::terminal::escape;

use super::receivers::{self, Receivers};
use super::{TIMEOUT, send, send_to};
use crate::flags::remote::RemoteArgs;
use crate::progress::Progress;

/// In base64, it stays below the API's limit for a request.
const PART_BYTES: u64 = 2 << 20;
/// The control host holds a part for each node that it is sending to.
const NODES_AT_ONCE: usize = 4;

pub(super) fn run(
    env: &Env,
    file: &Path,
    data_dir: Option<&Path>,
    remote: &RemoteArgs,
) -> anyhow::Result<Vec<Image>> {
    let activity = format!("importing {}", file.display());
    let open_error = || format!("failed to open the tarball {}", file.display());
    let is_stdin = file == Path::new("-");
    ensure!(
        !is_stdin || !io::stdin().is_terminal(),
        "pipe a tarball in, as from `docker save IMAGE`"
    );
    let mut input: Box<dyn Read> = if is_stdin {
        Box::new(io::stdin())
    } else {
        Box::new(File::open(file).with_context(open_error)?)
    };
    if let Some(cluster) = remote.local_cluster(data_dir) {
        return into_nodes(&cluster, &Vec::from_iter(cluster.nodes()), &mut input);
    }
    let client = remote.client(data_dir)?;
    if remote.uses_kubeconfig(data_dir) {
        return block_on(Progress::new(env).during(&activity, upload(env, client, &mut input)));
    }
    let client = client.with_timeout(TIMEOUT);
    let import = |path| {
        block_on(
            Progress::new(env).during(&activity, send(&client, &ImageRequest::Import { path })),
        )
    };
    if !is_stdin && file.is_file() {
        return import(std::fs::canonicalize(file).with_context(open_error)?);
    }
    // The runtimes need a file. It is beside the images, because /tmp is often small or private to the service.
    let path = uploads::path(&DataDir::find(data_dir)?, env.random_u64());
    let copied = store(env, &path, &mut input);
    let result = copied.and_then(|_| import(path.clone()));
    let _ = std::fs::remove_file(path); // It may not have been created.
    result
}

/// Returns the input's parts, each with its offset.
fn parts(input: &mut dyn Read) -> impl Iterator<Item = io::Result<(u64, Vec<u8>)>> {
    let mut next_offset = Some(0);
    std::iter::from_fn(move || {
        let (offset, mut part) = (next_offset.take()?, Vec::new());
        Some(Read::take(&mut *input, PART_BYTES).read_to_end(&mut part).map(|n_bytes| {
            next_offset = (n_bytes as u64 == PART_BYTES).then_some(offset + PART_BYTES);
            (offset, part)
        }))
    })
}

/// Stores the input as an upload, so that an interrupted copy is removed later.
fn store(env: &Env, path: &Path, input: &mut dyn Read) -> anyhow::Result<()> {
    for part in parts(input) {
        let (offset, bytes) = part?;
        uploads::append(env, path, offset, "")?; // Creates the file, and checks that the disk has room.
        File::options().append(true).open(path)?.write_all(&bytes)?;
    }
    Ok(())
}

/// Sends the input to all nodes through a control host. One that fails does not stop the others.
async fn upload(env: &Env, client: ApiClient, input: &mut dyn Read) -> anyhow::Result<Vec<Image>> {
    let list = client.get("/api/v1/nodes").await.and_then(|it| it.json());
    let list = list.context("failed to list the nodes")?;
    let Receivers { mut nodes, left_out } = receivers::choose(json::list(&list, "items"));
    for (name, reason) in left_out {
        eprintln!("warning: {} does not get the image: {reason}", escape(name));
    }
    ensure!(!nodes.is_empty(), "the cluster has no running kactor host with real containers");
    let client = client.with_timeout(TIMEOUT);
    let (id, mut failures) = (env.random_u64(), Vec::new());
    let to_request = |(offset, bytes)| ImageRequest::Upload {
        id,
        offset,
        content: STANDARD.encode::<Vec<u8>>(bytes),
    };
    let uploads = parts(input).map(|it| it.map(to_request));
    let mut images = Vec::new();
    for request in uploads.chain([Ok(ImageRequest::ImportUpload { id })]) {
        let request = request?;
        let sends = stream::iter(&nodes).map(|it| send_to(&client, Some(it), &request));
        let replies: Vec<_> = sends.buffered(NODES_AT_ONCE).collect().await;
        for (node, reply) in std::mem::take(&mut nodes).into_iter().zip(replies) {
            match reply {
                Ok(reply) => {
                    images = reply;
                    nodes.push(node);
                }
                Err(error) => failures.push(format!("{node}: {error:#}")),
            }
        }
        if nodes.is_empty() {
            break;
        }
    }
    conclude(&Vec::from_iter(nodes.into_iter().map(str::to_owned)), &failures).map(|()| images)
}

/// Names the nodes that have the image, and fails if an import has.
fn conclude(nodes: &[String], failures: &[String]) -> anyhow::Result<()> {
    if !nodes.is_empty() {
        eprintln!("note: the image is on {}", escape(&nodes.join(", ")));
    }
    ensure!(failures.is_empty(), "failed to import the image into {}", failures.join("; "));
    Ok(())
}

/// Runs `kactor image import -` in each node, and feeds all at once.
pub fn into_nodes(
    cluster: &LocalCluster,
    nodes: &[LocalNode<'_>],
    input: &mut dyn Read,
) -> anyhow::Result<Vec<Image>> {
    let mut imports = Vec::new();
    for node in nodes {
        if node.state()? == NodeState::Off {
            eprintln!("warning: node {} is off, and does not get the image", node.name());
            continue;
        }
        let mut command = node.exec_command();
        command.args(["kactor", "image", "import", "-", "-o", "json"]);
        imports.push((node.name(), command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?));
    }
    ensure!(
        !imports.is_empty(),
        "the cluster is stopped; run `kactor cluster start {}`",
        cluster.name
    );
    for part in parts(input) {
        let (_, bytes) = part?;
        for (_, child) in &mut imports {
            // A node that has failed says why.
            child.stdin.take_if(|it| it.write_all(&bytes).is_err());
        }
    }
    imports.iter_mut().for_each(|(_, child)| child.stdin = None);
    let (mut images, mut nodes, mut failures) = (Vec::new(), Vec::new(), Vec::new());
    for (name, child) in imports {
        let output = child.wait_with_output()?;
        if output.status.success() {
            images = serde_json::from_slice(&output.stdout)?;
            nodes.push(name);
        } else {
            failures.push(name);
        }
    }
    conclude(&nodes, &failures).map(|()| images)
}
