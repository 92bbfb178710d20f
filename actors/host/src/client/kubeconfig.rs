//! Builds a client from a user's kubeconfig, for commands that run on another machine than the cluster.

use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, anyhow, ensure};
use kactor_api::WebhookEndpoint;
use kactor_apiserver::SkipVerification;
use kactor_json::Value;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use super::{ApiClient, DEFAULT_NAMESPACE, REQUEST_TIMEOUT, crypto_provider, root_store};
use crate::text_file;
use crate::yaml_source::YamlSource;

/// A parsed kubeconfig file.
pub struct Kubeconfig<'a> {
    path: &'a Path,
    text: String,
    document: Value,
}

impl<'a> Kubeconfig<'a> {
    pub fn read(path: &'a Path) -> anyhow::Result<Self> {
        let text = text_file::read(path).map_err(anyhow::Error::msg)?;
        let document =
            text_file::parse_yaml_documents(&text, path)?.into_iter().find(Value::is_object);
        let document =
            document.with_context(|| format!("{} is not a kubeconfig", path.display()))?;
        Ok(Self { path, text, document })
    }

    /// Returns the cluster, user and namespace of a context.
    pub fn context(&self, name: &str) -> Option<&Value> {
        let mut contexts = self.document["contexts"].as_array()?.iter();
        contexts.find(|it| it["name"] == name).map(|it| &it["context"])
    }

    /// Creates a client for the given context, or for the current one.
    pub fn into_client(mut self, context: Option<&str>) -> anyhow::Result<ApiClient> {
        if let Some(name) = context {
            ensure!(
                self.context(name).is_some(),
                "{} has no context {name:?}; `kubectl config get-contexts` lists them",
                self.path.display()
            );
            self.document["current-context"] = name.into();
        }
        self.build_client().map_err(|error| {
            let source = YamlSource::new(self.path, &self.text);
            anyhow!("cannot use the kubeconfig {}", source.annotate(&format!("{error:#}")))
        })
    }

    /// Builds the client with the parser for webhook configuration files, which also have the kubeconfig format.
    fn build_client(&self) -> anyhow::Result<ApiClient> {
        let text = self.document.to_string();
        let endpoint = WebhookEndpoint::parse(&text, self.path, &|it| Ok(text_file::read(it)?))?;
        let url =
            endpoint.url.parse::<http::Uri>().ok().filter(|it| it.scheme_str() == Some("https"));
        let invalid_url = || anyhow!("the server {:?} is not an https:// URL", endpoint.url);
        let url = url.ok_or_else(invalid_url)?;
        let host = url.host().ok_or_else(invalid_url)?;
        let address = format!("{host}:{}", url.port_u16().unwrap_or(443));
        let context = self.document["current-context"].as_str().and_then(|it| self.context(it));
        let namespace = context.and_then(|it| it["namespace"].as_str()).filter(|it| !it.is_empty());
        let server_name = endpoint.server_name.as_deref().unwrap_or(host.trim_matches(['[', ']']));
        Ok(ApiClient {
            pid: None,
            namespace: namespace.unwrap_or(DEFAULT_NAMESPACE).to_owned(),
            host_header: address.clone(),
            address,
            path_prefix: url.path().trim_end_matches('/').to_owned(),
            server_name: server_name.to_owned(),
            server_key_hash: None,
            tls: Arc::new(tls_config(&endpoint)?),
            authorization: endpoint.authorization.clone(),
            verifies_server: !endpoint.skip_tls_verify,
            timeout: REQUEST_TIMEOUT,
            accept: None,
        })
    }
}

fn tls_config(endpoint: &WebhookEndpoint) -> anyhow::Result<rustls::ClientConfig> {
    let builder = rustls::ClientConfig::builder_with_provider(crypto_provider())
        .with_safe_default_protocol_versions()?;
    let builder = if endpoint.skip_tls_verify {
        let verifier = Arc::new(SkipVerification(crypto_provider()));
        builder.dangerous().with_custom_certificate_verifier(verifier)
    } else {
        let mut roots = root_store(&endpoint.ca_bundle)?;
        if endpoint.ca_bundle.is_empty() {
            roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        }
        builder.with_root_certificates(roots)
    };
    let Some((certificate, key)) = &endpoint.client_identity else {
        return Ok(builder.with_no_client_auth());
    };
    let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(certificate.as_bytes()).collect();
    let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).context("invalid client key")?;
    Ok(builder.with_client_auth_cert(chain.context("invalid client certificate")?, key)?)
}
