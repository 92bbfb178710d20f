//! Why there is no connection to a host: a kind for code, and a message for people.

use std::fmt;

use quinn::{ConnectionError, TransportErrorCode};
use rustls::AlertDescription as Alert;

use crate::connection::{CLOSE_NOT_A_MEMBER, CLOSE_REJECTED};

/// Releases up to 0.3 close every refused connection with [`CLOSE_REJECTED`], so this part of their reason is a format.
const RELEASED_NOT_A_MEMBER: &[u8] = b" is not a member of the cluster";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LinkErrorKind {
    /// The other host does not count this one as a member.
    NotAMember,
    /// By the clock of one side, the other's certificate has expired.
    ExpiredCertificate,
    /// One side's certificate is not from a CA that the other trusts.
    UntrustedCertificate,
    Other,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LinkError {
    pub kind: LinkErrorKind,
    pub message: String,
}

impl LinkError {
    pub fn other(message: impl fmt::Display) -> Self {
        Self { kind: LinkErrorKind::Other, message: message.to_string() }
    }
}

impl fmt::Display for LinkError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.message)
    }
}

impl From<&ConnectionError> for LinkError {
    fn from(error: &ConnectionError) -> Self {
        Self { kind: LinkErrorKind::of(error), message: error.to_string() }
    }
}

impl LinkErrorKind {
    pub(crate) fn of(error: &ConnectionError) -> Self {
        match error {
            ConnectionError::TransportError(local) => Self::of_handshake(local.code),
            ConnectionError::ConnectionClosed(remote) => Self::of_handshake(remote.error_code),
            ConnectionError::ApplicationClosed(close) => {
                let mut parts = close.reason.windows(RELEASED_NOT_A_MEMBER.len());
                let is_from_release = close.error_code == CLOSE_REJECTED
                    && parts.any(|it| it == RELEASED_NOT_A_MEMBER);
                match close.error_code == CLOSE_NOT_A_MEMBER || is_from_release {
                    true => Self::NotAMember,
                    false => Self::Other,
                }
            }
            _ => Self::Other,
        }
    }

    fn of_handshake(code: TransportErrorCode) -> Self {
        let is = |alert: Alert| code == TransportErrorCode::crypto(u8::from(alert));
        // An unknown CA with the subject of a trusted one shows as a bad signature (`DecryptError`).
        let untrusted = [
            Alert::UnknownCA,
            Alert::BadCertificate,
            Alert::DecryptError,
            Alert::CertificateUnknown,
        ];
        if is(Alert::CertificateExpired) {
            Self::ExpiredCertificate
        } else if untrusted.into_iter().any(is) {
            Self::UntrustedCertificate
        } else {
            Self::Other
        }
    }
}

#[cfg(test)]
mod tests {
    use quinn::ApplicationClose;

    use super::LinkErrorKind::*;
    use super::*;

    #[test]
    fn kind_follows_the_alert_or_the_close_code() {
        let alert = |code| ConnectionError::TransportError(TransportErrorCode::crypto(code).into());
        let close = |error_code, reason: &'static str| {
            ConnectionError::ApplicationClosed(ApplicationClose {
                error_code,
                reason: reason.into(),
            })
        };
        let (expired, unknown_ca, no_application_protocol) = (45, 48, 120);
        for (error, expected) in [
            (alert(expired), ExpiredCertificate),
            (alert(unknown_ca), UntrustedCertificate),
            (alert(no_application_protocol), Other),
            (ConnectionError::TimedOut, Other),
            (close(CLOSE_NOT_A_MEMBER, "in any words"), NotAMember),
            (close(CLOSE_REJECTED, "host n3 is not a member of the cluster: it left"), NotAMember),
            (close(CLOSE_REJECTED, "this host is starting or stopping"), Other),
        ] {
            assert_eq!(LinkErrorKind::of(&error), expected, "{error}");
        }
    }
}
