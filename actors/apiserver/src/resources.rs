//! Serves API resources: turns method, path and query into one kactor-api request, and its response into HTTP.
//!
//! Nothing here depends on the kind, except which subresources are streams. A request for objects has two phases:
//! [`prepare`] before it has an API Priority and Fairness seat, and [`handle`] while it holds one.

use std::sync::Arc;

use bytes::Bytes;
use http::header::{CONTENT_TYPE, HeaderMap, HeaderValue};
use kactor_api::{Body, Operation, Options, PatchType, Request, Resource, Response, Status};
use kactor_objects::registry::{Verb, registry};
use kactor_protobuf as protobuf;

use crate::api_server::ApiServer;
use crate::classify::{is_proxy, is_stream, is_watch};
use crate::http_request::{HttpRequest, method_not_allowed};
use crate::logs;
use crate::negotiate::{self, Encoding, ResponseShape, protobuf_support_of};
use crate::options::{self, OptionsVerb};
use crate::pretty;
use crate::proxy;
use crate::reply::{self, Reply, ReplyBody};
use crate::route::ApiRoute;
use crate::upgrade;
use crate::user_limiter::SMALL_BODY_BYTES;
use crate::watch;

/// A request whose body and stored objects together exceed this size runs on a separate thread (`BulkExecutors`), so
/// that it does not block other connections.
const INLINE_BYTES_MAX: usize = 2 * SMALL_BODY_BYTES;

/// Returns the resource if the request reads or writes objects of this server, as opposed to a watch, a stream or an
/// aggregated API.
pub(crate) fn object_resource<'a>(
    api_server: &ApiServer,
    http_request: &HttpRequest,
    route: &'a ApiRoute,
) -> Option<&'a Resource> {
    let ApiRoute::Resource { resource, prefixed_watch: false, rest } = route else { return None };
    let is_not_object_request = is_proxy(resource)
        || !rest.is_empty()
        || is_stream(resource)
        || is_watch(&http_request.method, resource, false, &http_request.query)
        || api_server.api.aggregated_api(&resource.group, &resource.version).is_some();
    (!is_not_object_request).then_some(resource)
}

/// Serves the resource requests for which [`object_resource`] returns `None`.
pub(crate) async fn serve(
    api_server: &Arc<ApiServer>,
    http_request: HttpRequest,
    resource: Resource,
    prefixed_watch: bool,
    rest: &[String],
) -> Result<Reply, Status> {
    if prefixed_watch && resource.subresource.is_some() {
        return Err(Status::path_not_found());
    }
    if is_proxy(&resource) {
        return proxy::serve(api_server, http_request, resource).await;
    }
    if !rest.is_empty() {
        return Err(Status::path_not_found()); // Only proxies have deeper paths.
    }
    if is_stream(&resource) {
        return match resource.subresource.as_deref() {
            Some("log") => logs::serve(api_server, http_request, resource).await,
            _ => upgrade::serve(api_server, http_request, resource).await,
        };
    }
    if is_watch(&http_request.method, &resource, prefixed_watch, &http_request.query) {
        return watch::serve(api_server, http_request, resource).await;
    }
    if prefixed_watch {
        return Err(method_not_allowed());
    }
    // The request was for an aggregated API whose APIService was removed while the request waited for a seat.
    Err(Status::service_unavailable("the APIService was removed; try again").retry_after(1))
}

/// A request for objects that is authorized and has reserved its memory. Its body has not been read yet.
pub(crate) struct PreparedRequest {
    request: Request,
    /// `None` if the request needs no body.
    content_type: Option<&'static str>,
    encoding: Encoding,
    stored_bytes: usize,
}

pub(crate) async fn prepare(
    api_server: &ApiServer,
    http_request: &HttpRequest,
    resource: &Resource,
) -> Result<PreparedRequest, Status> {
    let (operation, verb) = match (http_request.method.as_str(), resource.name.is_some()) {
        ("GET" | "HEAD", true) => (Operation::Get, OptionsVerb::Get),
        ("GET" | "HEAD", false) => (Operation::List, OptionsVerb::List),
        ("POST", _) => (Operation::Create, OptionsVerb::Create),
        ("PUT", true) => (Operation::Update, OptionsVerb::Update),
        // All patch types share one verb; the type matters only after authorization.
        ("PATCH", true) => (Operation::Patch(PatchType::Merge), OptionsVerb::Patch),
        ("DELETE", true) => (Operation::Delete, OptionsVerb::Delete),
        ("DELETE", false) => (Operation::DeleteCollection, OptionsVerb::DeleteCollection),
        _ => return Err(method_not_allowed()),
    };
    let mut request = Request {
        caller: http_request.caller.clone(),
        resource: resource.clone(),
        operation,
        options: Options {
            label_selector: http_request.query.get_non_empty("labelSelector"),
            field_selector: http_request.query.get_non_empty("fieldSelector"),
            ..Options::default()
        },
        body: None,
        deadline: http_request.deadline,
    };
    api_server.api.authorize_early(&request).await?;
    check_namespace(api_server, resource, operation)?;
    let (shape, protobuf_support) = (response_shape(resource), || protobuf_support_of(resource));
    let negotiated =
        negotiate::negotiate(&http_request.headers, &http_request.query, shape, protobuf_support)?;
    if matches!(operation, Operation::Get | Operation::List) {
        negotiated.check_metadata_kind(operation == Operation::List)?;
    }
    let content_type = match verb {
        OptionsVerb::Create | OptionsVerb::Update => {
            Some(negotiate::body_type(&http_request.headers)?)
        }
        OptionsVerb::Patch => {
            let (content_type, patch) = negotiate::patch_type(&http_request.headers)?;
            request.operation = Operation::Patch(patch);
            Some(content_type)
        }
        _ => None,
    };
    request.options = options::parse(&http_request.query, verb, negotiated.api_format())?;
    let stored = api_server.api.stored_size(&request);
    http_request
        .reservation
        .reserve(stored.expected_bytes + http_request.body_memory(), http_request.deadline)
        .await?;
    let (encoding, stored_bytes) = (negotiated.encoding, stored.scanned_bytes);
    Ok(PreparedRequest { request, content_type, encoding, stored_bytes })
}

/// Without a namespace, a namespaced resource can only be listed.
fn check_namespace(
    api_server: &ApiServer,
    resource: &Resource,
    operation: Operation,
) -> Result<(), Status> {
    let lacks_namespace = resource.namespace.is_none()
        && operation != Operation::List
        && api_server.api.local_kind(resource).is_ok_and(|it| it.is_namespaced());
    match resource.name {
        _ if !lacks_namespace => Ok(()),
        Some(_) => Err(Status::path_not_found()),
        None => Err(method_not_allowed()),
    }
}

pub(crate) async fn handle(
    api_server: &ApiServer,
    http_request: &HttpRequest,
    prepared: PreparedRequest,
) -> Result<Reply, Status> {
    let PreparedRequest { mut request, content_type, encoding, stored_bytes } = prepared;
    let operation = request.operation;
    let body_bytes = match operation.is_write() {
        true => api_server.read_body(http_request).await?,
        false => Bytes::new(),
    };
    // A delete may have no body, and then any content type. Other empty bodies are rejected by the API.
    let content_type = match content_type {
        None if !body_bytes.is_empty() => Some(negotiate::body_type(&http_request.headers)?),
        other => other,
    };
    // The CEL rules of a custom resource can be expensive even for a small object.
    let is_expensive = stored_bytes + body_bytes.len() > INLINE_BYTES_MAX
        || (operation.is_write() && is_custom(&request.resource));
    let (api, reservation) = (api_server.api.clone(), Arc::clone(&http_request.reservation));
    let work = async move {
        let mut decode_warnings = Vec::new();
        request.body =
            content_type.map(|it| to_api_body(it, body_bytes, &mut decode_warnings)).transpose()?;
        let mut response =
            api.handle(request).await.map_err(|it| it.after_warnings(&decode_warnings))?;
        response.warnings.append(&mut decode_warnings);
        let content = match operation {
            Operation::List | Operation::DeleteCollection => ResponseContent::List,
            _ => ResponseContent::Object,
        };
        let reply = object_reply(response, content, encoding).await?;
        // The estimate may have been too low. A read can still be rejected, but a write has already happened.
        if !operation.is_write() {
            reservation.try_set_bytes(reply.body().bytes_len())?;
        }
        Ok::<Reply, Status>(reply)
    };
    match is_expensive {
        true => {
            let work = kactor_runtime::work::inherit_request(Box::pin(work));
            api_server.bulk_executors.run(&http_request.caller.user.name, work).await
        }
        false => work.await,
    }
}

fn is_custom(resource: &Resource) -> bool {
    registry().by_resource(&resource.group, &resource.version, &resource.resource).is_none()
}

/// Whether a response holds one object or a list.
#[derive(Clone, Copy)]
enum ResponseContent {
    Object,
    List,
}

/// A built-in kind without the `get` verb is a review (such as TokenReview), which is not stored.
fn response_shape(resource: &Resource) -> ResponseShape {
    let kind = registry().by_resource(&resource.group, &resource.version, &resource.resource);
    match kind {
        Some(kind) if !kind.verbs.contains(&Verb::Get) => ResponseShape::Review,
        _ => ResponseShape::Single,
    }
}

/// JSON and YAML are parsed by kactor-api; protobuf is decoded here to the equivalent JSON value.
fn to_api_body(
    content_type: &str,
    bytes: Bytes,
    decode_warnings: &mut Vec<String>,
) -> Result<Body, Status> {
    if content_type != protobuf::MEDIA_TYPE {
        return Ok(Body::Encoded { content_type: content_type.to_owned(), bytes });
    }
    let decoded = protobuf::decode(&bytes).map_err(|it| Status::bad_request(it.to_string()))?;
    *decode_warnings = decoded.warnings;
    Ok(Body::Json(decoded.object))
}

/// Encodes the response object in the negotiated encoding. JSON is sent as the chunks that the API produced.
async fn object_reply(
    response: Response,
    content: ResponseContent,
    encoding: Encoding,
) -> Result<Reply, Status> {
    let Response { code, object, warnings, .. } = response;
    let body = match encoding {
        Encoding::Json => ReplyBody::from_api(object),
        Encoding::PrettyJson => ReplyBody::from_chunks(pretty::json(object)),
        Encoding::Yaml => ReplyBody::from_chunks(pretty::yaml(object)),
        Encoding::Protobuf => {
            let chunks = match content {
                ResponseContent::Object => {
                    protobuf::encode_text(object.to_bytes()).map(|it| vec![it])
                }
                ResponseContent::List => protobuf_list(object).await,
            };
            ReplyBody::from_chunks(chunks.map_err(|it| Status::internal(&it.to_string()))?)
        }
    };
    let mut reply = reply::with_body(code, encoding.media_type(), body);
    reply::add_warnings(&mut reply, &warnings);
    Ok(reply)
}

/// Frees each chunk of JSON after its last item, and yields to other tasks between the chunks of the result.
async fn protobuf_list(
    json: kactor_api::ApiResponseBody,
) -> Result<Vec<Bytes>, protobuf::EncodeError> {
    let (list, mut items) = json.into_list();
    let mut writer = protobuf::ListWriter::new(&list)?;
    while let Some(text) = items.next_text() {
        let len = writer.put_item(text)?;
        items.advance(len);
        if writer.end_chunk_if_full() {
            tokio::task::yield_now().await;
        }
    }
    Ok(writer.finish())
}

/// Builds an error response in the encoding that the client accepts.
pub fn error_reply(status: &Status, headers: &HeaderMap) -> Reply {
    let mut reply = reply::status(status);
    if negotiate::error_is_protobuf(headers)
        && let Ok(bytes) = protobuf::encode(&status.to_json())
    {
        *reply.body_mut() = ReplyBody::from_chunks([bytes]);
        let media_type = HeaderValue::from_static(protobuf::MEDIA_TYPE);
        reply.headers_mut().insert(CONTENT_TYPE, media_type);
    }
    reply
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use kactor_json::json;

    use super::*;

    #[test]
    fn long_protobuf_list_yields_to_other_tasks() {
        let items = vec![json!({"data": {"x": "x".repeat(3000)}}); 60];
        let list =
            json!({"apiVersion": "v1", "kind": "ConfigMapList", "metadata": {}, "items": items});
        let mut chunks =
            std::pin::pin!(protobuf_list(kactor_api::ApiResponseBody::from_json(&list)));
        assert!(chunks.as_mut().now_or_never().is_none());
        let body = futures::executor::block_on(chunks).unwrap().concat();
        assert_eq!(protobuf::decode(&body).unwrap().object["items"].as_array().unwrap().len(), 60);
    }
}
