//! API access control and auditing: authentication, authorization, admission files, audit and the store size limit.

#![forbid(unsafe_code)]

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use kactor_api::{ApiOptions, DefaultTolerations, OptionalPlugin, ReviewVersion, TokenWebhook};
use kactor_data_dir::identity::token_settings::TokenSettings;

pub mod admission_files;
pub mod audit_log;
pub mod authentication;
mod kubelet_ca;
pub mod store_limit;

/// The API's access configuration. The files are read when it is validated and again when it is applied.
#[derive(Debug, Clone)]
pub struct AccessConfig {
    /// An AuthenticationConfiguration file.
    pub authentication_config: Option<PathBuf>,
    pub token_webhook: Option<TokenWebhookConfig>,
    pub tokens: TokenSettings,
    /// An AuthorizationConfiguration file.
    pub authorization_config: Option<PathBuf>,
    /// The CAs that verify kubelets that are not kactor hosts.
    pub kubelet_certificate_authority: Option<PathBuf>,
    /// An AdmissionConfiguration file.
    pub admission_config: Option<PathBuf>,
    pub admission_plugins: Vec<OptionalPlugin>,
    pub tolerations: DefaultTolerations,
    pub audit: Option<audit_log::AuditConfig>,
    /// In bytes. By default it is derived from this host's memory.
    pub store_size_limit: Option<u64>,
}

/// The webhook that authenticates bearer tokens.
#[derive(Debug, Clone)]
pub struct TokenWebhookConfig {
    pub kubeconfig: PathBuf,
    pub version: ReviewVersion,
    pub cache_ttl: Duration,
}

impl AccessConfig {
    /// Validates all configuration files before anything is created. An error names the flag, the file, the location
    /// and the cause.
    pub fn validate(&self) -> anyhow::Result<()> {
        self.audit.as_ref().map(audit_log::AuditConfig::validate).transpose()?;
        self.authentication_config
            .as_deref()
            .map(authentication::read_authentication_config)
            .transpose()?;
        self.token_webhook()?;
        self.kubelet_serving_cas()?;
        self.authorization_config
            .as_deref()
            .map(authentication::read_authorization_config)
            .transpose()?;
        self.admission_config.as_deref().map_or(Ok(()), admission_files::validate)
    }

    /// Returns the API's store size limit, authenticators, authorizers and admission settings.
    pub fn api_options(&self) -> anyhow::Result<ApiOptions> {
        let file = self.authentication_config.as_deref();
        let authentication = file.map(authentication::read_authentication_config).transpose()?;
        let token_webhook = self.token_webhook()?;
        let file = self.authorization_config.as_deref();
        let authorization = file.map(authentication::read_authorization_config).transpose()?;
        if authorization.as_ref().is_some_and(|it| !it.has_node() || !it.has_rbac()) {
            tracing::warn!(
                "--authorization-config omits Node or RBAC; nodes, controllers and the scheduler can \
                 do only what a webhook authorizer allows"
            );
        }
        let file = self.admission_config.as_deref();
        let config = file.map(admission_files::read_config).transpose()?;
        let mut admission = config.unwrap_or_default().settings;
        self.admission_plugins.iter().for_each(|it| admission.enable(*it));
        admission.tolerations = self.tolerations;
        if admission.has_unused_node_selectors() {
            tracing::warn!(
                "PodNodeSelector is configured but has no effect; add it to --enable-admission-plugins"
            );
        }
        Ok(ApiOptions {
            admission: Arc::new(admission),
            store_bytes_max: Some(self.store_size_limit.unwrap_or_else(store_limit::default_limit)),
            authentication,
            token_webhook,
            authorization,
            ..ApiOptions::default()
        })
    }

    pub fn kubelet_serving_cas(&self) -> anyhow::Result<Option<Vec<u8>>> {
        self.kubelet_certificate_authority.as_deref().map(kubelet_ca::read).transpose()
    }

    fn token_webhook(&self) -> anyhow::Result<Option<TokenWebhook>> {
        let Some(webhook) = &self.token_webhook else { return Ok(None) };
        let endpoint = authentication::read_webhook_kubeconfig(&webhook.kubeconfig);
        let endpoint = endpoint.map_err(|error| {
            anyhow::anyhow!("--authentication-token-webhook-config-file: {error}")
        })?;

        Ok(Some(TokenWebhook::new(endpoint, webhook.version, webhook.cache_ttl)))
    }
}
