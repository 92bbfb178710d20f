//! Pods' cgroups as systemd slices, for a runtime with the systemd cgroup driver.
//!
//! systemd rewrites a slice's cgroup files from its properties, for example at `systemctl daemon-reload`. So a pod's
//! limits must be properties. `busctl` and `systemctl` come with systemd, which saves a D-Bus client.

use std::time::Duration;

use kactor_drivers::cgroups::{Hierarchy, cpu_weight};
use kactor_drivers::{CgroupLimits, DriverError};
use kactor_runtime::env::{Env, ProcessSpec};

const MANAGER: [&str; 4] = [
    "call",
    "org.freedesktop.systemd1",
    "/org/freedesktop/systemd1",
    "org.freedesktop.systemd1.Manager",
];
const TIMEOUT: Duration = Duration::from_secs(60);
const OUTPUT_BYTES_MAX: usize = 4096;
const CPU_PERIOD_US: u64 = 100_000;

/// Creates the slice at this cgroup path, or gives an existing one the limits.
pub async fn create(
    env: &Env,
    hierarchy: &Hierarchy,
    path: &str,
    limits: &CgroupLimits,
) -> Result<(), DriverError> {
    let start = ["StartTransientUnit", "ssa(sv)a(sa(sv))", unit_name(path), "replace"];
    let no_other_units = vec!["0".to_owned()];
    let args = [words(&MANAGER), words(&start), properties(hierarchy, limits), no_other_units];
    match run(env, "busctl", args.concat()).await {
        Ok(()) => Ok(()),
        Err(error) => update(env, hierarchy, path, limits).await.map_err(|_| error),
    }
}

pub async fn update(
    env: &Env,
    hierarchy: &Hierarchy,
    path: &str,
    limits: &CgroupLimits,
) -> Result<(), DriverError> {
    let set = ["SetUnitProperties", "sba(sv)", unit_name(path), "true"];
    run(env, "busctl", [words(&MANAGER), words(&set), properties(hierarchy, limits)].concat()).await
}

/// Stops the slice and those below it. systemd then forgets them, and removes their cgroups.
pub async fn stop(env: &Env, path: &str) -> Result<(), DriverError> {
    run(env, "systemctl", words(&["stop", unit_name(path)])).await
}

fn unit_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

fn words(words: &[&str]) -> Vec<String> {
    words.iter().map(|it| (*it).to_owned()).collect()
}

/// Returns the array of properties in busctl's syntax: its length, and then each name, type and value.
fn properties(hierarchy: &Hierarchy, limits: &CgroupLimits) -> Vec<String> {
    let is_v2 = matches!(hierarchy, Hierarchy::V2(_));
    let (weight_name, memory_name) =
        if is_v2 { ("CPUWeight", "MemoryMax") } else { ("CPUShares", "MemoryLimit") };
    // A negative limit is none, which systemd spells as the highest number.
    let limit = |it: i64| u64::try_from(it).unwrap_or(u64::MAX);
    let period_us = limits.cpu_period_us.unwrap_or(CPU_PERIOD_US).max(1);
    // systemd saves whole percents, and v1 refuses a container whose quota is above its pod's. So this rounds up.
    let per_second = |quota_us: u64| {
        quota_us
            .checked_mul(100)
            .map_or(u64::MAX, |it| it.div_ceil(period_us).saturating_mul(10_000))
    };
    let numbers = [
        (weight_name, limits.cpu_shares.map(|it| if is_v2 { cpu_weight(it) } else { it })),
        ("CPUQuotaPerSecUSec", limits.cpu_quota_us.map(limit).map(per_second)),
        (memory_name, limits.memory_limit_bytes.map(limit)),
        ("TasksMax", limits.pids_max.map(limit)),
    ];
    let numbers = numbers
        .into_iter()
        .filter_map(|(name, value)| Some(words(&[name, "t", &value?.to_string()])));
    let accounting = ["MemoryAccounting", "TasksAccounting"].map(|it| words(&[it, "b", "true"]));
    let entries: Vec<Vec<String>> = numbers.chain(accounting).collect();
    [vec![entries.len().to_string()], entries.concat()].concat()
}

async fn run(env: &Env, program: &str, args: Vec<String>) -> Result<(), DriverError> {
    let operation = format!("running {program} for containerd's systemd cgroup driver");
    let command = ProcessSpec { program: program.into(), args, env: Vec::new(), dir: None };
    let output = tokio::select! {
        biased;
        output = env.processes.run(&command, Vec::new(), OUTPUT_BYTES_MAX) => output,
        () = env.sleep(TIMEOUT) => {
            return Err(DriverError::Timeout { operation, limit_ms: TIMEOUT.as_millis() as u64 });
        }
    };
    match output {
        Ok(output) if output.code == Some(0) => Ok(()),
        Ok(output) => {
            let reason = String::from_utf8_lossy(&output.stderr).trim().to_owned();
            Err(DriverError::Runtime { operation, reason })
        }
        Err(error) => Err(DriverError::io(operation, error)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_become_properties() {
        let limits = CgroupLimits {
            cpu_shares: Some(512),
            cpu_quota_us: Some(12_500),
            memory_limit_bytes: Some(4096),
            pids_max: Some(7),
            ..CgroupLimits::default()
        };
        let no_quota = CgroupLimits { cpu_quota_us: Some(-1), ..CgroupLimits::default() };
        let (v1, v2) = (Hierarchy::V1(Vec::new()), Hierarchy::V2("/".into()));
        for (hierarchy, limits, expected) in [
            (
                &v2,
                &limits,
                "6 CPUWeight t 20 CPUQuotaPerSecUSec t 130000 MemoryMax t 4096 TasksMax t 7",
            ),
            (
                &v1,
                &limits,
                "6 CPUShares t 512 CPUQuotaPerSecUSec t 130000 MemoryLimit t 4096 TasksMax t 7",
            ),
            (&v2, &no_quota, "3 CPUQuotaPerSecUSec t 18446744073709551615"),
        ] {
            let expected = format!("{expected} MemoryAccounting b true TasksAccounting b true");
            assert_eq!(properties(hierarchy, limits).join(" "), expected);
        }
    }
}
