//! What a failed request to the CA means. Only what a tenant cannot cause with its names may affect other orders.

use std::time::Duration;

use kactor_runtime::retry::is_temporary_status;
use serde::Deserialize;

const TYPE_PREFIX: &str = "urn:ietf:params:acme:error:";
/// Keeps the stored state within the size of a Secret.
pub(super) const MESSAGE_BYTES_MAX: usize = 600;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FailureKind {
    /// The request may have taken effect.
    NoResponse,
    /// The same request may succeed later.
    Temporary,
    RateLimited,
    /// The CA has refused this request.
    Refused,
    /// The order can never succeed.
    Fatal,
    /// No order can succeed for now.
    Outage,
    /// No order of this account can succeed for now.
    BlockedAccount,
    /// The CA has lost the account, or has read a replica of its database that does not have it yet.
    UnknownAccount,
    DeactivatedAccount,
}

#[derive(Debug, Clone, thiserror::Error)]
#[error("{message}")]
pub(super) struct IssueError {
    pub kind: FailureKind,
    pub message: String,
    pub retry_after: Option<Duration>,
}

/// The CA's description of an error (RFC 7807).
#[derive(Debug, Default, Deserialize)]
pub(super) struct Problem {
    r#type: Option<String>,
    detail: Option<String>,
    subproblems: Option<Vec<Problem>>,
}

impl Problem {
    pub fn parse(body: &[u8]) -> Self {
        serde_json::from_slice(body).unwrap_or_default()
    }

    /// `None` if the response is not from an ACME server, but for example from a proxy in front of it.
    pub fn kind(&self) -> Option<&str> {
        self.r#type.as_deref().map(|it| it.trim_start_matches(TYPE_PREFIX))
    }

    pub fn describe(&self) -> String {
        let problems = std::iter::once(self).chain(self.subproblems.iter().flatten());
        let details: Vec<&str> = problems.filter_map(|it| it.detail.as_deref()).collect();
        format!("the CA reports {}: {}", self.kind().unwrap_or("error"), details.join("; "))
    }
}

impl IssueError {
    pub fn new(kind: FailureKind, message: &str) -> Self {
        let message = &message[..message.floor_char_boundary(MESSAGE_BYTES_MAX)];
        Self { kind, message: message.replace(char::is_control, " "), retry_after: None }
    }

    pub fn fatal(message: &str) -> Self {
        Self::new(FailureKind::Fatal, message)
    }

    pub fn temporary(message: &str) -> Self {
        Self::new(FailureKind::Temporary, message)
    }

    /// For a request that is the same for all orders.
    pub fn into_outage(self) -> Self {
        Self { kind: FailureKind::Outage, ..self }
    }

    pub fn of_response(status: u16, problem: &Problem, retry_after: Option<Duration>) -> Self {
        // Each phrase has a space, so that no host name in the detail can match it.
        let says = |phrase: &str| problem.detail.as_ref().is_some_and(|it| it.contains(phrase));
        let is_deactivated =
            ["status \"deactivated\"", "is deactivated", "been deactivated"].into_iter().any(says);
        let kind = match problem.kind() {
            Some("accountDoesNotExist") => FailureKind::UnknownAccount,
            Some("unauthorized") if is_deactivated => FailureKind::DeactivatedAccount,
            Some("userActionRequired") => FailureKind::BlockedAccount,
            Some("rateLimited") if says("too many new orders") => FailureKind::BlockedAccount,
            Some("rateLimited") if status < 500 && !says("Service busy") => {
                FailureKind::RateLimited
            }
            None | Some("badNonce" | "orderNotReady") => FailureKind::Temporary,
            // Boulder reads from replicas, so what it has just created may not be found yet.
            _ if status == 404 || is_temporary_status(status) => FailureKind::Temporary,
            _ => FailureKind::Refused,
        };
        let message = match problem.kind() {
            None => format!("the CA responds with the status {status}"),
            Some("externalAccountRequired") => {
                format!("{}; set --acme-eab-key-id and --acme-eab-key-file", problem.describe())
            }
            Some(_) => problem.describe(),
        };
        Self { retry_after, ..Self::new(kind, &message) }
    }
}
