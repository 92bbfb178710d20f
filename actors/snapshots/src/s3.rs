//! Uploads, downloads, lists and deletes the objects in one folder of an S3 bucket. `rusty-s3` signs the requests.
//!
//! It contacts only the configured endpoint, through the proxy in `HTTPS_PROXY` if there is one. It follows a
//! redirect only within that endpoint (`retry.rs`), and never asks an instance metadata service for credentials.

use std::fs::File;
use std::io::Seek;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use base64::prelude::{BASE64_STANDARD, Engine};
use kactor_apiserver::{system_roots_pem, tls_client_config};
use kactor_cluster::host::KeyHash;
use kactor_runtime::env::Env;
use kactor_runtime::retry::{is_temporary_status, retry_after};
use kactor_text::format::error_chain;
use kactor_text::text_file;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use reqwest::{RequestBuilder, Response, StatusCode, Url};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rusty_s3::Method;

use self::credentials::{CredentialSource, S3Credentials};
use self::retry::{Attempts, ErrorResponse, OUTAGE_PATIENCE};
pub use self::retry::{FirstContact, error_kind};
use crate::digest::{Hasher, read_chunk};
use crate::listing::FileEntry;

pub mod credentials;
mod objects;
mod responses;
mod retry;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// A request must start within this time, by the server's clock.
const SIGNATURE_VALIDITY: Duration = Duration::from_secs(15 * 60);
/// Maximum size of an XML response. A page of 1000 objects needs less than 2 MiB.
const XML_BYTES_MAX: usize = 8 << 20;
/// Maximum number of pages in a listing, each with up to 1000 objects.
const PAGES_MAX: usize = 100;
const NOT_STORED: &str = "the server accepted the upload but returns other data for it; check that --s3-endpoint is \
     the address of an S3 API";

/// Where the bucket's name goes in a URL.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum BucketLookup {
    /// `dns` for Amazon S3, otherwise `path`.
    Auto,
    /// BUCKET.ENDPOINT
    Dns,
    /// ENDPOINT/BUCKET
    Path,
}

#[derive(Clone)]
pub struct S3Config {
    /// From [`bucket_url`].
    pub bucket_url: Url,
    pub bucket: String,
    /// Empty, or a key prefix that ends with a slash.
    pub folder: String,
    pub region: String,
    pub credentials: CredentialSource,
    /// Replaces the host's trust store.
    pub ca_file: Option<PathBuf>,
    pub skip_verification: bool,
    /// The limit for each request, including its body.
    pub timeout: Duration,
}

/// Returns the URL of a bucket, with a trailing slash. `endpoint` is `HOST[:PORT]`, optionally with a scheme.
pub fn bucket_url(
    endpoint: &str,
    use_http: bool,
    bucket: &str,
    lookup: BucketLookup,
) -> anyhow::Result<Url> {
    let is_bucket_char = |it: char| it.is_ascii_alphanumeric() || ".-_".contains(it);
    ensure!(
        bucket.starts_with(|it: char| it.is_ascii_alphanumeric())
            && bucket.chars().all(is_bucket_char),
        "invalid --s3-bucket {bucket:?}: expected only the bucket's name; give a prefix with --s3-folder"
    );
    let default_scheme = if use_http { "http" } else { "https" };
    let (scheme, authority) = endpoint.split_once("://").unwrap_or((default_scheme, endpoint));
    let authority = authority.trim_end_matches('/');
    // The value is not quoted, because it may contain a password.
    let invalid = "invalid --s3-endpoint: expected HOST or HOST:PORT, such as s3.example.com:9000";
    let is_plain = !authority.is_empty() && !authority.contains(['/', '\\', '@', '?', '#']);
    ensure!(is_plain && ["http", "https"].contains(&scheme), invalid);
    // Amazon's wildcard certificate does not cover bucket names with dots.
    let is_amazon = authority.ends_with(".amazonaws.com") && !bucket.contains('.');
    let url = match (lookup, is_amazon) {
        (BucketLookup::Dns, _) | (BucketLookup::Auto, true) => {
            format!("{scheme}://{bucket}.{authority}/")
        }
        _ => format!("{scheme}://{authority}/{bucket}/"),
    };
    Url::parse(&url).context(invalid)
}

impl S3Config {
    /// Returns `s3://BUCKET/FOLDER/NAME`.
    pub fn location(&self, name: &str) -> String {
        format!("s3://{}/{}{name}", self.bucket, self.folder)
    }
}

pub struct S3Client {
    env: Env,
    config: S3Config,
    credentials: S3Credentials,
    http: reqwest::Client,
    has_contact: Arc<AtomicBool>,
    is_failing: Arc<AtomicBool>,
    /// How long a request is retried.
    patience: Duration,
}

impl S3Client {
    /// Reads the credentials and the CA. Sends no request.
    pub fn new(env: &Env, config: &S3Config) -> anyhow::Result<Self> {
        let builder = reqwest::Client::builder()
            .user_agent(concat!("kactor/", env!("CARGO_PKG_VERSION")))
            .connect_timeout(CONNECT_TIMEOUT)
            .timeout(config.timeout)
            .redirect(reqwest::redirect::Policy::none())
            .tls_backend_preconfigured(tls_config(config)?);
        Ok(Self {
            env: env.clone(),
            config: config.clone(),
            credentials: config.credentials.load()?,
            has_contact: Arc::default(),
            is_failing: Arc::default(),
            patience: config.timeout,
            http: builder.build().context("failed to set up the S3 client")?,
        })
    }

    /// For work of many requests, which must outlast an outage of 15 minutes.
    pub fn outlasting_outages(self, first_contact: FirstContact) -> Self {
        self.has_contact.store(first_contact == FirstContact::Wait, Ordering::Relaxed);
        Self { patience: self.patience.max(OUTAGE_PATIENCE), ..self }
    }

    /// Whether the last request got no response, or a temporary error.
    pub fn is_failing(&self) -> bool {
        self.is_failing.load(Ordering::Relaxed)
    }

    /// Returns a client that continues this one's work, with the credentials and the CA read again.
    pub fn reload(&self) -> anyhow::Result<Self> {
        Ok(Self {
            has_contact: self.has_contact.clone(),
            is_failing: self.is_failing.clone(),
            patience: self.patience,
            ..Self::new(&self.env, &self.config)?
        })
    }

    /// Uploads a file with this SHA-256, and reads it back. If the credentials allow only the upload, returns why the
    /// object could not be read.
    pub async fn upload(
        &self,
        name: &str,
        path: &Path,
        sha256: KeyHash,
    ) -> anyhow::Result<Option<String>> {
        let context = || format!("failed to upload {}", self.config.location(name));
        let has_etag = self.put(name, path).await.with_context(context)?;
        let (mut hasher, len, mut n_read) = (Hasher::default(), path.metadata()?.len(), 0);
        let read_back = self.download(name, |chunk| {
            n_read += chunk.len() as u64;
            ensure!(n_read <= len, NOT_STORED);
            hasher.update(chunk);
            Ok(())
        });
        let read_back = read_back.await;
        if n_read > len || (read_back.is_ok() && hasher.finish() != sha256) {
            // Retention would count the object as a snapshot, and delete an intact one in its place.
            if let Err(error) = self.delete(name).await {
                tracing::warn!(error = %error_chain(&error), "a damaged upload stays in the bucket");
            }
            return Err(anyhow!(NOT_STORED).context(context()));
        }
        match read_back {
            Ok(()) => Ok(None),
            // Every S3 server answers an upload with an ETag, and a web server usually does not.
            Err(error) if has_etag && retry::status_of(&error) == Some(StatusCode::FORBIDDEN) => {
                let location = self.config.location(name);
                Ok(Some(format!("reading {location} back was denied; grant s3:GetObject")))
            }
            Err(error) => Err(error.context(context())),
        }
    }

    /// Whether an object can be read and has this SHA-256.
    pub async fn has_content(&self, name: &str, sha256: KeyHash) -> bool {
        let mut hasher = Hasher::default();
        let read = self.download(name, |chunk| {
            hasher.update(chunk);
            Ok(())
        });
        let is_read = read.await.is_ok();
        is_read && hasher.finish() == sha256
    }

    /// The signature covers the file's checksum, so the server rejects a damaged copy. Returns whether the response has
    /// an ETag.
    async fn put(&self, name: &str, path: &Path) -> anyhow::Result<bool> {
        let (mut file, mut hasher) = (File::open(path)?, md5::Context::new());
        while let Some(chunk) = read_chunk(&mut file)? {
            hasher.consume(&chunk);
            tokio::task::yield_now().await;
        }
        let (len, checksum) =
            (file.stream_position()?, BASE64_STANDARD.encode(hasher.finalize().0));
        let mut attempts = self.attempts(Some(name))?;
        loop {
            let mut file = File::open(path)?;
            let chunks = std::iter::from_fn(move || read_chunk(&mut file).transpose());
            let request = self
                .request(Method::Put, &attempts, &[], &[("content-md5", &checksum)])?
                .header(http::header::CONTENT_LENGTH, len)
                .body(reqwest::Body::wrap_stream(futures::stream::iter(chunks)));
            match self.send(request).await {
                Ok(response) => return Ok(response.headers().contains_key(http::header::ETAG)),
                Err(error) => attempts.prepare_next(error).await?,
            }
        }
    }

    /// Streams an object to `on_chunk`. After a broken connection, it continues with the next byte.
    pub async fn download(
        &self,
        name: &str,
        mut on_chunk: impl FnMut(&[u8]) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let context = || format!("failed to download {}", self.config.location(name));
        let mut attempts = self.attempts(Some(name)).with_context(context)?;
        let mut n_delivered = 0;
        loop {
            let mut request =
                self.request(Method::Get, &attempts, &[], &[]).with_context(context)?;
            if n_delivered > 0 {
                request = request.header(http::header::RANGE, format!("bytes={n_delivered}-"));
            }
            let error = match self.send(request).await {
                Err(error) => error,
                Ok(mut response) => {
                    // A server may ignore the range and send the whole object.
                    let is_partial = response.status() == StatusCode::PARTIAL_CONTENT;
                    let mut n_to_skip = if is_partial { 0 } else { n_delivered };
                    loop {
                        let chunk = match response.chunk().await {
                            Ok(Some(chunk)) => chunk,
                            Ok(None) => return Ok(()),
                            Err(error) => break redact(error).into(),
                        };
                        let (skipped, new) = chunk.split_at(n_to_skip.min(chunk.len()));
                        (n_to_skip, n_delivered) =
                            (n_to_skip - skipped.len(), n_delivered + new.len());
                        on_chunk(new)?;
                    }
                }
            };
            attempts.prepare_next(error).await.with_context(context)?;
        }
    }

    pub async fn delete(&self, name: &str) -> anyhow::Result<()> {
        let delete = async {
            let mut attempts = self.attempts(Some(name))?;
            while let Err(error) = self.call(Method::Delete, &attempts, &[]).await {
                // Unlike Amazon, some services report that there was nothing to delete.
                if objects::is_missing_object(&error) {
                    break;
                }
                attempts.prepare_next(error).await?;
            }
            anyhow::Ok(())
        };
        delete.await.with_context(|| format!("failed to delete {}", self.config.location(name)))
    }

    /// Lists the objects directly in the folder whose names start with `prefix`.
    pub async fn list(&self, prefix: &str) -> anyhow::Result<Vec<FileEntry>> {
        let list = async {
            let prefix = format!("{}{prefix}", self.config.folder);
            let (mut entries, mut token) = (Vec::new(), None::<String>);
            for _ in 0..PAGES_MAX {
                let mut query =
                    vec![("list-type", "2"), ("delimiter", "/"), ("prefix", prefix.as_str())];
                query.extend(token.as_deref().map(|it| ("continuation-token", it)));
                let mut attempts = self.attempts(None)?;
                let xml = loop {
                    let page =
                        async { read_xml(self.call(Method::Get, &attempts, &query).await?).await };
                    match page.await {
                        Ok(xml) => break xml,
                        Err(error) => attempts.prepare_next(error).await?,
                    }
                };
                let page = responses::parse_listing(&xml, &self.config.folder)?;
                entries.extend(page.entries);
                token = page.continuation_token;
                if token.is_none() {
                    return Ok(entries);
                }
            }
            bail!("the listing has more than {PAGES_MAX} pages; use a separate --s3-folder")
        };
        list.await.with_context(|| format!("failed to list {}", self.config.location("")))
    }

    async fn send(&self, request: RequestBuilder) -> anyhow::Result<Response> {
        let response = request.send().await.map_err(redact);
        let is_served =
            response.as_ref().is_ok_and(|it| !is_temporary_status(it.status().as_u16()));
        self.is_failing.store(!is_served, Ordering::Relaxed);
        let response = response?;
        let status = response.status();
        if status.is_success() {
            self.has_contact.store(true, Ordering::Relaxed);
            return Ok(response);
        }
        let location =
            response.headers().get(http::header::LOCATION).and_then(|it| it.to_str().ok());
        let location = location.and_then(|it| response.url().join(it).ok());
        let retry_after = retry_after(response.headers(), Some(self.env.wall()));
        let detail = responses::parse_error(&read_xml(response).await.unwrap_or_default());
        Err(ErrorResponse { status, detail, location, retry_after }.into())
    }

    /// Starts the attempts of a request for an object, or for the bucket if `name` is `None`.
    fn attempts(&self, name: Option<&str>) -> anyhow::Result<Attempts> {
        let key = name.map(|it| format!("{}{it}", self.config.folder)).unwrap_or_default();
        ensure!(
            !key.split('/').any(|it| it == "." || it == ".."),
            "an object name cannot contain the segments . and .."
        );
        let mut url = self.config.bucket_url.clone();
        url.set_path(&format!("{}{}", self.config.bucket_url.path(), encode_path(&key)));
        Ok(Attempts::new(&self.env, url, self.patience, self.has_contact.clone()))
    }

    /// Sends a request without a body.
    async fn call(
        &self,
        method: Method,
        attempts: &Attempts,
        query: &[(&str, &str)],
    ) -> anyhow::Result<Response> {
        self.send(self.request(method, attempts, query, &[])?).await
    }

    /// Builds the signed request of the next attempt. `headers` must be sorted.
    fn request(
        &self,
        method: Method,
        attempts: &Attempts,
        query: &[(&str, &str)],
        headers: &[(&str, &str)],
    ) -> anyhow::Result<RequestBuilder> {
        let mut query = query.to_vec();
        query.sort_unstable();
        let mut url = rusty_s3::signing::sign(
            &self.env.wall().rfc3339().parse().context("this host's clock is out of range")?,
            method,
            attempts.url.clone(),
            &self.credentials.access_key,
            &self.credentials.secret_key,
            self.credentials.session_token.as_deref(),
            &self.config.region,
            SIGNATURE_VALIDITY.as_secs(),
            query.into_iter(),
            headers.iter().copied(),
        );
        // Send spaces as they were signed, so that it does not matter how the server decodes a plus sign.
        url.set_query(url.query().map(|it| it.replace('+', "%20")).as_deref());
        let request = self.http.request(method.to_str().parse()?, url);
        Ok(headers.iter().fold(request, |request, (name, value)| request.header(*name, *value)))
    }
}

/// Percent-encodes all but slashes and the unreserved characters of RFC 3986, as the signature requires.
fn encode_path(key: &str) -> String {
    const ESCAPED: &AsciiSet =
        &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~').remove(b'/');
    utf8_percent_encode(key, ESCAPED).to_string()
}

/// Removes the query from the URL in an error, because it contains the signature and the session token.
fn redact(mut error: reqwest::Error) -> reqwest::Error {
    if let Some(url) = error.url_mut() {
        url.set_query(None);
    }
    error
}

/// Verifies the server as Go does. reqwest's own verifier rejects a self-signed certificate from `openssl req -x509`.
fn tls_config(config: &S3Config) -> anyhow::Result<rustls::ClientConfig> {
    let pem = match &config.ca_file {
        Some(file) => read_certificates(file)?,
        None => system_roots_pem(),
    };
    let bundle = (!config.skip_verification).then_some(pem.as_bytes());
    // The HTTP client supplies the server's name for each connection.
    let (_, tls) =
        tls_client_config("s3", bundle, None).with_context(|| match &config.ca_file {
            Some(file) => format!("--s3-endpoint-ca {}", file.display()),
            None => "failed to load the host's trust store".to_owned(),
        })?;
    Ok(tls)
}

fn read_certificates(file: &Path) -> anyhow::Result<String> {
    let pem =
        text_file::read(file).map_err(|it| anyhow!("failed to read --s3-endpoint-ca {it}"))?;
    let has_certificate = CertificateDer::from_pem_slice(pem.as_bytes()).is_ok();
    ensure!(
        has_certificate,
        "--s3-endpoint-ca {} contains no valid PEM certificate",
        file.display()
    );
    Ok(pem)
}

async fn read_xml(mut response: Response) -> anyhow::Result<String> {
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await.map_err(redact)? {
        body.extend_from_slice(&chunk);
        ensure!(body.len() <= XML_BYTES_MAX, "the response is larger than 8 MiB");
    }
    Ok(String::from_utf8_lossy(&body).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn builds_bucket_urls() {
        use BucketLookup::{Auto, Dns, Path};
        for (endpoint, use_http, bucket, lookup, expected) in [
            ("s3.amazonaws.com", false, "b", Auto, Some("https://b.s3.amazonaws.com/")),
            ("s3.amazonaws.com", false, "b.c", Auto, Some("https://s3.amazonaws.com/b.c/")),
            ("s3.amazonaws.com", false, "b", Path, Some("https://s3.amazonaws.com/b/")),
            ("s3.example:9000", true, "b", Auto, Some("http://s3.example:9000/b/")),
            ("http://[::1]:9000/", false, "b", Auto, Some("http://[::1]:9000/b/")),
            ("s3.example", false, "b", Dns, Some("https://b.s3.example/")),
            ("s3.example", false, "b/folder", Auto, None),
            ("s3.example", false, "..", Auto, None),
            ("user:password@s3.example", false, "b", Auto, None),
            ("s3://b", false, "b", Auto, None),
            ("", false, "b", Auto, None),
        ] {
            let url = bucket_url(endpoint, use_http, bucket, lookup).ok();
            assert_eq!(url.as_ref().map(Url::as_str), expected, "{endpoint} {bucket}");
        }
    }
}
