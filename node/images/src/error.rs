//! Errors from validating, pulling and unpacking images.

use std::io;
use std::time::Duration;

use kactor_drivers::DriverError;

use crate::digest::Digest;
use crate::pull_failure::PullFailure;

/// Limits on immediate retries of a rate-limited pull. Beyond them, the pod's own backoff takes over.
const RETRY_DELAY_MAX: Duration = Duration::from_secs(60);
const RETRIES_MAX: u32 = 4;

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
    /// The registry's rate limit was exceeded. `retry_after_s` is the delay that it requested, if any.
    #[error("{reference}: {}", PullFailure::RateLimited.describe(.detail))]
    RateLimited { reference: String, detail: String, retry_after_s: Option<u64> },
    /// `earlier` describes the failures of the mirrors that were tried before the last endpoint.
    #[error("{last}; tried before: {earlier}")]
    AllEndpointsFailed { last: Box<ImageError>, earlier: String },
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

    /// Returns how long to wait before retrying a rate-limited pull, after `n_retries` retries. `None` leaves retrying
    /// to the caller.
    pub fn retry_delay(&self, n_retries: u32) -> Option<Duration> {
        if let ImageError::AllEndpointsFailed { last, .. } = self {
            return last.retry_delay(n_retries);
        }
        let ImageError::RateLimited { retry_after_s, .. } = self else {
            return None;
        };
        let retry_delay =
            Duration::from_secs(retry_after_s.unwrap_or(1 << n_retries.min(6)).max(1));
        (n_retries < RETRIES_MAX && retry_delay <= RETRY_DELAY_MAX).then_some(retry_delay)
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
        ImageError::RateLimited { detail, retry_after_s, .. } => {
            let retry_hint = retry_after_s.map(|it| format!("; retry after {it} s"));
            let reason =
                PullFailure::RateLimited.describe(&detail) + &retry_hint.unwrap_or_default();
            DriverError::Pull { reference, reason, retry: PullFailure::RateLimited.retry_policy() }
        }
        ImageError::AllEndpointsFailed { last, earlier } => {
            let mut error = driver_error(&reference, *last);
            if let DriverError::Pull { reason, .. } | DriverError::InvalidImage { reason, .. } =
                &mut error
            {
                reason.push_str(&format!("; tried before: {earlier}"));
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
    fn rate_limited_pull_honors_retry_after() {
        let delay_seconds = |retry_after_s, n_retries| {
            let (reference, detail) = ("x".to_owned(), String::new());
            ImageError::RateLimited { reference, detail, retry_after_s }
                .retry_delay(n_retries)
                .map(|it| it.as_secs())
        };
        let cases = [
            (Some(7), 0, Some(7)),
            (Some(0), 0, Some(1)),
            (Some(60), 3, Some(60)),
            (Some(61), 0, None),
            (Some(7), 4, None),
            (None, 0, Some(1)),
            (None, 3, Some(8)),
        ];
        for (retry_after, n_retries, expected) in cases {
            assert_eq!(
                delay_seconds(retry_after, n_retries),
                expected,
                "{retry_after:?} after {n_retries}"
            );
        }
        assert_eq!(ImageError::NotFound { reference: "x".to_owned() }.retry_delay(0), None);
    }
}
