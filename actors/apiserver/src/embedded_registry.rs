//! `/kactor/v1/registry`: a read-only registry from which nodes pull what other nodes have.
//!
//! The `image` query parameter names the image. The request is forwarded to the hosts that may have it, one after the
//! other, and each decides what it shares. The first answer is streamed back.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::StatusCode;
use http::header::{HOST, HeaderValue};
use http_body_util::Empty;
use kactor_api::{Caller, Operation, Options, Request, Resource, Status, User};
use kactor_json::Value;
use kactor_model::hosts::is_kactor_host;
use kactor_objects::{json, meta};
use kactor_protocol::time::Deadline;
use kactor_runtime::http::connect_http1;

use crate::api_server::ApiServer;
use crate::cluster_handler::LayerRole;
use crate::http_request::HttpRequest;
use crate::proxy::{stream::duplex, stream_response};
use crate::reply::Reply;
use crate::stream_target::LOOKUP_USER_AGENT;

/// Every pull in the cluster causes requests to this registry, so the Nodes are not listed more often than this.
const SOURCES_TTL: Duration = Duration::from_secs(5);
/// How many of the hosts that report an image are asked.
const REPORTERS_MAX: usize = 4;
const RECORD_TIMEOUT: Duration = Duration::from_secs(3);
/// Longer than a host waits for its own search.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(8);
/// Shorter than the asking host waits.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(20);
/// Holds the hash of a pull's credentials. It is not in the URL, which the audit log records.
const GRANT_HEADER: &str = "kactor-grant";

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

    fn name(self) -> &'static str {
        match self {
            Self::Imported => "imported",
            Self::Pulled => "pulled",
            Self::Layers => "layers",
        }
    }
}

/// Serves the content with this digest, or else the image's manifest.
pub(crate) async fn serve(
    api_server: &ApiServer,
    request: &HttpRequest,
    kind: SharedKind,
    digest: Option<&str>,
) -> Result<Reply, Status> {
    let image = request.query.get_non_empty("image").unwrap_or_default();
    let asker = request.caller.user.name.strip_prefix("system:node:").unwrap_or_default();
    let layer = digest.filter(|_| kind == SharedKind::Layers);
    let record = async |layer, role| {
        let deadline = Deadline::after(api_server.env.monotonic(), RECORD_TIMEOUT);
        api_server.cluster_handler.add_layer_holder(layer, asker, role, deadline).await
    };
    let holders = match layer {
        Some(layer) if is_sha256(layer) => record(layer, LayerRole::Seeker).await?,
        Some(_) => return Err(Status::path_not_found()),
        None => Vec::new(),
    };
    let hosts = load_sources(api_server, request).await?.candidates(kind, &image, asker, holders);
    let query = form_urlencoded::Serializer::new(String::new())
        .append_pair("image", &image)
        .append_pair("kind", kind.name())
        .extend_pairs(digest.map(|it| ("digest", it)))
        .finish();
    let search = Deadline::after(api_server.env.monotonic(), SEARCH_TIMEOUT);
    for host in hosts {
        let timeout = search.remaining(api_server.env.monotonic()).min(ANSWER_TIMEOUT);
        let answer = tokio::select! {
            biased;
            () = api_server.env.sleep(timeout) => None,
            answer = ask(api_server, request, host, &query) => answer,
        };
        if let Some(reply) = answer {
            return Ok(reply);
        }
    }
    if let Some(layer) = layer {
        record(layer, LayerRole::Downloader).await?;
    }
    Err(Status::path_not_found())
}

fn is_sha256(digest: &str) -> bool {
    let hex = digest.strip_prefix("sha256:").unwrap_or_default();
    hex.len() == 64 && hex.bytes().all(|it| it.is_ascii_hexdigit())
}

/// Returns `None` unless the host has the content.
async fn ask(
    api_server: &ApiServer,
    request: &HttpRequest,
    host: String,
    query: &str,
) -> Option<Reply> {
    let connection = duplex(api_server.node_streams.open_kubelet(host).await.ok()?);
    let executor = request.connection.executor;
    // The asking host notices a broken transfer itself.
    let mut sender = connect_http1(&api_server.env, executor, connection, drop).await.ok()?;
    let mut forwarded = http::Request::new(Empty::<Bytes>::new());
    *forwarded.method_mut() = request.method.clone();
    *forwarded.uri_mut() = format!("/images?{query}").parse().ok()?;
    forwarded.headers_mut().insert(HOST, HeaderValue::from_static("kubelet"));
    if let Some(grant) = request.headers.get(GRANT_HEADER) {
        forwarded.headers_mut().insert(GRANT_HEADER, grant.clone());
    }
    let response = sender.send_request(forwarded).await.ok()?;
    (response.status() == StatusCode::OK).then(|| stream_response(response))
}

async fn load_sources(
    api_server: &ApiServer,
    request: &HttpRequest,
) -> Result<Arc<ImageSources>, Status> {
    let mut cached = api_server.image_sources.lock().await;
    let now = api_server.env.monotonic();
    if let Some((listed_at, sources)) = &*cached
        && now < *listed_at + SOURCES_TTL
    {
        return Ok(sources.clone());
    }
    let list = Request {
        caller: Caller::internal(User::api_server(), LOOKUP_USER_AGENT, request.caller.trace),
        resource: Resource::new("", "v1", "nodes"),
        operation: Operation::List,
        options: Options::default(),
        body: None,
        deadline: request.deadline,
    };
    let nodes = api_server.api.handle(list).await?.object.to_json();
    let sources = Arc::new(ImageSources::of(json::list(&nodes, "items")));
    *cached = Some((now, sources.clone()));
    Ok(sources)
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
    fn candidates(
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
        let others = Vec::from_iter(others.take(REPORTERS_MAX).cloned());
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
