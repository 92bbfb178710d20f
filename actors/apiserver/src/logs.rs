//! `pods/log`: a container's log as a streaming GET, or as WebSocket messages.
//!
//! The options are validated as kubernetes pkg/apis/core/validation validates `PodLogOptions`. A pod without a node has
//! no log yet and returns 204, as upstream. An error after the first byte ends the stream and becomes the log's last
//! line, because the status has already been sent.

use std::time::Duration;

use bytes::Bytes;
use futures::{Stream, StreamExt};
use http::{HeaderMap, Response, StatusCode};
use kactor_api::{Resource, Status};
use kactor_protocol::time::Timestamp;
use kactor_streams::handshake::{
    HttpUpgradeError, UpgradeProtocol, UpgradedSession, accept_upgrade, negotiate_log,
    requested_protocol,
};
use kactor_streams::remote_command::ChannelEncoding;
use kactor_streams::{ContainerTarget, LogRequest, LogStreamFilter, StreamError};

use crate::api_server::ApiServer;
use crate::http_request::{HttpRequest, method_not_allowed};
use crate::options::invalid_options;
use crate::query::Query;
use crate::reply::{self, Reply, ReplyBody};
use crate::stream_target::{find_pod, stream_error_status};
use crate::upgrade::{handshake_error_status, spawn_session};

/// Validated log options. The container is resolved later.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
struct LogOptions {
    container: Option<String>,
    follow: bool,
    previous: bool,
    timestamps: bool,
    tail_lines: Option<u64>,
    limit_bytes: Option<u64>,
    since_ms: Option<u64>,
    stream: LogStreamFilter,
}

pub(crate) async fn serve(
    api_server: &ApiServer,
    http_request: HttpRequest,
    resource: Resource,
) -> Result<Reply, Status> {
    if !matches!(http_request.method.as_str(), "GET" | "HEAD") {
        return Err(method_not_allowed());
    }
    let pod = find_pod(api_server, &http_request, "get", &resource).await?;
    let options = parse(&http_request.query, pod.name(), api_server.env.wall())?;
    let container = pod.container(options.container.as_deref())?;
    if pod.node().is_none() {
        return Ok(reply::with_body(204, reply::TEXT, ReplyBody::empty()));
    }
    let target = ContainerTarget { pod: pod.target()?, container };
    let request = LogRequest {
        target,
        follow: options.follow,
        previous: options.previous,
        timestamps: options.timestamps,
        tail_lines: options.tail_lines,
        limit_bytes: options.limit_bytes,
        since_ms: options.since_ms,
        lines: options.stream,
    };
    let websocket = websocket_handshake(&http_request.headers).map_err(handshake_error_status)?;
    let log = api_server.node_streams.open_logs(request).await.map_err(stream_error_status)?;
    match websocket {
        Some((response, encoding)) => {
            spawn_session(
                api_server,
                http_request,
                UpgradedSession::Log(encoding, log_bytes(log).boxed()),
            );
            Ok(response)
        }
        None => Ok(reply::with_body(200, "text/plain", ReplyBody::stream(log_bytes(log)))),
    }
}

/// For a WebSocket client, returns the 101 response and the negotiated encoding.
fn websocket_handshake(
    headers: &HeaderMap,
) -> Result<Option<(Reply, ChannelEncoding)>, HttpUpgradeError> {
    let Ok(UpgradeProtocol::WebSocket) = requested_protocol(headers) else { return Ok(None) };
    let mut response = Response::new(ReplyBody::empty());
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    accept_upgrade(UpgradeProtocol::WebSocket, headers, response.headers_mut())?;
    let encoding = negotiate_log(headers, response.headers_mut())?;
    Ok(Some((response, encoding)))
}

/// Converts the log to a byte stream that ends with the text of the first error.
fn log_bytes(
    log: impl Stream<Item = Result<Bytes, StreamError>> + Send,
) -> impl Stream<Item = Bytes> + Send {
    log.scan(false, |failed, chunk| {
        let item = match chunk {
            _ if *failed => None,
            Ok(bytes) => Some(bytes),
            Err(error) => {
                *failed = true;
                Some(Bytes::from(format!("{error}\n")))
            }
        };
        futures::future::ready(item)
    })
}

fn parse(query: &Query, pod: &str, now: Timestamp) -> Result<LogOptions, Status> {
    let number = |name| query.number(name).map_err(Status::bad_request);
    let mut problems: Vec<(&str, &str, String)> = Vec::new();
    let mut at_least = |field, value: Option<i64>, min: i64| match value {
        Some(value) if value < min => {
            let limit = match min {
                0 => "must be greater than or equal to 0",
                _ => "must be greater than 0",
            };
            problems.push((field, "FieldValueInvalid", format!("Invalid value: {value}: {limit}")));
            None
        }
        value => value.and_then(|it| u64::try_from(it).ok()),
    };
    let tail_lines = at_least("tailLines", number("tailLines")?, 0);
    let limit_bytes = at_least("limitBytes", number("limitBytes")?, 1);
    let since_seconds = at_least("sinceSeconds", number("sinceSeconds")?, 1);
    let since_time = query.get_non_empty("sinceTime").map(|it| it.parse::<Timestamp>()).transpose();
    let since_time = since_time.map_err(|it| Status::bad_request(it.to_string()))?;
    if since_time.is_some() && query.get_non_empty("sinceSeconds").is_some() {
        let message = "Forbidden: at most one of `sinceTime` or `sinceSeconds` may be specified";
        problems.push(("", "FieldValueForbidden", message.to_owned()));
    }
    let stream = match query.get("stream") {
        None | Some("" | "All") => LogStreamFilter::All,
        Some("Stdout") => LogStreamFilter::Stdout,
        Some("Stderr") => LogStreamFilter::Stderr,
        Some(other) => {
            let message = format!(
                "Unsupported value: {other:?}: supported values: \"All\", \"Stderr\", \"Stdout\""
            );
            problems.push(("stream", "FieldValueNotSupported", message));
            LogStreamFilter::All
        }
    };
    if stream != LogStreamFilter::All && tail_lines.is_some() {
        let message = "Forbidden: `tailLines` and specific `stream` are mutually exclusive for now";
        problems.push(("", "FieldValueForbidden", message.to_owned()));
    }
    if !problems.is_empty() {
        let problems: Vec<(&str, &str, &str)> =
            problems.iter().map(|(field, reason, body)| (*field, *reason, body.as_str())).collect();
        return Err(invalid_options("PodLogOptions", pod, "", &problems));
    }
    let since = since_seconds.map(|it| now.minus(Duration::from_secs(it)));
    Ok(LogOptions {
        container: query.get_non_empty("container"),
        follow: query.flag("follow"),
        previous: query.flag("previous"),
        timestamps: query.flag("timestamps"),
        tail_lines,
        limit_bytes,
        since_ms: since.or(since_time).map(|it| it.0),
        stream,
    })
}

#[cfg(test)]
mod tests {
    use futures::executor::block_on_stream;

    use super::*;

    fn read(query: &str) -> Result<LogOptions, String> {
        parse(&Query::parse(query), "web", Timestamp(100_000)).map_err(|it| it.message)
    }

    #[test]
    fn parses_options_and_reports_invalid_ones() {
        let all_options = read(
            "container=app&follow=true&tailLines=5&limitBytes=10&sinceSeconds=40&timestamps=true&previous=1",
        );
        assert_eq!(
            all_options.unwrap(),
            LogOptions {
                container: Some("app".to_owned()),
                follow: true,
                previous: true,
                timestamps: true,
                tail_lines: Some(5),
                limit_bytes: Some(10),
                since_ms: Some(60_000),
                stream: LogStreamFilter::All,
            }
        );
        assert_eq!(read("sinceTime=1970-01-01T00:00:07Z").unwrap().since_ms, Some(7_000));
        for (query, message) in [
            (
                "tailLines=-1",
                r#"PodLogOptions "web" is invalid: tailLines: Invalid value: -1: must be greater than or equal to 0"#,
            ),
            (
                "limitBytes=0",
                r#"PodLogOptions "web" is invalid: limitBytes: Invalid value: 0: must be greater than 0"#,
            ),
            ("tailLines=x", r#"strconv.ParseInt: parsing "x": invalid syntax"#),
        ] {
            assert_eq!(read(query).unwrap_err(), message);
        }
        assert!(read("sinceTime=1970-01-01T00:00:07Z&sinceSeconds=3").is_err());
    }

    #[test]
    fn stream_ends_with_error_message() {
        let (mut sender, receiver) = futures::channel::mpsc::channel(4);
        sender.try_send(Ok(Bytes::from("a\n"))).unwrap();
        sender.try_send(Err(StreamError::Failed("the node is unreachable".to_owned()))).unwrap();
        sender.try_send(Ok(Bytes::from("never\n"))).unwrap();
        let output: Vec<Bytes> = block_on_stream(Box::pin(log_bytes(receiver))).collect();
        assert_eq!(output, ["a\n", "the node is unreachable\n"]);
    }
}
