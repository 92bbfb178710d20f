//! Caches pods' service account tokens until 80% of their lifetime has passed.
//!
//! Without the cache, each refresh of a pod's volumes would request a new token and rewrite its file. The API server
//! validates a token against the wall clock, which can jump, while the monotonic clock stops during suspend. A token is
//! therefore renewed as soon as it is due by either clock. Upstream: the kubelet's token manager (refresh at 80% of the
//! lifetime, or after 24 hours).

use std::ops::Range;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use kactor_drivers::interned::Interned;
use kactor_pod::references::TokenSpec;
use kactor_protocol::time::Timestamp;
use kactor_runtime::env::Env;
use parking_lot::Mutex;

const CACHE_AGE_MAX: Duration = Duration::from_secs(24 * 3600);
/// Maximum number of cached tokens; a node has at most 250 pods.
const TOKENS_LEN_MAX: usize = 4096;

/// A reading of both clocks.
#[derive(Debug, Clone, Copy)]
pub struct ClockReading {
    monotonic: Duration,
    wall: Timestamp,
}

impl ClockReading {
    pub fn now(env: &Env) -> Self {
        Self { monotonic: env.monotonic(), wall: env.wall() }
    }
}

#[derive(Debug)]
struct CachedToken {
    pod_uid: Box<str>,
    spec: Interned<TokenSpec>,
    token: Box<str>,
    monotonic_deadline: Duration,
    /// The wall clock range in which the token is used. It starts at the time of the request, because the token is not
    /// valid yet if the clock is set back before that.
    wall_range: Range<Timestamp>,
}

impl CachedToken {
    fn is_for(&self, uid: &str, spec: &TokenSpec) -> bool {
        *self.pod_uid == *uid && *self.spec == *spec
    }

    fn is_fresh(&self, now: ClockReading) -> bool {
        now.monotonic < self.monotonic_deadline && self.wall_range.contains(&now.wall)
    }
}

#[derive(Debug, Default)]
pub struct TokenCache {
    /// A list, because a node has few tokens and a B-tree would be half empty.
    tokens: Mutex<Vec<CachedToken>>,
    discards_text: bool,
}

impl TokenCache {
    /// For a node on which nothing reads tokens. It requests them as often as any other, but `get` returns empty ones.
    pub fn without_text() -> Self {
        Self { discards_text: true, ..Self::default() }
    }

    pub fn get(&self, uid: &str, spec: &TokenSpec, now: ClockReading) -> Option<String> {
        let tokens = self.tokens.lock();
        let cached = tokens.iter().find(|it| it.is_for(uid, spec))?;
        cached.is_fresh(now).then(|| cached.token.to_string())
    }

    pub fn put(&self, uid: &str, spec: &TokenSpec, token: String, now: ClockReading) {
        let lifetime =
            Duration::from_secs(spec.expiration_seconds.saturating_mul(4) / 5).min(CACHE_AGE_MAX);
        let mut wall_end = now.wall.plus(lifetime);
        // The issuer's clock may have been behind, or it may have granted less than was requested.
        if let Some(expiry) = expiry(&token) {
            let margin_ms = u64::try_from(lifetime.as_millis() / 4).unwrap_or(u64::MAX);
            wall_end = wall_end.min(Timestamp(expiry.0.saturating_sub(margin_ms)));
        }
        let cached = CachedToken {
            pod_uid: uid.into(),
            spec: Interned::new(spec.clone()),
            token: if self.discards_text { Box::default() } else { token.into() },
            monotonic_deadline: now.monotonic + lifetime,
            wall_range: now.wall..wall_end,
        };
        let mut tokens = self.tokens.lock();
        tokens.retain(|it| !it.is_for(uid, spec));
        if tokens.len() >= TOKENS_LEN_MAX {
            tokens.retain(|it| it.is_fresh(now));
        }
        if tokens.len() < TOKENS_LEN_MAX {
            tokens.push(cached);
        }
    }

    /// Drops the tokens of a deleted pod.
    pub fn remove_pod(&self, uid: &str) {
        let mut tokens = self.tokens.lock();
        tokens.retain(|it| *it.pod_uid != *uid);
        if tokens.is_empty() {
            tokens.shrink_to_fit();
        }
    }
}

/// The token's `exp` claim.
pub(crate) fn expiry(token: &str) -> Option<Timestamp> {
    let claims = URL_SAFE_NO_PAD.decode(token.split('.').nth(1)?).ok()?;
    let claims = kactor_json::parse(&claims).ok()?;
    Some(Timestamp::from_seconds(claims["exp"].as_u64()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renews_when_either_clock_or_expiry_is_due() {
        const START: u64 = 1_000_000;
        let spec = TokenSpec { audience: None, expiration_seconds: 3600 };
        let clocks_at = |monotonic, wall| ClockReading {
            monotonic: Duration::from_secs(monotonic),
            wall: Timestamp::from_seconds(wall),
        };
        for (case, exp, now, is_cached) in [
            ("before 80% of the lifetime", START + 3600, clocks_at(2879, START + 2879), true),
            ("at 80% of the lifetime", START + 3600, clocks_at(2880, START + 2880), false),
            ("the wall clock stood still", START + 3600, clocks_at(2880, START), false),
            ("the wall clock jumped ahead", START + 3600, clocks_at(60, START + 86_400), false),
            ("the wall clock was set back", START + 3600, clocks_at(60, START - 86_400), false),
            ("the issuer's clock was behind", START - 86_400, clocks_at(60, START + 60), false),
            ("the issuer extended the lifetime", START * 99, clocks_at(60, START + 2880), false),
        ] {
            let cache = TokenCache::default();
            let token = format!("h.{}.s", URL_SAFE_NO_PAD.encode(format!(r#"{{"exp":{exp}}}"#)));
            cache.put("u", &spec, token.clone(), clocks_at(0, START));
            let without_text = TokenCache::without_text();
            without_text.put("u", &spec, token.clone(), clocks_at(0, START));
            assert_eq!(without_text.get("u", &spec, now), is_cached.then(String::new), "{case}");
            assert_eq!(cache.get("u", &spec, now), is_cached.then_some(token), "{case}");
            assert_eq!(cache.get("other", &spec, now), None);
            cache.remove_pod("u");
            assert_eq!(cache.get("u", &spec, now), None);
        }
    }
}
