//! The flags of `kactor up` about image registries and their credentials.

use std::path::PathBuf;

use clap::Args;
use kactor_registries::ImageOptions;

#[derive(Debug, Clone, Args)]
pub struct ImageFlags {
    /// Mirrors, TLS settings and credentials of registries, in the format of k3s' registries.yaml. Default:
    /// /etc/kactor/registries.yaml, if it exists.
    #[arg(long, value_name = "FILE", alias = "private-registry")]
    pub registries: Option<PathBuf>,
    /// If a registry has an entry under `mirrors` in --registries, pull only from its mirrors.
    #[arg(long)]
    pub disable_default_registry_endpoint: bool,
    /// Share layers and images with the other hosts that have this flag. This trusts every host of the cluster.
    #[arg(long)]
    pub embedded_registry: bool,
    /// The kubelet's CredentialProviderConfig (kubelet.config.k8s.io/v1), or a directory of such files.
    #[arg(long, value_name = "PATH")]
    pub image_credential_provider_config: Option<PathBuf>,
    /// Directory of the credential provider plugins.
    #[arg(long, value_name = "DIR")]
    pub image_credential_provider_bin_dir: Option<PathBuf>,
}

impl ImageFlags {
    pub fn to_options(&self) -> ImageOptions {
        ImageOptions {
            registries_file: self.registries.clone(),
            is_default_endpoint_disabled: self.disable_default_registry_endpoint,
            uses_embedded_registry: self.embedded_registry,
            credential_provider_config: self.image_credential_provider_config.clone(),
            credential_provider_bin_dir: self.image_credential_provider_bin_dir.clone(),
        }
    }
}
