//! Builds a client from a user's kubeconfig, for commands that run on another machine than the cluster.

use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, anyhow, ensure};
use kactor_api::WebhookEndpoint;
use kactor_json::Value;
use kactor_text::text_file;
use kactor_text::yaml_source::YamlSource;

use crate::exec_plugin::ExecPlugin;
use crate::{ApiClient, DEFAULT_NAMESPACE, REQUEST_TIMEOUT, endpoint_tls_config};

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
            kactor_api::yaml::parse_file(&text, path)?.into_iter().find(Value::is_object);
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
        let context = self.document["current-context"].as_str().and_then(|it| self.context(it));
        // Without a current context, the parser accepts only one cluster and one user.
        let index_of = |section: &str| {
            let entries = self.document[format!("{section}s").as_str()].as_array()?;
            entries.iter().position(|it| context.is_none_or(|names| it["name"] == names[section]))
        };
        // That parser rejects plugins, because a server must not run them.
        let mut document = self.document.clone();
        let exec = index_of("user").and_then(|index| {
            document.pointer_mut(&format!("/users/{index}/user/exec")).map(Value::take)
        });
        let text = document.to_string();
        let endpoint = WebhookEndpoint::parse(&text, self.path, &|it| Ok(text_file::read(it)?))?;
        let url =
            endpoint.url.parse::<http::Uri>().ok().filter(|it| it.scheme_str() == Some("https"));
        let invalid_url = || anyhow!("the server {:?} is not an https:// URL", endpoint.url);
        let url = url.ok_or_else(invalid_url)?;
        let host = url.host().ok_or_else(invalid_url)?;
        let address = format!("{host}:{}", url.port_u16().unwrap_or(443));
        // As in client-go, credentials in the file take precedence.
        let has_credentials =
            endpoint.authorization.is_some() || endpoint.client_identity.is_some();
        let cluster =
            &self.document["clusters"][index_of("cluster").unwrap_or_default()]["cluster"];
        let exec = exec.filter(|it| !it.is_null() && !has_credentials);
        let plugin =
            exec.map(|it| ExecPlugin::new(it, cluster, &endpoint, self.path)).transpose()?;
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
            tls: Arc::new(endpoint_tls_config(&endpoint)?),
            plugin,
            authorization: endpoint.authorization.clone(),
            verifies_server: !endpoint.skip_tls_verify,
            timeout: REQUEST_TIMEOUT,
            accept: None,
            session: None,
            simulation: None,
        })
    }
}
