//! Probes and HTTP lifecycle hooks.

use std::error::Error;

use async_trait::async_trait;
use kactor_drivers::spec::ContainerId;
use kactor_pod::probes::ProbeOutcome;
use kactor_pod::spec::{Container, HttpGetAction, Probe};

/// A hook that got no HTTP response. It holds the error of the implementation.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub struct HttpHookError(pub Box<dyn Error + Send + Sync>);

/// Runs container probes and HTTP lifecycle hooks.
#[async_trait]
pub trait Prober: Send + Sync {
    /// Runs the probe once, within its timeout. `address` is the pod's IP address.
    async fn probe(
        &self,
        id: &ContainerId,
        container: &Container,
        probe: &Probe,
        address: Option<&str>,
    ) -> ProbeOutcome;

    /// Sends the request of an `httpGet` hook; any response counts as success. The caller enforces the timeout.
    async fn run_http_hook(
        &self,
        container: &Container,
        get: &HttpGetAction,
        address: Option<&str>,
    ) -> Result<(), HttpHookError>;
}
