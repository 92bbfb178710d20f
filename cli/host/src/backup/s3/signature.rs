//! Signs S3 requests with AWS Signature Version 4, in the `Authorization` header.

use http::Method;
use kactor_protocol::Timestamp;
use reqwest::Url;
use ring::{digest, hmac};

use super::credentials::S3Credentials;
use crate::backup::names::compact_time;

const ALGORITHM: &str = "AWS4-HMAC-SHA256";

pub(super) struct UnsignedRequest<'a> {
    pub method: &'a Method,
    /// The path and the query must come from [`encode_path`] and [`encode_query`], which produce the canonical form.
    pub url: &'a Url,
    /// The SHA-256 of the body, in hex.
    pub payload_hash: &'a str,
}

impl UnsignedRequest<'_> {
    /// Returns the headers to send, with `authorization` last.
    pub fn sign(
        &self,
        credentials: &S3Credentials,
        region: &str,
        now: Timestamp,
    ) -> Vec<(&'static str, String)> {
        let time = compact_time(now);
        // Sorted by name, as the canonical request requires.
        let mut headers = vec![
            ("host", self.url.authority().to_owned()),
            ("x-amz-content-sha256", self.payload_hash.to_owned()),
            ("x-amz-date", time.clone()),
        ];
        headers.extend(credentials.session_token.clone().map(|it| ("x-amz-security-token", it)));
        let names = headers.iter().map(|it| it.0).collect::<Vec<_>>().join(";");
        let lines: String =
            headers.iter().map(|(name, value)| format!("{name}:{value}\n")).collect();
        let (path, query) = (self.url.path(), self.url.query().unwrap_or_default());
        let canonical =
            [self.method.as_str(), path, query, &lines, &names, self.payload_hash].join("\n");

        let scope_parts = [&time[..8], region, "s3", "aws4_request"];
        let scope = scope_parts.join("/");
        let string_to_sign =
            format!("{ALGORITHM}\n{time}\n{scope}\n{}", sha256_hex(canonical.as_bytes()));
        let secret = format!("AWS4{}", credentials.secret_key).into_bytes();
        let signing_key = scope_parts.iter().fold(secret, |key, part| hmac_sha256(&key, part));
        let signature = hex(&hmac_sha256(&signing_key, &string_to_sign));
        let access_key = &credentials.access_key;
        let authorization = format!(
            "{ALGORITHM} Credential={access_key}/{scope},SignedHeaders={names},Signature={signature}"
        );
        headers.push(("authorization", authorization));
        headers
    }
}

fn hmac_sha256(key: &[u8], message: &str) -> Vec<u8> {
    hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), message.as_bytes()).as_ref().to_vec()
}

pub(super) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|it| format!("{it:02x}")).collect()
}

pub(super) fn sha256_hex(bytes: &[u8]) -> String {
    hex(digest::digest(&digest::SHA256, bytes).as_ref())
}

/// Percent-encodes all but the unreserved characters of RFC 3986.
fn encode(text: &str) -> String {
    let encode_byte = |it: u8| match it.is_ascii_alphanumeric() || b"-._~".contains(&it) {
        true => char::from(it).to_string(),
        false => format!("%{it:02X}"),
    };
    text.bytes().map(encode_byte).collect()
}

pub(super) fn encode_path(key: &str) -> String {
    key.split('/').map(encode).collect::<Vec<_>>().join("/")
}

pub(super) fn encode_query(pairs: &[(&str, &str)]) -> String {
    let mut pairs = pairs.to_vec();
    pairs.sort_unstable();
    let pairs = pairs.iter().map(|(name, value)| format!("{name}={}", encode(value)));
    pairs.collect::<Vec<_>>().join("&")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The "Get Bucket (List Objects)" example in Amazon's description of the algorithm.
    #[test]
    fn matches_published_example() {
        let credentials = S3Credentials {
            access_key: "AKIAIOSFODNN7EXAMPLE".to_owned(),
            secret_key: "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY".to_owned(),
            session_token: None,
        };
        let query = encode_query(&[("prefix", "J"), ("max-keys", "2")]);
        let url = Url::parse(&format!("https://examplebucket.s3.amazonaws.com/?{query}")).unwrap();
        let request =
            UnsignedRequest { method: &Method::GET, url: &url, payload_hash: &sha256_hex(b"") };
        let now = "2013-05-24T00:00:00Z".parse().unwrap();
        let (_, authorization) = request.sign(&credentials, "us-east-1", now).pop().unwrap();
        let expected = "Signature=34b48302e7b5fa45bde8084f4b7868a86f0a534bc59db6670ed5711ef69dc6f7";
        assert!(authorization.ends_with(expected), "{authorization}");
    }
}
