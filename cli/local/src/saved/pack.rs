//! Writes a stopped cluster's nodes and registry as a saved state.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, BufReader, BufWriter, Read};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use anyhow::Context;
use kactor_data_dir::stored_file;
use kactor_images::Digest;
use kactor_images::digest::HashingStream;
use kactor_mounts::transfer::TransferJob;
use kactor_runtime::env::tree::handles::{path_of, sorted_names};
use kactor_runtime::env::{Env, durable, tree};

use super::node_files::{self, LAYERS, REGISTRY_DIRS};
use super::stream::{BlobDir, Entry, Header, StreamWriter};
use super::{BLOBS_DIR, STAGING_DIR};
use crate::cluster::LocalCluster;
use crate::step::StateFiles;

const CHUNK_BYTES: usize = 1 << 20;

struct Packer<'a> {
    stream: StreamWriter<BufWriter<File>>,
    files: &'a StateFiles,
    /// The blobs of the other named states.
    other_blob_dirs: Vec<PathBuf>,
    written_blobs: BTreeSet<Digest>,
}

pub(crate) fn pack(cluster: &LocalCluster, files: &StateFiles) -> anyhow::Result<()> {
    let file = File::options().write(true).create_new(true).mode(0o600).open(&files.stream)?;
    let header = Header {
        id: Env::host().random_u64(),
        name: cluster.name.clone(),
        architecture: std::env::consts::ARCH.to_owned(),
        spec: cluster.spec.clone(),
    };
    let stream = StreamWriter::new(BufWriter::new(file), &stored_file::encode(&header)?)?;
    let store = cluster.store();
    let other_blob_dirs =
        store.state_names().iter().map(|it| store.state_dir(it).join(BLOBS_DIR)).collect();
    let mut packer = Packer { stream, files, other_blob_dirs, written_blobs: BTreeSet::new() };
    for node in cluster.nodes() {
        packer
            .add_node(&cluster.dir, node.number)
            .with_context(|| format!("node {}", node.name()))?;
    }
    for dir in REGISTRY_DIRS {
        let handle = dir.open(&cluster.dir)?;
        for (name, path) in blobs_in(&handle)? {
            let link = packer.add_blob(dir, name, &path)?;
            packer.stream.entry(&link)?;
        }
    }
    packer.stream.finish()
}

impl Packer<'_> {
    /// Works on a copy, so that an interruption cannot take anything from the node.
    fn add_node(&mut self, cluster_dir: &Path, node: u8) -> anyhow::Result<()> {
        let staging = cluster_dir.join(STAGING_DIR);
        copy_without_layers(cluster_dir, &staging, node)?;
        node_files::prune(&staging, node)?;
        let mut links = Vec::new();
        if let Ok(dir) = BlobDir::Node(node).open(&staging) {
            for (name, path) in blobs_in(&dir)? {
                links.push(self.add_blob(BlobDir::Node(node), name, &path)?);
                fs::remove_file(path)?;
            }
        }
        self.stream.entry(&Entry::Node(node))?;
        let mut job = TransferJob::read(&node_files::root(&staging, node))?;
        let mut is_done = false;
        while !is_done {
            let progress = job.step(&[])?;
            is_done = progress.is_done;
            if !progress.output.is_empty() {
                self.stream.frame(&progress.output)?;
            }
        }
        self.stream.frame(&[])?;
        links.iter().try_for_each(|it| self.stream.entry(it))?;
        Ok(tree::remove(&staging)?)
    }

    /// Stores the content once, and returns the entry that puts it into `dir`.
    fn add_blob(&mut self, dir: BlobDir, name: Digest, path: &Path) -> anyhow::Result<Entry> {
        let (blob, size) = hash(path)?;
        if self.written_blobs.insert(blob.clone()) {
            match &self.files.blobs {
                Some(blobs) => {
                    let mut shared = self.other_blob_dirs.iter().map(|it| it.join(blob.hex()));
                    let intact = shared.find(|it| hash(it).is_ok_and(|it| it.0 == blob));
                    fs::hard_link(intact.as_deref().unwrap_or(path), blobs.join(blob.hex()))?;
                }
                None => self.write_blob(&blob, File::open(path)?)?,
            }
        }
        Ok(Entry::Link { dir, name, blob, size })
    }

    fn write_blob(&mut self, blob: &Digest, mut file: File) -> anyhow::Result<()> {
        self.stream.entry(&Entry::Blob(blob.clone()))?;
        let mut chunk = vec![0; CHUNK_BYTES];
        loop {
            let n_bytes = file.read(&mut chunk)?;
            self.stream.frame(&chunk[..n_bytes])?;
            if n_bytes == 0 {
                return Ok(());
            }
        }
    }
}

/// The unpacked layers are moved out of the way meanwhile. If they get lost, the node unpacks them again.
fn copy_without_layers(cluster_dir: &Path, staging: &Path, node: u8) -> io::Result<()> {
    let (copy, aside) = (node_files::root(staging, node), staging.join(LAYERS));
    fs::create_dir_all(&copy)?;
    let images = node_files::open_images(cluster_dir, node).ok();
    let layers = images.as_ref().map(|it| path_of(it).join(LAYERS));
    let moved = layers.filter(|it| durable::rename_disposable(it, &aside).is_ok());
    let result =
        TransferJob::copy(&node_files::root(cluster_dir, node), &copy).and_then(|mut job| {
            while !job.step(&[])?.is_done {}
            Ok(())
        });
    result.and(moved.map_or(Ok(()), |it| durable::rename_disposable(&aside, &it)))
}

/// Returns the regular files that are named like a digest. Their paths are valid while `dir` is open.
fn blobs_in(dir: &File) -> io::Result<Vec<(Digest, PathBuf)>> {
    let blob = |name: std::ffi::OsString| {
        let path = path_of(dir).join(&name);
        let name = format!("sha256:{}", name.to_str()?).parse().ok()?;
        path.symlink_metadata().ok()?.is_file().then_some((name, path))
    };
    Ok(sorted_names(dir)?.into_iter().filter_map(blob).collect())
}

fn hash(path: &Path) -> io::Result<(Digest, u64)> {
    let mut content = HashingStream::new(BufReader::with_capacity(CHUNK_BYTES, File::open(path)?));
    io::copy(&mut content, &mut io::sink())?;
    let (digest, size, _) = content.finish();
    Ok((digest, size))
}
