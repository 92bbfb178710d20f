//! Which AppArmor profile a container requests, and whether this node can enforce it.
//!
//! Upstream: pkg/security/apparmor. The container's field takes precedence over its annotation, and the annotation over
//! the pod's field.

use kactor_drivers::{AppArmorProfile, ContainerSpec};
use kactor_model::well_known::APPARMOR_CONTAINER_PREFIX;

use crate::spec::{self, AppArmorKind, Container, Pod};
use crate::termination::TerminationReason;

#[derive(Debug, PartialEq, Eq)]
enum ProfileRequest {
    Unspecified,
    Unconfined,
    Profile(AppArmorProfile),
}

fn requested_profile(pod: &Pod, container: &Container) -> ProfileRequest {
    let from_field = |it: &spec::AppArmorProfileSpec| match it.kind {
        AppArmorKind::Unconfined => ProfileRequest::Unconfined,
        AppArmorKind::RuntimeDefault => ProfileRequest::Profile(AppArmorProfile::RuntimeDefault),
        AppArmorKind::Localhost => ProfileRequest::Profile(AppArmorProfile::Localhost(
            it.localhost_profile.clone().unwrap_or_default(),
        )),
    };
    let key = format!("{APPARMOR_CONTAINER_PREFIX}{}", container.name);
    let from_annotation = || match pod.metadata.annotations.get(&key)?.as_str() {
        "unconfined" => Some(ProfileRequest::Unconfined),
        "runtime/default" => Some(ProfileRequest::Profile(AppArmorProfile::RuntimeDefault)),
        other => {
            let name = other.strip_prefix("localhost/")?;
            Some(ProfileRequest::Profile(AppArmorProfile::Localhost(name.to_owned())))
        }
    };
    let pod_profile = || pod.spec.security_context.app_armor_profile.as_ref().map(from_field);
    let container_profile = container.security_context.app_armor_profile.as_ref().map(from_field);
    container_profile
        .or_else(from_annotation)
        .or_else(pod_profile)
        .unwrap_or(ProfileRequest::Unspecified)
}

/// Rejects a pod that requests a profile on a node without AppArmor, with the kubelet's message.
pub fn admit(pod: &Pod, is_enforced: impl FnOnce() -> bool) -> Result<(), TerminationReason> {
    let mut requests = pod.spec.all_containers().map(|it| requested_profile(pod, it));
    if !requests.any(|it| matches!(it, ProfileRequest::Profile(_))) || is_enforced() {
        return Ok(());
    }
    let message = "Pod was rejected: Cannot enforce AppArmor: AppArmor is not enabled on the host; \
        remove the pod's appArmorProfile or use another node";
    Err(TerminationReason { reason: "AppArmor".to_owned(), message: message.to_owned() })
}

/// A `Localhost` profile without a name.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid empty AppArmor profile name")]
pub struct EmptyProfileNameError;

pub fn apply(
    pod: &Pod,
    container: &Container,
    spec: &mut ContainerSpec,
) -> Result<(), EmptyProfileNameError> {
    let request = requested_profile(pod, container);
    spec.security.without_apparmor = request == ProfileRequest::Unconfined;
    spec.apparmor_profile = match request {
        // Runtimes would treat an empty name as their default profile.
        ProfileRequest::Profile(AppArmorProfile::Localhost(name)) if name.trim().is_empty() => {
            return Err(EmptyProfileNameError);
        }
        ProfileRequest::Profile(profile) => Some(profile),
        ProfileRequest::Unspecified | ProfileRequest::Unconfined => None,
    };
    Ok(())
}

#[cfg(test)]
mod tests {
    use kactor_json::{Value, json};

    use super::*;

    #[test]
    fn most_specific_profile_wins_and_requires_apparmor() {
        let localhost =
            |name: &str| ProfileRequest::Profile(AppArmorProfile::Localhost(name.to_owned()));
        let default = || ProfileRequest::Profile(AppArmorProfile::RuntimeDefault);
        let localhost_field = json!({ "type": "Localhost", "localhostProfile": "field" });
        let unconfined = json!({ "type": "Unconfined" });
        for (container_profile, annotation, pod_profile, expected) in [
            (&Value::Null, "", &Value::Null, ProfileRequest::Unspecified),
            (&Value::Null, "", &localhost_field, localhost("field")),
            (&Value::Null, "localhost/annotated", &localhost_field, localhost("annotated")),
            (&Value::Null, "runtime/default", &unconfined, default()),
            (&Value::Null, "unconfined", &localhost_field, ProfileRequest::Unconfined),
            (&unconfined, "runtime/default", &localhost_field, ProfileRequest::Unconfined),
            (&json!({ "type": "RuntimeDefault" }), "", &unconfined, default()),
        ] {
            let pod = json!({
                "metadata": {
                    "name": "p", "namespace": "n", "uid": "u",
                    "annotations": { "container.apparmor.security.beta.kubernetes.io/a": annotation },
                },
                "spec": {
                    "securityContext": { "appArmorProfile": pod_profile },
                    "containers": [{ "name": "a", "securityContext": { "appArmorProfile": container_profile } }],
                },
            });
            let pod = spec::parse(pod.to_string().as_bytes()).unwrap();
            assert_eq!(requested_profile(&pod, &pod.spec.containers[0]), expected);
            assert!(admit(&pod, || true).is_ok());
            assert_eq!(
                admit(&pod, || false).is_err(),
                matches!(expected, ProfileRequest::Profile(_))
            );
        }
    }
}
