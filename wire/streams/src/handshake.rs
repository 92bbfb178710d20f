//! The HTTP upgrade to SPDY or WebSocket: protocol negotiation, and serving the upgraded connection.
//!
//! Shared by the API server and the kubelet API, which offer the same protocols (Kubernetes:
//! staging/src/k8s.io/apimachinery/pkg/util/httpstream). All validation happens here, before the 101 response; the
//! caller converts an [`HttpUpgradeError`] into its own response.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::io::{AsyncRead, AsyncWrite};
use futures::stream::BoxStream;
use http::header::{
    CONNECTION, HeaderMap, HeaderName, HeaderValue, SEC_WEBSOCKET_ACCEPT, SEC_WEBSOCKET_KEY,
    SEC_WEBSOCKET_PROTOCOL, SEC_WEBSOCKET_VERSION, UPGRADE,
};

use crate::node_streams::{
    BoxFuture, ContainerStreams, NodeStreams, PodTarget, PortConnection, PortForwardRequest,
    StdStreams, StreamError,
};
use crate::port_forward::{
    CHANNEL_PROTOCOLS, ChannelForward, ForwardSession, PortForward, SPDY_PROTOCOL, SpdyTransport,
    TUNNEL_PROTOCOL, parse_ports,
};
use crate::query::Query;
use crate::remote_command::{
    ChannelEncoding, CommandSession, LOG_PROTOCOLS, SPDY_PROTOCOLS, SpdyCommand,
    WEBSOCKET_PROTOCOLS, WebSocketCommand, choose_spdy, choose_websocket,
};
use crate::serve::{
    ServeError, Sleep, serve_command, serve_log, serve_messages, serve_port_forward,
};
use crate::websocket::{WebSocketMessageKind, accept_key};

static STREAM_PROTOCOL: HeaderName = HeaderName::from_static("x-stream-protocol-version");
const SPDY: &str = "SPDY/3.1";

/// The protocol that the client upgrades to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UpgradeProtocol {
    Spdy,
    WebSocket,
}

/// Why the upgrade was rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum HttpUpgradeError {
    /// 400.
    #[error("{0}")]
    BadRequest(String),
    /// 403, which Kubernetes returns when there is no common subprotocol.
    #[error("{0}")]
    Forbidden(String),
}

/// The session that an upgraded connection carries.
pub enum UpgradedSession {
    Command(Box<dyn CommandSession>, ContainerStreams),
    PortForward(Box<dyn ForwardSession>, PodTarget),
    Log(ChannelEncoding, BoxStream<'static, Bytes>),
    /// One message per event. A client that reads nothing for `stall_timeout` is disconnected.
    Watch {
        kind: WebSocketMessageKind,
        events: BoxStream<'static, Bytes>,
        stall_timeout: Duration,
    },
}

impl UpgradedSession {
    /// Serves the connection until it closes.
    pub async fn serve<IO>(
        self,
        io: IO,
        nodes: &Arc<dyn NodeStreams>,
        sleep: Sleep<'_>,
    ) -> Result<(), ServeError>
    where
        IO: AsyncRead + AsyncWrite + Unpin,
    {
        match self {
            UpgradedSession::Command(session, streams) => {
                serve_command(io, session, streams, sleep).await
            }
            UpgradedSession::Log(encoding, log) => serve_log(io, encoding, log, sleep).await,
            UpgradedSession::Watch { kind, events, stall_timeout } => {
                serve_messages(io, kind, events, Some(stall_timeout), sleep).await
            }
            UpgradedSession::PortForward(session, target) => {
                let connect =
                    move |port| -> BoxFuture<'static, Result<PortConnection, StreamError>> {
                        let (nodes, target) = (Arc::clone(nodes), target.clone());
                        Box::pin(async move {
                            nodes.open_port_forward(PortForwardRequest { target, port }).await
                        })
                    };
                serve_port_forward(io, session, &connect, sleep).await
            }
        }
    }
}

pub fn requested_protocol(headers: &HeaderMap) -> Result<UpgradeProtocol, HttpUpgradeError> {
    let has_token = |name: HeaderName, token: &str| {
        headers
            .get_all(name)
            .iter()
            .filter_map(|it| it.to_str().ok())
            .flat_map(|it| it.split(','))
            .any(|it| it.trim().eq_ignore_ascii_case(token))
    };
    if has_token(CONNECTION, "upgrade") {
        if has_token(UPGRADE, "websocket") {
            return Ok(UpgradeProtocol::WebSocket);
        }
        if has_token(UPGRADE, SPDY) {
            return Ok(UpgradeProtocol::Spdy);
        }
    }
    Err(HttpUpgradeError::BadRequest("Upgrade request required".to_owned()))
}

/// Sets the upgrade response headers that do not depend on the subprotocol.
pub fn accept_upgrade(
    transport: UpgradeProtocol,
    request: &HeaderMap,
    response: &mut HeaderMap,
) -> Result<(), HttpUpgradeError> {
    response.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
    match transport {
        UpgradeProtocol::Spdy => {
            response.insert(UPGRADE, HeaderValue::from_static(SPDY));
        }
        UpgradeProtocol::WebSocket => {
            let version = request.get(SEC_WEBSOCKET_VERSION).map(HeaderValue::as_bytes);
            let key = request.get(SEC_WEBSOCKET_KEY).and_then(|it| it.to_str().ok());
            let (Some(b"13"), Some(key)) = (version, key) else {
                let message = "a WebSocket needs Sec-WebSocket-Version: 13 and a Sec-WebSocket-Key";
                return Err(HttpUpgradeError::BadRequest(message.to_owned()));
            };
            let accept =
                HeaderValue::from_str(&accept_key(key)).expect("base64 is a valid header value");
            response.insert(UPGRADE, HeaderValue::from_static("websocket"));
            response.insert(SEC_WEBSOCKET_ACCEPT, accept);
        }
    }
    Ok(())
}

/// Returns the subprotocols that the client offers, in its order of preference.
fn offered_protocols(transport: UpgradeProtocol, headers: &HeaderMap) -> Vec<&str> {
    let name = match transport {
        UpgradeProtocol::Spdy => STREAM_PROTOCOL.clone(),
        UpgradeProtocol::WebSocket => SEC_WEBSOCKET_PROTOCOL,
    };
    headers
        .get_all(name)
        .iter()
        .filter_map(|it| it.to_str().ok())
        .flat_map(|it| it.split(','))
        .map(str::trim)
        .filter(|it| !it.is_empty())
        .collect()
}

fn set_protocol_header(
    transport: UpgradeProtocol,
    name: Option<&'static str>,
    response: &mut HeaderMap,
) {
    if let Some(name) = name {
        let header = match transport {
            UpgradeProtocol::Spdy => STREAM_PROTOCOL.clone(),
            UpgradeProtocol::WebSocket => SEC_WEBSOCKET_PROTOCOL,
        };
        response.insert(header, HeaderValue::from_static(name));
    }
}

fn negotiation_error(offered: &[&str], supported: &[&str]) -> HttpUpgradeError {
    HttpUpgradeError::Forbidden(format!(
        "unable to negotiate protocol: client supports {offered:?}, server accepts {supported:?}"
    ))
}

pub fn negotiate_command(
    transport: UpgradeProtocol,
    headers: &HeaderMap,
    streams: StdStreams,
    response: &mut HeaderMap,
) -> Result<Box<dyn CommandSession>, HttpUpgradeError> {
    let offered = offered_protocols(transport, headers);
    match transport {
        UpgradeProtocol::Spdy => {
            let (name, version) = choose_spdy(&offered)
                .ok_or_else(|| negotiation_error(&offered, &SPDY_PROTOCOLS.map(|it| it.0)))?;
            set_protocol_header(transport, name, response);
            Ok(Box::new(SpdyCommand::new(version, streams)))
        }
        UpgradeProtocol::WebSocket => {
            let (name, version, encoding) = choose_websocket(&offered)
                .ok_or_else(|| negotiation_error(&offered, &WEBSOCKET_PROTOCOLS.map(|it| it.0)))?;
            set_protocol_header(transport, name, response);
            Ok(Box::new(WebSocketCommand::new(version, encoding, streams)))
        }
    }
}

/// WebSocket channels take their ports from the query parameter `ports_parameter`.
pub fn negotiate_port_forward(
    transport: UpgradeProtocol,
    headers: &HeaderMap,
    (query, ports_parameter): (&Query, &str),
    response: &mut HeaderMap,
) -> Result<Box<dyn ForwardSession>, HttpUpgradeError> {
    let offered = offered_protocols(transport, headers);
    let (spdy_protocol, spdy_transport) = match transport {
        UpgradeProtocol::Spdy => (SPDY_PROTOCOL, SpdyTransport::Plain),
        UpgradeProtocol::WebSocket => (TUNNEL_PROTOCOL, SpdyTransport::WebSocket),
    };
    if offered.contains(&spdy_protocol) {
        set_protocol_header(transport, Some(spdy_protocol), response);
        return Ok(Box::new(PortForward::new(spdy_transport)));
    }
    if transport == UpgradeProtocol::Spdy {
        return Err(negotiation_error(&offered, &[spdy_protocol]));
    }
    let selected =
        offered.iter().find_map(|name| CHANNEL_PROTOCOLS.into_iter().find(|(it, _)| it == name));
    if selected.is_none() && !offered.is_empty() {
        let [(binary, _), (base64, _)] = CHANNEL_PROTOCOLS;
        return Err(negotiation_error(&offered, &[spdy_protocol, binary, base64]));
    }
    let ports = parse_ports(ports_parameter, query.all(ports_parameter))
        .map_err(HttpUpgradeError::BadRequest)?;
    set_protocol_header(transport, selected.map(|it| it.0), response);
    Ok(Box::new(ChannelForward::new(selected.map_or(ChannelEncoding::Binary, |it| it.1), &ports)))
}

/// Negotiates a watch over WebSocket. The subprotocol is irrelevant, but browsers require the response to name a
/// subprotocol that they offered.
pub fn negotiate_watch(headers: &HeaderMap, response: &mut HeaderMap) {
    let offered = offered_protocols(UpgradeProtocol::WebSocket, headers);
    if let Some(first) = offered.first().and_then(|it| HeaderValue::from_str(it).ok()) {
        response.insert(SEC_WEBSOCKET_PROTOCOL, first);
    }
}

/// Negotiates a log over WebSocket. A client that offers no subprotocol gets binary messages.
pub fn negotiate_log(
    headers: &HeaderMap,
    response: &mut HeaderMap,
) -> Result<ChannelEncoding, HttpUpgradeError> {
    let offered = offered_protocols(UpgradeProtocol::WebSocket, headers);
    if offered.is_empty() {
        return Ok(ChannelEncoding::Binary);
    }
    let selected =
        offered.iter().find_map(|name| LOG_PROTOCOLS.into_iter().find(|(it, _)| it == name));
    let (name, encoding) =
        selected.ok_or_else(|| negotiation_error(&offered, &LOG_PROTOCOLS.map(|it| it.0)))?;
    set_protocol_header(UpgradeProtocol::WebSocket, Some(name), response);
    Ok(encoding)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(pairs: &[(&'static str, &'static str)]) -> HeaderMap {
        let pair = |(name, value): &(&'static str, &'static str)| {
            (HeaderName::from_static(name), HeaderValue::from_static(value))
        };
        pairs.iter().map(pair).collect()
    }

    #[test]
    fn upgrade_response_names_negotiated_protocol() {
        let spdy = headers(&[
            ("connection", "Upgrade"),
            ("upgrade", "SPDY/3.1"),
            ("x-stream-protocol-version", "v4.channel.k8s.io"),
        ]);
        let mut response = HeaderMap::new();
        let protocol = requested_protocol(&spdy).unwrap();
        accept_upgrade(protocol, &spdy, &mut response).unwrap();
        negotiate_command(protocol, &spdy, StdStreams::default(), &mut response).unwrap();
        assert_eq!(response["upgrade"], "SPDY/3.1");
        assert_eq!(response["x-stream-protocol-version"], "v4.channel.k8s.io");

        let socket = headers(&[
            ("connection", "keep-alive, Upgrade"),
            ("upgrade", "websocket"),
            ("sec-websocket-version", "13"),
            ("sec-websocket-key", "dGhlIHNhbXBsZSBub25jZQ=="),
            ("sec-websocket-protocol", "SPDY/3.1+portforward.k8s.io"),
        ]);
        let mut response = HeaderMap::new();
        let protocol = requested_protocol(&socket).unwrap();
        accept_upgrade(protocol, &socket, &mut response).unwrap();
        negotiate_port_forward(protocol, &socket, (&Query::default(), "ports"), &mut response)
            .unwrap();
        assert_eq!(response["sec-websocket-accept"], "s3pPLMBiTxaQ9kYGzzhZRbK+xOo=");
        assert_eq!(response["sec-websocket-protocol"], TUNNEL_PROTOCOL);
    }

    #[test]
    fn log_encoding_follows_subprotocol() {
        for (name, expected) in LOG_PROTOCOLS {
            let mut response = HeaderMap::new();
            let request = headers(&[("sec-websocket-protocol", name)]);
            assert_eq!(negotiate_log(&request, &mut response).unwrap(), expected);
            assert_eq!(response["sec-websocket-protocol"], name);
        }
        let none = HeaderMap::new();
        assert_eq!(negotiate_log(&none, &mut HeaderMap::new()).unwrap(), ChannelEncoding::Binary);
        let chat = headers(&[("sec-websocket-protocol", "chat")]);
        assert!(negotiate_log(&chat, &mut HeaderMap::new()).is_err());
    }

    #[test]
    fn rejects_invalid_upgrade_before_101() {
        let is_bad_request = |it: HttpUpgradeError| matches!(it, HttpUpgradeError::BadRequest(_));
        assert!(is_bad_request(requested_protocol(&HeaderMap::new()).unwrap_err()));
        let old_version = headers(&[("sec-websocket-version", "8"), ("sec-websocket-key", "x")]);
        assert!(is_bad_request(
            accept_upgrade(UpgradeProtocol::WebSocket, &old_version, &mut HeaderMap::new())
                .unwrap_err()
        ));
    }

    #[test]
    fn channel_port_forward_needs_known_subprotocol_and_ports() {
        for (offered, query, expected) in [
            ("v5.channel.k8s.io, v4.channel.k8s.io", "ports=80", "v4.channel.k8s.io"),
            ("v4.base64.channel.k8s.io", "ports=80,81", "v4.base64.channel.k8s.io"),
            ("", "ports=80", "none"),
            ("v4.channel.k8s.io", "", "400"),
            ("chat", "ports=80", "403"),
        ] {
            let request = headers(&[("sec-websocket-protocol", offered)]);
            let (query, mut response) = (Query::parse(query), HeaderMap::new());
            let negotiated = negotiate_port_forward(
                UpgradeProtocol::WebSocket,
                &request,
                (&query, "ports"),
                &mut response,
            );
            let outcome = match negotiated {
                Ok(_) => {
                    response.get(SEC_WEBSOCKET_PROTOCOL).map_or("none", |it| it.to_str().unwrap())
                }
                Err(HttpUpgradeError::BadRequest(_)) => "400",
                Err(HttpUpgradeError::Forbidden(_)) => "403",
            };
            assert_eq!(outcome, expected, "{offered}");
        }
    }
}
