//! The flags that select a cluster and a namespace as in kubectl, and the client that they describe.

use std::path::{Path, PathBuf};

use anyhow::bail;
use clap::Args;
use kactor_client::ApiClient;
use kactor_client::kubeconfig::Kubeconfig;
use kactor_data_dir::DataDir;

use crate::kubeconfig_file;

#[derive(Debug, Clone, Args)]
pub struct RemoteArgs {
    /// Connect to the cluster of this kubeconfig instead of the kactor process on this host.
    #[arg(long, value_name = "FILE", conflicts_with = "data_dir")]
    pub kubeconfig: Option<PathBuf>,
    /// Use this context of --kubeconfig, or else of $KUBECONFIG or ~/.kube/config.
    #[arg(long, value_name = "NAME", conflicts_with = "data_dir")]
    pub context: Option<String>,
    /// Namespace of objects that are named without one. Default: that of the context, or `default`.
    #[arg(short, long, value_name = "NAME", value_parser = parse_namespace)]
    pub namespace: Option<String>,
}

fn parse_namespace(text: &str) -> anyhow::Result<String> {
    match kactor_objects::names::dns1123_label(text).first() {
        Some(problem) => bail!("{problem}"),
        None => Ok(text.to_owned()),
    }
}

impl RemoteArgs {
    /// Whether the command uses a kubeconfig. `$KUBECONFIG` alone never selects one: `up` followed by `status --wait`
    /// would then report on whichever cluster was current before.
    pub fn is_remote(&self) -> bool {
        self.kubeconfig.is_some() || self.context.is_some()
    }

    /// Returns a client for the kubeconfig, or else for the kactor process of the data directory.
    pub fn client(&self, data_dir: Option<&Path>) -> anyhow::Result<ApiClient> {
        let mut client = match (&self.kubeconfig, self.context.as_deref()) {
            (Some(file), context) => Kubeconfig::read(file)?.into_client(context)?,
            (None, Some(context)) => client_for_context(context)?,
            (None, None) => ApiClient::for_data_dir(&DataDir::find(data_dir)?)?,
        };
        if let Some(namespace) = &self.namespace {
            client.namespace.clone_from(namespace);
        }
        Ok(client)
    }
}

/// Uses the first of kubectl's default files that has the context.
fn client_for_context(context: &str) -> anyhow::Result<ApiClient> {
    for file in kubeconfig_file::default_files()?.iter().filter(|it| it.exists()) {
        let kubeconfig = Kubeconfig::read(file)?;
        if kubeconfig.context(context).is_some() {
            return kubeconfig.into_client(Some(context));
        }
    }
    bail!(
        "context {context:?} was not found in $KUBECONFIG or ~/.kube/config; pass --kubeconfig FILE"
    )
}
