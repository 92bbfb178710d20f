//! The flags of `kactor upgrade`.

use std::path::PathBuf;

use clap::Args;
use kactor_protocol::upgrade::TRIAL_SECONDS_MAX;

use super::seconds::parse_seconds;

#[derive(Debug, Clone, Args)]
#[command(
    after_help = "Examples:\n  kactor upgrade ./kactor-0.4.0-linux-amd64              checked against ./SHA256SUMS\n  kactor upgrade ./kactor --sha256 9f86d0… --host n3     only one host\n  kactor upgrade ./kactor-*-linux-{amd64,arm64}         one binary per architecture"
)]
pub struct UpgradeArgs {
    /// The new kactor binary; one for each architecture in the cluster.
    #[arg(required = true, value_name = "FILE")]
    pub files: Vec<PathBuf>,
    /// The expected checksum; repeat it for several files. Default: those in SHA256SUMS in the file's directory.
    #[arg(long, value_name = "HEX", value_parser = parse_sha256)]
    pub sha256: Vec<String>,
    /// Require that this Ed25519 public key (PEM) signed SHA256SUMS, and that no host gets an older version.
    #[arg(long, value_name = "FILE", conflicts_with = "sha256")]
    pub public_key: Option<PathBuf>,
    /// With --public-key, accept a release that is older than the one that a host runs.
    #[arg(long, requires = "public_key")]
    pub allow_downgrade: bool,
    /// Upgrade only these hosts. Can be repeated.
    #[arg(long, value_name = "NAME,...", value_delimiter = ',')]
    pub host: Vec<String>,
    /// Send the binary to the hosts and verify it there, but restart nothing.
    #[arg(long)]
    pub dry_run: bool,
    /// How long a host may take to become healthy with the new binary before it rolls back.
    #[arg(long, value_name = "SECONDS", default_value = "120", value_parser = parse_trial)]
    pub timeout: u32,
    /// How long a host must stay healthy with the new binary before the upgrade is committed.
    #[arg(long, value_name = "SECONDS", default_value = "10", value_parser = |it: &str| anyhow::Ok(u32::try_from(parse_seconds(it)?)?))]
    pub min_ready: u32,
    /// Data directory of the control host to send the requests to.
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    #[command(flatten)]
    pub remote: super::remote::RemoteArgs,
}

fn parse_sha256(text: &str) -> anyhow::Result<String> {
    let is_valid = text.len() == 64 && text.bytes().all(|it| it.is_ascii_hexdigit());
    anyhow::ensure!(is_valid, "expected 64 hex digits");
    Ok(text.to_ascii_lowercase())
}

fn parse_trial(text: &str) -> anyhow::Result<u32> {
    let seconds = u32::try_from(parse_seconds(text)?).ok();
    let seconds = seconds.filter(|it| (1..=TRIAL_SECONDS_MAX).contains(it));
    seconds.ok_or_else(|| anyhow::anyhow!("expected 1 to {TRIAL_SECONDS_MAX} seconds"))
}
