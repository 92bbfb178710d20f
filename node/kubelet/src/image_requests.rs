//! `POST /image-requests`: a request of `kactor image`, which a control host relays.
//!
//! An import replaces the code that later pods run, so `nodes/proxy` is not permission enough. The control host has
//! authorized the user for `/kactor/v1/images`.

use bytes::Bytes;
use futures::future::BoxFuture;
use http::header::HOST;
use http::{Method, Request};
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use kactor_json::Value;
use kactor_streams::node_streams::OWN_REQUEST_HOST;

use crate::auth::KubeletPeer;
use crate::error::KubeletApiError;
use crate::reply::{self, KubeletResponse};

/// More than the API server accepts.
const BODY_BYTES_MAX: usize = 8 << 20;

/// Takes the body of a request, and returns the affected images or a message for the user.
pub type ImageRequestFn =
    Box<dyn Fn(Bytes) -> BoxFuture<'static, Result<Value, String>> + Send + Sync>;

pub async fn serve(
    handler: Option<&ImageRequestFn>,
    client: &KubeletPeer,
    request: Request<Incoming>,
) -> Result<KubeletResponse, KubeletApiError> {
    let is_relayed = matches!(client, KubeletPeer::ControlPlane)
        && request.headers().get(HOST).is_some_and(|it| it == OWN_REQUEST_HOST);
    if !is_relayed {
        return Err(KubeletApiError::Forbidden("use `kactor image import`".to_owned()));
    }
    if request.method() != Method::POST {
        return Err(KubeletApiError::MethodNotAllowed);
    }
    let handler =
        handler.ok_or_else(|| KubeletApiError::BadRequest("this node is simulated".to_owned()))?;
    let body = Limited::new(request.into_body(), BODY_BYTES_MAX).collect().await;
    let body = body.map_err(|it| KubeletApiError::BadRequest(format!("invalid body: {it}")))?;
    Ok(reply::json(&handler(body.to_bytes()).await.map_err(KubeletApiError::BadRequest)?))
}
