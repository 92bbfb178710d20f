//! Features that only newer runtimes support. Older runtimes would ignore the field, so a spec that needs such a
//! feature is rejected with an error that names the field.
//!
//! The runtime is queried whenever a spec needs a feature, because it may be upgraded while kactor runs.

use kactor_drivers::{DriverError, Features};

use crate::api::StatusResponse;
use crate::config::RUNTIME_NAME;

pub fn features(runtime: &StatusResponse) -> Features {
    // Pods use the default handler.
    let handler = runtime.runtime_handlers.iter().find(|it| it.name.is_empty());
    let handler_features = handler.and_then(|it| it.features.as_ref());
    Features {
        recursive_read_only: handler_features.is_some_and(|it| it.recursive_read_only_mounts),
        user_namespaces: handler_features.is_some_and(|it| it.user_namespaces),
        strict_groups: runtime.features.as_ref().is_some_and(|it| it.supplemental_groups_policy),
    }
}

/// Fails unless the runtime supports user namespaces.
pub fn require_user_namespaces(runtime: &StatusResponse) -> Result<(), DriverError> {
    let is_supported = features(runtime).user_namespaces;
    is_supported
        .then_some(())
        .ok_or_else(|| unsupported("spec.hostUsers", "containerd 2.0 with runc 1.2"))
}

/// Fails unless the runtime supports `supplementalGroupsPolicy: Strict`.
pub fn require_strict_groups(runtime: &StatusResponse) -> Result<(), DriverError> {
    let is_supported = features(runtime).strict_groups;
    let field = "securityContext.supplementalGroupsPolicy";
    is_supported.then_some(()).ok_or_else(|| unsupported(field, "containerd 2.0"))
}

fn unsupported(field: &'static str, minimum: &str) -> DriverError {
    let reason =
        format!("this runtime does not report support for it; it requires {minimum} or later");
    DriverError::Unsupported { driver: RUNTIME_NAME, field, reason }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::{HandlerFeatures, RuntimeFeatures, RuntimeHandler};

    #[test]
    fn rejects_features_that_runtime_does_not_report() {
        let handler = |name: &str, user_namespaces| RuntimeHandler {
            name: name.to_owned(),
            features: Some(HandlerFeatures {
                user_namespaces,
                recursive_read_only_mounts: user_namespaces,
            }),
        };
        for (handlers, groups, has_user_namespaces, has_strict_groups) in [
            (Vec::new(), None, false, false),
            (vec![handler("", false), handler("other", true)], Some(false), false, false),
            (vec![handler("runc", false), handler("", true)], Some(true), true, true),
        ] {
            let features = groups.map(|it| RuntimeFeatures { supplemental_groups_policy: it });
            let runtime =
                StatusResponse { runtime_handlers: handlers, features, ..Default::default() };
            assert_eq!(super::features(&runtime).recursive_read_only, has_user_namespaces);
            for (result, is_supported, field) in [
                (
                    require_user_namespaces(&runtime),
                    has_user_namespaces,
                    "spec.hostUsers is not supported",
                ),
                (
                    require_strict_groups(&runtime),
                    has_strict_groups,
                    "supplementalGroupsPolicy is not supported",
                ),
            ] {
                assert_eq!(result.is_ok(), is_supported, "{runtime:?}");
                let error = result.err().map(|it| it.to_string());
                assert!(error.is_none_or(|it| it.contains(field)));
            }
        }
    }
}
