//! The issuers and audiences of service account tokens: those of the flags, and those that the cluster had before.

use anyhow::Context;
use kactor_api::{KeyIdForm, TokenTrust};
use kactor_pki::{Pki, TokenPublicKey};

use crate::identity::SERVICE_ACCOUNT_ISSUER;

/// `--service-account-issuer`, `--api-audiences` and `--service-account-jwks-uri`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TokenSettings {
    pub issuers: Vec<String>,
    pub audiences: Vec<String>,
    pub jwks_uri: Option<String>,
}

impl TokenSettings {
    /// The accepted issuers, starting with that of new tokens. The one that applies without the flag is always
    /// accepted, so that setting the flag does not invalidate the tokens of running pods.
    pub fn accepted_issuers(&self, pki: &Pki) -> Vec<String> {
        merge(&self.issuers, &or_default(pki.inherited().map(|it| &it.issuers)))
    }

    /// The audiences that the API accepts, likewise.
    pub fn accepted_audiences(&self, pki: &Pki) -> Vec<String> {
        merge(self.configured_audiences(), &or_default(pki.inherited().map(|it| &it.audiences)))
    }

    pub fn configured_audiences(&self) -> &[String] {
        if self.audiences.is_empty() { &self.issuers } else { &self.audiences }
    }

    pub fn trust(&self, pki: &Pki) -> anyhow::Result<TokenTrust> {
        let mut imported_keys = Vec::new();
        for pem in pki.inherited().iter().flat_map(|it| &it.token_keys) {
            let keys = TokenPublicKey::parse_all(pem);
            imported_keys.extend(keys.context("failed to load an imported service account key")?);
        }
        Ok(TokenTrust {
            earlier_issuers: self.accepted_issuers(pki).split_off(1),
            default_audiences: self.configured_audiences().to_vec(),
            imported_keys,
            key_id_form: match pki.has_kubernetes_key_ids() {
                true => KeyIdForm::Kubernetes,
                false => KeyIdForm::PointHash,
            },
            jwks_uri: self.jwks_uri.clone(),
        })
    }
}

fn or_default(inherited: Option<&Vec<String>>) -> Vec<String> {
    let inherited = inherited.filter(|it| !it.is_empty()).cloned();
    inherited.unwrap_or_else(|| vec![SERVICE_ACCOUNT_ISSUER.to_owned()])
}

/// Returns each value once, in order.
fn merge(first: &[String], second: &[String]) -> Vec<String> {
    let mut merged = Vec::new();
    for value in first.iter().chain(second) {
        if !merged.contains(value) {
            merged.push(value.clone());
        }
    }
    merged
}
