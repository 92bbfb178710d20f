//! The errors of the kubelet API's endpoints, and their status codes.

use http::StatusCode;
use kactor_streams::StreamError;

/// Why an authorized request failed. The message is sent to the client.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum KubeletApiError {
    #[error("{0}")]
    BadRequest(String),
    #[error("{0}")]
    Forbidden(String),
    #[error("{0}")]
    NotFound(String),
    #[error("Method Not Allowed")]
    MethodNotAllowed,
    #[error("{0}")]
    NotAcceptable(String),
    #[error("{0}")]
    TooManyRequests(String),
    #[error("{0}")]
    Invalid(String),
    #[error("{0}")]
    Failed(String),
}

impl KubeletApiError {
    pub(crate) fn code(&self) -> StatusCode {
        match self {
            KubeletApiError::BadRequest(_) => StatusCode::BAD_REQUEST,
            KubeletApiError::Forbidden(_) => StatusCode::FORBIDDEN,
            KubeletApiError::NotFound(_) => StatusCode::NOT_FOUND,
            KubeletApiError::MethodNotAllowed => StatusCode::METHOD_NOT_ALLOWED,
            KubeletApiError::NotAcceptable(_) => StatusCode::NOT_ACCEPTABLE,
            KubeletApiError::TooManyRequests(_) => StatusCode::TOO_MANY_REQUESTS,
            KubeletApiError::Invalid(_) => StatusCode::UNPROCESSABLE_ENTITY,
            KubeletApiError::Failed(_) => StatusCode::INTERNAL_SERVER_ERROR,
        }
    }
}

impl From<StreamError> for KubeletApiError {
    fn from(error: StreamError) -> Self {
        let message = error.to_string();
        match error {
            StreamError::NotFound { .. } => KubeletApiError::NotFound(message),
            StreamError::BadRequest(_) => KubeletApiError::BadRequest(message),
            StreamError::NodeUnreachable { .. } | StreamError::Failed(_) => {
                KubeletApiError::Failed(message)
            }
        }
    }
}
