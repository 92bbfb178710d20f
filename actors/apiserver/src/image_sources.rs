//! Which hosts may have an image for the embedded registry, by what their Nodes report.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use kactor_api::{Api, Caller, Operation, Options, Request, Resource, User};
use kactor_json::Value;
use kactor_model::hosts::is_kactor_host;
use kactor_objects::{json, meta};
use kactor_protocol::ids::TraceId;
use kactor_protocol::time::Deadline;
use parking_lot::Mutex;

const USER_AGENT: &str = "kactor-embedded-registry";
/// Every pull in the cluster causes requests to this registry, so the Nodes are not listed more often than this.
const SOURCES_TTL: Duration = Duration::from_secs(5);
const LIST_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a host that did not answer is left out. If it is down, its Node is NotReady by then.
const SILENCE_TTL: Duration = Duration::from_secs(60);
/// How many hosts are asked for a layer only because they have an image of its repository.
const GUESSES_MAX: usize = 4;

/// The repositories of the embedded registry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SharedKind {
    /// Images that were imported on a host.
    Imported,
    /// Images that a host has pulled, for a host that cannot reach their registry.
    Pulled,
    /// Layers of an image whose manifest the asking host has got from its registry.
    Layers,
}

impl SharedKind {
    pub(crate) fn parse(name: &str) -> Option<Self> {
        [Self::Imported, Self::Pulled, Self::Layers].into_iter().find(|it| it.name() == name)
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Imported => "imported",
            Self::Pulled => "pulled",
            Self::Layers => "layers",
        }
    }
}

#[derive(Default)]
pub(crate) struct SourceCache {
    /// With the time at which the Nodes were listed.
    listed: tokio::sync::Mutex<Option<(Duration, Arc<ImageSources>)>>,
    /// When each of these hosts failed to answer.
    silent: Mutex<BTreeMap<String, Duration>>,
}

impl SourceCache {
    /// Needs no quorum, and cannot fail: a pull must not depend on the control plane.
    pub(crate) async fn load(&self, api: &Api, trace: TraceId) -> Arc<ImageSources> {
        let mut listed = self.listed.lock().await;
        let now = api.env().monotonic();
        if let Some((listed_at, sources)) = &*listed
            && now < *listed_at + SOURCES_TTL
        {
            return sources.clone();
        }
        let list = Request {
            caller: Caller::internal(User::api_server(), USER_AGENT, trace),
            resource: Resource::new("", "v1", "nodes"),
            operation: Operation::List,
            options: Options { resource_version: Some("0".to_owned()), ..Options::default() },
            body: None,
            deadline: Deadline::after(now, LIST_TIMEOUT),
        };
        let nodes = api.handle(list).await.map(|it| it.object.to_json()).unwrap_or_default();
        let sources = Arc::new(ImageSources::of(json::list(&nodes, "items")));
        *listed = Some((now, sources.clone()));
        sources
    }

    pub(crate) fn mark_silent(&self, host: &str, now: Duration) {
        self.silent.lock().insert(host.to_owned(), now);
    }

    pub(crate) fn is_silent(&self, host: &str, now: Duration) -> bool {
        let mut silent = self.silent.lock();
        silent.retain(|_, since| now < *since + SILENCE_TTL);
        silent.contains_key(host)
    }
}

/// What the Nodes report. Only ready kactor hosts are sources: any other node could claim an image and serve its own.
#[derive(Debug, Default)]
pub(crate) struct ImageSources {
    /// The hosts, by the name of an image.
    imported: BTreeMap<String, Vec<String>>,
    pulled: BTreeMap<String, Vec<String>>,
    /// The hosts that have pulled from a repository.
    repositories: BTreeMap<String, Vec<String>>,
    architectures: BTreeMap<String, String>,
    unready: BTreeSet<String>,
}

impl ImageSources {
    fn of(nodes: &[Value]) -> Self {
        let mut sources = Self::default();
        for node in nodes.iter().filter(|it| is_kactor_host(it)) {
            let host = meta::name(node);
            let architecture = json::text(node, "status.nodeInfo.architecture");
            sources.architectures.insert(host.to_owned(), architecture.to_owned());
            let mut conditions = json::list(node, "status.conditions").iter();
            if !conditions.any(|it| it["type"] == "Ready" && it["status"] == "True") {
                sources.unready.insert(host.to_owned());
                continue;
            }
            let add = |index: &mut BTreeMap<String, Vec<String>>, name: &str| {
                let hosts = index.entry(name.to_owned()).or_default();
                if hosts.last().is_none_or(|it| it != host) {
                    hosts.push(host.to_owned());
                }
            };
            for image in json::list(node, "status.images") {
                let names = json::list(image, "names").iter().filter_map(Value::as_str);
                let is_pulled = names.clone().any(|it| it.contains('@'));
                for name in names {
                    if is_pulled {
                        add(&mut sources.pulled, name);
                        add(&mut sources.repositories, repository_of(name));
                    } else {
                        add(&mut sources.imported, name);
                    }
                }
            }
        }
        sources
    }

    /// Returns the hosts to ask, in order. `holders` have asked for the same layer before.
    pub(crate) fn candidates(
        &self,
        kind: SharedKind,
        image: &str,
        asker: &str,
        mut holders: Vec<String>,
    ) -> Vec<String> {
        holders.retain(|it| !self.unready.contains(it));
        let reporters = match kind {
            SharedKind::Imported => self.imported.get(image),
            SharedKind::Pulled => self.pulled.get(image),
            SharedKind::Layers => self.repositories.get(repository_of(image)),
        };
        // A host has only its own platform's part of an image.
        let own = self.architectures.get(asker);
        let fits = |host: &String| own.is_none() || self.architectures.get(host) == own;
        let reporters = reporters.into_iter().flatten();
        let others = reporters.filter(|it| *it != asker && fits(it) && !holders.contains(it));
        let n_others = if kind == SharedKind::Layers { GUESSES_MAX } else { usize::MAX };
        let others = Vec::from_iter(others.take(n_others).cloned());
        [holders, others].concat()
    }
}

/// Removes the tag and the digest from a full name.
fn repository_of(image: &str) -> &str {
    let name = image.split_once('@').map_or(image, |it| it.0);
    name.rsplit_once(':').filter(|it| !it.1.contains('/')).map_or(name, |it| it.0)
}

#[cfg(test)]
mod tests {
    use kactor_json::json;

    use super::SharedKind::{Imported, Layers, Pulled};
    use super::*;

    #[test]
    fn asks_only_other_ready_hosts_that_may_have_the_content() {
        let node = |name: &str, ready: &str, names: &[&str]| {
            let conditions = json!([{ "type": "Ready", "status": ready }]);
            let version = if name == "kubelet" { "v1.34.0" } else { "v1.36.0+kactor" };
            let architecture = if name == "arm" { "arm64" } else { "amd64" };
            let info = json!({ "kubeletVersion": version, "architecture": architecture });
            let status = json!({ "conditions": conditions, "images": [{ "names": names }], "nodeInfo": info });
            json!({ "metadata": { "name": name }, "status": status })
        };
        let sources = ImageSources::of(&[
            node("kubelet", "True", &["r.io:1/a:1"]),
            node("down", "Unknown", &["r.io:1/a:1"]),
            node("arm", "True", &["r.io:1/a@sha256:00", "r.io:1/a:1"]),
            node("pulled", "True", &["r.io:1/a@sha256:00", "r.io:1/a:1"]),
            node("first", "True", &["r.io:1/a:1"]),
            node("second", "True", &["r.io:1/a:1"]),
        ]);
        for (kind, image, asker, holders, expected) in [
            (Imported, "r.io:1/a:1", "pulled", "", "first second"),
            (Imported, "r.io:1/a:1", "first", "", "second"),
            (Pulled, "r.io:1/a:1", "first", "", "pulled"),
            (Pulled, "r.io:1/a@sha256:00", "first", "", "pulled"),
            (Pulled, "r.io:1/a:2", "first", "", ""),
            (Layers, "r.io:1/a:2", "first", "down new", "new pulled"),
            (Layers, "r.io:1/a:2@sha256:11", "first", "pulled", "pulled"),
            (Layers, "r.io:1/b:1", "first", "", ""),
        ] {
            let holders = holders.split_whitespace().map(str::to_owned).collect();
            let hosts = sources.candidates(kind, image, asker, holders);
            assert_eq!(hosts.join(" "), expected, "{kind:?} {image}");
        }
    }
}
