//! Reads the new binaries and verifies their checksums and signatures.

use std::io::Read;
use std::path::Path;

use anyhow::{Context, anyhow, ensure};
use bytes::Bytes;
use kactor_host::upgrade::executable;
use kactor_protocol::upgrade::BINARY_BYTES_MAX;
use kactor_text::text_file;

use super::signature::{CHECKSUMS_FILE, ReleaseKey, ReleaseVersion};

/// A new binary. It is held in memory, so that the bytes that are sent are those that were verified.
pub(super) struct NewBinary {
    pub content: Bytes,
    pub sha256: String,
    pub architecture: &'static str,
    /// The version in the binary's signed name, if a signature was required.
    pub signed_version: Option<ReleaseVersion>,
}

impl NewBinary {
    /// `expected` holds the acceptable checksums; if it is empty, they come from the checksum file. With a `key`,
    /// they come from the checksum file, which it must have signed.
    pub fn read(
        path: &Path,
        expected: &[String],
        key: Option<&ReleaseKey>,
    ) -> anyhow::Result<Self> {
        let (name, mut content) = (path.display(), Vec::new());
        std::fs::File::open(path)
            .and_then(|it| it.take(BINARY_BYTES_MAX + 1).read_to_end(&mut content))
            .with_context(|| format!("failed to read {name}"))?;
        ensure!(content.len() as u64 <= BINARY_BYTES_MAX, "{name} is larger than 1 GiB");
        let architecture = executable::architecture(&content[..]).map_err(|it| {
            anyhow!("cannot use {name}: {it}; pass the kactor binary, not a package or an archive")
        })?;
        let sha256 = executable::sha256(&content[..])?;
        if let Some(key) = key {
            let version = key.verify(path, &sha256, architecture);
            let signed_version = Some(version.with_context(|| format!("cannot verify {name}"))?);
            return Ok(Self { content: content.into(), sha256, architecture, signed_version });
        }
        let (is_expected, source) = match expected {
            [] => {
                let checksums = path.with_file_name(CHECKSUMS_FILE);
                let text = text_file::read(&checksums).map_err(|it| {
                    anyhow!("cannot verify {name}: {it}; put the release's {CHECKSUMS_FILE} next to it, or pass --sha256")
                })?;
                (lists_checksum(&text, &sha256), checksums.display().to_string())
            }
            _ => (expected.contains(&sha256), "--sha256".to_owned()),
        };
        ensure!(
            is_expected,
            "checksum mismatch: {name} has the SHA-256 {sha256}, which is not in {source}; get the file again"
        );
        Ok(Self { content: content.into(), sha256, architecture, signed_version: None })
    }
}

/// File names in the checksum file are ignored, so that a binary may be renamed.
fn lists_checksum(checksums: &str, sha256: &str) -> bool {
    let mut listed = checksums.split(['\r', '\n']).filter_map(|it| it.split_whitespace().next());
    listed.any(|it| it.eq_ignore_ascii_case(sha256))
}
