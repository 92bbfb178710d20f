//! The result of authorizing a request.

/// An authorization decision. A request that no authorizer allows is rejected.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AuthorizationDecision {
    /// `reason` names the binding and role that allowed it.
    Allow { reason: String },
    /// No authorizer allowed it. A non-empty `reason` is appended to the error message.
    NoOpinion { reason: String },
    /// A webhook denied it, and later authorizers were skipped.
    Deny { reason: String },
    /// No authorizer allowed it, and a webhook failed. If `is_denied` is set, later authorizers were skipped.
    Fail { reason: String, error: String, is_denied: bool },
}

impl AuthorizationDecision {
    pub fn is_allowed(&self) -> bool {
        matches!(self, Self::Allow { .. })
    }

    pub fn reason(&self) -> &str {
        match self {
            Self::Allow { reason }
            | Self::NoOpinion { reason }
            | Self::Deny { reason }
            | Self::Fail { reason, .. } => reason,
        }
    }

    pub fn is_denied(&self) -> bool {
        matches!(self, Self::Deny { .. } | Self::Fail { is_denied: true, .. })
    }

    pub fn error(&self) -> Option<&str> {
        match self {
            Self::Fail { error, .. } => Some(error),
            _ => None,
        }
    }
}
