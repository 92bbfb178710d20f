//! Registry requests that oci-client does not support: exchanging an identity token, and reading `Retry-After`.
//!
//! For some registries, `docker login` stores an identity token instead of a password. The token server accepts it as
//! an OAuth2 refresh token (distribution's "Docker Registry v2 Bearer token specification", `POST`).

use std::time::Duration;

use kactor_protocol::ErrorChain;
use oci_client::client::ClientProtocol;
use serde::Deserialize;

use super::CONNECT_TIMEOUT;

/// Maximum size of a token response.
const RESPONSE_BYTES_MAX: usize = 1 << 20;

pub(super) struct RegistryAuthClient {
    protocol: ClientProtocol,
    registry: String,
    repository: String,
    idle_timeout: Duration,
}

/// A failed token request, with the HTTP status if there was a response.
pub(super) struct RegistryTokenError {
    pub status: Option<u16>,
    pub detail: String,
}

impl From<reqwest::Error> for RegistryTokenError {
    fn from(error: reqwest::Error) -> Self {
        Self {
            status: error.status().map(|it| it.as_u16()),
            detail: ErrorChain(&error).to_string(),
        }
    }
}

#[derive(Deserialize)]
struct TokenResponse {
    access_token: Option<String>,
    token: Option<String>,
}

impl RegistryAuthClient {
    pub fn new(
        protocol: ClientProtocol,
        registry: &str,
        repository: &str,
        idle_timeout: Duration,
    ) -> Self {
        let (registry, repository) = (registry.to_owned(), repository.to_owned());
        Self { protocol, registry, repository, idle_timeout }
    }

    /// Builds an HTTP client on demand, since few pulls need one. It follows no redirects, which would leak the
    /// identity token.
    fn http(&self) -> Result<reqwest::Client, reqwest::Error> {
        reqwest::Client::builder()
            .user_agent("kactor")
            .read_timeout(self.idle_timeout)
            .connect_timeout(CONNECT_TIMEOUT)
            .redirect(reqwest::redirect::Policy::none())
            .build()
    }

    pub fn protocol(&self) -> &ClientProtocol {
        &self.protocol
    }

    /// Exchanges an identity token for a registry token. Returns `None` if the registry does not require a bearer
    /// token.
    pub async fn registry_token(
        &self,
        identity_token: &str,
    ) -> Result<Option<String>, RegistryTokenError> {
        let scheme = if self.protocol == ClientProtocol::Http { "http" } else { "https" };
        let http = self.http()?;
        let probe = http.get(format!("{scheme}://{}/v2/", self.registry)).send().await?;
        let challenge = probe.headers().get(reqwest::header::WWW_AUTHENTICATE);
        let Some(challenge) = challenge.and_then(|it| BearerChallenge::parse(it.to_str().ok()?))
        else {
            return Ok(None);
        };
        if scheme == "https" && !challenge.realm.starts_with("https://") {
            let detail = format!("the token server {} does not use TLS", challenge.realm);
            return Err(RegistryTokenError { status: None, detail });
        }
        let scope = format!("repository:{}:pull", self.repository);
        let form = [
            ("grant_type", "refresh_token"),
            ("service", &challenge.service),
            ("client_id", "kactor"),
            ("scope", &scope),
            ("refresh_token", identity_token),
        ];
        let mut response = http.post(&challenge.realm).form(&form).send().await?;
        let status = response.status();
        let mut body = Vec::new();
        while let Some(chunk) = response.chunk().await? {
            body.extend_from_slice(&chunk);
            if body.len() > RESPONSE_BYTES_MAX {
                let detail = "the token server's response is too large".to_owned();
                return Err(RegistryTokenError { status: None, detail });
            }
        }
        if !status.is_success() {
            let detail = String::from_utf8_lossy(&body).into_owned();
            return Err(RegistryTokenError { status: Some(status.as_u16()), detail });
        }
        let token = serde_json::from_slice::<TokenResponse>(&body).ok();
        match token.and_then(|it| it.access_token.or(it.token)) {
            Some(token) => Ok(Some(token)),
            None => {
                let detail = "the token server's response contains no token".to_owned();
                Err(RegistryTokenError { status: None, detail })
            }
        }
    }

    /// Returns the registry's `Retry-After` in seconds. This needs another request, because oci-client does not expose
    /// response headers.
    pub async fn retry_after(&self, url: &str) -> Option<u64> {
        let response = self.http().ok()?.head(url).send().await.ok()?;
        response.headers().get(reqwest::header::RETRY_AFTER)?.to_str().ok()?.trim().parse().ok()
    }
}

/// A parsed `Bearer realm="…",service="…"` challenge.
#[derive(Debug, PartialEq, Eq)]
struct BearerChallenge {
    realm: String,
    service: String,
}

impl BearerChallenge {
    fn parse(header: &str) -> Option<Self> {
        let (scheme, mut rest) = header.trim().split_once(' ')?;
        if !scheme.eq_ignore_ascii_case("bearer") {
            return None;
        }
        let (mut realm, mut service) = (None, String::new());
        while let Some((key, after)) = rest.split_once("=\"") {
            let (value, after) = after.split_once('"')?;
            match key.trim_matches([' ', ',']).to_ascii_lowercase().as_str() {
                "realm" => realm = Some(value.to_owned()),
                "service" => value.clone_into(&mut service),
                _ => {}
            }
            rest = after;
        }
        realm.map(|realm| Self { realm, service })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_bearer_challenge() {
        let parse = |it| BearerChallenge::parse(it).map(|it| (it.realm, it.service));
        let expected = Some(("https://a.io/token".to_owned(), "r.io".to_owned()));
        assert_eq!(parse(r#"Bearer realm="https://a.io/token",service="r.io""#), expected);
        assert_eq!(
            parse(r#"bearer service="r.io", scope="a:b,c", realm="https://a.io/token""#),
            expected
        );
        assert_eq!(parse(r#"Basic realm="x""#), None);
        assert_eq!(parse(r#"Bearer realm="x"#), None);
        assert_eq!(parse("Bearer"), None);
    }
}
