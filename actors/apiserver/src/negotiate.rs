//! Content negotiation: which response format the client accepts, and which format its body has.
//!
//! Objects are JSON, YAML or protobuf. A client requests a Table or only metadata with media type parameters
//! (k8s.io/apiserver pkg/endpoints/handlers/negotiation). Clauses are ordered by `q`, then by position, with wildcards
//! last; the first that can be served wins. Tables are never encoded as protobuf, and of custom resources only the
//! metadata can be. A client that accepts nothing else gets a 406 that lists the supported types.

use http::HeaderMap;
use http::header::{ACCEPT, CONTENT_TYPE};
use kactor_api::{IncludeObject, PatchType, Resource, ResponseFormat, Status};
use kactor_objects::registry::registry;
use kactor_protobuf as protobuf;
pub use kactor_streams::accept::{AcceptClause, accept_clauses};

use crate::query::Query;
use crate::reply;

/// The supported media types of responses and request bodies.
const SUPPORTED_TYPES: [&str; 3] = [reply::JSON, reply::YAML, protobuf::MEDIA_TYPE];
/// The supported media types of watches.
const WATCH_TYPES: [&str; 2] = ["application/json;stream=watch", PROTOBUF_STREAM];
const PROTOBUF_STREAM: &str = "application/vnd.kubernetes.protobuf;stream=watch";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Encoding {
    Json,
    /// Indented JSON, for `?pretty=true`, or for a browser, curl or Wget.
    PrettyJson,
    Yaml,
    Protobuf,
}

impl Encoding {
    pub fn media_type(self) -> &'static str {
        match self {
            Self::Json | Self::PrettyJson => reply::JSON,
            Self::Yaml => reply::YAML,
            Self::Protobuf => protobuf::MEDIA_TYPE,
        }
    }

    /// The `Content-Type` of a watch.
    pub fn stream_type(self) -> &'static str {
        match self {
            Self::Protobuf => PROTOBUF_STREAM,
            other => other.media_type(),
        }
    }
}

/// The negotiated format of a response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NegotiatedFormat {
    pub encoding: Encoding,
    pub response_format: ResponseFormat,
    /// Whether `ResponseFormat::Metadata` was requested as `PartialObjectMetadataList`.
    is_metadata_list: bool,
}

impl NegotiatedFormat {
    /// Returns the format to request from the API. Protobuf has no keys for unset fields.
    pub fn api_format(&self) -> ResponseFormat {
        match self.response_format {
            ResponseFormat::Object if self.encoding != Encoding::Protobuf => {
                ResponseFormat::CompleteObject
            }
            format => format,
        }
    }

    /// Returns 406 if metadata was requested as a list and the response is one object, or vice versa.
    pub fn check_metadata_kind(&self, is_list: bool) -> Result<(), Status> {
        if self.response_format != ResponseFormat::Metadata || self.is_metadata_list == is_list {
            return Ok(());
        }
        let message = match is_list {
            true => "you requested PartialObjectMetadata, but the requested object is a list",
            false => {
                "you requested PartialObjectMetadataList, but the requested object is not a list"
            }
        };
        Err(Status { message: message.to_owned(), ..Status::not_acceptable(&SUPPORTED_TYPES) })
    }
}

/// Whether the response is a single document or a stream (a watch, which cannot be YAML).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ResponseShape {
    Single,
    /// A single response that has no Table form: a review, which is not a stored object.
    Review,
    Stream,
}

/// How much of a kind can be encoded as protobuf.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProtobufSupport {
    Object,
    /// Only the metadata, because the other fields have no protobuf numbers, as for custom resources.
    Metadata,
}

/// Chooses the encoding and form, or returns 406.
pub fn negotiate(
    headers: &HeaderMap,
    query: &Query,
    shape: ResponseShape,
    protobuf_support: impl Fn() -> ProtobufSupport,
) -> Result<NegotiatedFormat, Status> {
    let clauses = accept_clauses(headers);
    let plain = NegotiatedFormat {
        encoding: json_style(headers, query),
        response_format: ResponseFormat::Object,
        is_metadata_list: false,
    };
    let accepts_anything =
        headers.get_all(ACCEPT).iter().all(|it| it.as_bytes().trim_ascii().is_empty());
    if accepts_anything {
        return Ok(plain);
    }
    for clause in &clauses {
        let Some(encoding) = clause_encoding(clause, shape, plain.encoding) else {
            continue;
        };
        let Some(response_format) = clause_form(clause, query)? else {
            continue;
        };
        let is_offered = match response_format {
            ResponseFormat::Table(_) => {
                shape != ResponseShape::Review && encoding != Encoding::Protobuf
            }
            ResponseFormat::Object | ResponseFormat::CompleteObject => {
                encoding != Encoding::Protobuf || protobuf_support() == ProtobufSupport::Object
            }
            ResponseFormat::Metadata => true,
        };
        if is_offered {
            let is_metadata_list = clause.parameter("as") == Some("PartialObjectMetadataList");
            return Ok(NegotiatedFormat { encoding, response_format, is_metadata_list });
        }
    }
    Err(match shape {
        ResponseShape::Stream => Status::not_acceptable(&WATCH_TYPES),
        ResponseShape::Single | ResponseShape::Review => Status::not_acceptable(&SUPPORTED_TYPES),
    })
}

/// Returns the encoding that a clause accepts. `*/*` means JSON, in the style given by `json`.
fn clause_encoding(
    clause: &AcceptClause,
    shape: ResponseShape,
    json: Encoding,
) -> Option<Encoding> {
    let stream = clause.parameter("stream").unwrap_or_default();
    match clause.media_type.as_str() {
        _ if !matches!(stream, "" | "watch") => None,
        reply::YAML => {
            (shape != ResponseShape::Stream && stream.is_empty()).then_some(Encoding::Yaml)
        }
        protobuf::MEDIA_TYPE => Some(Encoding::Protobuf),
        _ => clause.matches(reply::JSON).then_some(json),
    }
}

/// Whether an error should be encoded as protobuf, because `Accept` lists it before anything that matches JSON. A
/// `Status` has no other forms.
pub fn error_is_protobuf(headers: &HeaderMap) -> bool {
    let clauses = accept_clauses(headers);
    let mut plain = clauses.iter().filter(|it| it.parameter("as").is_none());
    plain
        .find_map(|it| clause_encoding(it, ResponseShape::Single, Encoding::Json))
        .is_some_and(|it| it == Encoding::Protobuf)
}

/// Returns the form that the clause's `as` parameter names; `None` if that form is unknown.
fn clause_form(clause: &AcceptClause, query: &Query) -> Result<Option<ResponseFormat>, Status> {
    let Some(kind) = clause.parameter("as") else {
        return Ok(Some(ResponseFormat::Object));
    };
    let group = clause.parameter("g").unwrap_or_default();
    let version = clause.parameter("v").unwrap_or_default();
    if group != "meta.k8s.io" || !matches!(version, "v1" | "v1beta1") {
        return Ok(None);
    }
    match kind {
        "Table" => Ok(Some(ResponseFormat::Table(include_object(query)?))),
        "PartialObjectMetadata" | "PartialObjectMetadataList" => Ok(Some(ResponseFormat::Metadata)),
        _ => Ok(None),
    }
}

fn include_object(query: &Query) -> Result<IncludeObject, Status> {
    match query.get("includeObject") {
        None | Some("" | "Metadata") => Ok(IncludeObject::Metadata),
        Some("None") => Ok(IncludeObject::None),
        Some("Object") => Ok(IncludeObject::Object),
        Some(other) => {
            Err(Status::bad_request(format!("unrecognized includeObject value: {other:?}")))
        }
    }
}

fn json_style(headers: &HeaderMap, query: &Query) -> Encoding {
    let by_agent = || {
        let agent = headers.get(http::header::USER_AGENT).and_then(|it| it.to_str().ok());
        agent.is_some_and(|it| ["curl", "Wget", "Mozilla/5.0"].iter().any(|p| it.starts_with(p)))
    };
    let is_pretty = match query.get("pretty") {
        Some(_) => query.flag("pretty"),
        None => by_agent(),
    };
    if is_pretty { Encoding::PrettyJson } else { Encoding::Json }
}

/// Returns the media type of the request body, or 415 if it is unsupported. The default is JSON.
pub fn body_type(headers: &HeaderMap) -> Result<&'static str, Status> {
    match content_type(headers).as_deref() {
        None | Some("" | reply::JSON) => Ok(reply::JSON),
        Some(reply::YAML) => Ok(reply::YAML),
        Some(protobuf::MEDIA_TYPE) => Ok(protobuf::MEDIA_TYPE),
        Some(_) => Err(Status::unsupported_media_type(&SUPPORTED_TYPES)),
    }
}

const PATCH_TYPES: [(&str, PatchType); 4] = [
    ("application/json-patch+json", PatchType::Json),
    ("application/merge-patch+json", PatchType::Merge),
    ("application/strategic-merge-patch+json", PatchType::Strategic),
    ("application/apply-patch+yaml", PatchType::Apply),
];

/// Returns the patch type of the request body, or 415.
pub fn patch_type(headers: &HeaderMap) -> Result<(&'static str, PatchType), Status> {
    let sent = content_type(headers).unwrap_or_default();
    PATCH_TYPES
        .into_iter()
        .find(|(name, _)| *name == sent)
        .ok_or_else(|| Status::unsupported_media_type(&PATCH_TYPES.map(|(name, _)| name)))
}

fn content_type(headers: &HeaderMap) -> Option<String> {
    let sent = headers.get(CONTENT_TYPE)?.to_str().ok()?;
    Some(sent.split(';').next().unwrap_or_default().trim().to_ascii_lowercase())
}

/// Returns whether the response for this resource can be protobuf. The response may be of a different kind than the
/// resource (Scale, TokenRequest). Custom resources support only metadata.
pub(crate) fn protobuf_support_of(resource: &Resource) -> ProtobufSupport {
    let kind = registry().by_resource(&resource.group, &resource.version, &resource.resource);
    let is_known = kind.is_some_and(|kind| {
        let subresource = resource.subresource.as_deref().and_then(|it| kind.subresource(it));
        match subresource {
            Some(subresource) if subresource.group.is_empty() => {
                protobuf::supports(subresource.version, subresource.kind)
            }
            Some(subresource) => protobuf::supports(
                &format!("{}/{}", subresource.group, subresource.version),
                subresource.kind,
            ),
            None => protobuf::supports(&kind.api_version(), kind.kind),
        }
    });
    if is_known { ProtobufSupport::Object } else { ProtobufSupport::Metadata }
}

#[cfg(test)]
mod tests;
