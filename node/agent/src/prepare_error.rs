//! The error for a container whose spec cannot be prepared.

use std::error::Error;

pub(crate) struct PrepareError {
    /// The container's waiting reason.
    pub reason: &'static str,
    pub source: Box<dyn Error + Send + Sync>,
}

impl<E: Into<Box<dyn Error + Send + Sync>>> From<E> for PrepareError {
    fn from(source: E) -> Self {
        Self { reason: "CreateContainerConfigError", source: source.into() }
    }
}
