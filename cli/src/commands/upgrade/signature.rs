//! Verifies that a binary belongs to a signed release.
//!
//! `SHA256SUMS.sig` is the plain Ed25519 signature of `SHA256SUMS`, as `openssl pkeyutl -sign -rawin` writes it. Every
//! earlier release has a valid signature too, so the signed file name, which includes the version and the architecture,
//! is checked as well.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use anyhow::{Context, anyhow, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use kactor_text::text_file;
use ring::signature::{ED25519, UnparsedPublicKey};

pub(super) const CHECKSUMS_FILE: &str = "SHA256SUMS";
const SIGNATURE_FILE: &str = "SHA256SUMS.sig";
/// Only this much of either file is read. The signature of a longer file then does not match.
const FILE_BYTES_MAX: u64 = 1 << 20;
/// The DER of an Ed25519 SubjectPublicKeyInfo, up to the key itself (RFC 8410).
const KEY_PREFIX: [u8; 12] = [0x30, 0x2a, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x03, 0x21, 0];

/// The numbers of a version, without the suffix of a build or a prerelease.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ReleaseVersion([u32; 3]);

impl ReleaseVersion {
    pub fn parse(text: &str) -> Option<Self> {
        let numbers = text.split(['+', '-']).next()?.split('.').map(|it| it.parse().ok());
        numbers.collect::<Option<Vec<u32>>>()?.try_into().ok().map(Self)
    }

    /// Fails unless a host that runs the version `running` would get the same one or a newer one.
    pub fn check_not_older(self, host: &str, running: &str) -> anyhow::Result<()> {
        let [major, minor, patch] = self.0;
        ensure!(
            Self::parse(running).is_some_and(|it| it <= self),
            "kactor {major}.{minor}.{patch} would be a downgrade of host {host}, which runs {running:?}; pass \
             --allow-downgrade if you mean to roll back"
        );
        Ok(())
    }
}

/// The Ed25519 public key of whoever signs releases.
pub(super) struct ReleaseKey([u8; 32]);

impl ReleaseKey {
    pub fn read(path: &Path) -> anyhow::Result<Self> {
        let text = text_file::read(path).map_err(|it| anyhow!("cannot read --public-key: {it}"))?;
        Self::parse(&text).with_context(|| {
            format!("{} is not an Ed25519 public key in PEM format", path.display())
        })
    }

    fn parse(pem: &str) -> Option<Self> {
        let (_, rest) = pem.split_once("-----BEGIN PUBLIC KEY-----")?;
        let (body, _) = rest.split_once("-----END PUBLIC KEY-----")?;
        let der = STANDARD.decode(body.split_whitespace().collect::<String>()).ok()?;
        der.strip_prefix(KEY_PREFIX.as_slice())?.try_into().ok().map(Self)
    }

    /// Checks the binary at `path` against the signed checksums next to it, and returns its signed version.
    pub fn verify(
        &self,
        path: &Path,
        sha256: &str,
        architecture: &str,
    ) -> anyhow::Result<ReleaseVersion> {
        let checksums = read_bounded(&path.with_file_name(CHECKSUMS_FILE))?;
        let signature = read_bounded(&path.with_file_name(SIGNATURE_FILE))?;
        ensure!(
            self.has_signed(&checksums, &signature),
            "{SIGNATURE_FILE} is not a signature of {CHECKSUMS_FILE} by the key in --public-key"
        );
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        listed_version(&String::from_utf8_lossy(&checksums), &name, sha256, architecture)
    }

    fn has_signed(&self, message: &[u8], signature: &[u8]) -> bool {
        UnparsedPublicKey::new(&ED25519, self.0).verify(message, signature).is_ok()
    }
}

fn read_bounded(path: &Path) -> anyhow::Result<Vec<u8>> {
    let mut content = Vec::new();
    File::open(path)
        .and_then(|it| it.take(FILE_BYTES_MAX).read_to_end(&mut content))
        .with_context(|| format!("failed to read {}, which --public-key needs", path.display()))?;
    Ok(content)
}

fn listed_version(
    checksums: &str,
    name: &str,
    sha256: &str,
    architecture: &str,
) -> anyhow::Result<ReleaseVersion> {
    ensure!(
        checksums.lines().any(|it| it.split_once("  ") == Some((sha256, name))),
        "the signed {CHECKSUMS_FILE} does not list {name} with the SHA-256 {sha256}; get the files of one release \
         again, and keep their names"
    );
    let suffix = format!("-linux-{architecture}");
    let version = name.strip_prefix("kactor-").and_then(|it| it.strip_suffix(suffix.as_str()));
    version
        .and_then(ReleaseVersion::parse)
        .with_context(|| format!("the signed name {name} is not kactor-VERSION{suffix}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const NAME: &str = "kactor-0.2.0+git1.abc-linux-amd64";
    /// OpenSSL made these keys, and this signature of `checksums()`.
    const KEY: &str = "MCowBQYDK2VwAyEAVBFBXtTCylhTT5EdORCaVgeRZzBSfAiEIwicQiTf6+w=";
    const X25519_KEY: &str = "MCowBQYDK2VuAyEAyWvA4jRBQUrKnFnRIw0klBgwdX94zWXplGivN4VvCH8=";
    const SIGNATURE: &str =
        "wMdYS98HMQ56QynY1/pSMi1eFKu4mqAxdk3SwxQzCexd9NYUC6OAeyVY3mq0fBTxRwAAFC9Vdrxa4bEJH9IBBQ==";

    fn checksums() -> String {
        format!("{}  {NAME}\n", "a".repeat(64))
    }

    fn key(label: &str, body: &str) -> Option<ReleaseKey> {
        ReleaseKey::parse(&format!("-----BEGIN {label}-----\n{body}\n-----END {label}-----\n"))
    }

    #[test]
    fn accepts_only_the_signature_that_openssl_made() {
        assert!(key("PUBLIC KEY", X25519_KEY).is_none() && key("PRIVATE KEY", KEY).is_none());
        let (key, signature) =
            (key("PUBLIC KEY", KEY).unwrap(), STANDARD.decode(SIGNATURE).unwrap());
        assert!(key.has_signed(checksums().as_bytes(), &signature));
        assert!(!key.has_signed(checksums().replace("0.2.0", "0.3.0").as_bytes(), &signature));
        assert!(!key.has_signed(checksums().as_bytes(), &signature[1..]));
        assert!(!key.has_signed(checksums().as_bytes(), &[]));
    }

    #[test]
    fn name_checksum_and_architecture_must_match() {
        for (name, digit, architecture, expected) in [
            (NAME, "a", "amd64", Some(ReleaseVersion([0, 2, 0]))),
            (NAME, "b", "amd64", None),
            (NAME, "a", "arm64", None),
            ("kactor-0.3.0-linux-amd64", "a", "amd64", None),
        ] {
            let result = listed_version(&checksums(), name, &digit.repeat(64), architecture);
            assert_eq!(result.ok(), expected, "{name} {digit} {architecture}");
        }
    }

    #[test]
    fn downgrade_is_rejected() {
        let new = ReleaseVersion([0, 9, 1]);
        for (running, is_allowed) in [
            ("0.1.0", true),
            ("0.9.1", true),
            ("0.9.1-rc.1", true),
            ("0.9.2", false),
            ("0.10.0", false),
            ("", false),
        ] {
            assert_eq!(new.check_not_older("a", running).is_ok(), is_allowed, "{running}");
        }
    }
}
