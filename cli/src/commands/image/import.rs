//! Brings a tarball to the nodes: by its path on this host, into each node of a local cluster, or through the API.

use std::fs::File;
use std::io::{self, IsTerminal, Read, Write};
use std::path::Path;
use std::process::Stdio;

use anyhow::{Context, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use kactor_apiserver::ImageRequest;
use kactor_client::ApiClient;
use kactor_client::blocking::block_on;
use kactor_data_dir::DataDir;
use kactor_drivers::Image;
use kactor_local::{LocalCluster, NodeState};
use kactor_registries::uploads;
use kactor_runtime::env::Env;

use super::{TIMEOUT, send};
use crate::flags::remote::RemoteArgs;
use crate::progress::Progress;

/// In base64, it stays below the API's limit for a request.
const PART_BYTES: u64 = 2 << 20;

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
        return into_all_nodes(&cluster, &mut input);
    }
    let client = remote.client(data_dir)?.with_timeout(TIMEOUT);
    let import = |path| {
        block_on(
            Progress::new(env).during(&activity, send(&client, &ImageRequest::Import { path })),
        )
    };
    if remote.uses_kubeconfig(data_dir) {
        let images =
            block_on(Progress::new(env).during(&activity, upload(env, &client, &mut input)))?;
        let host = client.address();
        eprintln!(
            "note: only the host at {host} has the image; others fetch it if they run with --embedded-registry"
        );
        return Ok(images);
    }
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

/// Stores the input as an upload, so that the disk is checked and an interrupted copy is removed later.
fn store(env: &Env, path: &Path, input: &mut dyn Read) -> anyhow::Result<()> {
    let mut offset = 0;
    loop {
        let mut part = Vec::new();
        let n_bytes = input.take(PART_BYTES).read_to_end(&mut part)? as u64;
        uploads::append(env, path, offset, &STANDARD.encode(part))?;
        if n_bytes < PART_BYTES {
            return Ok(());
        }
        offset += n_bytes;
    }
}

async fn upload(env: &Env, client: &ApiClient, input: &mut dyn Read) -> anyhow::Result<Vec<Image>> {
    let (id, mut offset) = (env.random_u64(), 0);
    loop {
        let mut part = Vec::new();
        let n_bytes = input.take(PART_BYTES).read_to_end(&mut part)? as u64;
        send(client, &ImageRequest::Upload { id, offset, content: STANDARD.encode(part) }).await?;
        if n_bytes < PART_BYTES {
            return send(client, &ImageRequest::ImportUpload { id }).await;
        }
        offset += n_bytes;
    }
}

/// Runs `kactor image import -` in each node, and feeds all at once.
fn into_all_nodes(cluster: &LocalCluster, input: &mut dyn Read) -> anyhow::Result<Vec<Image>> {
    let mut imports = Vec::new();
    for node in cluster.nodes() {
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
    let mut part = vec![0; 1 << 16];
    while let n_bytes @ 1.. = input.read(&mut part)? {
        for (_, child) in &mut imports {
            // A node that has failed says why.
            child.stdin.take_if(|it| it.write_all(&part[..n_bytes]).is_err());
        }
    }
    imports.iter_mut().for_each(|(_, child)| child.stdin = None);
    let mut images = Vec::new();
    for (name, child) in imports {
        let output = child.wait_with_output()?;
        ensure!(output.status.success(), "failed to import the image into node {name}");
        images = serde_json::from_slice(&output.stdout)?;
    }
    Ok(images)
}
