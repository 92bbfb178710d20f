//! Selects the credentials from a pod's pull secrets that match an image, in the order to try them. No IO.
//!
//! Follows the kubelet (pkg/credentialprovider): a key is a host, optionally with globs, a port and a path prefix.
//! Longer keys come first, and Docker Hub's legacy address is the fallback for its images. Unlike the kubelet, this
//! honors `identitytoken`, trims padding from passwords, and skips an unreadable secret instead of failing.

use std::collections::BTreeMap;

use base64::Engine;
use base64::alphabet::STANDARD;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use kactor_drivers::RegistryAuth;
use kactor_json::{Value, json};
use kactor_protocol::ErrorChain;
use serde::Deserialize;

use crate::go_json::{self, GoJsonError};
use crate::node_credentials::{CredentialLookup, PullServiceAccount};
use crate::pull_records::PullCredentials;
use crate::reference::ImageReference;

/// Accepts padded and unpadded input, as Go does.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &STANDARD,
    GeneralPurposeConfig::new()
        .with_decode_padding_mode(DecodePaddingMode::Indifferent)
        .with_decode_allow_trailing_bits(true),
);

/// Docker Hub's key in files written by `docker login`.
const DOCKER_HUB_KEY: &str = "index.docker.io";

/// The credentials of a pod's pull secrets.
#[derive(Debug, Default)]
pub struct PullKeyring {
    by_key: BTreeMap<String, Vec<PullAttempt>>,
    /// An error message for each secret that could not be read.
    pub errors: Vec<String>,
}

/// The authentication to use for one pull attempt.
#[derive(Debug, Clone)]
pub struct PullAttempt {
    pub auth: RegistryAuth,
    /// The credential identity that is recorded with the image. `None` if anonymous.
    pub credentials: Option<PullCredentials>,
}

impl PullAttempt {
    const ANONYMOUS: Self = Self { auth: RegistryAuth::Anonymous, credentials: None };

    fn new(auth: RegistryAuth, secret: &Value) -> Self {
        if auth == RegistryAuth::Anonymous {
            return Self::ANONYMOUS;
        }
        let text = |key: &str| secret["metadata"][key].as_str().unwrap_or_default().to_owned();
        let credentials = PullCredentials {
            namespace: text("namespace"),
            name: text("name"),
            uid: text("uid"),
            hash: PullCredentials::hash(&auth),
        };
        Self { auth, credentials: Some(credentials) }
    }
}

/// Why a pull secret cannot be read.
#[derive(Debug, thiserror::Error)]
enum PullSecretError {
    #[error("its type is {0:?}, not kubernetes.io/dockerconfigjson")]
    WrongType(String),
    #[error("{key} is not valid base64")]
    Base64 { key: &'static str, source: base64::DecodeError },
    /// serde's error may quote a password, so only the position is kept.
    #[error("{key} is not a valid Docker config (line {line}, column {column})")]
    Malformed { key: &'static str, line: usize, column: usize },
    #[error("{server}")]
    Auth { server: String, source: InvalidAuth },
}

/// The `auth` field of a Docker config cannot be decoded.
#[derive(Debug, thiserror::Error)]
#[error("auth must be the base64 of username:password")]
pub struct InvalidAuth;

/// `~/.docker/config.json`. The legacy `.dockercfg` is just its `auths` map.
#[derive(Deserialize)]
struct DockerConfigJson {
    #[serde(default)]
    auths: Option<BTreeMap<String, DockerAuthEntry>>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct DockerAuthEntry {
    username: Option<String>,
    password: Option<String>,
    auth: Option<String>,
    identitytoken: Option<String>,
    registrytoken: Option<String>,
}

impl PullKeyring {
    /// Builds the keyring from Secret objects, in the order of the pod's `imagePullSecrets`.
    pub fn new(secrets: &[Value]) -> Self {
        let mut keyring = Self::default();
        for secret in secrets {
            if let Err(error) = keyring.add(secret) {
                let name = secret["metadata"]["name"].as_str().unwrap_or_default();
                keyring
                    .errors
                    .push(format!("invalid image pull secret {name}: {}", ErrorChain(&error)));
            }
        }
        keyring
    }

    fn add(&mut self, secret: &Value) -> Result<(), PullSecretError> {
        let content = |key: &'static str| {
            let text = secret["data"][key].as_str().unwrap_or_default();
            BASE64.decode(text).map_err(|source| PullSecretError::Base64 { key, source })
        };
        let malformed = |key, it: GoJsonError| PullSecretError::Malformed {
            key,
            line: it.line,
            column: it.column,
        };
        let auth_entries = match secret["type"].as_str().unwrap_or_default() {
            "kubernetes.io/dockerconfigjson" => {
                let key = ".dockerconfigjson";
                let config: Result<DockerConfigJson, _> = go_json::from_slice(&content(key)?);
                config.map_err(|it| malformed(key, it))?.auths.unwrap_or_default()
            }
            "kubernetes.io/dockercfg" => {
                let key = ".dockercfg";
                go_json::from_slice(&content(key)?).map_err(|it| malformed(key, it))?
            }
            other => return Err(PullSecretError::WrongType(other.to_owned())),
        };
        let mut result = Ok(());
        for (server, auth_entry) in auth_entries {
            match parse_auth(auth_entry) {
                Ok(auth) => {
                    self.by_key
                        .entry(normalize_key(&server))
                        .or_default()
                        .push(PullAttempt::new(auth, secret));
                }
                Err(source) => result = Err(PullSecretError::Auth { server, source }),
            }
        }
        result
    }

    /// Builds the keyring from a node's own Docker config file. Its credentials belong to no Secret.
    pub fn from_docker_config(json: &str) -> Self {
        let data = json!({ ".dockerconfigjson": BASE64.encode(json) });
        let mut keyring = Self::default();
        let secret = json!({ "type": "kubernetes.io/dockerconfigjson", "data": data });
        let error = keyring.add(&secret).err().map(|it| ErrorChain(&it).to_string());
        keyring.errors.extend(error.map(|it| it.replace(".dockerconfigjson", "the file")));
        keyring
    }

    /// Returns the credentials that match an image, in order.
    pub fn credentials(&self, image: &ImageReference) -> Vec<RegistryAuth> {
        let credentials = self.find(&image.to_string()).into_iter().map(|it| it.auth);
        credentials.filter(|it| *it != RegistryAuth::Anonymous).collect()
    }

    /// Returns the attempts to make for an image, in order. If no credentials match, returns one anonymous attempt.
    pub fn find(&self, image: &str) -> Vec<PullAttempt> {
        let anonymous = || vec![PullAttempt::ANONYMOUS];
        let Ok(image) = image.parse::<ImageReference>() else {
            return anonymous(); // The pull itself reports the invalid name.
        };
        let name = image.name();
        let matching = self.by_key.iter().rev().filter(|(key, _)| key_matches(key, &name));
        let matches: Vec<PullAttempt> =
            matching.flat_map(|(_, attempts)| attempts.clone()).collect();
        let hub = self.by_key.get(DOCKER_HUB_KEY).filter(|_| image.registry == "docker.io");
        match (matches.is_empty(), hub) {
            (false, _) => matches,
            (true, Some(attempts)) => attempts.clone(),
            (true, None) => anonymous(),
        }
    }
}

/// Returns a pod's pull attempts, followed by attempts with the credentials of its ServiceAccount and then of the node.
/// An image that is pulled with the node's credentials is available to all pods. An anonymous attempt comes last, so
/// that an expired login of the node does not block public images.
pub fn with_node_credentials(
    pod_attempts: Vec<PullAttempt>,
    lookup: &CredentialLookup,
    account: Option<&PullServiceAccount>,
) -> Vec<PullAttempt> {
    let account_attempts = lookup.account_credentials.iter().filter_map(|auth| {
        Some(PullAttempt { auth: auth.clone(), credentials: Some(account?.pull_credentials()) })
    });
    let node_attempts =
        lookup.credentials.iter().map(|auth| PullAttempt { auth: auth.clone(), credentials: None });
    let node_attempts = account_attempts.chain(node_attempts);
    match pod_attempts.iter().all(|it| it.credentials.is_none()) {
        true => node_attempts.chain(pod_attempts).collect(),
        false => pod_attempts.into_iter().chain(node_attempts).collect(),
    }
}

/// Returns whether an image matches a pattern in a credential provider's `matchImages`.
pub fn image_matches(pattern: &str, image: &ImageReference) -> bool {
    key_matches(&normalize_key(pattern), &image.name())
}

fn parse_auth(auth_entry: DockerAuthEntry) -> Result<RegistryAuth, InvalidAuth> {
    let non_empty = |it: Option<String>| it.filter(|it| !it.is_empty());
    let (mut username, mut password) =
        (auth_entry.username.unwrap_or_default(), auth_entry.password.unwrap_or_default());
    if let Some(auth) = non_empty(auth_entry.auth) {
        (username, password) = decode_auth(&auth)?;
    }
    if username.is_empty() || password.is_empty() {
        if let Some(token) = non_empty(auth_entry.identitytoken) {
            return Ok(RegistryAuth::Basic { username: String::new(), password: token });
        }
        if let Some(token) = non_empty(auth_entry.registrytoken) {
            return Ok(RegistryAuth::Bearer { token });
        }
    }
    // An entry without a username means anonymous access.
    Ok(match username.is_empty() {
        true => RegistryAuth::Anonymous,
        false => RegistryAuth::Basic { username, password },
    })
}

/// Decodes base64 `username:password`. Trailing newlines from `echo` and NUL padding are removed.
pub fn decode_auth(auth: &str) -> Result<(String, String), InvalidAuth> {
    let encoded: String = auth.chars().filter(|it| !it.is_whitespace()).collect();
    let decoded = BASE64.decode(encoded).map_err(|_| InvalidAuth)?;
    let decoded = String::from_utf8(decoded).map_err(|_| InvalidAuth)?;
    let (username, password) = decoded.split_once(':').ok_or(InvalidAuth)?;
    let password = password.trim_end_matches(['\0', '\n', '\r']);
    Ok((username.to_owned(), password.to_owned()))
}

/// Normalizes a Docker config key to host, port and path, dropping the scheme and the API version.
fn normalize_key(server: &str) -> String {
    let rest = server.strip_prefix("https://").or_else(|| server.strip_prefix("http://"));
    let rest = rest.unwrap_or(server);
    let (host, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    let versioned = path.starts_with("/v1/") || path.starts_with("/v2/");
    let path = if versioned { &path["/v1".len()..] } else { path };
    format!("{host}{}", if path == "/" { "" } else { path })
}

/// Returns whether an image name such as `docker.io/library/busybox` matches a key.
fn key_matches(key: &str, name: &str) -> bool {
    let split = |it: &str| {
        let (host, path) = it.split_at(it.find('/').unwrap_or(it.len()));
        let (host, port) = match host.rsplit_once(':') {
            Some((host, port)) if !port.contains(']') => (host, port),
            _ => (host, ""),
        };
        let labels: Vec<String> = host.split('.').map(str::to_owned).collect();
        (labels, port.to_owned(), path.to_owned())
    };
    let ((globs, key_port, prefix), (labels, port, path)) = (split(key), split(name));
    key_port == port
        && globs.len() == labels.len()
        && path.starts_with(&prefix)
        && globs
            .iter()
            .zip(&labels)
            .all(|(glob, label)| glob_matches(glob.as_bytes(), label.as_bytes()))
}

/// Matches `*` and `?` within one label of a hostname. This is cheap: a name has at most 255 bytes, and only the last
/// `*` backtracks.
fn glob_matches(glob: &[u8], text: &[u8]) -> bool {
    let (mut glob_pos, mut text_pos) = (0, 0);
    let mut star = None;
    while text_pos < text.len() {
        match glob.get(glob_pos) {
            Some(b'*') => {
                star = Some((glob_pos, text_pos));
                glob_pos += 1;
            }
            Some(it) if *it == b'?' || *it == text[text_pos] => {
                (glob_pos, text_pos) = (glob_pos + 1, text_pos + 1)
            }
            _ => {
                let Some((star_pos, star_text_pos)) = star else { return false };
                star = Some((star_pos, star_text_pos + 1));
                (glob_pos, text_pos) = (star_pos + 1, star_text_pos + 1);
            }
        }
    }
    glob[glob_pos..].iter().all(|it| *it == b'*')
}

#[cfg(test)]
mod tests;
