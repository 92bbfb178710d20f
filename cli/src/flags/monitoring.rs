//! The flags of `kactor up` about logs and traces, and those of `kactor support-bundle`.

use std::path::PathBuf;

use anyhow::Context;
use clap::Args;
use kactor_logging::LogFormat;
use kactor_logging::otlp::{self, Url};

#[derive(Debug, Clone, Args)]
pub struct MonitoringFlags {
    /// Format of everything that `up` prints.
    #[arg(long, value_enum, value_name = "FORMAT", default_value = "text")]
    pub log_format: LogFormat,
    /// Export traces of requests and reconciles to this OpenTelemetry collector, by OTLP/HTTP (usually port 4318).
    #[arg(long, value_name = "URL", value_parser = otlp::parse_endpoint)]
    pub otlp_endpoint: Option<Url>,
    /// With --otlp-endpoint: the fraction of traces to export, from 0 to 1.
    #[arg(long, value_name = "RATIO", default_value = "1", value_parser = parse_ratio)]
    pub trace_sample_ratio: f64,
}

fn parse_ratio(text: &str) -> anyhow::Result<f64> {
    let ratio = text.parse().ok().filter(|it| (0.0..=1.0).contains(it));
    ratio.context("expected a number from 0 to 1, such as 0.01")
}

#[derive(Debug, Clone, Args)]
pub struct SupportBundleArgs {
    /// The archive to create. Default: kactor-support-TIME.tar.gz.
    pub file: Option<PathBuf>,
    /// Data directory of the kactor process to connect to.
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    #[command(flatten)]
    pub remote: super::remote::RemoteArgs,
}
