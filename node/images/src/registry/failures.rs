//! Combines the failures of a pull's endpoints into one error, which begins with the one that tells the most. No IO.

use kactor_protocol::ErrorChain;

use crate::error::ImageError;
use crate::pull_failure::PullFailure;
use crate::reference::is_loopback_host;

pub(super) struct EndpointFailure {
    pub url: String,
    pub error: ImageError,
}

/// How far an attempt got.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Contact {
    None,
    Connected,
    Answered,
}

impl EndpointFailure {
    fn contact(&self) -> Contact {
        let ImageError::Pull { cause, .. } = &self.error else { return Contact::Answered };
        match cause {
            PullFailure::Proxy
            | PullFailure::UnknownHost
            | PullFailure::ConnectionRefused
            | PullFailure::Timeout => Contact::None,
            PullFailure::UntrustedCertificate
            | PullFailure::ClientCertificate
            | PullFailure::PlainHttp
            | PullFailure::Other => Contact::Connected,
            PullFailure::NotFound
            | PullFailure::Denied
            | PullFailure::RateLimited
            | PullFailure::DiskFull
            | PullFailure::PlatformMismatch => Contact::Answered,
        }
    }

    fn host(&self) -> Option<&str> {
        self.url.split('/').nth(2)
    }

    /// Whether this attempt spoke TLS to a registry that an earlier endpoint already reaches without it, or found
    /// nothing on the node's loopback for a name that a mirror serves, as a local cluster's registry does.
    fn is_redundant(&self, earlier: &[Self]) -> bool {
        match self.error {
            ImageError::Pull { cause: PullFailure::PlainHttp, .. } => {
                earlier.iter().any(|it| it.url.starts_with("http://") && it.host() == self.host())
            }
            ImageError::Pull { cause: PullFailure::ConnectionRefused, .. } => {
                self.host().is_some_and(is_loopback_host)
                    && earlier.iter().any(|it| {
                        it.contact() == Contact::Answered
                            && !it.host().is_some_and(is_loopback_host)
                    })
            }
            _ => false,
        }
    }

    fn describe(&self, reference: &str) -> String {
        let error = ErrorChain(&self.error).to_string();
        error.strip_prefix(&format!("{reference}: ")).unwrap_or(&error).to_owned()
    }
}

/// `failures` is in the order of the attempts, and not empty. The last one decides about a retry, because a mirror that
/// lacks an image says nothing about its registry.
pub(super) fn combine(reference: &str, failures: Vec<EndpointFailure>) -> ImageError {
    let mut kept: Vec<EndpointFailure> = Vec::new();
    for failure in failures {
        if !failure.is_redundant(&kept) {
            kept.push(failure);
        }
    }
    let chief = kept.iter().enumerate().max_by_key(|it| it.1.contact());
    let (nth_chief, chief) = chief.expect("a pull has an endpoint");
    let mut message = chief.describe(reference);
    if nth_chief + 1 < kept.len() {
        message += &format!(", from the mirror {}", chief.url);
    }
    for (nth, it) in kept.iter().enumerate().filter(|it| it.0 != nth_chief) {
        let label = if nth < nth_chief { "tried before: mirror" } else { "tried next:" };
        message += &format!("; {label} {}: {}", it.url, it.describe(reference));
    }
    let last = kept.pop().expect("a pull has an endpoint").error;
    match kept.is_empty() {
        true => last,
        false => ImageError::AllEndpointsFailed { last: Box::new(last), message },
    }
}

#[cfg(test)]
mod tests {
    use kactor_drivers::DriverError;
    use kactor_drivers::error::PullRetry::{Later, Rejected};

    use super::*;
    use crate::error::driver_error;

    #[test]
    fn begins_with_the_endpoint_that_got_furthest() {
        use PullFailure::*;
        for (mirror, origin, expected, expected_retry) in [
            (("http://r.lan/v2", NotFound), PlainHttp, "not found", Rejected),
            (("http://r.lan/v2", Denied), PlainHttp, "pull access denied", Rejected),
            (("http://m.lan/v2", NotFound), UnknownHost, "not found", Later),
            (("https://m.lan/v2", UntrustedCertificate), Timeout, "the registry's cert", Later),
            (("http://m.lan/v2", Timeout), PlainHttp, "the registry uses HTTP", Later),
            (("http://m.lan/v2", NotFound), Denied, "pull access denied", Rejected),
        ] {
            let failures = [mirror, ("https://r.lan/v2", origin)].map(|(url, cause)| {
                let error =
                    ImageError::Pull { reference: "i".to_owned(), cause, detail: String::new() };
                EndpointFailure { url: url.to_owned(), error }
            });
            let error = driver_error("i", combine("i", failures.into()));
            let DriverError::Pull { reason, retry, .. } = error else { panic!("{error}") };
            assert!(reason.starts_with(expected) && retry == expected_retry, "{reason}");
            assert_eq!(reason.contains("; tried"), !mirror.0.contains("r.lan"), "{reason}");
        }
    }
}
