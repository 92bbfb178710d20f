//! Authentication and authorization, delegated to the control plane over the node's connection to it (the session).
//!
//! A client certificate from the cluster CA identifies its user directly (the listener has verified it). A bearer token
//! is checked with a TokenReview, and every permission with a SubjectAccessReview. Results are cached with the
//! kubelet's default TTLs (kubernetes pkg/kubelet/apis/config/v1beta1/defaults.go), so a revoked permission expires
//! within minutes and a brief control plane outage does not break monitoring. Tokens are cached by their hash.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use http::HeaderMap;
use http::header::AUTHORIZATION;
use kactor_interfaces::ControlPlaneClient;
use kactor_json::{Value, json};
use kactor_protocol::node::{ApiTarget, ApiVerb, CallApi};
use kactor_runtime::TtlCache;
use kactor_runtime::env::Env;
use parking_lot::Mutex;
use ring::digest::{SHA256, digest};

use crate::route::RequiredPermission;

/// Cache TTLs of review results.
const TOKEN_TTL: Duration = Duration::from_secs(120);
const INVALID_TOKEN_TTL: Duration = Duration::from_secs(10);
const ALLOWED_TTL: Duration = Duration::from_secs(300);
const FORBIDDEN_TTL: Duration = Duration::from_secs(30);
const TOKENS_LEN_MAX: usize = 1024;
const DECISIONS_LEN_MAX: usize = 4096;
/// Maximum token length, which is longer than any token that Kubernetes issues.
const TOKEN_BYTES_MAX: usize = 16 * 1024;

const ALL_AUTHENTICATED: &str = "system:authenticated";

/// The peer of a connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum KubeletPeer {
    /// The control plane, through the session. It has already authorized its own client.
    ControlPlane,
    /// A network client.
    Network(ClientCertificate),
}

/// A connection's client certificate, verified against the cluster CA.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ClientCertificate {
    None,
    Verified {
        user: String,
        groups: Vec<String>,
    },
    /// Not issued by the cluster CA, expired, or not valid for client authentication.
    Invalid(String),
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct KubeletUser {
    pub name: String,
    pub uid: String,
    pub groups: Vec<String>,
    pub extra: BTreeMap<String, Vec<String>>,
}

/// Why a request is denied.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum KubeletAuthError {
    /// 401: missing or invalid credentials. The reason is only logged, not sent to the client.
    #[error("Unauthorized")]
    Unauthorized(String),
    /// 403: the user lacks the required permission.
    #[error(
        "Forbidden (user={user}, verb={verb}, resource=nodes, subresource(s)={subresources:?})"
    )]
    Forbidden { user: String, verb: &'static str, subresources: &'static [&'static str] },
    /// 503: the review request to the control plane failed.
    #[error("failed to authorize the request with the control plane: {0}; try again")]
    ReviewFailed(String),
}

type DecisionKey = (KubeletUser, &'static str, &'static str);

pub struct KubeletAuth {
    env: Env,
    node: String,
    control_plane: Arc<dyn ControlPlaneClient>,
    tokens: Mutex<TtlCache<Vec<u8>, Option<KubeletUser>>>,
    decisions: Mutex<TtlCache<DecisionKey, bool>>,
}

impl KubeletAuth {
    pub fn new(env: Env, node: String, control_plane: Arc<dyn ControlPlaneClient>) -> Self {
        Self {
            env,
            node,
            control_plane,
            tokens: Mutex::new(TtlCache::new(TOKENS_LEN_MAX)),
            decisions: Mutex::new(TtlCache::new(DECISIONS_LEN_MAX)),
        }
    }

    /// Authenticates and authorizes a request. Anonymous requests are rejected, as in kubeadm's kubelet configuration.
    pub async fn authorize(
        &self,
        client: &KubeletPeer,
        headers: &HeaderMap,
        permission: &RequiredPermission,
    ) -> Result<(), KubeletAuthError> {
        let user = match client {
            KubeletPeer::ControlPlane => return Ok(()),
            KubeletPeer::Network(certificate) => self.authenticate(certificate, headers).await?,
        };
        for subresource in permission.subresources {
            if self.is_allowed(&user, permission.verb, subresource).await? {
                return Ok(());
            }
        }
        let (verb, subresources) = (permission.verb, permission.subresources);
        Err(KubeletAuthError::Forbidden { user: user.name, verb, subresources })
    }

    async fn authenticate(
        &self,
        certificate: &ClientCertificate,
        headers: &HeaderMap,
    ) -> Result<KubeletUser, KubeletAuthError> {
        if let ClientCertificate::Verified { user, groups } = certificate {
            let mut groups = groups.clone();
            groups.push(ALL_AUTHENTICATED.to_owned());
            return Ok(KubeletUser { name: user.clone(), groups, ..KubeletUser::default() });
        }
        match bearer(headers) {
            Some(token) => self.review_token(token).await,
            None => Err(KubeletAuthError::Unauthorized(match certificate {
                ClientCertificate::Invalid(reason) => reason.clone(),
                _ => "neither a client certificate nor a bearer token".to_owned(),
            })),
        }
    }

    async fn review_token(&self, token: &str) -> Result<KubeletUser, KubeletAuthError> {
        let invalid_token = || KubeletAuthError::Unauthorized("the token is not valid".to_owned());
        if token.len() > TOKEN_BYTES_MAX {
            return Err(invalid_token());
        }
        let key = digest(&SHA256, token.as_bytes()).as_ref().to_vec();
        let now = self.env.monotonic();
        if let Some(cached) = self.tokens.lock().get(&key, now) {
            return cached.clone().ok_or_else(invalid_token);
        }
        let response = self
            .post_review("authentication.k8s.io", "TokenReview", json!({ "token": token }))
            .await?;
        let status = &response["status"];
        let user = (status["authenticated"] == true).then(|| parse_user_info(&status["user"]));
        let ttl = if user.is_some() { TOKEN_TTL } else { INVALID_TOKEN_TTL };
        self.tokens.lock().insert(key, user.clone(), self.env.monotonic(), ttl);
        user.ok_or_else(invalid_token)
    }

    async fn is_allowed(
        &self,
        user: &KubeletUser,
        verb: &'static str,
        subresource: &'static str,
    ) -> Result<bool, KubeletAuthError> {
        let key = (user.clone(), verb, subresource);
        if let Some(cached) = self.decisions.lock().get(&key, self.env.monotonic()) {
            return Ok(*cached);
        }
        let spec = json!({
            "user": user.name,
            "uid": user.uid,
            "groups": user.groups,
            "extra": user.extra,
            "resourceAttributes": {
                "verb": verb,
                "version": "v1",
                "resource": "nodes",
                "subresource": subresource,
                "name": self.node,
            },
        });
        let response =
            self.post_review("authorization.k8s.io", "SubjectAccessReview", spec).await?;
        let allowed = response["status"]["allowed"] == true;
        let ttl = if allowed { ALLOWED_TTL } else { FORBIDDEN_TTL };
        self.decisions.lock().insert(key, allowed, self.env.monotonic(), ttl);
        Ok(allowed)
    }

    /// Posts a review as this node.
    async fn post_review(
        &self,
        group: &str,
        kind: &str,
        spec: Value,
    ) -> Result<Value, KubeletAuthError> {
        let review = json!({ "apiVersion": format!("{group}/v1"), "kind": kind, "spec": spec });
        let target = ApiTarget {
            group: group.to_owned(),
            version: "v1".to_owned(),
            resource: format!("{}s", kind.to_ascii_lowercase()),
            subresource: None,
            namespace: None,
            name: None,
        };
        let body = review.to_string().into();
        let call = CallApi { verb: ApiVerb::Create, target, options: Vec::new(), body };
        let reply = self
            .control_plane
            .call(call)
            .await
            .map_err(|it| KubeletAuthError::ReviewFailed(it.to_string()))?;
        if reply.code >= 300 {
            let status: Value = serde_json::from_slice(&reply.body).unwrap_or_default();
            let message = status["message"].as_str().unwrap_or("no reason given");
            return Err(KubeletAuthError::ReviewFailed(format!(
                "{kind} failed with HTTP {}: {message}",
                reply.code
            )));
        }
        serde_json::from_slice(&reply.body).map_err(|it| {
            KubeletAuthError::ReviewFailed(format!("the {kind} response is not valid JSON: {it}"))
        })
    }
}

fn bearer(headers: &HeaderMap) -> Option<&str> {
    let (scheme, token) = headers.get(AUTHORIZATION)?.to_str().ok()?.trim().split_once(' ')?;
    let token = token.trim();
    (scheme.eq_ignore_ascii_case("bearer") && !token.is_empty()).then_some(token)
}

fn parse_user_info(user_info: &Value) -> KubeletUser {
    let to_strings = |it: &Value| -> Vec<String> {
        let items = it.as_array().into_iter().flatten();
        items.filter_map(Value::as_str).map(str::to_owned).collect()
    };
    let to_string = |it: &Value| it.as_str().unwrap_or_default().to_owned();
    let extra = user_info["extra"].as_object().into_iter().flatten();
    KubeletUser {
        name: to_string(&user_info["username"]),
        uid: to_string(&user_info["uid"]),
        groups: to_strings(&user_info["groups"]),
        extra: extra.map(|(key, values)| (key.to_string(), to_strings(values))).collect(),
    }
}

#[cfg(test)]
mod tests;
