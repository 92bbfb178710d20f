//! The memory QoS and swap flags of `kactor up`, named after the kubelet's settings.

use anyhow::ensure;
use clap::{Args, ValueEnum};
use kactor_agent::kubelet_config::MemoryPolicy;
use kactor_data_dir::runtime_kind::RuntimeKind;
use kactor_drivers::cgroups::Hierarchy;
use kactor_host::host_facts::total_swap_bytes;

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
#[value(rename_all = "PascalCase")]
pub enum ReservationPolicy {
    None,
    TieredReservation,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
#[value(rename_all = "PascalCase")]
pub enum SwapBehavior {
    NoSwap,
    LimitedSwap,
}

#[derive(Debug, Clone, Args)]
pub struct MemoryArgs {
    /// Throttle a container at this fraction of the way from its memory request to its limit, such as 0.9. Default: no
    /// throttling.
    #[arg(long, value_name = "FACTOR", value_parser = parse_factor)]
    pub memory_throttling_factor: Option<f64>,
    /// With `TieredReservation`, the kernel never reclaims the requested memory of Guaranteed pods, and reclaims that
    /// of Burstable pods last.
    #[arg(long, value_enum, value_name = "POLICY", default_value = "None")]
    pub memory_reservation_policy: ReservationPolicy,
    /// With `LimitedSwap`, containers of Burstable pods may use swap in proportion to their memory requests.
    #[arg(long, value_enum, value_name = "BEHAVIOR", default_value = "NoSwap")]
    pub swap_behavior: SwapBehavior,
    /// Refuse to start if the host has swap space.
    #[arg(long)]
    pub fail_swap_on: bool,
}

fn parse_factor(text: &str) -> Result<f64, &'static str> {
    let factor = text.parse::<f64>().ok().filter(|it| *it > 0.0 && *it <= 1.0);
    factor.ok_or("must be a number greater than 0 and at most 1")
}

impl MemoryArgs {
    pub fn to_policy(&self) -> MemoryPolicy {
        MemoryPolicy {
            throttling_factor: self.memory_throttling_factor,
            protects_requests: self.memory_reservation_policy
                == ReservationPolicy::TieredReservation,
            swap_bytes: (self.swap_behavior == SwapBehavior::LimitedSwap).then(total_swap_bytes),
        }
    }

    /// Rejects settings that this host or `runtime` cannot apply.
    pub fn validate(&self, runtime: RuntimeKind) -> anyhow::Result<()> {
        ensure!(
            !self.fail_swap_on || total_swap_bytes() == 0,
            "--fail-swap-on: this host has swap space; disable it with swapoff, or remove the flag"
        );
        let policy = self.to_policy();
        for (flag, is_set, is_in_docker_api) in [
            ("--memory-throttling-factor", policy.throttling_factor.is_some(), false),
            ("--memory-reservation-policy", policy.protects_requests, false),
            ("--swap-behavior", policy.swap_bytes.is_some(), true),
        ] {
            if !is_set {
                continue;
            }
            ensure!(
                !matches!(runtime, RuntimeKind::Hollow | RuntimeKind::None),
                "{flag} requires a runtime with real containers"
            );
            ensure!(
                runtime != RuntimeKind::Docker || is_in_docker_api,
                "{flag} is not supported with --runtime docker, whose API cannot set memory.high or memory.min"
            );
            ensure!(
                matches!(Hierarchy::detect(), Ok(Some(Hierarchy::V2(_)))),
                "{flag} requires cgroup v2, which this host does not use"
            );
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn factor_is_above_zero_and_at_most_one() {
        for (text, is_valid) in
            [("0.9", true), ("1", true), ("0", false), ("1.1", false), ("NaN", false), ("", false)]
        {
            assert_eq!(parse_factor(text).is_ok(), is_valid, "{text}");
        }
    }
}
