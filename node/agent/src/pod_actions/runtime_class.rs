//! Resolves a pod's RuntimeClass handler and checks that this node supports it.
//!
//! Upstream: kubelet pkg/kubelet/runtimeclass and containerd's `getSandboxRuntime`. The embedded and CRI runtimes
//! receive the handler name and validate it themselves. Docker has a single handler, `runc`, the conventional name of
//! the default runtime.

use kactor_drivers::driver::Driver;
use kactor_interfaces::ControlPlaneClient;
use kactor_pod::spec::Pod;
use kactor_protocol::node::ApiTarget;

use crate::api::{ApiCallError, get_object};

/// The hollow driver simulates pods of any RuntimeClass.
const HOLLOW_DRIVER_NAME: &str = "hollow";

/// Why a pod's RuntimeClass cannot be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RuntimeClassError {
    #[error(transparent)]
    Api(#[from] ApiCallError),
    #[error("runtimeclasses.node.k8s.io \"{0}\" not found")]
    NotFound(String),
    #[error("failed to get sandbox runtime: no runtime for \"{handler}\" is configured")]
    Unsupported { handler: String },
}

/// The handler to pass to the driver, if any.
pub(crate) async fn resolve_handler(
    driver: &dyn Driver,
    api: &dyn ControlPlaneClient,
    pod: &Pod,
) -> Result<Option<String>, RuntimeClassError> {
    let name = pod.spec.runtime_class_name.as_ref().filter(|it| !it.is_empty());
    let Some(name) = name.filter(|_| driver.name() != HOLLOW_DRIVER_NAME) else { return Ok(None) };
    let target = ApiTarget {
        group: "node.k8s.io".to_owned(),
        version: "v1".to_owned(),
        resource: "runtimeclasses".to_owned(),
        subresource: None,
        namespace: None,
        name: Some(name.clone()),
    };
    let class = get_object(api, target).await?;
    let class = class.ok_or_else(|| RuntimeClassError::NotFound(name.clone()))?;
    let handler = class["handler"].as_str().unwrap_or_default();
    match driver.has_runtime_handlers() {
        true => Ok(Some(handler.to_owned())),
        false => check_builtin_handler(handler).map(|()| None),
    }
}

fn check_builtin_handler(handler: &str) -> Result<(), RuntimeClassError> {
    match handler {
        "" | "runc" => Ok(()),
        _ => Err(RuntimeClassError::Unsupported { handler: handler.to_owned() }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn supports_only_default_handler() {
        assert!(check_builtin_handler("").is_ok() && check_builtin_handler("runc").is_ok());
        assert!(
            check_builtin_handler("kata")
                .unwrap_err()
                .to_string()
                .ends_with("no runtime for \"kata\" is configured")
        );
    }
}
