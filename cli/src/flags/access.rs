//! The authentication, authorization, admission and audit flags of `kactor up`. They are named as in kube-apiserver.

use std::path::PathBuf;
use std::time::Duration;

use clap::{ArgGroup, Args};
use kactor_access::{AccessConfig, TokenWebhookConfig, audit_log, store_limit};
use kactor_api::audit::AuditBatchConfig;
use kactor_api::{OptionalPlugin, ReviewVersion, UnknownPluginError};
use kactor_data_dir::identity::token_settings::TokenSettings;
use kactor_history::time::parse_duration_or_seconds;

const TOKEN_WEBHOOK_FLAG: &str = "--authentication-token-webhook-config-file";

#[derive(Debug, Clone, Args)]
#[command(group(ArgGroup::new("audit_to").multiple(true)))]
pub struct AccessFlags {
    /// OIDC/JWT issuers and claim mappings: an AuthenticationConfiguration (apiserver.config.k8s.io/v1).
    #[arg(long, value_name = "FILE")]
    authentication_config: Option<PathBuf>,
    /// Kubeconfig of a webhook that authenticates bearer tokens that no other authenticator recognizes.
    #[arg(long, value_name = "FILE")]
    authentication_token_webhook_config_file: Option<PathBuf>,
    /// How long responses from the token webhook are cached.
    #[arg(long, value_name = "TIME", default_value = "2m", value_parser = parse_duration_or_seconds)]
    authentication_token_webhook_cache_ttl: Duration,
    /// API version of the TokenReview sent to the token webhook.
    #[arg(long, value_name = "v1|v1beta1", default_value = "v1beta1", value_parser = parse_review_version)]
    authentication_token_webhook_version: ReviewVersion,
    /// Issuer (`iss`) of service account tokens. If repeated, the first issues and all are accepted. The default stays
    /// accepted. Default: the issuer of the imported cluster, or `https://kubernetes.default.svc.cluster.local`.
    #[arg(long, value_name = "URL", value_parser = parse_token_claim)]
    service_account_issuer: Vec<String>,
    /// Audiences of the service account tokens for the API. Default: the issuers.
    #[arg(long, value_name = "AUDIENCE,...", value_delimiter = ',', value_parser = parse_token_claim)]
    api_audiences: Vec<String>,
    /// Public URL of the token keys, for the OIDC discovery document. Default: `/openid/v1/jwks` on this host.
    #[arg(long, value_name = "URL", value_parser = parse_https_url)]
    service_account_jwks_uri: Option<String>,
    /// Ordered list of authorizers: an AuthorizationConfiguration (apiserver.config.k8s.io/v1). Default: Node, RBAC.
    #[arg(long, value_name = "FILE")]
    authorization_config: Option<PathBuf>,
    /// CAs that verify the serving certificates of kubelets that are not kactor hosts. Default: no verification.
    #[arg(long, value_name = "FILE")]
    kubelet_certificate_authority: Option<PathBuf>,
    /// Pod Security defaults, node selectors, webhooks and policies: an AdmissionConfiguration (apiserver.config.k8s.io/v1).
    #[arg(long, value_name = "FILE")]
    admission_control_config_file: Option<PathBuf>,
    /// Optional admission plugins: AlwaysPullImages, DenyServiceExternalIPs, OwnerReferencesPermissionEnforcement,
    /// PodNodeSelector.
    #[arg(long, value_name = "NAME,...", value_delimiter = ',', value_parser = parse_plugin_name)]
    enable_admission_plugins: Vec<String>,
    /// Which requests are audited, and at which level: a Policy (audit.k8s.io/v1).
    #[arg(long, alias = "audit-policy-file", value_name = "FILE", requires = "audit_to")]
    audit_policy: Option<PathBuf>,
    /// File for audit events, one JSON object per line; `-` is standard output.
    #[arg(long, alias = "audit-log-path", value_name = "FILE|-")]
    #[arg(group = "audit_to", requires = "audit_policy")]
    audit_log: Option<PathBuf>,
    /// Kubeconfig of a webhook that receives audit events in batches.
    #[arg(long, value_name = "FILE", group = "audit_to", requires = "audit_policy")]
    audit_webhook_config_file: Option<PathBuf>,
    /// Number of events buffered for the audit webhook; further events are dropped.
    #[arg(long, value_name = "N", default_value = "10000")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    audit_webhook_batch_buffer_size: u32,
    /// Maximum number of events in a batch.
    #[arg(long, value_name = "N", default_value = "400")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    audit_webhook_batch_max_size: u32,
    /// How long to wait before sending a batch that is not full.
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = parse_duration_or_seconds)]
    audit_webhook_batch_max_wait: Duration,
    /// Initial backoff before a failed batch is retried.
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = parse_duration_or_seconds)]
    audit_webhook_initial_backoff: Duration,
    /// Maximum total size of stored objects, such as 2Gi. Above it, only deletions and writes that keep the cluster
    /// running are accepted. Default: a quarter of this host's memory (or of kactor's cgroup limit), at most 4Gi.
    #[arg(long, alias = "quota-backend-bytes", value_name = "SIZE", value_parser = store_limit::parse)]
    #[arg(help_heading = "Control plane")]
    store_size_limit: Option<u64>,
}

fn parse_review_version(text: &str) -> Result<ReviewVersion, String> {
    ReviewVersion::parse(text).ok_or_else(|| "expected v1 or v1beta1".to_owned())
}

/// Each issuer and audience is a part of every pod's token.
fn parse_token_claim(text: &str) -> Result<String, String> {
    let is_valid = (1..=512).contains(&text.len()) && text.bytes().all(|it| it.is_ascii_graphic());
    match is_valid {
        true => Ok(text.to_owned()),
        false => Err("expected 1 to 512 ASCII characters without spaces".to_owned()),
    }
}

fn parse_https_url(text: &str) -> Result<String, String> {
    match text.strip_prefix("https://") {
        Some(rest) if !rest.is_empty() => parse_token_claim(text),
        _ => Err("expected a URL that starts with https://".to_owned()),
    }
}

fn parse_plugin_name(name: &str) -> Result<String, UnknownPluginError> {
    OptionalPlugin::parse(name.trim()).map(|_| name.trim().to_owned())
}

impl AccessFlags {
    pub fn to_config(&self) -> AccessConfig {
        let token_webhook = |kubeconfig| TokenWebhookConfig {
            kubeconfig,
            version: self.authentication_token_webhook_version,
            cache_ttl: self.authentication_token_webhook_cache_ttl,
        };
        AccessConfig {
            authentication_config: self.authentication_config.clone(),
            token_webhook: self.authentication_token_webhook_config_file.clone().map(token_webhook),
            tokens: TokenSettings {
                issuers: self.service_account_issuer.clone(),
                audiences: self.api_audiences.clone(),
                jwks_uri: self.service_account_jwks_uri.clone(),
            },
            authorization_config: self.authorization_config.clone(),
            kubelet_certificate_authority: self.kubelet_certificate_authority.clone(),
            admission_config: self.admission_control_config_file.clone(),
            admission_plugins: self
                .enable_admission_plugins
                .iter()
                .filter_map(|it| OptionalPlugin::parse(it).ok().flatten())
                .collect(),
            tolerations: Default::default(),
            audit: self.audit(),
            store_size_limit: self.store_size_limit,
        }
    }

    fn audit(&self) -> Option<audit_log::AuditConfig> {
        let batching = AuditBatchConfig {
            buffer_events_max: self.audit_webhook_batch_buffer_size,
            batch_events_max: self.audit_webhook_batch_max_size,
            wait_max: self.audit_webhook_batch_max_wait,
            initial_backoff: self.audit_webhook_initial_backoff,
        };
        Some(audit_log::AuditConfig {
            policy: self.audit_policy.clone()?,
            log: self.audit_log.clone(),
            webhook: self.audit_webhook_config_file.clone().map(|it| (it, batching)),
        })
    }

    /// Returns one of these flags that was given, so that it can be reported on a host that serves no API.
    pub fn first_given_flag(&self) -> Option<&'static str> {
        let files = [
            ("--audit-policy", &self.audit_policy),
            ("--authentication-config", &self.authentication_config),
            (TOKEN_WEBHOOK_FLAG, &self.authentication_token_webhook_config_file),
            ("--authorization-config", &self.authorization_config),
            ("--kubelet-certificate-authority", &self.kubelet_certificate_authority),
            ("--admission-control-config-file", &self.admission_control_config_file),
        ];
        let file = files.into_iter().find(|it| it.1.is_some()).map(|it| it.0);
        let plugins = self.enable_admission_plugins.first().map(|_| "--enable-admission-plugins");
        let issuer = self.service_account_issuer.first().map(|_| "--service-account-issuer");
        let audiences = self.api_audiences.first().map(|_| "--api-audiences");
        let jwks_uri = self.service_account_jwks_uri.as_ref().map(|_| "--service-account-jwks-uri");
        file.or(issuer)
            .or(audiences)
            .or(jwks_uri)
            .or(plugins)
            .or(self.store_size_limit.map(|_| "--store-size-limit"))
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct TestCli {
        #[command(flatten)]
        flags: AccessFlags,
    }

    fn parse(line: &str) -> Result<AccessFlags, clap::Error> {
        TestCli::try_parse_from(["up"].into_iter().chain(line.split_whitespace()))
            .map(|it| it.flags)
    }

    #[test]
    fn audit_policy_and_backend_require_each_other() {
        for (line, is_accepted) in [
            ("", true),
            ("--audit-policy p", false),
            ("--audit-log l", false),
            ("--audit-webhook-config-file w", false),
            ("--audit-policy p --audit-log l", true),
            ("--audit-policy p --audit-webhook-config-file w", true),
            ("--audit-policy-file p --audit-log-path l --audit-webhook-config-file w", true),
            ("--audit-webhook-batch-max-size 0", false),
            ("--audit-webhook-batch-max-wait soon", false),
            ("--authentication-token-webhook-version v2", false),
            (
                "--service-account-issuer https://a --service-account-issuer b --api-audiences c,d",
                true,
            ),
            ("--service-account-issuer=", false),
            ("--api-audiences a,,b", false),
            ("--service-account-jwks-uri http://a/keys", false),
        ] {
            assert_eq!(parse(line).is_ok(), is_accepted, "{line}");
        }
    }

    #[test]
    fn enables_optional_plugins_and_rejects_unknown_ones() {
        let flags = parse("--enable-admission-plugins NodeRestriction,AlwaysPullImages").unwrap();
        assert_eq!(flags.to_config().admission_plugins, [OptionalPlugin::AlwaysPullImages]);
        assert_eq!(flags.first_given_flag(), Some("--enable-admission-plugins"));
        assert!(parse("--enable-admission-plugins AlwaysPullImage").is_err());
    }

    #[test]
    fn reads_utf16_kubeconfig_and_reports_flag_file_and_field_on_error() {
        let temp = tempfile::tempdir().unwrap();
        let file = temp.path().join("hook");
        let flags = parse(&format!("{TOKEN_WEBHOOK_FLAG} {}", file.display())).unwrap();
        let text =
            "\u{feff}clusters:\r\n- name: c\r\n  cluster: {server: 'http://127.0.0.1:1'}\r\n";
        let saved: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        std::fs::write(&file, saved).unwrap();
        flags.to_config().validate().unwrap();
        std::fs::write(&file, text.replace("server", "sever")).unwrap();
        let error = flags.to_config().validate().unwrap_err().to_string();
        let prefix =
            format!("{TOKEN_WEBHOOK_FLAG}: {}: line 3: clusters[0].cluster.sever", file.display());
        assert!(error.starts_with(&prefix), "{error}");
    }
}
