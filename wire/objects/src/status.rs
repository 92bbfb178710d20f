//! The Kubernetes `Status` object, which is the response to every rejected or failed request.
//!
//! Clients match on `reason`, `code` and the causes, and users read `message`, so the wording is upstream's
//! (apimachinery, api/errors). This crate only builds the object; the API server maps errors to it. In `details`,
//! `kind` is the resource for NotFound and Conflict, and the kind for Invalid.

use std::collections::BTreeSet;
use std::fmt;

use kactor_json::{Value, json};

use crate::descriptor::Kind;
use crate::field_error::{FieldError, quote};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StatusReason {
    /// No reason. Only successful statuses have this.
    Unknown,
    Unauthorized,
    Forbidden,
    NotFound,
    AlreadyExists,
    Conflict,
    Gone,
    Invalid,
    ServerTimeout,
    Timeout,
    TooManyRequests,
    BadRequest,
    MethodNotAllowed,
    NotAcceptable,
    RequestEntityTooLarge,
    UnsupportedMediaType,
    InternalError,
    StoreReadError,
    Expired,
    ServiceUnavailable,
}

impl StatusReason {
    /// The serialized name and the HTTP status code.
    fn name_and_code(self) -> (&'static str, u16) {
        match self {
            Self::Unknown => ("", 200),
            Self::Unauthorized => ("Unauthorized", 401),
            Self::Forbidden => ("Forbidden", 403),
            Self::NotFound => ("NotFound", 404),
            Self::AlreadyExists => ("AlreadyExists", 409),
            Self::Conflict => ("Conflict", 409),
            Self::Gone => ("Gone", 410),
            Self::Invalid => ("Invalid", 422),
            Self::ServerTimeout => ("ServerTimeout", 500),
            Self::Timeout => ("Timeout", 504),
            Self::TooManyRequests => ("TooManyRequests", 429),
            Self::BadRequest => ("BadRequest", 400),
            Self::MethodNotAllowed => ("MethodNotAllowed", 405),
            Self::NotAcceptable => ("NotAcceptable", 406),
            Self::RequestEntityTooLarge => ("RequestEntityTooLarge", 413),
            Self::UnsupportedMediaType => ("UnsupportedMediaType", 415),
            Self::InternalError => ("InternalError", 500),
            Self::StoreReadError => ("StorageReadError", 500),
            Self::Expired => ("Expired", 410),
            Self::ServiceUnavailable => ("ServiceUnavailable", 503),
        }
    }

    /// Parses a reason name. Returns `Unknown` for any other string.
    pub fn parse(name: &str) -> Self {
        use StatusReason::*;
        let reasons = [
            Unauthorized,
            Forbidden,
            NotFound,
            AlreadyExists,
            Conflict,
            Gone,
            Invalid,
            ServerTimeout,
            Timeout,
            TooManyRequests,
            BadRequest,
            MethodNotAllowed,
            NotAcceptable,
            RequestEntityTooLarge,
            UnsupportedMediaType,
            InternalError,
            StoreReadError,
            Expired,
            ServiceUnavailable,
        ];
        reasons.into_iter().find(|it| it.as_str() == name).unwrap_or(Unknown)
    }

    pub fn as_str(self) -> &'static str {
        self.name_and_code().0
    }

    pub fn code(self) -> u16 {
        self.name_and_code().1
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct StatusCause {
    pub reason: String,
    pub message: String,
    pub field: String,
}

/// The object that a `Status` refers to. Empty fields are not serialized.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct StatusDetails {
    pub name: String,
    pub group: String,
    pub kind: String,
    pub uid: String,
    pub causes: Vec<StatusCause>,
    pub retry_after_seconds: Option<u32>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Status {
    pub code: u16,
    pub reason: StatusReason,
    pub message: String,
    pub details: Option<Box<StatusDetails>>,
    /// `metadata.continue`, set when an expired list can be continued without a consistent snapshot.
    pub continue_token: Option<String>,
    /// Sent as `Warning` headers, and not in the body.
    pub warnings: Vec<String>,
}

/// The group and resource named in an error, such as `pods` or `deployments.apps`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GroupResource<'a> {
    pub group: &'a str,
    pub resource: &'a str,
}

impl fmt::Display for GroupResource<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.group {
            "" => f.write_str(self.resource),
            group => write!(f, "{}.{group}", self.resource),
        }
    }
}

impl<'a> From<&'a Kind> for GroupResource<'a> {
    fn from(kind: &'a Kind) -> Self {
        Self { group: kind.group, resource: kind.resource }
    }
}

impl Status {
    pub fn new(reason: StatusReason, message: impl Into<String>) -> Self {
        Self {
            code: reason.code(),
            reason,
            message: message.into(),
            details: None,
            continue_token: None,
            warnings: Vec::new(),
        }
    }

    /// Adds the warnings of the steps before the one that failed.
    #[must_use]
    pub fn after_warnings(mut self, earlier: &[String]) -> Self {
        self.warnings.retain(|it| !earlier.contains(it));
        self.warnings.splice(..0, earlier.iter().cloned());
        self
    }

    fn for_object(
        reason: StatusReason,
        resource: GroupResource<'_>,
        name: &str,
        message: String,
    ) -> Self {
        let details = StatusDetails {
            name: name.to_owned(),
            group: resource.group.to_owned(),
            kind: resource.resource.to_owned(),
            ..StatusDetails::default()
        };
        Self { details: Some(Box::new(details)), ..Self::new(reason, message) }
    }

    /// The response to a delete that removed the object immediately.
    pub fn deleted(kind: &Kind, name: &str, uid: &str) -> Self {
        let mut status = Self::for_object(StatusReason::Unknown, kind.into(), name, String::new());
        status.details_mut().uid = uid.to_owned();
        status
    }

    pub fn success() -> Self {
        Self::new(StatusReason::Unknown, "")
    }

    pub fn not_found<'a>(resource: impl Into<GroupResource<'a>>, name: &str) -> Self {
        let resource = resource.into();
        let message = format!("{resource} {} not found", quote(name));
        Self::for_object(StatusReason::NotFound, resource, name, message)
    }

    /// 404: the URL does not match any served resource.
    pub fn path_not_found() -> Self {
        Self {
            details: Some(Box::default()),
            ..Self::new(StatusReason::NotFound, "the server could not find the requested resource")
        }
    }

    pub fn already_exists<'a>(resource: impl Into<GroupResource<'a>>, name: &str) -> Self {
        let resource = resource.into();
        let message = format!("{resource} {} already exists", quote(name));
        Self::for_object(StatusReason::AlreadyExists, resource, name, message)
    }

    /// 409: several generated names in a row were already taken.
    pub fn generated_name_exists<'a>(resource: impl Into<GroupResource<'a>>, name: &str) -> Self {
        let resource = resource.into();
        let message = format!(
            "{resource} {} already exists, the server was not able to generate a unique name for the object",
            quote(name)
        );
        Self::for_object(StatusReason::AlreadyExists, resource, name, message).retry_after(1)
    }

    /// 409: the stored object is newer than the one that the request is based on.
    pub fn object_modified<'a>(resource: impl Into<GroupResource<'a>>, name: &str) -> Self {
        Self::conflict(
            resource,
            name,
            "the object has been modified; please apply your changes to the latest version and try again",
        )
    }

    pub fn conflict<'a>(resource: impl Into<GroupResource<'a>>, name: &str, detail: &str) -> Self {
        let resource = resource.into();
        let message =
            format!("Operation cannot be fulfilled on {resource} {}: {detail}", quote(name));
        Self::for_object(StatusReason::Conflict, resource, name, message)
    }

    pub fn uid_precondition<'a>(
        resource: impl Into<GroupResource<'a>>,
        name: &str,
        expected: &str,
        actual: &str,
    ) -> Self {
        let detail = format!(
            "Precondition failed: UID in precondition: {expected}, UID in object meta: {actual}"
        );
        Self::conflict(resource, name, &detail)
    }

    pub fn resource_version_precondition<'a>(
        resource: impl Into<GroupResource<'a>>,
        name: &str,
        expected: &str,
        actual: &str,
    ) -> Self {
        let detail = format!(
            "Precondition failed: ResourceVersion in precondition: {expected}, ResourceVersion in object meta: {actual}"
        );
        Self::conflict(resource, name, &detail)
    }

    /// 409: server-side apply conflicts with other field managers. There is one `FieldManagerConflict` cause per field.
    pub fn apply_conflict(message: impl Into<String>, causes: Vec<StatusCause>) -> Self {
        Self::new(StatusReason::Conflict, message).with_causes(causes)
    }

    /// 422 with one cause per field error. Duplicate messages appear only once.
    pub fn invalid(kind: &Kind, name: &str, errors: &[FieldError]) -> Self {
        let qualified = GroupResource { group: kind.group, resource: kind.kind };
        let (mut messages, mut seen) = (Vec::new(), BTreeSet::new());
        for error in errors {
            let message = error.to_string();
            if seen.insert(message.clone()) {
                messages.push(message);
            }
        }
        let detail = match messages.as_slice() {
            [] => String::new(),
            [only_message] => format!(": {only_message}"),
            all_messages => format!(": [{}]", all_messages.join(", ")),
        };
        let causes = errors.iter().map(StatusCause::from).collect();
        let message = format!("{qualified} {} is invalid{detail}", quote(name));
        Self::for_object(StatusReason::Invalid, qualified, name, message).with_causes(causes)
    }

    /// 403. `name` may be empty, as for lists and creates.
    pub fn forbidden<'a>(resource: impl Into<GroupResource<'a>>, name: &str, detail: &str) -> Self {
        let resource = resource.into();
        let message = match (resource.resource, name) {
            ("", _) => format!("forbidden: {detail}"),
            (_, "") => format!("{resource} is forbidden: {detail}"),
            _ => format!("{resource} {} is forbidden: {detail}", quote(name)),
        };
        Self::for_object(StatusReason::Forbidden, resource, name, message)
    }

    pub fn unauthorized() -> Self {
        Self::new(StatusReason::Unauthorized, "Unauthorized")
    }

    pub fn bad_request(message: impl Into<String>) -> Self {
        Self::new(StatusReason::BadRequest, message)
    }

    /// 405: the resource exists but does not support this verb.
    pub fn method_not_allowed<'a>(resource: impl Into<GroupResource<'a>>, action: &str) -> Self {
        let resource = resource.into();
        let message = format!(
            "{action} is not supported on resources of kind {}",
            quote(&resource.to_string())
        );
        Self::for_object(StatusReason::MethodNotAllowed, resource, "", message)
    }

    /// 406. `accepted` lists the supported media types in order of preference.
    pub fn not_acceptable(accepted: &[&str]) -> Self {
        let message =
            format!("only the following media types are accepted: {}", accepted.join(", "));
        Self::new(StatusReason::NotAcceptable, message)
    }

    /// 415. `accepted` lists the supported media types.
    pub fn unsupported_media_type(accepted: &[&str]) -> Self {
        let message = format!(
            "the body of the request was in an unknown format - accepted media types include: {}",
            accepted.join(", ")
        );
        Self::new(StatusReason::UnsupportedMediaType, message)
    }

    pub fn request_too_large(bytes_max: usize) -> Self {
        Self::new(
            StatusReason::RequestEntityTooLarge,
            format!("Request entity too large: limit is {bytes_max}"),
        )
    }

    pub fn gone(message: impl Into<String>) -> Self {
        Self::new(StatusReason::Gone, message)
    }

    pub fn expired(message: impl Into<String>) -> Self {
        Self::new(StatusReason::Expired, message)
    }

    /// 410: a watch or list requested a resource version that has been compacted.
    pub fn resource_version_too_old(requested: u64, oldest: u64) -> Self {
        Self::expired(format!("too old resource version: {requested} ({oldest})"))
    }

    /// 410: the resource version of a `continue` token has been compacted. `token` lets the client continue without a
    /// consistent snapshot.
    pub fn continue_expired(token: Option<String>) -> Self {
        let message = match token {
            Some(_) => {
                "The provided continue parameter is too old to display a consistent list result. \
                 You can start a new list without the continue parameter, or use the continue token \
                 in this response to retrieve the remainder of the results. Continuing with the \
                 provided token results in an inconsistent list - objects that were created, \
                 modified, or deleted between the time the first chunk was returned and now may \
                 show up in the list."
            }
            None => {
                "The provided continue parameter is too old to display a consistent list result. \
                 You must start a new list without the continue."
            }
        };
        Self { continue_token: token, ..Self::expired(message) }
    }

    pub fn timeout(message: &str, retry_after_seconds: u32) -> Self {
        Self::new(StatusReason::Timeout, format!("Timeout: {message}"))
            .retry_after(retry_after_seconds)
    }

    /// 504: this server has not reached the requested resource version yet.
    pub fn resource_version_too_large(requested: u64, current: u64) -> Self {
        let message = format!("Too large resource version: {requested}, current: {current}");
        Self::timeout(&message, 1).with_causes(vec![StatusCause {
            reason: "ResourceVersionTooLarge".to_owned(),
            message: "Too large resource version".to_owned(),
            field: String::new(),
        }])
    }

    pub fn server_timeout<'a>(
        resource: impl Into<GroupResource<'a>>,
        operation: &str,
        retry_after_seconds: u32,
    ) -> Self {
        let resource = resource.into();
        let message = format!(
            "The {operation} operation against {resource} could not be completed at this time, please try again."
        );
        Self::for_object(StatusReason::ServerTimeout, resource, operation, message)
            .retry_after(retry_after_seconds)
    }

    pub fn too_many_requests(message: impl Into<String>, retry_after_seconds: u32) -> Self {
        Self::new(StatusReason::TooManyRequests, message).retry_after(retry_after_seconds)
    }

    pub fn service_unavailable(detail: impl Into<String>) -> Self {
        Self::new(StatusReason::ServiceUnavailable, detail)
    }

    pub fn internal(detail: &str) -> Self {
        Self::new(StatusReason::InternalError, format!("Internal error occurred: {detail}"))
            .with_causes(vec![StatusCause { message: detail.to_owned(), ..StatusCause::default() }])
    }

    pub fn retry_after(mut self, seconds: u32) -> Self {
        self.details_mut().retry_after_seconds = Some(seconds);
        self
    }

    pub fn with_causes(mut self, causes: Vec<StatusCause>) -> Self {
        self.details_mut().causes = causes;
        self
    }

    pub fn retry_after_seconds(&self) -> Option<u32> {
        self.details.as_ref().and_then(|it| it.retry_after_seconds)
    }

    fn details_mut(&mut self) -> &mut StatusDetails {
        self.details.get_or_insert_default()
    }

    /// Serializes the status.
    pub fn to_json(&self) -> Value {
        let mut metadata = json!({});
        if let Some(token) = &self.continue_token {
            metadata["continue"] = json!(token);
        }
        let success = self.code < 400;
        let mut status = json!({
            "kind": "Status",
            "apiVersion": "v1",
            "metadata": metadata,
            "status": if success { "Success" } else { "Failure" },
        });
        for (key, value) in [("message", self.message.as_str()), ("reason", self.reason.as_str())] {
            if !value.is_empty() {
                status[key] = json!(value);
            }
        }
        if let Some(details) = &self.details {
            status["details"] = details.to_json();
        }
        if !success {
            status["code"] = json!(self.code);
        }
        status
    }
}

impl StatusDetails {
    fn to_json(&self) -> Value {
        let mut details = json!({});
        for (key, value) in
            [("name", &self.name), ("group", &self.group), ("kind", &self.kind), ("uid", &self.uid)]
        {
            if !value.is_empty() {
                details[key] = json!(value);
            }
        }
        if !self.causes.is_empty() {
            details["causes"] = self.causes.iter().map(StatusCause::to_json).collect();
        }
        if let Some(seconds @ 1..) = self.retry_after_seconds {
            details["retryAfterSeconds"] = json!(seconds);
        }
        details
    }
}

impl StatusCause {
    fn to_json(&self) -> Value {
        let mut cause = json!({});
        for (key, value) in
            [("reason", &self.reason), ("message", &self.message), ("field", &self.field)]
        {
            if !value.is_empty() {
                cause[key] = json!(value);
            }
        }
        cause
    }
}

impl From<&FieldError> for StatusCause {
    fn from(error: &FieldError) -> Self {
        Self {
            reason: error.kind.reason().to_owned(),
            message: error.body(),
            field: error.path.to_string(),
        }
    }
}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for Status {}

#[cfg(test)]
mod tests;
