//! Checks that containers do not run as root, unless the pod has its own user namespace.

use kactor_json::Value;
use kactor_objects::json;

use super::{Offenders, PodRef, SecurityViolation, format_containers};

pub(super) fn check_run_as_non_root(pod: &PodRef<'_>) -> Option<SecurityViolation> {
    const REASON: &str = "runAsNonRoot != true";
    const FIELD: &str = "securityContext.runAsNonRoot";
    let run_as_non_root = |it: &Value| json::get(it, FIELD).as_bool();
    let explicit = Offenders::find(pod, |it| run_as_non_root(it) == Some(false))
        .violation(REASON, &format!("must not set {FIELD}=false"));
    if explicit.is_some() || run_as_non_root(pod.spec) == Some(true) {
        return explicit;
    }
    let unset = pod.containers_where(|it| run_as_non_root(it).is_none());
    if unset.is_empty() {
        return None;
    }
    let detail = format!("pod or {} must set {FIELD}=true", format_containers(&unset));
    Some(SecurityViolation { reason: REASON, detail })
}

pub(super) fn check_run_as_non_root_unless_user_namespace(
    pod: &PodRef<'_>,
) -> Option<SecurityViolation> {
    if pod.has_user_namespace() { None } else { check_run_as_non_root(pod) }
}

pub(super) fn check_run_as_user(pod: &PodRef<'_>) -> Option<SecurityViolation> {
    let is_zero = |it: &Value| json::integer(it, "securityContext.runAsUser") == Some(0);
    Offenders::find(pod, is_zero).violation("runAsUser=0", "must not set runAsUser=0")
}

pub(super) fn check_run_as_user_unless_user_namespace(
    pod: &PodRef<'_>,
) -> Option<SecurityViolation> {
    if pod.has_user_namespace() { None } else { check_run_as_user(pod) }
}
