//! Bootstrap tokens (`ID.SECRET`), which are stored in Secrets in kube-system and authenticate a host before it has its
//! own identity.
//!
//! Reference: Kubernetes plugin/pkg/auth/authenticator/token/bootstrap and k8s.io/cluster-bootstrap.

use std::collections::BTreeSet;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use kactor_json::Value;
use kactor_model::well_known::BOOTSTRAP_TOKEN_TYPE;
use kactor_objects::json;
use kactor_protocol::store::Key;
use kactor_protocol::time::Timestamp;
use ring::digest::{SHA256, digest};

use super::Authenticator;
use crate::request::User;
use crate::token::TokenError;

const GROUP: &str = "system:bootstrappers";
const ID_LEN: usize = 6;
const SECRET_LEN: usize = 16;
const GROUP_SUFFIX_LEN_MAX: usize = 256;

impl Authenticator {
    /// Authenticates a bootstrap token. Returns `None` if the token has another format.
    pub(super) fn bootstrap_user(&self, token: &str) -> Option<Result<User, TokenError>> {
        let (id, secret) = parse(token)?;
        let user = self
            .bootstrap_secret(id)
            .and_then(|it| validate_token(&it, id, secret, self.client.env.wall()));
        Some(user.map_err(|cause| TokenError::Bootstrap { id: id.to_owned(), cause }))
    }

    fn bootstrap_secret(&self, id: &str) -> Result<Value, &'static str> {
        let name = format!("bootstrap-token-{id}");
        let key =
            Key::new("", "secrets", "kube-system", &name).map_err(|_| "invalid Secret name")?;
        let stored =
            self.store.get(&key).ok_or("the token's Secret was not found in kube-system")?;
        let body =
            self.codec.plaintext(&stored).map_err(|_| "failed to decrypt the token's Secret")?;
        serde_json::from_slice(&body).map_err(|_| "failed to parse the token's Secret")
    }
}

fn parse(token: &str) -> Option<(&str, &str)> {
    let (id, secret) = token.split_once('.')?;
    let is_lowercase_alphanumeric =
        |it: &str| it.bytes().all(|it| it.is_ascii_lowercase() || it.is_ascii_digit());
    let has_valid_lengths = id.len() == ID_LEN && secret.len() == SECRET_LEN;
    (has_valid_lengths && is_lowercase_alphanumeric(id) && is_lowercase_alphanumeric(secret))
        .then_some((id, secret))
}

/// Checks `id` and `secret` against the Secret and returns the user.
fn validate_token(
    object: &Value,
    id: &str,
    secret: &str,
    now: Timestamp,
) -> Result<User, &'static str> {
    let data = |key: &str| {
        let bytes = STANDARD.decode(object["data"][key].as_str().unwrap_or_default());
        bytes.ok().and_then(|it| String::from_utf8(it).ok()).unwrap_or_default()
    };
    if !json::text(object, "metadata.deletionTimestamp").is_empty() {
        return Err("the token's Secret is being deleted");
    }
    if object["type"] != BOOTSTRAP_TOKEN_TYPE {
        return Err("the token's Secret is not of type bootstrap.kubernetes.io/token");
    }
    // Compare digests, so that the timing reveals nothing about the secret.
    let hash = |it: &str| digest(&SHA256, it.as_bytes());
    if hash(&data("token-secret")).as_ref() != hash(secret).as_ref() || data("token-id") != id {
        return Err("the token does not match its Secret");
    }
    let expiration = data("expiration");
    if !expiration.is_empty() && expiration.parse::<Timestamp>().map_or(true, |it| it <= now) {
        return Err("the token has expired");
    }
    if data("usage-bootstrap-authentication") != "true" {
        return Err("the token's Secret does not set usage-bootstrap-authentication: true");
    }
    let mut groups = BTreeSet::from([GROUP.to_owned()]);
    let extra = data("auth-extra-groups");
    for group in extra.split(',').filter(|_| !extra.is_empty()) {
        if !is_valid_extra_group(group) {
            return Err("a group in auth-extra-groups does not match system:bootstrappers:NAME");
        }
        groups.insert(group.to_owned());
    }
    let groups: Vec<&str> = groups.iter().map(String::as_str).collect();
    Ok(User::authenticated(format!("system:bootstrap:{id}"), &groups))
}

fn is_valid_extra_group(name: &str) -> bool {
    let suffix = name.strip_prefix(GROUP).and_then(|it| it.strip_prefix(':')).unwrap_or_default();
    let is_lowercase_alphanumeric = |it: u8| it.is_ascii_lowercase() || it.is_ascii_digit();
    suffix.len() <= GROUP_SUFFIX_LEN_MAX
        && suffix.bytes().all(|it| is_lowercase_alphanumeric(it) || matches!(it, b':' | b'-'))
        && suffix.bytes().next_back().is_some_and(is_lowercase_alphanumeric)
}

#[cfg(test)]
mod tests {
    use kactor_json::json;

    use super::*;

    #[test]
    fn validates_token_against_secret() {
        const ID: &str = "abcdef";
        const TOKEN_SECRET: &str = "0123456789abcdef";
        let authenticate = |changes: &[(&str, &str)]| {
            let mut secret = json!({"type": BOOTSTRAP_TOKEN_TYPE, "data": {}});
            let data = [
                ("token-id", ID),
                ("token-secret", TOKEN_SECRET),
                ("usage-bootstrap-authentication", "true"),
            ];
            for (key, value) in data.iter().chain(changes) {
                secret["data"][*key] = json!(STANDARD.encode(value));
            }
            let user = validate_token(&secret, ID, TOKEN_SECRET, Timestamp::from_seconds(60));
            user.map_or_else(str::to_owned, |it| format!("{} {}", it.name, it.groups.join(" ")))
        };
        let default_user = "system:bootstrap:abcdef system:bootstrappers system:authenticated";
        let user_with_group = "system:bootstrap:abcdef system:bootstrappers system:bootstrappers:a-b \
                       system:authenticated";
        for (key, value, expected) in [
            ("description", "mine", default_user),
            ("auth-extra-groups", "system:bootstrappers:a-b", user_with_group),
            ("auth-extra-groups", "system:masters", "a group in auth-extra-groups"),
            ("auth-extra-groups", "system:bootstrappers:a-", "a group in auth-extra-groups"),
            ("expiration", "1970-01-01T00:01:01Z", default_user),
            ("expiration", "1970-01-01T00:01:00Z", "the token has expired"),
            ("expiration", "tomorrow", "the token has expired"),
            ("token-secret", "0123456789abcdeg", "the token does not match its Secret"),
            ("token-id", "abcdeg", "the token does not match its Secret"),
            ("usage-bootstrap-authentication", "false", "the token's Secret does not set"),
        ] {
            let actual = authenticate(&[(key, value)]);
            assert!(actual.starts_with(expected), "{key}={value}: {actual}");
        }
    }

    #[test]
    fn ignores_other_token_formats() {
        assert_eq!(parse("abcdef.0123456789abcdef"), Some(("abcdef", "0123456789abcdef")));
        for other in ["abcde.0123456789abcdef", "abcdeF.0123456789abcdef", "a.b.c", ""] {
            assert_eq!(parse(other), None, "{other}");
        }
    }
}
