//! Errors from validating, pulling and unpacking images.

use std::io;
use std::time::Duration;

use kactor_drivers::DriverError;
use kactor_runtime::retry::{Retries, RetryPolicy};

use crate::digest::Digest;
use crate::pull_failure::PullFailure;

/// The retries within one pull. After their timeout, the pod's own backoff takes over.
pub const PULL_RETRIES: Retries = Retries::new(RetryPolicy::from_secs(1, 30));
/// The pod's status shows no error in the meantime, so a pull waits long only if the registry asks for that.
const RETRY_TIMEOUT: Duration = Duration::from_secs(20);
const RETRY_AFTER_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, thiserror::Error)]
pub enum ImageError {
    #[error("invalid image reference {text:?}: {reason}")]
    InvalidReference { text: String, reason: &'static str },
    #[error("invalid digest {text:?}: expected sha256: and 64 hex digits")]
    InvalidDigest { text: String },
    #[error("image {reference} not found on this node")]
    NotFound { reference: String },
    #[error("image {reference} is used by {n_containers} containers")]
    InUse { reference: String, n_containers: usize },
    #[error("digest mismatch for {name}: got {actual}, expected {expected}")]
    DigestMismatch { name: String, expected: Digest, actual: Digest },
    #[error(
        "the stored blob {digest} was damaged and has been removed; pull or import the image again"
    )]
    DamagedBlob { digest: Digest },
    #[error("{name} is larger than {bytes_max} bytes")]
    TooLarge { name: String, bytes_max: u64 },
    #[error("{name} has more than {n_max} entries")]
    TooManyEntries { name: String, n_max: usize },
    #[error("the archive is not an image: {reason}")]
    NotAnImage { reason: String },
    #[error("{name} is malformed: {reason}")]
    Malformed { name: String, reason: String },
    /// A layer entry would escape the layer's root directory.
    #[error("layer entry {path:?} escapes the image root: {reason}")]
    PathEscape { path: String, reason: &'static str },
    #[error("layer entry {path:?} has unsupported type {kind:?}")]
    UnsupportedEntryType { path: String, kind: char },
    #[error("unsupported media type {media_type}")]
    UnsupportedMediaType { media_type: String },
    #[error("no match for platform {expected}: the image is for {actual}")]
    PlatformMismatch { actual: String, expected: String },
    #[error("{path} is not a supported executable: {reason}")]
    InvalidExecutable { path: String, reason: String },
    #[error("library {name}, needed by {needed_by}, was not found in {searched}")]
    LibraryNotFound { name: String, needed_by: String, searched: String },
    #[error(
        "not enough disk space for the image: {free_bytes} bytes are free, and {reserved_bytes} must remain \
         free after it is stored"
    )]
    DiskFull { free_bytes: u64, reserved_bytes: u64 },
    #[error("{reference}: {}", .cause.describe(.detail))]
    Pull { reference: String, cause: PullFailure, detail: String },
    /// The registry is overloaded or failing. `retry_after` is the delay that it requested, if any.
    #[error("{reference}: {}", .cause.describe(.detail))]
    Temporary {
        reference: String,
        cause: PullFailure,
        detail: String,
        retry_after: Option<Duration>,
    },
    /// `message` describes the failures of all endpoints, and `last` decides about a retry.
    #[error("{message}")]
    AllEndpointsFailed { last: Box<ImageError>, message: String },
    #[error("{context}")]
    Io {
        context: String,
        #[source]
        source: io::Error,
    },
}

impl ImageError {
    pub fn io(context: impl Into<String>, source: io::Error) -> Self {
        // `Read` and `Write` adapters wrap an `ImageError` in an `io::Error`, so unwrap it if there is one.
        match source.downcast::<ImageError>() {
            Ok(inner) => inner,
            Err(source) => ImageError::Io { context: context.into(), source },
        }
    }

    /// Returns how long to wait before the pull is repeated. `None` leaves retrying to the pod.
    pub fn retry_delay(&self, retries: &mut Retries, now: Duration) -> Option<Duration> {
        match self {
            ImageError::AllEndpointsFailed { last, .. } => last.retry_delay(retries, now),
            ImageError::Temporary { retry_after, .. } => {
                let timeout = retry_after.map_or(RETRY_TIMEOUT, |_| RETRY_AFTER_TIMEOUT);
                retries.next_delay(now, *retry_after, timeout)
            }
            _ => None,
        }
    }

    pub fn malformed(name: impl Into<String>, reason: impl ToString) -> Self {
        ImageError::Malformed { name: name.into(), reason: reason.to_string() }
    }
}

/// Converts to a `DriverError`. `reference` is the requested image.
pub fn driver_error(reference: &str, error: ImageError) -> DriverError {
    let reference = reference.to_owned();
    let reason = error.to_string();
    match error {
        ImageError::InvalidReference { .. } | ImageError::InvalidDigest { .. } => {
            DriverError::InvalidReference { reference, reason }
        }
        ImageError::NotFound { .. } => DriverError::ImageNotFound { reference },
        ImageError::InUse { n_containers: n_users, .. } => {
            DriverError::ImageInUse { reference, n_users }
        }
        ImageError::Pull { cause, detail, .. } => DriverError::Pull {
            reference,
            reason: cause.describe(&detail),
            retry: cause.retry_policy(),
        },
        ImageError::Temporary { cause, detail, retry_after, .. } => {
            let retry_hint = retry_after.map(|it| format!("; retry after {} s", it.as_secs()));
            let reason = cause.describe(&detail) + &retry_hint.unwrap_or_default();
            DriverError::Pull { reference, reason, retry: cause.retry_policy() }
        }
        ImageError::AllEndpointsFailed { last, message } => {
            let mut error = driver_error(&reference, *last);
            if let DriverError::Pull { reason, .. } | DriverError::InvalidImage { reason, .. } =
                &mut error
            {
                *reason = message;
            }
            error
        }
        ImageError::DiskFull { .. } => {
            DriverError::DiskFull { operation: format!("{reference}: {reason}") }
        }
        ImageError::Io { context, source } => {
            DriverError::io(format!("{reference}: {context}"), source)
        }
        _ => DriverError::InvalidImage { reference, reason },
    }
}

/// Adds context to an I/O error.
pub(crate) trait IoContext<T> {
    fn io_context(self, context: impl FnOnce() -> String) -> Result<T, ImageError>;
}

impl<T, E: Into<io::Error>> IoContext<T> for Result<T, E> {
    fn io_context(self, context: impl FnOnce() -> String) -> Result<T, ImageError> {
        self.map_err(|source| ImageError::io(context(), source.into()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_temporary_errors_are_retried() {
        let temporary = |seconds: Option<u64>| ImageError::Temporary {
            reference: "x".to_owned(),
            cause: PullFailure::RateLimited,
            detail: String::new(),
            retry_after: seconds.map(Duration::from_secs),
        };
        for (error, expected) in [
            (temporary(None), &[1, 2, 4, 8][..]),
            (temporary(Some(25)), &[25, 25]),
            (temporary(Some(60)), &[60]),
            (temporary(Some(61)), &[]),
            (ImageError::NotFound { reference: "x".to_owned() }, &[]),
        ] {
            let (mut retries, mut now, mut delays) = (PULL_RETRIES, Duration::ZERO, Vec::new());
            while let Some(delay) = error.retry_delay(&mut retries, now) {
                now += delay;
                delays.push(delay.as_secs());
            }
            assert_eq!(delays, expected, "{error:?}");
        }
    }
}
