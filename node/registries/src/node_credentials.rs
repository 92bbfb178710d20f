//! The registry credentials of this host: Docker's `config.json`, credential provider plugins and `--registries`.

use std::path::{Path, PathBuf};

use futures::future::BoxFuture;
use kactor_images::node_credentials::{
    CredentialLookup, NodeCredentials, PullServiceAccount, TokenRequirement,
};
use kactor_images::registry::hosts::RegistryHosts;
use kactor_images::{ImageReference, PullKeyring};
use kactor_runtime::env::Env;
use kactor_text::text_file;
use kactor_text::yaml_source::YamlSource;

use super::credential_provider::CredentialProvider;

pub(super) struct HostCredentials {
    env: Env,
    /// The first one that exists is used. It is read for each pull, so that `docker login` needs no restart.
    docker_configs: Vec<PathBuf>,
    providers: Vec<CredentialProvider>,
    hosts: RegistryHosts,
}

impl HostCredentials {
    pub fn new(
        env: &Env,
        kubelet_dir: &Path,
        providers: Vec<CredentialProvider>,
        hosts: RegistryHosts,
    ) -> Self {
        // These are the kubelet's locations, except for its working directory.
        let home = std::env::var_os("HOME").map(|it| Path::new(&it).join(".docker"));
        let dirs = [Some(kubelet_dir.to_owned()), home, Some(PathBuf::from("/.docker"))];
        let docker_configs = dirs.into_iter().flatten().map(|it| it.join("config.json")).collect();
        Self { env: env.clone(), docker_configs, providers, hosts }
    }

    fn add_docker_config(&self, image: &ImageReference, lookup: &mut CredentialLookup) {
        let Some(path) = self.docker_configs.iter().find(|it| it.exists()) else { return };
        match text_file::read(path) {
            Ok(text) => {
                let keyring = PullKeyring::from_docker_config(&text);
                lookup.credentials.extend(keyring.credentials(image));
                for error in &keyring.errors {
                    // An error about an entry starts with the entry's key. A syntax error already includes a line
                    // number.
                    let location = match error.split_once(": ") {
                        Some((key, _)) => {
                            YamlSource::new(path, &text).location(&format!("auths[{key}]"))
                        }
                        None => path.display().to_string(),
                    };
                    lookup.errors.push(format!("{location}: {error}"));
                }
            }
            Err(error) => lookup.errors.push(error),
        }
    }
}

impl NodeCredentials for HostCredentials {
    fn token_requirements(&self, image: &ImageReference) -> Vec<&TokenRequirement> {
        self.providers.iter().filter_map(|it| it.token_requirement(image)).collect()
    }

    fn find<'a>(
        &'a self,
        image: &'a ImageReference,
        account: Option<&'a PullServiceAccount>,
    ) -> BoxFuture<'a, CredentialLookup> {
        Box::pin(async move {
            let mut lookup = CredentialLookup::default();
            self.add_docker_config(image, &mut lookup);
            for provider in &self.providers {
                let account = account.filter(|_| provider.token_requirement(image).is_some());
                match provider.credentials(&self.env, image, account).await {
                    Ok(credentials) if account.is_some() => {
                        lookup.account_credentials.extend(credentials);
                    }
                    Ok(credentials) => lookup.credentials.extend(credentials),
                    Err(error) => lookup.errors.push(format!("{error:#}")),
                }
            }
            lookup.credentials.extend(self.hosts.credentials(image).cloned());
            for error in &lookup.errors {
                tracing::warn!(%image, %error, "failed to get the node's registry credentials");
            }
            lookup
        })
    }
}
