//! Reads a running cluster through its API, with GET requests only.
//!
//! All resources are listed at one revision, so that no object refers to an owner or a claim that was missed. If the
//! server cannot do that, they are listed twice, and the result counts only if both passes agree.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, bail};
use async_trait::async_trait;
use kactor_client::kubeconfig::Kubeconfig;
use kactor_json::Value;
use kactor_model::hosts::is_kactor_version;
use kactor_objects::{json, meta};
use kactor_protocol::fnv;
use kactor_runtime::env::Env;

use self::discovery::{API_SERVICES, DEFINITIONS, ListedResource};
use self::requests::{ApiReader, ReadError};
use crate::inventory::Inventory;
use crate::k3s;
use crate::plan::Outcome;
use crate::settings::{self, ClusterSettings};
use crate::source::{OnProgress, Progress, Source, check_version, minor_version};

mod discovery;
mod requests;
#[cfg(test)]
mod tests;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(120);
/// How often each of the two ways to read is tried.
const ATTEMPTS_MAX: usize = 3;
/// A stale object of these resources could make a Job run again or release a volume, so two passes must see the same
/// versions of them. For the other resources, the same UIDs are enough.
const COMPARED_RESOURCES: [&str; 4] =
    ["cronjobs", "jobs", "persistentvolumeclaims", "persistentvolumes"];
/// The flags of a kactor source that describe the cluster, not the host.
const KACTOR_FLAGS: [&str; 6] = [
    settings::POD_CIDR,
    settings::CLUSTER_DOMAIN,
    settings::CLUSTER_DNS,
    settings::DISABLE,
    settings::NETWORK,
    settings::NODE_PORT_RANGE,
];

/// A hash of each resource's objects, by the resource's name.
type Digests = BTreeMap<String, u64>;

/// A cluster whose API server is running.
pub struct LiveSource {
    url: String,
    reader: ApiReader,
    issuer: Option<String>,
}

impl LiveSource {
    /// Uses the kubeconfig's current context, unless one is given.
    pub fn from_kubeconfig(env: &Env, file: &Path, context: Option<&str>) -> anyhow::Result<Self> {
        let client = Kubeconfig::read(file)?.into_client(context)?.with_timeout(REQUEST_TIMEOUT);
        let url = client.server_url();
        Ok(Self { url, reader: ApiReader::new(env, Box::new(client)), issuer: None })
    }

    /// Returns the server's `gitVersion`, or an error if it is not supported.
    async fn supported_version(&self) -> anyhow::Result<String> {
        let info = self.reader.get_json("/version").await?;
        let version = json::text(&info, "gitVersion");
        let minor = minor_version(version)
            .with_context(|| format!("{} is not a Kubernetes API", self.url))?;
        check_version(version, minor)?;
        Ok(version.to_owned())
    }

    async fn read_consistently(
        &self,
        on_progress: &mut OnProgress<'_>,
    ) -> anyhow::Result<Inventory> {
        for _ in 0..ATTEMPTS_MAX {
            let revision = self.reader.current_revision().await?;
            let mut inventory = Inventory::default();
            inventory.observe_revision(revision.parse().unwrap_or(0));
            match self.read_pass(Some(&revision), Some(&mut inventory), on_progress).await {
                Ok(_) => return Ok(inventory),
                Err(ReadError::Outdated(_)) => {}
                Err(ReadError::RevisionUnsupported) => break,
                Err(error) => return Err(error.into()),
            }
        }
        let mut changing = String::new();
        for _ in 0..ATTEMPTS_MAX {
            let mut inventory = Inventory::default();
            match self.read_twice(&mut inventory, on_progress).await {
                Ok(()) => return Ok(inventory),
                Err(ReadError::Outdated(resource)) => changing = resource,
                Err(error) => return Err(error.into()),
            }
        }
        bail!(
            "the source cannot list all resources at one revision, and {changing} changed while it was \
             read; stop its controller manager and try again"
        )
    }

    async fn read_twice(
        &self,
        inventory: &mut Inventory,
        on_progress: &mut OnProgress<'_>,
    ) -> Result<(), ReadError> {
        let first = self.read_pass(None, Some(inventory), on_progress).await?;
        let second = self.read_pass(None, None, on_progress).await?;
        let mut names = first.keys().chain(second.keys());
        match names.find(|it| first.get(*it) != second.get(*it)) {
            Some(name) => Err(ReadError::Outdated(name.clone())),
            None => Ok(()),
        }
    }

    /// Lists every resource once. Without an inventory, it only computes the digests.
    async fn read_pass(
        &self,
        revision: Option<&str>,
        mut inventory: Option<&mut Inventory>,
        on_progress: &mut OnProgress<'_>,
    ) -> Result<Digests, ReadError> {
        // These two decide what else there is to read.
        let mut catalog = discovery::Catalog::default();
        let mut on_api_service = |it: Value| {
            catalog.add_api_service(&it);
            Ok(())
        };
        self.reader.list(&API_SERVICES, revision, &mut on_api_service).await?;
        let mut on_definition = |it: Value| {
            catalog.add_definition(&it);
            Ok(())
        };
        self.reader.list(&DEFINITIONS, revision, &mut on_definition).await?;
        let resources = catalog.resources(&self.reader).await?;
        if let Some(inventory) = inventory.as_deref_mut() {
            catalog.report_unread(inventory);
        }

        let (mut digests, mut forbidden) = (Digests::new(), Vec::new());
        let mut n_objects = 0_u64;
        for (index, resource) in resources.iter().enumerate() {
            let name = resource.name();
            let mut digest = 0_u64;
            let mut on_object = |object: Value| -> Result<(), ReadError> {
                digest = digest.wrapping_add(hash_of(resource, &object));
                if let Some(inventory) = inventory.as_deref_mut() {
                    inventory.insert(&resource.group, &resource.resource, &object)?;
                }
                n_objects += 1;
                let step = format!("reading {name} ({n_objects} objects so far)");
                on_progress(Progress {
                    step: &step,
                    done: index as u64,
                    total: resources.len() as u64,
                });
                Ok(())
            };
            match self.reader.list(resource, revision, &mut on_object).await {
                Ok(()) => {}
                // Continue, so that one message names everything that is missing.
                Err(ReadError::Forbidden(names)) => forbidden.push(names),
                Err(error) => return Err(error),
            }
            digests.insert(name, digest);
        }
        if !forbidden.is_empty() {
            return Err(ReadError::Forbidden(forbidden.join(", ")));
        }
        Ok(digests)
    }

    /// Takes the cluster's settings from a kactor source's `/flagz`, which has one `NAME=VALUE` per line.
    async fn read_kactor_flags(&self, settings: &mut ClusterSettings) -> anyhow::Result<()> {
        let page = self.reader.get("/flagz").await?;
        for line in String::from_utf8_lossy(&page).lines() {
            match line.split_once('=') {
                Some((_, "")) | None => {}
                Some((settings::DISABLE, names)) => {
                    names.split(',').for_each(|it| settings.add(settings::DISABLE, it));
                }
                Some((flag, value)) if KACTOR_FLAGS.contains(&flag) => {
                    settings.set_default(flag, value)
                }
                Some(_) => {}
            }
        }
        Ok(())
    }
}

fn hash_of(resource: &ListedResource, object: &Value) -> u64 {
    let revision = match COMPARED_RESOURCES.contains(&&*resource.resource) {
        true => json::text(object, "metadata.resourceVersion"),
        false => "",
    };
    fnv::hash_32(format!("{}/{revision}", meta::uid(object)).as_bytes()).into()
}

#[async_trait(?Send)]
impl Source for LiveSource {
    fn description(&self) -> String {
        format!("the API server at {}", self.url)
    }

    fn token_issuer(&self) -> Option<&str> {
        self.issuer.as_deref()
    }

    async fn read(
        &mut self,
        inventory: &mut Inventory,
        settings: &mut ClusterSettings,
        on_progress: &mut OnProgress<'_>,
    ) -> anyhow::Result<()> {
        let version = self.supported_version().await?;
        *inventory = self.read_consistently(on_progress).await?;
        // A server whose issuer is not an HTTPS URL has no such document.
        let document = self.reader.get_json("/.well-known/openid-configuration").await;
        self.issuer = document.ok().and_then(|it| it["issuer"].as_str().map(str::to_owned));
        k3s::adapt_live_cluster(inventory, settings)?;
        if is_kactor_version(&version) {
            self.read_kactor_flags(settings).await?;
            let reason = "its hosts and join tokens are not copied, and both clusters use the same volume \
                 directories; `kactor snapshot restore` moves a kactor cluster with its hosts";
            inventory.report(Outcome::Note, "the source is kactor", reason);
        }
        let reason = "what it does after this import is not copied, so a Job that finishes there later runs \
             again here; stop its controller manager and scheduler before the final import";
        inventory.report(Outcome::Note, "the source is still running", reason);
        Ok(())
    }
}
