//! Tracks the redirects of one request, which decide whether it may carry the endpoint's credentials. No IO.

use reqwest::header::LOCATION;
use reqwest::{Response, Url};

/// The limit of Go's HTTP client.
const REDIRECTS_MAX: u32 = 10;

pub(super) struct RedirectChain {
    pub url: Url,
    /// Stays set after a redirect back, so that another host cannot choose what is requested with the credentials.
    pub has_left_origin: bool,
    n_redirects: u32,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum RedirectError {
    #[error("more than {REDIRECTS_MAX} redirects")]
    TooMany,
    #[error("a redirect without a valid HTTP location")]
    InvalidLocation,
}

impl RedirectChain {
    pub fn new(url: Url) -> Self {
        Self { url, has_left_origin: false, n_redirects: 0 }
    }

    /// Moves to the target if the response is a redirect, and returns whether it is.
    pub fn follow(&mut self, response: &Response) -> Result<bool, RedirectError> {
        if !matches!(response.status().as_u16(), 301..=303 | 307 | 308) {
            return Ok(false);
        }
        if self.n_redirects == REDIRECTS_MAX {
            return Err(RedirectError::TooMany);
        }
        let location = response.headers().get(LOCATION);
        let target = location
            .and_then(|it| self.url.join(std::str::from_utf8(it.as_bytes()).ok()?).ok())
            .filter(|it| matches!(it.scheme(), "http" | "https"))
            .ok_or(RedirectError::InvalidLocation)?;
        self.has_left_origin |= target.origin() != self.url.origin();
        self.n_redirects += 1;
        self.url = target;
        Ok(true)
    }

    /// The scheme, host and port of the current URL.
    pub fn origin(&self) -> String {
        self.url.origin().ascii_serialization()
    }

    /// The repository's name at another registry, from `/v2/NAME/blobs/DIGEST` or `/v2/NAME/manifests/TAG`.
    pub fn other_repository(&self) -> Option<&str> {
        let path = self.url.path().strip_prefix("/v2/").filter(|_| self.has_left_origin)?;
        path.rsplitn(3, '/').nth(2)
    }
}
