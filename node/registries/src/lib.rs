//! Configures a node's image registries, mirrors and node-level pull credentials.

#![forbid(unsafe_code)]

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, anyhow, bail, ensure};
use kactor_apiserver::tls_client_config;
use kactor_data_dir::host_identity::HostIdentity;
use kactor_data_dir::runtime_kind::RuntimeKind;
use kactor_data_dir::{DataDir, HOST_KEY};
use kactor_images::node_credentials::NodeCredentials;
use kactor_images::registry::hosts::{EmbeddedRegistry, RegistryHosts};
use kactor_pki::TlsIdentity;
use kactor_runtime::env::Env;
use kactor_text::text_file;
use kactor_text::yaml_source::YamlSource;
use serde::de::DeserializeOwned;

use self::credential_provider::CredentialProvider;
use self::node_credentials::HostCredentials;

mod credential_provider;
mod node_credentials;
mod registries_file;
pub mod requests;
pub mod uploads;

/// Read if it exists and `--registries` is not given.
const DEFAULT_REGISTRIES_FILE: &str = "/etc/kactor/registries.yaml";

/// The image-related flags of `kactor up`.
#[derive(Debug, Clone, Default)]
pub struct ImageOptions {
    pub registries_file: Option<PathBuf>,
    pub is_default_endpoint_disabled: bool,
    pub uses_embedded_registry: bool,
    pub credential_provider_config: Option<PathBuf>,
    pub credential_provider_bin_dir: Option<PathBuf>,
}

impl ImageOptions {
    /// Checks the files, and that the runtime supports what they ask for.
    pub fn validate(&self, runtime: RuntimeKind) -> anyhow::Result<()> {
        let hosts = self.read_registries()?;
        self.read_providers()?;
        let runtime_name = match runtime {
            RuntimeKind::Docker => "Docker",
            RuntimeKind::Cri => "the CRI runtime",
            RuntimeKind::Embedded | RuntimeKind::Hollow | RuntimeKind::None => return Ok(()),
        };
        ensure!(!self.uses_embedded_registry, "--embedded-registry requires --runtime embedded");
        ensure!(
            hosts.mirrors.is_empty() && hosts.settings.values().all(|it| it.tls.is_none()),
            "--registries: {} has mirrors or TLS settings, but {runtime_name} pulls the images; configure them there, \
                 and keep only `auth` in this file",
            self.registries_path().display()
        );
        Ok(())
    }

    /// Returns the endpoints and TLS settings for the embedded runtime. `listen` is this host's API address.
    pub fn registry_hosts(
        &self,
        dir: &DataDir,
        listen: SocketAddr,
    ) -> anyhow::Result<RegistryHosts> {
        Ok(RegistryHosts {
            default_tls: Some(registries_file::default_tls()),
            is_default_endpoint_disabled: self.is_default_endpoint_disabled,
            embedded_registry: self.uses_embedded_registry.then(|| embedded_registry(dir, listen)),
            ..self.read_registries()?
        })
    }

    pub fn node_credentials(
        &self,
        env: &Env,
        kubelet_dir: &Path,
    ) -> anyhow::Result<Arc<dyn NodeCredentials>> {
        let (hosts, providers) = (self.read_registries()?, self.read_providers()?);
        Ok(Arc::new(HostCredentials::new(env, kubelet_dir, providers, hosts)))
    }

    fn registries_path(&self) -> &Path {
        self.registries_file.as_deref().unwrap_or(Path::new(DEFAULT_REGISTRIES_FILE))
    }

    fn read_registries(&self) -> anyhow::Result<RegistryHosts> {
        let path = self.registries_path();
        if self.registries_file.is_none() && !path.exists() {
            return Ok(RegistryHosts::default());
        }
        registries_file::read(path).context("--registries")
    }

    fn read_providers(&self) -> anyhow::Result<Vec<CredentialProvider>> {
        match (&self.credential_provider_config, &self.credential_provider_bin_dir) {
            (None, None) => Ok(Vec::new()),
            (Some(config), Some(bin_dir)) => credential_provider::read(config, bin_dir)
                .context("--image-credential-provider-config"),
            _ => bail!(
                "--image-credential-provider-config and --image-credential-provider-bin-dir must be given together"
            ),
        }
    }
}

/// The registry at this host's own API address, which a worker proxies to a control host. The host authenticates with
/// its certificate.
fn embedded_registry(dir: &DataDir, mut listen: SocketAddr) -> EmbeddedRegistry {
    if listen.ip().is_unspecified() {
        listen.set_ip(Ipv4Addr::LOCALHOST.into());
    }
    let dir = dir.clone();
    let load = move || {
        let ca = HostIdentity::read(&dir)?.context("this host has not finished starting")?.ca;
        let cert_pem = text_file::read(&dir.host_certificate()).map_err(anyhow::Error::msg)?;
        let key_pem =
            text_file::read(&dir.host_dir().join(HOST_KEY)).map_err(anyhow::Error::msg)?;
        let identity = TlsIdentity { cert_pem, key_pem };
        anyhow::Ok(tls_client_config("kubernetes", Some(ca.as_bytes()), Some(&identity))?.1)
    };
    EmbeddedRegistry {
        url: format!("https://{listen}/kactor/v1/registry"),
        tls: Arc::new(move || load().map_err(to_io_error)),
    }
}

fn to_io_error(error: anyhow::Error) -> std::io::Error {
    std::io::Error::other(format!("{error:#}"))
}

/// Parses a YAML or JSON file. Returns `None` if it is empty. Errors never quote the file, which may contain passwords.
fn parse_yaml<T: DeserializeOwned>(source: YamlSource<'_>) -> anyhow::Result<Option<T>> {
    if text_file::is_blank_yaml(source.text) {
        return Ok(None);
    }
    let parsed = serde_saphyr::from_str(source.text).map(Some);
    parsed.map_err(|it| anyhow!("{}: {}", source.path.display(), it.without_snippet()))
}
