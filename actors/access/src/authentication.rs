//! Reads the authentication and authorization configuration files, and the kubeconfigs of their webhooks.

use std::error::Error;
use std::path::Path;

use anyhow::anyhow;
use kactor_api::{AuthenticationConfig, AuthorizerChain, WebhookEndpoint};
use kactor_apiserver::EgressClient;
use kactor_data_dir::identity::SERVICE_ACCOUNT_ISSUER;
use kactor_text::text_file;
use kactor_text::yaml_source::YamlSource;

/// Reads `--authentication-config`. An error names the flag, the file, the line and the cause.
pub fn read_authentication_config(file: &Path) -> anyhow::Result<AuthenticationConfig> {
    let text =
        text_file::read(file).map_err(|error| anyhow!("--authentication-config: {error}"))?;
    AuthenticationConfig::parse(&text, SERVICE_ACCOUNT_ISSUER).map_err(|error| {
        anyhow!("--authentication-config: {}", YamlSource::new(file, &text).annotate(&error))
    })
}

/// Reads `--authorization-config` and the kubeconfigs that it refers to.
pub fn read_authorization_config(file: &Path) -> anyhow::Result<AuthorizerChain> {
    let text = text_file::read(file).map_err(|error| anyhow!("--authorization-config: {error}"))?;
    AuthorizerChain::parse(&text, &read_webhook_kubeconfig).map_err(|error| {
        anyhow!("--authorization-config: {}", YamlSource::new(file, &text).annotate(&error))
    })
}

/// Reads a webhook's kubeconfig. An error names the file, the line and the cause.
pub fn read_webhook_kubeconfig(file: &Path) -> Result<WebhookEndpoint, Box<dyn Error>> {
    let text = text_file::read(file)?;
    // This reports a syntax error without quoting the lines around it, which may hold a token.
    kactor_api::yaml::parse_file(&text, file).map_err(|it| it.to_string())?;
    let source = YamlSource::new(file, &text);
    let parsed = WebhookEndpoint::parse(&text, file, &|path| Ok(text_file::read(path)?));
    let endpoint = parsed.map_err(|error| source.annotate(&error))?;
    EgressClient::validate(&endpoint).map_err(|error| source.annotate(&error))?;
    Ok(endpoint)
}
