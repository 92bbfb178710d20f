//! The OCI distribution API requests that pull an image, sent to one repository at one endpoint.
//!
//! oci-client is not used for them, because it supports neither client certificates, nor a custom certificate verifier,
//! nor endpoints with a path. A password is sent only after the endpoint has asked for it. A token that expires during
//! a long pull is renewed. Redirects are followed here and not by reqwest, because their target may be another registry
//! that asks for its own token. That token is fetched anonymously, and each token goes only to the host that asked.

use std::collections::BTreeMap;
use std::sync::Once;
use std::time::Duration;

use hyper_util::client::proxy::matcher::Matcher;
use kactor_drivers::RegistryAuth;
use kactor_drivers::image::GRANT_HEADER;
use kactor_protocol::ErrorChain;
use kactor_runtime::retry;
use parking_lot::Mutex;
use reqwest::header::{ACCEPT, RANGE, WWW_AUTHENTICATE};
use reqwest::redirect::Policy;
use reqwest::{Client, Method, RequestBuilder, Response, StatusCode, Url};
use serde::Deserialize;

use super::challenge::BearerChallenge;
use super::hosts::RegistryEndpoint;
use super::redirect::RedirectChain;
use crate::digest::Digest;
use crate::go_json;
use crate::manifest::JSON_BLOB_BYTES_MAX;
use crate::pull_failure::PROXY_PREFIX;

pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
const MANIFEST_MEDIA_TYPES: &str = "application/vnd.oci.image.manifest.v1+json, \
    application/vnd.oci.image.index.v1+json, \
    application/vnd.docker.distribution.manifest.v2+json, \
    application/vnd.docker.distribution.manifest.list.v2+json";
/// Maximum size of a token response or an error response.
const RESPONSE_BYTES_MAX: u64 = 1 << 20;
/// Maximum number of tokens that are fetched for one request.
const TOKENS_PER_REQUEST_MAX: u32 = 2;
/// Maximum number of redirect targets whose tokens are kept.
const REDIRECT_TOKENS_MAX: usize = 8;
/// Maximum length of a quoted error response, which leaves room for the host in a pod's status.
const QUOTE_CHARS_MAX: usize = 300;

pub(super) struct RegistryClient<'a> {
    endpoint: &'a RegistryEndpoint,
    http: Client,
    /// Shared by the concurrent downloads of one pull.
    authorization: Mutex<Authorization>,
    /// The tokens of redirect targets, by origin.
    redirect_tokens: Mutex<BTreeMap<String, Authorization>>,
}

/// The credentials to send with the next request.
#[derive(Clone)]
enum Authorization {
    None,
    Password,
    Token(String),
}

/// The body of an error response (OCI distribution specification, "Error Codes").
#[derive(Deserialize)]
struct ErrorResponse {
    errors: Vec<ErrorEntry>,
}

#[derive(Deserialize)]
struct ErrorEntry {
    /// Not an enum, because registries add their own codes.
    #[serde(default)]
    code: String,
    #[serde(default)]
    message: String,
}

impl ErrorEntry {
    fn text(self) -> String {
        if self.message.is_empty() { self.code } else { self.message }
    }
}

/// A failed request.
#[derive(Debug)]
pub(super) struct RegistryRequestError {
    /// The HTTP status, if there was a response.
    pub status: Option<u16>,
    pub detail: String,
    pub retry_after: Option<Duration>,
}

impl RegistryRequestError {
    fn without_status(detail: String) -> Self {
        Self { status: None, detail, retry_after: None }
    }

    /// Names the host whose response was unusable.
    fn from_host(url: &Url, reason: impl ToString) -> Self {
        let reason: String = reason.to_string().chars().take(QUOTE_CHARS_MAX).collect();
        Self::without_status(format!("{reason}, from {}", url.origin().ascii_serialization()))
    }

    async fn from_response(response: Response) -> Self {
        let url = response.url().clone();
        let mut status = response.status().as_u16();
        let retry_after = retry::retry_after(response.headers(), None);
        let body = read_body(response, RESPONSE_BYTES_MAX).await.unwrap_or_default();
        let detail = match go_json::from_slice::<ErrorResponse>(&body) {
            Ok(envelope) => {
                // Some registries report these conditions with the status 400.
                let implied_status = envelope.errors.iter().find_map(|it| match it.code.as_str() {
                    "UNAUTHORIZED" | "DENIED" => Some(403),
                    "MANIFEST_UNKNOWN" | "NAME_UNKNOWN" => Some(404),
                    "TOOMANYREQUESTS" => Some(429),
                    _ => None,
                });
                status = implied_status.unwrap_or(status);
                let messages: Vec<_> = envelope.errors.into_iter().map(ErrorEntry::text).collect();
                messages.join("; ")
            }
            Err(_) if body.is_empty() => format!("status {status}"),
            Err(_) => format!("status {status}: {}", String::from_utf8_lossy(&body).trim()),
        };
        Self { status: Some(status), retry_after, ..Self::from_host(&url, detail) }
    }
}

impl From<reqwest::Error> for RegistryRequestError {
    fn from(error: reqwest::Error) -> Self {
        Self::without_status(ErrorChain(&error).to_string())
    }
}

#[derive(Deserialize)]
struct TokenResponse {
    access_token: Option<String>,
    token: Option<String>,
}

impl<'a> RegistryClient<'a> {
    pub fn new(
        endpoint: &'a RegistryEndpoint,
        idle_timeout: Duration,
    ) -> Result<Self, RegistryRequestError> {
        let authorization = match &endpoint.auth {
            RegistryAuth::Bearer { token } => Authorization::Token(token.clone()),
            _ => Authorization::None,
        };
        let http = new_http_client(endpoint, idle_timeout)?;
        Ok(Self {
            endpoint,
            http,
            authorization: Mutex::new(authorization),
            redirect_tokens: Mutex::default(),
        })
    }

    /// Resolves a tag or digest, which proves that the credentials grant access to it. Returns `None` if the registry
    /// does not report a SHA-256 digest.
    pub async fn resolve(&self, reference: &str) -> Result<Option<Digest>, RegistryRequestError> {
        match self.send(Method::HEAD, ("manifests", reference), 0).await {
            Ok(response) => {
                let header = response.headers().get("docker-content-digest");
                Ok(header.and_then(|it| it.to_str().ok()?.parse().ok()))
            }
            Err(error) if matches!(error.status, None | Some(401 | 429)) => Err(error),
            // The response to HEAD has no error message, and some proxies do not support HEAD.
            Err(_) => Ok(Some(Digest::of(&self.get_manifest(reference).await?))),
        }
    }

    /// Returns the manifest, truncated to a little more than `JSON_BLOB_BYTES_MAX`.
    pub async fn get_manifest(&self, reference: &str) -> Result<Vec<u8>, RegistryRequestError> {
        let response = self.send(Method::GET, ("manifests", reference), 0).await?;
        read_body(response, JSON_BLOB_BYTES_MAX).await
    }

    /// Requests a blob from `offset` on. The status is 206 only if the registry honors the offset.
    pub async fn get_blob(
        &self,
        digest: &Digest,
        offset: u64,
    ) -> Result<Response, RegistryRequestError> {
        self.send(Method::GET, ("blobs", digest.as_str()), offset).await
    }

    /// Names the proxy if the connection to it or through it has failed, because the registry was then never reached.
    fn send_error(&self, error: reqwest::Error) -> RegistryRequestError {
        let url = error.url().filter(|_| self.endpoint.uses_proxy && error.is_connect()).cloned();
        let error = RegistryRequestError::from(error);
        let proxy = url.filter(|it| it.scheme() == "http" || error.detail.contains("tunnel error"));
        let proxy = proxy.and_then(|it| Matcher::from_env().intercept(&it.as_str().parse().ok()?));
        // The URI of an interception has no credentials.
        match proxy.as_ref().and_then(|it| it.uri().authority()) {
            Some(proxy) => RegistryRequestError::without_status(format!(
                "{PROXY_PREFIX}{proxy}: {}",
                error.detail
            )),
            None => error,
        }
    }

    async fn send(
        &self,
        method: Method,
        (collection, name): (&str, &str),
        offset: u64,
    ) -> Result<Response, RegistryRequestError> {
        let endpoint = self.endpoint;
        let url = format!("{}/{}/{collection}/{name}", endpoint.url, endpoint.repository);
        let mut url = parse_url(&url)?;
        if let Some((key, value)) = &endpoint.query {
            url.query_pairs_mut().append_pair(key, value);
        }
        let (mut chain, mut n_tokens) = (RedirectChain::new(url), 0);
        loop {
            let mut request = self.http.request(method.clone(), chain.url.clone());
            if collection == "manifests" {
                request = request.header(ACCEPT, MANIFEST_MEDIA_TYPES);
            }
            if let Some(grant) = &endpoint.grant {
                request = request.header(GRANT_HEADER, grant.as_str());
            }
            if offset > 0 {
                request = request.header(RANGE, format!("bytes={offset}-"));
            }
            let (auth, authorization) = self.credentials_for(&chain);
            request = match &authorization {
                Authorization::None => request,
                Authorization::Password => with_password(request, auth),
                Authorization::Token(token) => request.bearer_auth(token),
            };
            let response = request.send().await.map_err(|it| self.send_error(it))?;
            if response.status().is_success() {
                return Ok(response);
            }
            if follow_redirect(&mut chain, &response)? {
                n_tokens = 0;
                continue;
            }
            let challenges = response.headers().get_all(WWW_AUTHENTICATE);
            let bearer = challenges.iter().find_map(|it| BearerChallenge::parse(it.to_str().ok()?));
            let renewed = match (bearer, auth, &authorization) {
                _ if response.status() != StatusCode::UNAUTHORIZED => {
                    return Err(RegistryRequestError::from_response(response).await);
                }
                (Some(challenge), RegistryAuth::Anonymous | RegistryAuth::Basic { .. }, _)
                    if n_tokens < TOKENS_PER_REQUEST_MAX =>
                {
                    n_tokens += 1;
                    let repository = chain.other_repository().unwrap_or(&endpoint.repository);
                    Authorization::Token(self.fetch_token(&challenge, auth, repository).await?)
                }
                (None, RegistryAuth::Basic { username, .. }, Authorization::None)
                    if !username.is_empty() =>
                {
                    Authorization::Password
                }
                _ => return Err(RegistryRequestError::from_response(response).await),
            };
            self.save_authorization(&chain, renewed);
        }
    }

    /// Returns what may answer a challenge of the current host, and what to send to it now.
    fn credentials_for(&self, chain: &RedirectChain) -> (&RegistryAuth, Authorization) {
        if !chain.has_left_origin {
            return (&self.endpoint.auth, self.authorization.lock().clone());
        }
        let token = self.redirect_tokens.lock().get(&chain.origin()).cloned();
        (&RegistryAuth::Anonymous, token.unwrap_or(Authorization::None))
    }

    fn save_authorization(&self, chain: &RedirectChain, authorization: Authorization) {
        if !chain.has_left_origin {
            *self.authorization.lock() = authorization;
            return;
        }
        let mut tokens = self.redirect_tokens.lock();
        if tokens.len() == REDIRECT_TOKENS_MAX {
            tokens.pop_first();
        }
        tokens.insert(chain.origin(), authorization);
    }

    /// Sends a GET whose password does not follow a redirect to another host.
    async fn get_with_password(
        &self,
        url: Url,
        auth: &RegistryAuth,
    ) -> Result<Response, RegistryRequestError> {
        let mut chain = RedirectChain::new(url);
        loop {
            let auth = if chain.has_left_origin { &RegistryAuth::Anonymous } else { auth };
            let response = with_password(self.http.get(chain.url.clone()), auth).send().await?;
            if !follow_redirect(&mut chain, &response)? {
                return Ok(response);
            }
        }
    }

    /// Gets a token as distribution's "Docker Registry v2 Bearer token specification" describes.
    async fn fetch_token(
        &self,
        challenge: &BearerChallenge,
        auth: &RegistryAuth,
        repository: &str,
    ) -> Result<String, RegistryRequestError> {
        // If the endpoint's URL has a path, only the registry knows the repository's full name.
        let default_scope = format!("repository:{repository}:pull");
        let scopes = challenge.scope.as_ref().unwrap_or(&default_scope);
        let service = challenge.service.as_deref().map(|it| ("service", it));
        let mut parameters: Vec<(&str, &str)> = service.into_iter().collect();
        let mut realm = parse_url(&challenge.realm)?;
        let response = match auth {
            // For some registries, `docker login` stores an identity token, which is an OAuth2 refresh token.
            RegistryAuth::Basic { username, password } if username.is_empty() => {
                if self.endpoint.url.starts_with("https:") && !challenge.realm.starts_with("https:")
                {
                    let detail = format!("the token server {} does not use TLS", challenge.realm);
                    return Err(RegistryRequestError::without_status(detail));
                }
                parameters.extend([
                    ("grant_type", "refresh_token"),
                    ("client_id", "kactor"),
                    ("scope", scopes.as_str()),
                    ("refresh_token", password.as_str()),
                ]);
                // No redirect is followed, since it would pass the body, and so the token, on to another host.
                self.http.post(realm).form(&parameters).send().await?
            }
            _ => {
                parameters.extend(scopes.split(' ').map(|it| ("scope", it)));
                realm.query_pairs_mut().extend_pairs(parameters);
                self.get_with_password(realm, auth).await?
            }
        };
        if !response.status().is_success() {
            let error = RegistryRequestError::from_response(response).await;
            // OAuth2 reports invalid credentials with 400, and a 404 here is not about the image.
            let status = error.status.map(|it| if matches!(it, 400 | 404) { 401 } else { it });
            return Err(RegistryRequestError { status, ..error });
        }
        let url = response.url().clone();
        let body = read_body(response, RESPONSE_BYTES_MAX).await?;
        let token = go_json::from_slice::<TokenResponse>(&body).ok();
        let token = token.and_then(|it| it.token.filter(|it| !it.is_empty()).or(it.access_token));
        token.ok_or_else(|| {
            RegistryRequestError::from_host(&url, "the token server's response contains no token")
        })
    }
}

fn parse_url(url: &str) -> Result<Url, RegistryRequestError> {
    Url::parse(url)
        .map_err(|it| RegistryRequestError::without_status(format!("invalid URL {url}: {it}")))
}

fn follow_redirect(
    chain: &mut RedirectChain,
    response: &Response,
) -> Result<bool, RegistryRequestError> {
    chain.follow(response).map_err(|it| RegistryRequestError::from_host(response.url(), it))
}

fn with_password(request: RequestBuilder, auth: &RegistryAuth) -> RequestBuilder {
    match auth {
        RegistryAuth::Basic { username, password } => request.basic_auth(username, Some(password)),
        _ => request,
    }
}

/// Reads the body, but stops once it is larger than `bytes_max`.
async fn read_body(
    mut response: Response,
    bytes_max: u64,
) -> Result<Vec<u8>, RegistryRequestError> {
    let mut body = Vec::new();
    while body.len() as u64 <= bytes_max
        && let Some(chunk) =
            response.chunk().await.map_err(|it| it.with_url(response.url().clone()))?
    {
        body.extend_from_slice(&chunk);
    }
    Ok(body)
}

fn new_http_client(
    endpoint: &RegistryEndpoint,
    idle_timeout: Duration,
) -> Result<Client, RegistryRequestError> {
    let mut builder = Client::builder()
        .user_agent("kactor")
        .read_timeout(idle_timeout)
        .connect_timeout(CONNECT_TIMEOUT)
        .redirect(Policy::none());
    if !endpoint.uses_proxy {
        builder = builder.no_proxy();
    }
    match &endpoint.tls {
        Some(load) => {
            let config =
                load().map_err(|it| RegistryRequestError::without_status(it.to_string()))?;
            builder = builder.tls_backend_preconfigured(config);
        }
        None => install_crypto_provider(),
    }
    Ok(builder.build()?)
}

/// Installs ring as the process's default crypto provider, since reqwest is built without one.
fn install_crypto_provider() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        // Fails only if a provider is already installed, which is fine.
        let _ = kactor_tls::crypto_provider().install_default();
    });
}
