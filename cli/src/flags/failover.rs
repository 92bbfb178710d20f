//! The flags of `kactor up` that decide how soon pods leave a failed host.

use std::time::Duration;

use anyhow::Context;
use clap::{Args, ValueEnum};
use kactor_api::DefaultTolerations;
use kactor_control::Failover;
use kactor_history::time::parse_duration;

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum FailoverMode {
    /// Kubernetes' periods: pods move after about six minutes.
    Standard,
    /// Stateless pods that are created from now on move within 15 seconds.
    Fast,
}

#[derive(Debug, Clone, Args)]
pub struct FailoverFlags {
    /// How soon pods leave a host that has lost power or its network. Traffic leaves it within seconds in both modes.
    #[arg(long, value_enum, value_name = "MODE", default_value = "standard")]
    failover: FailoverMode,
    /// How long a node may be silent before it is marked unreachable. A host that is not yet suspected gets at least
    /// 50s. Default: 50s, or 6s with --failover fast.
    #[arg(long, value_name = "DURATION", value_parser = parse_grace_period)]
    node_monitor_grace_period: Option<Duration>,
    /// How long new pods stay on an unreachable node, unless they have a toleration of their own. Default: 300, or 3
    /// for stateless pods with --failover fast.
    #[arg(long, value_name = "SECONDS")]
    default_unreachable_toleration_seconds: Option<u32>,
    /// The same for a node that reports NotReady. Default: 300, or 30 for stateless pods with --failover fast.
    #[arg(long, value_name = "SECONDS")]
    default_not_ready_toleration_seconds: Option<u32>,
}

impl FailoverFlags {
    /// Returns `None` for Kubernetes' default.
    pub fn grace_period(&self) -> Option<Duration> {
        let preset = (self.failover == FailoverMode::Fast).then_some(Failover::FAST_GRACE_PERIOD);
        self.node_monitor_grace_period.or(preset)
    }

    pub fn tolerations(&self) -> DefaultTolerations {
        DefaultTolerations {
            not_ready_seconds: self.default_not_ready_toleration_seconds,
            unreachable_seconds: self.default_unreachable_toleration_seconds,
            is_fast: self.failover == FailoverMode::Fast,
        }
    }

    pub fn first_given_flag(&self) -> Option<&'static str> {
        let flags = [
            ("--failover", self.failover == FailoverMode::Fast),
            ("--node-monitor-grace-period", self.node_monitor_grace_period.is_some()),
            (
                "--default-unreachable-toleration-seconds",
                self.default_unreachable_toleration_seconds.is_some(),
            ),
            (
                "--default-not-ready-toleration-seconds",
                self.default_not_ready_toleration_seconds.is_some(),
            ),
        ];
        flags.iter().find(|it| it.1).map(|it| it.0)
    }
}

/// Nodes send a heartbeat every five seconds, and control hosts remember it for an hour.
fn parse_grace_period(text: &str) -> anyhow::Result<Duration> {
    let period = parse_duration(text).ok().filter(|it| (6..=3600).contains(&it.as_secs()));
    period.context("expected a duration from 6s to 1h, such as 20s")
}
