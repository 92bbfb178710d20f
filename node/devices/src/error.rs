//! The errors of device plugins and DRA drivers. Their messages appear in Events, and follow the kubelet's.

use std::io;

use kactor_plugins::GrpcCallError;

/// Why a device plugin's devices could not be allocated or prepared.
#[derive(Debug, thiserror::Error)]
pub enum DevicePluginError {
    #[error(transparent)]
    Call(#[from] GrpcCallError),
    #[error(transparent)]
    Checkpoint(#[from] io::Error),
    #[error(transparent)]
    Shortage(#[from] DeviceShortageError),
    #[error("cannot allocate unregistered device {resource}")]
    NotRegistered { resource: String },
    #[error("no containers return in allocation response for {resource}")]
    EmptyResponse { resource: String },
}

/// A resource has too few healthy devices for a container.
#[derive(Debug, thiserror::Error)]
pub enum DeviceShortageError {
    #[error("no healthy devices present; cannot allocate unhealthy devices {resource}")]
    NoneHealthy { resource: String },
    #[error(
        "requested number of devices unavailable for {resource}. Requested: {requested}, Available: {available}"
    )]
    TooFew { resource: String, requested: usize, available: usize },
}

/// Why a ResourceClaim could not be prepared or unprepared.
#[derive(Debug, thiserror::Error)]
pub enum DraError {
    #[error("DRA driver {0} is not registered")]
    NotRegistered(String),
    #[error("{method}: {source}")]
    Call { method: &'static str, source: GrpcCallError },
    #[error("{method} skipped 1 ResourceClaims")]
    Skipped { method: &'static str },
    #[error("{method} failed for ResourceClaim {claim}: {message}")]
    Failed { method: &'static str, claim: String, message: String },
    #[error("unable to get information for ResourceClaim {0}")]
    NotPrepared(String),
    #[error("failed to write the ResourceClaim checkpoint: {0}")]
    Checkpoint(#[source] io::Error),
}
