//! Tries the kernel features that pods use, and names the kernel option of each that fails.

use std::process::{Command, ExitCode, Stdio};

use anyhow::ensure;
use kactor_data_dir::DataDir;
use kactor_data_dir::host_identity::HostIdentity;
use kactor_network::kernel_features::{KernelFeature, Purpose, TrialResult};
use kactor_network::kernel_trials;
use rustix::mount::{FsOpenFlags, fsopen};

use super::{CheckResult, CheckVerdict, check_result};

/// The hidden command that runs the trials for an ordinary user.
pub const COMMAND: &str = "try-kernel-features";
const CHECK: &str = "kernel features";

pub(super) fn check(dir: &DataDir) -> CheckResult {
    if !nix::unistd::geteuid().is_root() {
        // Without root, containers are optional.
        return match run_in_user_namespace() {
            Ok(message) => check_result(CHECK, CheckVerdict::Pass, message),
            Err(error) => check_result(CHECK, CheckVerdict::Warn, format!("{error:#}")),
        };
    }
    let identity = HostIdentity::read(dir).ok().flatten();
    run_trials(identity.is_some_and(|it| it.pod_cidr.contains(':')))
}

/// Only a process with a single thread can enter a user namespace.
fn run_in_user_namespace() -> anyhow::Result<String> {
    let output = Command::new("/proc/self/exe").arg(COMMAND).stdin(Stdio::null()).output()?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr).trim());
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

/// Prints what it has found to stdout if all trials have worked, and otherwise to stderr.
pub fn main() -> ExitCode {
    let result = match kactor_local::user_namespace::become_root() {
        Ok(()) => run_trials(false),
        Err(error) => check_result(CHECK, CheckVerdict::Warn, format!("not tried: {error:#}")),
    };
    if result.verdict == CheckVerdict::Pass {
        println!("{}", result.message);
        return ExitCode::SUCCESS;
    }
    eprintln!("{}", result.message);
    ExitCode::FAILURE
}

fn run_trials(is_dual_stack: bool) -> CheckResult {
    match kernel_trials::try_all() {
        Ok(mut results) => {
            results.extend(try_overlay());
            summarize(&results, is_dual_stack)
        }
        Err(error) => {
            let message = format!("not tried: {:#}", anyhow::Error::from(error));
            check_result(CHECK, CheckVerdict::Warn, message)
        }
    }
}

/// Prepares a mount without making it. Where that is not permitted, the test container shows whether it works.
fn try_overlay() -> Option<TrialResult> {
    let error = match fsopen("overlay", FsOpenFlags::FSOPEN_CLOEXEC) {
        Ok(_) => None,
        Err(error) if error == rustix::io::Errno::NODEV => Some(error.to_string()),
        Err(_) => return None,
    };
    let (name, options) = ("overlayfs".to_owned(), "CONFIG_OVERLAY_FS");
    Some(TrialResult { feature: KernelFeature { name, options, purpose: Purpose::Pods }, error })
}

fn summarize(results: &[TrialResult], is_dual_stack: bool) -> CheckResult {
    let mut failed: Vec<&TrialResult> = results.iter().filter(|it| it.error.is_some()).collect();
    if failed.is_empty() {
        let message = format!("{} trials of links, nftables and mounts worked", results.len());
        return check_result(CHECK, CheckVerdict::Pass, message);
    }
    failed.sort_by_key(|it| it.feature.purpose);
    let is_required = |it: &&TrialResult| {
        it.feature.purpose == Purpose::Pods
            || (is_dual_stack && it.feature.purpose == Purpose::DualStack)
    };
    let verdict =
        if failed.iter().any(is_required) { CheckVerdict::Fail } else { CheckVerdict::Warn };
    let describe = |group: &[&TrialResult]| {
        let features: Vec<String> = group.iter().map(|it| it.feature.to_string()).collect();
        let (purpose, error) = (group[0].feature.purpose.describe(), group[0].error.as_deref());
        format!("{}, needed for {purpose}: {}", features.join(" and "), error.unwrap_or_default())
    };
    let groups =
        failed.chunk_by(|a, b| (a.feature.purpose, &a.error) == (b.feature.purpose, &b.error));
    let message = format!(
        "this kernel lacks {}; install its modules, reboot if it was upgraded, or boot a kernel with these options",
        groups.map(describe).collect::<Vec<_>>().join("; ")
    );
    check_result(CHECK, verdict, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fails_only_for_what_this_cluster_needs() {
        for (purpose, is_dual_stack, expected) in [
            (Purpose::Pods, false, CheckVerdict::Fail),
            (Purpose::DualStack, false, CheckVerdict::Warn),
            (Purpose::DualStack, true, CheckVerdict::Fail),
            (Purpose::Encryption, true, CheckVerdict::Warn),
        ] {
            let feature = KernelFeature { name: "x".to_owned(), options: "CONFIG_X", purpose };
            let results = [TrialResult { feature, error: Some("no".to_owned()) }];
            let result = summarize(&results, is_dual_stack);
            assert_eq!(result.verdict, expected, "{purpose:?}");
            assert!(result.message.contains("x (CONFIG_X)"), "{}", result.message);
        }
    }
}
