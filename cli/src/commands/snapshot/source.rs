//! Reads and verifies a snapshot from a file or from S3, and decrypts it if necessary.
//!
//! The data is parsed as it arrives, so a decrypted snapshot is never written to a temporary file.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use anyhow::{Context, bail};
use kactor_client::ApiClient;
use kactor_client::blocking::block_on;
use kactor_data_dir::DataDir;
use kactor_replica::snapshot_file::{self, SnapshotFileInfo, SnapshotFileParser};
use kactor_runtime::env::Env;
use kactor_snapshots::age::{self, Decryptor, Identity};
use kactor_snapshots::s3::S3Client;
use kactor_state::{ClusterState, SnapshotReader};

use crate::flags::backup::SnapshotSourceArgs;

const READ_BYTES: usize = 1 << 20;

/// With `--s3`, `file` is the name of an object in the bucket's folder.
pub fn read(
    file: &Path,
    args: &SnapshotSourceArgs,
) -> anyhow::Result<(SnapshotFileInfo, ClusterState)> {
    let name = file.to_string_lossy();
    let Some(config) = args.s3.to_config()? else {
        if name.starts_with("s3://") {
            bail!(
                "to read {name}, also pass --s3, --s3-bucket and the other S3 flags of `kactor up`"
            );
        }
        return read_local(file, args.age_identity.as_deref());
    };
    let identities = args.age_identity.as_deref().map(Identity::read_file).transpose()?;
    let mut decoder = SnapshotDecoder { identities, ..Default::default() };
    let context = || format!("failed to read the snapshot {name}");
    let object = name.strip_prefix(&config.location("")).unwrap_or(&name);
    let client = S3Client::new(&Env::host(), &config)?;
    block_on(client.download(object, |chunk| decoder.push(chunk).with_context(context)))?;
    decoder.finish().with_context(context)
}

pub fn read_local(
    file: &Path,
    age_identity: Option<&Path>,
) -> anyhow::Result<(SnapshotFileInfo, ClusterState)> {
    let identities = age_identity.map(Identity::read_file).transpose()?;
    if !is_encrypted(file) {
        return Ok(snapshot_file::read(Env::host().disk.as_ref(), file)?);
    }
    let mut decoder = SnapshotDecoder { identities, ..Default::default() };
    let decoded = read_file(file, &mut decoder).and_then(|()| decoder.finish());
    decoded.with_context(|| format!("failed to read the snapshot {}", file.display()))
}

/// Reads the current state of a running cluster into memory.
pub fn download(client: &ApiClient) -> anyhow::Result<(SnapshotFileInfo, ClusterState)> {
    let mut decoder = SnapshotDecoder::default();
    block_on(client.download("/kactor/v1/snapshot", |chunk| decoder.push(chunk)))?;
    decoder.finish()
}

/// Reads the state of a stopped kactor into memory. The lock file names `command` meanwhile.
pub fn read_stopped(
    dir: &DataDir,
    command: &str,
) -> anyhow::Result<(SnapshotFileInfo, ClusterState)> {
    let mut decoder = SnapshotDecoder::default();
    super::stopped::encode(dir, command, &mut |chunk| decoder.push(chunk))?;
    decoder.finish()
}

fn is_encrypted(file: &Path) -> bool {
    let mut start = [0; age::MAGIC.len()];
    File::open(file).and_then(|mut it| it.read_exact(&mut start)).is_ok()
        && start == age::MAGIC.as_bytes()
}

fn read_file(path: &Path, decoder: &mut SnapshotDecoder) -> anyhow::Result<()> {
    let (mut file, mut chunk) = (File::open(path)?, vec![0; READ_BYTES]);
    loop {
        match file.read(&mut chunk)? {
            0 => return Ok(()),
            n_read => decoder.push(&chunk[..n_read])?,
        }
    }
}

#[derive(Default)]
struct SnapshotDecoder {
    identities: Option<Vec<Identity>>,
    /// The first bytes, which are collected until they show whether the snapshot is encrypted.
    start: Vec<u8>,
    decryptor: Option<Decryptor>,
    parser: SnapshotFileParser,
    state: SnapshotReader,
}

impl SnapshotDecoder {
    fn push(&mut self, bytes: &[u8]) -> anyhow::Result<()> {
        if self.start.len() >= age::MAGIC.len() {
            return self.decode(bytes);
        }
        self.start.extend_from_slice(bytes);
        if self.start.len() < age::MAGIC.len() {
            return Ok(());
        }
        if self.start.starts_with(age::MAGIC.as_bytes()) {
            let identities = self.identities.take();
            let identities = identities.context(
                "the snapshot is encrypted; pass the private key with --age-identity FILE",
            )?;
            self.decryptor = Some(Decryptor::new(identities));
        }
        self.decode(&self.start.clone())
    }

    fn decode(&mut self, bytes: &[u8]) -> anyhow::Result<()> {
        match self.decryptor.as_mut().map(|it| it.push(bytes)) {
            Some(plaintext) => self.parse(&plaintext?),
            None => self.parse(bytes),
        }
    }

    fn parse(&mut self, plaintext: &[u8]) -> anyhow::Result<()> {
        Ok(self.state.push(&self.parser.push(plaintext)?)?)
    }

    fn finish(mut self) -> anyhow::Result<(SnapshotFileInfo, ClusterState)> {
        if let Some(decryptor) = self.decryptor.take() {
            self.parse(&decryptor.finish()?)?;
        }
        Ok((self.parser.finish()?, self.state.finish()?))
    }
}
