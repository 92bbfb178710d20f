//! HTTP Basic authentication (RFC 7617).
//!
//! Password hashes are slow on purpose. They are computed off the executors that serve requests, one at a time, and
//! accepted credentials are remembered, so guessing passwords slows neither other routes nor users who are logged in.

use std::collections::BTreeSet;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::header::{AUTHORIZATION, WWW_AUTHENTICATE};
use http::{HeaderMap, HeaderValue};
use kactor_runtime::env::Env;
use parking_lot::Mutex;
use ring::digest::{SHA256, digest};
use tokio::sync::Semaphore;

use super::response::{ProxyResponse, status_response};
use crate::passwords::PasswordHash;
use crate::proxy_error::ProxyError;
use crate::route_table::BasicAuth;

const CACHE_ENTRIES_MAX: usize = 1024;
/// Maximum requests that wait for their password to be hashed. Further ones get a 429.
const WAITING_MAX: usize = 256;

pub(super) struct PasswordVerifier {
    env: Env,
    /// A digest of each (password hash, password) pair that passed verification.
    accepted: Mutex<BTreeSet<Vec<u8>>>,
    waiting: Semaphore,
    running: Arc<Semaphore>,
}

impl PasswordVerifier {
    pub fn new(env: &Env) -> Self {
        let (waiting, running) = (Semaphore::new(WAITING_MAX), Arc::new(Semaphore::new(1)));
        Self { env: env.clone(), accepted: Mutex::default(), waiting, running }
    }

    pub async fn is_authenticated(
        &self,
        auth: &BasicAuth,
        headers: &HeaderMap,
    ) -> Result<bool, ProxyError> {
        let Some((user, password)) = credentials(headers) else { return Ok(false) };
        let Some(hash) = auth.users.get(&user).cloned() else { return Ok(false) };
        let parts = [digest(&SHA256, hash.as_bytes()), digest(&SHA256, &password)];
        let key = [parts[0].as_ref(), parts[1].as_ref()].concat();
        if self.accepted.lock().contains(&key) {
            return Ok(true);
        }
        let _waiting = self.waiting.try_acquire().map_err(|_| ProxyError::TOO_MANY_REQUESTS)?;
        let running = self.running.clone().acquire_owned().await;
        // A browser sends many requests at once, and one of them may have been verified meanwhile.
        if self.accepted.lock().contains(&key) {
            return Ok(true);
        }
        let verified = self.env.blocking(async move {
            let _running = running; // Held even if the client goes away.
            PasswordHash::parse(&hash).is_some_and(|it| it.verify(&password))
        });
        if verified.await != Some(true) {
            return Ok(false);
        }
        let mut accepted = self.accepted.lock();
        if accepted.len() >= CACHE_ENTRIES_MAX {
            accepted.pop_first();
        }
        accepted.insert(key);
        Ok(true)
    }
}

fn credentials(headers: &HeaderMap) -> Option<(String, Vec<u8>)> {
    let (scheme, encoded) = headers.get(AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    let mut user =
        STANDARD.decode(encoded.trim()).ok().filter(|_| scheme.eq_ignore_ascii_case("basic"))?;
    let password = user.split_off(user.iter().position(|it| *it == b':')? + 1);
    user.pop();
    Some((String::from_utf8(user).ok()?, password))
}

pub(super) fn challenge(auth: &BasicAuth) -> ProxyResponse {
    let realm = auth.realm.replace('\\', "\\\\").replace('"', "\\\"");
    let value = HeaderValue::try_from(format!("Basic realm=\"{realm}\""));
    let mut response = status_response(ProxyError::UNAUTHORIZED);
    response
        .headers_mut()
        .insert(WWW_AUTHENTICATE, value.unwrap_or(HeaderValue::from_static("Basic realm=\"\"")));
    response
}
