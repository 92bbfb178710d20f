//! The sign-in links and sessions of the web UI. They are kept only in this host's memory.

use std::collections::BTreeMap;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use http::HeaderValue;
use kactor_api::request::GROUP_MASTERS;
use kactor_api::{Status, User};
use kactor_protocol::time::Timestamp;
use kactor_runtime::env::Env;
use parking_lot::{Mutex, MutexGuard};
use ring::digest::{SHA256, digest};

use crate::tls::ClientIdentity;

const TOKEN_PREFIX: &str = "kactor-ui.";
/// Long enough to get past the browser's certificate warning.
const LINK_LIFETIME: Duration = Duration::from_secs(5 * 60);
const SESSION_LIFETIME: Duration = Duration::from_secs(24 * 60 * 60);
/// At this limit, a new link replaces the user's link or session that would expire first.
const TOKENS_PER_USER_MAX: usize = 16;
/// Does not apply to `system:masters`, so that other users cannot lock out the administrators.
const TOKENS_MAX: usize = 512;

/// The secret of a link or session.
#[derive(Clone)]
pub(crate) struct UiToken(String);

impl UiToken {
    pub(super) fn generate(env: &Env) -> Self {
        let mut secret = [0; 32];
        env.entropy.fill(&mut secret);
        Self(format!("{TOKEN_PREFIX}{}", URL_SAFE_NO_PAD.encode(secret)))
    }

    pub(super) fn parse(authorization: &HeaderValue) -> Option<Self> {
        let token = authorization.to_str().ok()?.strip_prefix("Bearer ")?;
        token.starts_with(TOKEN_PREFIX).then(|| Self(token.to_owned()))
    }

    pub(super) fn as_str(&self) -> &str {
        &self.0
    }

    /// Tokens are looked up by their hash, so that the time of a comparison reveals nothing about them.
    fn hash(&self) -> Vec<u8> {
        digest(&SHA256, self.0.as_bytes()).as_ref().to_vec()
    }
}

/// What a client presented when it created a link.
#[derive(Clone)]
pub(super) struct Credential {
    pub peer: ClientIdentity,
    pub authorization: Option<HeaderValue>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum UiTokenKind {
    Link,
    Session,
}

struct UiTokenRecord {
    kind: UiTokenKind,
    user: String,
    credential: Credential,
    expires_at: Timestamp,
}

#[derive(Default)]
pub(crate) struct UiTokens(Mutex<BTreeMap<Vec<u8>, UiTokenRecord>>);

impl UiTokens {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<Vec<u8>, UiTokenRecord>> {
        self.0.lock()
    }

    /// Returns the link's expiration time.
    pub(super) fn add_link(
        &self,
        link: &UiToken,
        user: &User,
        credential: &Credential,
        now: Timestamp,
    ) -> Result<Timestamp, Status> {
        let mut records = self.lock();
        records.retain(|_, it| now < it.expires_at);
        let own = records.iter().filter(|(_, it)| it.user == user.name);
        let own: Vec<_> = own.map(|(hash, it)| (it.expires_at, hash.clone())).collect();
        if let Some((_, first)) = own.iter().min().filter(|_| own.len() >= TOKENS_PER_USER_MAX) {
            records.remove(first);
        }
        if records.len() >= TOKENS_MAX && !user.is_in_group(GROUP_MASTERS) {
            let message =
                format!("this host already has {TOKENS_MAX} web UI sessions; try another host");
            return Err(Status::too_many_requests(message, 60));
        }
        let (user, credential) = (user.name.clone(), credential.clone());
        let expires_at = now.plus(LINK_LIFETIME);
        records.insert(
            link.hash(),
            UiTokenRecord { kind: UiTokenKind::Link, user, credential, expires_at },
        );
        Ok(expires_at)
    }

    pub(super) fn credential(
        &self,
        token: &UiToken,
        kind: UiTokenKind,
        now: Timestamp,
    ) -> Option<Credential> {
        let records = self.lock();
        let record = records.get(&token.hash()).filter(|it| it.kind == kind && now < it.expires_at);
        record.map(|it| it.credential.clone())
    }

    /// Exchanges an authenticated link for a session. If calls are concurrent, only one succeeds.
    pub(super) fn redeem(
        &self,
        link: &UiToken,
        session: &UiToken,
        now: Timestamp,
    ) -> Result<(), Status> {
        let mut records = self.lock();
        let link = records.remove(&link.hash()).ok_or_else(Status::unauthorized)?;
        let expires_at = now.plus(SESSION_LIFETIME);
        records.insert(
            session.hash(),
            UiTokenRecord { kind: UiTokenKind::Session, expires_at, ..link },
        );
        Ok(())
    }

    pub(super) fn remove(&self, token: &UiToken) {
        self.lock().remove(&token.hash());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Timestamp = Timestamp(0);

    fn add(tokens: &UiTokens, name: &str, user: &User, now: Timestamp) -> Result<UiToken, Status> {
        let credential = Credential { peer: ClientIdentity::NoCertificate, authorization: None };
        let link = UiToken(name.to_owned());
        tokens.add_link(&link, user, &credential, now).map(|_| link)
    }

    #[test]
    fn link_is_single_use_and_links_and_sessions_expire() {
        let (tokens, session) = (UiTokens::default(), UiToken("session".to_owned()));
        let link = add(&tokens, "link", &User::authenticated("ada", &[]), START).unwrap();
        let is_valid = |token, kind, age| tokens.credential(token, kind, START.plus(age)).is_some();
        assert!(is_valid(&link, UiTokenKind::Link, LINK_LIFETIME / 2));
        assert!(!is_valid(&link, UiTokenKind::Link, LINK_LIFETIME));
        assert!(!is_valid(&link, UiTokenKind::Session, Duration::ZERO));
        tokens.redeem(&link, &session, START).unwrap();
        assert!(tokens.redeem(&link, &session, START).is_err());
        assert!(is_valid(&session, UiTokenKind::Session, SESSION_LIFETIME / 2));
        assert!(!is_valid(&session, UiTokenKind::Session, SESSION_LIFETIME));
        assert!(!is_valid(&session, UiTokenKind::Link, Duration::ZERO));
    }

    #[test]
    fn tokens_are_limited_per_user_and_in_total() {
        let (tokens, ada) = (UiTokens::default(), User::authenticated("ada", &[]));
        for index in 0..100 {
            add(&tokens, &format!("ada-{index}"), &ada, Timestamp(index)).unwrap();
        }
        assert_eq!(tokens.lock().len(), TOKENS_PER_USER_MAX);
        let add_for = |name: &str, groups: &[&str], now| {
            add(&tokens, name, &User::authenticated(name, groups), now).is_ok()
        };
        let n_added = (0..TOKENS_MAX).filter(|it| add_for(&it.to_string(), &[], START)).count();
        assert_eq!(n_added, TOKENS_MAX - TOKENS_PER_USER_MAX);
        assert!(add_for("admin", &[GROUP_MASTERS], START));
        assert!(add_for("later", &[], START.plus(LINK_LIFETIME)));
    }
}
