//! Checks an ordinary user's quota of kernel keys, which limits the pods of all of that user's nodes together.

use super::{CheckResult, CheckVerdict, check_result};

/// One for the pod's sandbox, and one for a container.
const KEYS_PER_POD: u64 = 2;
const SPARE_PODS_MIN: u64 = 20;

/// Returns nothing for root, whose quota is large, and for a user without keys.
pub(super) fn check() -> Option<CheckResult> {
    let uid = Some(nix::unistd::geteuid()).filter(|it| !it.is_root())?;
    check_usage(&std::fs::read_to_string("/proc/key-users").ok()?, uid.as_raw())
}

fn check_usage(key_users: &str, uid: u32) -> Option<CheckResult> {
    let fields = key_users.lines().find_map(|it| it.trim().strip_prefix(&format!("{uid}:")))?;
    let (used, limit) = fields.split_whitespace().nth(2)?.split_once('/')?;
    let (used, limit): (u64, u64) = (used.parse().ok()?, limit.parse().ok()?);
    let n_pods = limit.saturating_sub(used) / KEYS_PER_POD;
    let found = format!("{used} of {limit} used, which leaves room for about {n_pods} more pods");
    if n_pods >= SPARE_PODS_MIN {
        return Some(check_result("kernel keys", CheckVerdict::Pass, found));
    }
    let raised = limit.saturating_mul(10);
    let remedy = format!(
        "run `sudo sysctl -w kernel.keys.maxkeys={raised} kernel.keys.maxbytes={}`",
        raised.saturating_mul(100)
    );
    Some(check_result("kernel keys", CheckVerdict::Warn, format!("{found}: {remedy}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_the_setting_when_keys_run_out() {
        let text = "    0:  9 8/8 3/1000000 22/25000000\n 1000:  200 200/200 200/200 9000/20000\n  100:  4 4/4 4/200 9/20000\n";
        let full = check_usage(text, 1000).unwrap();
        assert!(full.verdict == CheckVerdict::Warn && full.message.contains("maxkeys=2000 "));
        assert!(check_usage(text, 100).unwrap().message.ends_with("about 98 more pods"));
        assert!(check_usage(text, 10).is_none());
    }
}
