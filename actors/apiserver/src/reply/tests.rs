//! Tests of response bodies and headers.

use std::io::Read;

use futures::executor::block_on;
use http_body_util::BodyExt;

use super::*;

fn collect(reply: Reply) -> Vec<u8> {
    block_on(reply.into_body().collect()).unwrap().to_bytes().to_vec()
}

fn accepting(encoding: &'static str) -> HeaderMap {
    let mut headers = HeaderMap::new();
    headers.insert(http::header::ACCEPT_ENCODING, HeaderValue::from_static(encoding));
    headers
}

#[test]
fn large_body_is_compressed_in_chunks_and_round_trips() {
    let chunks: Vec<Bytes> = (0_u8..20).map(|it| Bytes::from(vec![it; 30_000])).collect();
    let reply = with_body(200, JSON, ReplyBody::from_chunks(chunks.clone()));
    let reply = compress(reply, &accepting("deflate, gzip;q=0.9"));
    assert_eq!(reply.headers()[CONTENT_ENCODING], "gzip");
    let mut plain = Vec::new();
    flate2::read::GzDecoder::new(collect(reply).as_slice()).read_to_end(&mut plain).unwrap();
    assert_eq!(plain, chunks.concat());
}

#[test]
fn small_bodies_and_clients_without_gzip_get_plain_bytes() {
    let large = vec![b'x'; GZIP_BYTES_MIN];
    let rejects_gzip = "gzip;q=0, identity";
    for (body, encoding) in
        [(b"{}".to_vec(), "gzip"), (large.clone(), "identity"), (large, rejects_gzip)]
    {
        let reply = compress(bytes(200, JSON, body.clone()), &accepting(encoding));
        assert!(!reply.headers().contains_key(CONTENT_ENCODING));
        assert_eq!(collect(reply), body);
    }
}

#[test]
fn failed_or_timed_out_stream_yields_error() {
    let first = || stream::iter([Bytes::from_static(b"a")]);
    let end = io::Error::from(io::ErrorKind::UnexpectedEof);
    let failing = first().map(Ok::<_, io::Error>).chain(stream::iter([Err(end)]));
    let endless = || ReplyBody::stream(first().chain(stream::pending()));
    for (body, is_complete) in [
        (ReplyBody::stream(first()), true),
        (ReplyBody::stream(first()).with_timeout(std::future::pending()), true),
        (ReplyBody::try_stream(failing), false),
        (endless().with_timeout(ready(())), false),
    ] {
        assert_eq!(block_on(body.collect()).is_ok(), is_complete);
    }
}

#[test]
fn already_encoded_body_is_not_compressed_again() {
    let mut reply = bytes(200, JSON, vec![b'x'; GZIP_BYTES_MIN]);
    reply.headers_mut().insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    assert_eq!(collect(compress(reply, &accepting("gzip"))), vec![b'x'; GZIP_BYTES_MIN]);
}

#[test]
fn error_has_code_reason_and_retry_after() {
    let reply = status(&Status::too_many_requests("too many requests, please try again later", 1));
    assert_eq!(reply.status(), 429);
    assert_eq!(reply.headers()[RETRY_AFTER], "1");
    let body: Value = serde_json::from_slice(&collect(reply)).unwrap();
    assert_eq!(body["reason"], "TooManyRequests");
    assert_eq!(body["kind"], "Status");
}

#[test]
fn warnings_are_escaped_against_header_injection() {
    let mut reply = json(200, &Value::Null);
    add_warnings(&mut reply, &["unknown field \"spec.x\"\r\nSet-Cookie: a".to_owned()]);
    assert_eq!(
        reply.headers()[http::header::WARNING],
        "299 - \"unknown field \\\"spec.x\\\"Set-Cookie: a\""
    );
}

#[test]
fn long_warnings_are_truncated() {
    let header_lengths = |warnings: &[String]| {
        let mut reply = json(200, &Value::Null);
        add_warnings(&mut reply, warnings);
        let values = reply.headers().get_all(http::header::WARNING).iter();
        values.map(|it| it.len() - r#"299 - """#.len()).collect::<Vec<_>>()
    };
    assert_eq!(
        header_lengths(&vec!["x".repeat(40); 100]),
        [40; 100],
        "warnings that fit are not truncated"
    );
    assert_eq!(header_lengths(&vec!["x".repeat(1000); 100]), [256; 16]);
}
