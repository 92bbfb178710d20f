//! Forwards a request that passed the route's access checks to a backend: applies the route's filters, sends copies to
//! mirrors, and relays the response or tunnels an upgraded connection.

use std::sync::Arc;
use std::time::Duration;

use futures::future::select;
use http::header::{CONNECTION, CONTENT_TYPE, SET_COOKIE, UPGRADE};
use http::{HeaderValue, Response, StatusCode, Version};
use http_body_util::BodyExt;
use hyper::body::{Body, Incoming};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;

use super::active_config::{ActiveRoute, GlobalConfig};
use super::attempts::{Attempts, BackendResponse, OutboundHead};
use super::balancer::{BackendState, Destination};
use super::record::RequestRecord;
use super::request::ProxyRequest;
use super::response::{ProxyResponse, ResponseBody};
use super::rotation::RotationState;
use super::shared_limits::SharedLimits;
use super::{consistent_hash, headers};
use crate::client::ClientConnection;
use crate::fairness::{Slot, tenant_of};
use crate::proxy_error::{FailureCause, ProxyError};
use crate::request_body::{RequestBody, Upload, UploadLimits};
use crate::route_table::{BackendProtocol, Entrypoint, spread};
use crate::upstreams::{UpstreamBody, Upstreams};

const BODY_BYTES_MAX: u64 = 1 << 30;
/// The body of an idempotent request is buffered up to this size, so that the request can be repeated.
const BUFFERED_BYTES_MAX: u64 = 64 * 1024;
const MIRROR_TIMEOUT: Duration = Duration::from_secs(30);
const MIRROR_UPLOAD_TIMEOUT: Duration = Duration::from_secs(3600);

pub(super) struct Forwarder<'a> {
    pub config: &'a GlobalConfig,
    pub active: &'a ActiveRoute,
    pub upstreams: &'a Arc<Upstreams>,
    pub limits: &'a SharedLimits,
    /// Set if the request has a body.
    pub upload: Option<&'a Arc<Upload>>,
}

impl Forwarder<'_> {
    /// Takes the headers out of `request`.
    pub async fn forward(
        &self,
        request: &mut ProxyRequest,
        incoming: Incoming,
        record: &mut RequestRecord,
    ) -> Result<ProxyResponse, ProxyError> {
        let route = &self.active.route;
        let mut destination = self
            .active
            .balancer
            .choose(route, &request.headers)
            .ok_or_else(|| ProxyError::failed(FailureCause::NoBackend, ""))?;
        if !route.policies.hash_key.is_empty() {
            let (key, endpoints) = (&route.policies.hash_key, &destination.backend.endpoints);
            destination.pinned = consistent_hash::choose_endpoint(key, request, endpoints);
        }
        let (mut body, _buffer_slot) = match self.upload {
            Some(upload) => {
                Box::pin(self.prepare_body(request, destination, incoming, upload)).await?
            }
            None => (RequestBody::empty(), None),
        };
        let (upgrade, upgraded_client) = request.upgrade.take().unzip();
        let mut head = Box::new(OutboundHead {
            method: request.method.clone(),
            target: request.target(),
            raw_target: request.raw_target.take(),
            host: request.host_header.clone(),
            headers: std::mem::take(&mut request.headers),
            upgrade,
        });
        if let Some(snippets) = &request.snippets {
            snippets.set_target(&mut head);
        }
        head.apply_filters(route)?;
        if let Some(snippets) = &mut request.snippets {
            snippets.edit_request(&mut head)?;
        }
        self.send_to_mirrors(&head, &mut body);
        let (upstreams, upload, started_at) = (self.upstreams, self.upload, record.started_at);
        let attempts = Attempts {
            upstreams,
            source: &route.source,
            destination,
            timeouts: route.timeouts,
            started_at,
            upload,
        };
        let BackendResponse { mut response, endpoint, timer } = attempts.send(head, body).await?;
        record.endpoint = Some(destination.backend.endpoints[endpoint]);
        if response.status() == StatusCode::SWITCHING_PROTOCOLS {
            let upgraded_client = upgraded_client.ok_or_else(|| {
                ProxyError::failed(
                    FailureCause::InvalidResponse,
                    "status 101 without an upgrade request",
                )
            })?;
            Box::pin(self.tunnel(request.client.clone(), upgraded_client, &mut response)).await?;
        } else {
            headers::clean_response(response.headers_mut());
        }
        *response.version_mut() = Version::HTTP_11;
        let headers = response.headers_mut();
        if let Some(snippets) = &mut request.snippets {
            snippets.edit_backend_headers(headers)?;
        }
        if let Some(affinity) = &route.policies.affinity
            && let Some(cookie) = destination.affinity_cookie(
                affinity,
                endpoint,
                request.origin.entrypoint == Entrypoint::Https,
            )
        {
            headers.append(SET_COOKIE, cookie);
        }
        route.response_headers.apply(headers);
        destination.backend.response_headers.apply(headers);
        Ok(response.map(|it| ResponseBody::from_backend(it, timer)))
    }

    async fn prepare_body(
        &self,
        request: &ProxyRequest,
        destination: Destination<'_>,
        incoming: Incoming,
        upload: &Arc<Upload>,
    ) -> Result<(RequestBody, Option<Slot>), ProxyError> {
        // A gRPC stream may be idle or last for days, so it has no idle timeout and no default size limit. gRPC
        // requires an HTTP/2 backend.
        let is_grpc = destination.backend.protocol == BackendProtocol::Http2
            && request
                .headers
                .get(CONTENT_TYPE)
                .is_some_and(|it| it.as_bytes().starts_with(b"application/grpc"));
        let default =
            if is_grpc { 0 } else { self.config.settings.body_bytes_max.unwrap_or(BODY_BYTES_MAX) };
        let bytes_max =
            Some(self.active.route.policies.body_bytes_max.unwrap_or(default)).filter(|it| *it > 0);
        let limits = UploadLimits {
            bytes_max: bytes_max.unwrap_or(u64::MAX),
            pause_max: (!is_grpc).then_some(request.client.timeout),
            is_http2: request.is_http2,
        };
        let length = incoming.size_hint().exact();
        if length.is_some_and(|it| it > limits.bytes_max) {
            let detail = format!("the limit is {} bytes", limits.bytes_max);
            return Err(ProxyError::failed(FailureCause::BodyTooLarge, detail));
        }
        let body =
            RequestBody::streaming(incoming, limits, upload.clone(), request.client.clock.clone());
        if request.method.is_idempotent()
            && length.is_some_and(|it| it <= BUFFERED_BYTES_MAX)
            && let Some(slot) =
                self.limits.buffered_bodies.try_take(tenant_of(&self.active.route.source))
        {
            let bytes = body.collect().await.map_err(|it| it.status())?.to_bytes();
            return Ok((RequestBody::Buffered(bytes), Some(slot)));
        }
        Ok((body, None))
    }

    fn send_to_mirrors(&self, head: &OutboundHead, body: &mut RequestBody) {
        for (mirror, (counter, state)) in self.active.route.mirrors.iter().zip(&self.active.mirrors)
        {
            let is_selected =
                spread(counter.next(), mirror.denominator.into()) < mirror.numerator.into();
            if !is_selected || head.upgrade.is_some() {
                continue;
            }
            let tenant = tenant_of(&self.active.route.source);
            let Some(permit) = self.limits.mirrors.try_take(tenant) else { return };
            let Some(body) = body.mirror(&self.upstreams.env, self.upstreams.executor, tenant)
            else {
                return;
            };
            let (upstreams, backend, head) =
                (self.upstreams.clone(), mirror.backend.clone(), Box::new(head.clone()));
            // The task outlives this configuration, so it gets its own state, which starts at the mirror's round-robin
            // position.
            let rotation = RotationState::starting_at(state.rotation.counter.next());
            let state =
                BackendState { rotation, tls: state.tls.clone(), cookie_values: Vec::new() };
            let (upload, source) = (self.upload.cloned(), self.active.route.source.clone());
            self.upstreams.env.spawn(self.upstreams.executor, async move {
                let mut attempts = Attempts::with_timeout(
                    &upstreams,
                    &source,
                    Destination::new(&backend, &state),
                    MIRROR_TIMEOUT,
                );
                if upload.is_some() {
                    // The time that the client takes to send the body does not count against the mirror.
                    attempts.timeouts.request = Some(MIRROR_UPLOAD_TIMEOUT);
                    attempts.timeouts.idle = Some(MIRROR_TIMEOUT);
                    attempts.upload = upload.as_ref();
                }
                if let Ok(reply) = attempts.send(head, body).await {
                    select(
                        Box::pin(reply.response.into_body().discard()),
                        upstreams.env.sleep(MIRROR_TIMEOUT),
                    )
                    .await;
                }
                drop(permit);
            });
        }
    }

    /// Starts copying bytes in both directions until one side closes.
    async fn tunnel(
        &self,
        client: Arc<ClientConnection>,
        upgraded_client: OnUpgrade,
        response: &mut Response<UpstreamBody>,
    ) -> Result<(), ProxyError> {
        let upgrade = hyper::upgrade::on(&mut *response);
        let backend = response
            .body_mut()
            .upgrade(upgrade)
            .await
            .map_err(|it| ProxyError::failed(FailureCause::InvalidResponse, it))?;
        let headers = response.headers_mut();
        let protocol = headers.get(UPGRADE).cloned();
        headers::clean_response(headers);
        headers.insert(CONNECTION, HeaderValue::from_static("upgrade"));
        headers.extend(protocol.map(|it| (UPGRADE, it)));
        client.scanner().stop();
        self.upstreams.env.spawn(self.upstreams.executor, async move {
            let Ok(upgraded) = upgraded_client.await else { return };
            // An error cannot be reported to either side.
            let _ = tokio::io::copy_bidirectional(
                &mut TokioIo::new(upgraded),
                &mut TokioIo::new(backend),
            )
            .await;
            drop(client); // The tunnel counts against the connection limit until here.
        });
        Ok(())
    }
}
