//! Says whether the host's SELinux or AppArmor confines pods.

use kactor_drivers::features::{has_apparmor, is_selinux_enforcing};
use kactor_runtime::env::Env;

use super::{CheckResult, CheckVerdict, check_result};

pub(super) async fn check(env: &Env) -> CheckResult {
    let check = "security module";
    if is_selinux_enforcing() {
        let message = "SELinux is enforcing, but it does not confine pods: the default runtime gives them no label, \
            so they run in kactor's own domain; to confine them, use --runtime cri with SELinux enabled in that runtime";
        return check_result(check, CheckVerdict::Warn, message);
    }
    if !has_apparmor() {
        let message = "neither AppArmor nor SELinux is in force; pods run without a profile";
        return check_result(check, CheckVerdict::Pass, message);
    }
    match kactor_embedded::check_default_profile(env).await {
        Ok(()) => check_result(check, CheckVerdict::Pass, "AppArmor; the pods' profile compiles"),
        Err(error) => {
            let error = anyhow::Error::from(error);
            let message = format!("AppArmor is enabled, but it does not confine pods: {error:#}");
            check_result(check, CheckVerdict::Warn, message)
        }
    }
}
