//! HTTP Basic authentication (RFC 7617).
//!
//! Password hashes are slow on purpose. They are computed off the executors that serve requests, one at a time, in a
//! `FairQueue`. Guesses therefore delay another login by one hash. Accepted credentials are remembered.

use std::collections::{BTreeMap, BTreeSet};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::header::{AUTHORIZATION, WWW_AUTHENTICATE};
use http::{HeaderMap, HeaderValue};
use kactor_runtime::env::Env;
use parking_lot::Mutex;
use ring::digest::{SHA256, digest};

use super::request::ProxyRequest;
use super::response::{ProxyResponse, status_response};
use crate::fairness::{FairQueue, tenant_of};
use crate::passwords::PasswordHash;
use crate::proxy_error::ProxyError;
use crate::route_table::BasicAuth;

const CACHE_ENTRIES_MAX: usize = 4096;

pub(super) struct PasswordVerifier {
    env: Env,
    /// For each namespace, a digest of each (password hash, password) pair that passed verification.
    accepted: Mutex<BTreeMap<String, BTreeSet<Vec<u8>>>>,
    queue: FairQueue,
}

impl PasswordVerifier {
    pub fn new(env: &Env) -> Self {
        Self { env: env.clone(), accepted: Mutex::default(), queue: FairQueue::default() }
    }

    /// `source` is the object of the request's route.
    pub async fn is_authenticated(
        &self,
        auth: &BasicAuth,
        source: &str,
        request: &ProxyRequest,
    ) -> Result<bool, ProxyError> {
        let Some((user, password)) = credentials(&request.headers) else { return Ok(false) };
        let Some(hash) = auth.users.get(&user).cloned() else { return Ok(false) };
        if let Some(fast @ (PasswordHash::Plain(_) | PasswordHash::Sha1(_))) =
            PasswordHash::parse(&hash)
        {
            return Ok(fast.verify(&password));
        }
        let parts = [digest(&SHA256, hash.as_bytes()), digest(&SHA256, &password)];
        let (tenant, key) = (tenant_of(source), [parts[0].as_ref(), parts[1].as_ref()].concat());
        if self.is_accepted(tenant, &key) {
            return Ok(true);
        }
        let turn = self.queue.wait(source, request.origin.address).await;
        let turn = turn.ok_or(ProxyError::TOO_MANY_REQUESTS)?;
        // A browser sends many requests at once, and one of them may have been verified meanwhile.
        if self.is_accepted(tenant, &key) {
            return Ok(true);
        }
        // The job holds the turn, because it keeps running if the client goes away.
        let verified = self.env.blocking(async move {
            (PasswordHash::parse(&hash).is_some_and(|it| it.verify(&password)), turn)
        });
        let Some((true, _turn)) = verified.await else { return Ok(false) };
        self.accept(tenant, key);
        Ok(true)
    }

    fn is_accepted(&self, tenant: &str, key: &[u8]) -> bool {
        self.accepted.lock().get(tenant).is_some_and(|it| it.contains(key))
    }

    /// In a full cache, the namespace with the most entries loses one.
    fn accept(&self, tenant: &str, key: Vec<u8>) {
        let mut accepted = self.accepted.lock();
        if accepted.values().map(BTreeSet::len).sum::<usize>() >= CACHE_ENTRIES_MAX {
            if let Some(largest) = accepted.values_mut().max_by_key(|it| it.len()) {
                largest.pop_first();
            }
            accepted.retain(|_, it| !it.is_empty());
        }
        accepted.entry(tenant.to_owned()).or_default().insert(key);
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
