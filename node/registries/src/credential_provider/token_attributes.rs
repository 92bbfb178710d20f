//! A provider's `tokenAttributes`: which ServiceAccount token and annotations its plugin gets, and which pods may share
//! a cached response.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{bail, ensure};
use kactor_images::Digest;
use kactor_images::node_credentials::{PullServiceAccount, TokenRequirement};
use kactor_model::names::qualified_name;
use serde::Deserialize;

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(super) struct TokenAttributesEntry {
    service_account_token_audience: String,
    cache_type: TokenCacheType,
    require_service_account: bool,
    required_service_account_annotation_keys: Option<Vec<String>>,
    optional_service_account_annotation_keys: Option<Vec<String>>,
}

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
enum TokenCacheType {
    Token,
    ServiceAccount,
}

pub(super) struct TokenAttributes {
    pub requirement: TokenRequirement,
    /// If false, the plugin runs without a token for pods that have no ServiceAccount.
    pub requires_service_account: bool,
    /// The required and the optional keys.
    annotation_keys: BTreeSet<String>,
    cache_type: TokenCacheType,
}

/// What a plugin is told about a pod's ServiceAccount.
pub(super) struct AccountInput<'a> {
    pub token: &'a str,
    pub annotations: BTreeMap<&'a str, &'a str>,
    /// Only requests with the same scope share a cached response.
    pub cache_scope: Digest,
    /// Whether the scope includes the token, so that the plugin may return the token as a password.
    pub is_cached_by_token: bool,
}

impl TokenAttributes {
    /// An error starts with the name of the field.
    pub fn new(entry: TokenAttributesEntry) -> anyhow::Result<Self> {
        let audience = entry.service_account_token_audience;
        ensure!(
            !audience.is_empty(),
            "tokenAttributes.serviceAccountTokenAudience: must not be empty"
        );
        let required = entry.required_service_account_annotation_keys.unwrap_or_default();
        let optional = entry.optional_service_account_annotation_keys.unwrap_or_default();
        ensure!(
            entry.require_service_account || required.is_empty(),
            "tokenAttributes.requireServiceAccount: cannot be false when requiredServiceAccountAnnotationKeys is set"
        );
        let mut annotation_keys = BTreeSet::new();
        for key in required.iter().chain(&optional) {
            if let Some(problem) = qualified_name(&key.to_lowercase()).first() {
                bail!("tokenAttributes: invalid annotation key {key:?}: {problem}");
            }
            ensure!(
                annotation_keys.insert(key.clone()),
                "tokenAttributes: annotation key {key:?} is listed twice"
            );
        }
        Ok(Self {
            requirement: TokenRequirement { audience, required_annotations: required },
            requires_service_account: entry.require_service_account,
            annotation_keys,
            cache_type: entry.cache_type,
        })
    }

    /// Returns `None` if the plugin does not serve this account, or the account's token is missing.
    pub fn input<'a>(&self, account: &'a PullServiceAccount) -> Option<AccountInput<'a>> {
        let token = account.tokens.get(&self.requirement.audience)?.as_str();
        if !self.requirement.is_met_by(account) {
            return None;
        }
        let listed = account.annotations.iter().filter(|it| self.annotation_keys.contains(it.0));
        let annotations: BTreeMap<&str, &str> =
            listed.map(|(key, value)| (key.as_str(), value.as_str())).collect();
        let is_cached_by_token = self.cache_type == TokenCacheType::Token;
        let identity = (&account.namespace, &account.name, &account.uid);
        // The debug format quotes each string, so different values cannot produce the same text.
        let scope = format!("{:?}", (identity, &annotations, is_cached_by_token.then_some(token)));
        let cache_scope = Digest::of(scope.as_bytes());
        Some(AccountInput { token, annotations, cache_scope, is_cached_by_token })
    }
}
