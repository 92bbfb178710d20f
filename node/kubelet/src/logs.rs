//! `/containerLogs/NAMESPACE/POD/CONTAINER`: a container's log, with the options of `PodLogOptions`.
//!
//! An error after the first byte ends the stream. Its message becomes the last line, because the status code has
//! already been sent.

use bytes::Bytes;
use futures::{Stream, StreamExt, future};
use kactor_protocol::Timestamp;
use kactor_streams::query::Query;
use kactor_streams::{LogRequest, LogStreamFilter, NodeStreams, StreamError};

use crate::error::KubeletApiError;
use crate::reply::{self, KubeletResponse};
use crate::route::StreamTarget;

pub async fn serve(
    streams: &dyn NodeStreams,
    target: StreamTarget,
    query: &Query,
    now: Timestamp,
) -> Result<KubeletResponse, KubeletApiError> {
    let request = parse_log_request(target, query, now)?;
    let lines = streams.open_logs(request).await?;
    Ok(reply::log(until_error(lines)))
}

fn until_error(
    lines: impl Stream<Item = Result<Bytes, StreamError>> + Send,
) -> impl Stream<Item = Bytes> + Send {
    let mut has_failed = false;
    lines
        .take_while(move |it| {
            let continues = !has_failed;
            has_failed = it.is_err();
            future::ready(continues)
        })
        .map(|it| it.unwrap_or_else(|error| format!("{error}\n").into()))
}

fn parse_log_request(
    target: StreamTarget,
    query: &Query,
    now: Timestamp,
) -> Result<LogRequest, KubeletApiError> {
    let number = |name: &str, min: i64| -> Result<Option<u64>, KubeletApiError> {
        match query.number(name).map_err(KubeletApiError::BadRequest)? {
            None => Ok(None),
            Some(it) if it >= min => Ok(u64::try_from(it).ok()),
            Some(it) => Err(KubeletApiError::Invalid(format!("{name}: {it} is less than {min}"))),
        }
    };
    let tail_lines = match query.get("tailLines") {
        Some("all") => None, // Older kubelet clients send this value.
        _ => number("tailLines", 0)?,
    };
    let since_seconds = number("sinceSeconds", 1)?;
    let since_time = query.get_non_empty("sinceTime").map(|it| it.parse::<Timestamp>()).transpose();
    let since_time = since_time.map_err(|it| KubeletApiError::BadRequest(it.to_string()))?;
    if since_time.is_some() && since_seconds.is_some() {
        let message = "at most one of sinceTime and sinceSeconds may be given";
        return Err(KubeletApiError::Invalid(message.to_owned()));
    }
    if query.get("stream").is_some_and(|it| !it.is_empty() && it != "All") {
        let message =
            "stream: only All is supported; stdout and stderr cannot be selected separately";
        return Err(KubeletApiError::BadRequest(message.to_owned()));
    }
    let since = since_seconds.map(|it| now.minus(std::time::Duration::from_secs(it)));
    Ok(LogRequest {
        target: target.container_target(),
        follow: query.flag("follow"),
        previous: query.flag("previous"),
        timestamps: query.flag("timestamps"),
        tail_lines,
        limit_bytes: number("limitBytes", 1)?,
        since_ms: since.or(since_time).map(|it| it.0),
        lines: LogStreamFilter::All,
    })
}

#[cfg(test)]
mod tests {
    use futures::stream;

    use super::*;

    fn parse(query: &str) -> Result<LogRequest, KubeletApiError> {
        parse_log_request(StreamTarget::default(), &Query::parse(query), Timestamp(100_000))
    }

    #[test]
    fn parses_pod_log_options() {
        let it =
            parse("follow=true&tailLines=5&sinceSeconds=40&limitBytes=10&timestamps=1").unwrap();
        assert!(it.follow && it.timestamps && !it.previous);
        assert_eq!((it.tail_lines, it.limit_bytes, it.since_ms), (Some(5), Some(10), Some(60_000)));
        assert_eq!(parse("tailLines=all").unwrap().tail_lines, None);
        assert!(matches!(parse("tailLines=x"), Err(KubeletApiError::BadRequest(_))));
        assert!(matches!(parse("limitBytes=0"), Err(KubeletApiError::Invalid(_))));
        assert!(matches!(
            parse("sinceTime=1970-01-01T00:00:07Z&sinceSeconds=3"),
            Err(KubeletApiError::Invalid(_))
        ));
        assert!(matches!(parse("stream=Stderr"), Err(KubeletApiError::BadRequest(_))));
    }

    #[test]
    fn error_ends_log_with_message() {
        let error = Err(StreamError::Failed("disk read error".to_owned()));
        let lines = stream::iter([Ok(Bytes::from("a\n")), error, Ok(Bytes::from("not sent\n"))]);
        let output: Vec<Bytes> = futures::executor::block_on(until_error(lines).collect());
        assert_eq!(output, ["a\n", "disk read error\n"]);
    }
}
