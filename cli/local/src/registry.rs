//! A cluster's registry: it takes pushes on the machine's loopback, and is the nodes' mirror for public registries.
//!
//! It speaks the part of the OCI distribution API that pushes, pulls and discovery use. Nodes can only read.

use std::convert::Infallible;
use std::io::{self, Read};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::FuturesUnordered;
use futures::{StreamExt, TryStreamExt};
use http::{Method, Request, Response, StatusCode};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use kactor_images::{Digest, ImageReference};
use kactor_json::{Value, json};
use kactor_runtime::env::{Env, Executor};
use kactor_runtime::report;
use kactor_runtime::task::TaskSpec;
use tokio::net::{TcpListener, TcpStream};

use self::cache::ImageCache;
use self::content::ContentStore;
use self::download::{CHUNK_BYTES, Download};
use self::route::Route;
use crate::cluster::LocalCluster;
use crate::network::REGISTRY_PORT;
use crate::spec::ClusterSpec;

mod cache;
mod content;
mod download;
mod peer;
mod push;
mod referrers;
mod route;

/// The cache contacts no host that a pod chooses, because it runs outside the cluster's network.
const PUBLIC_REGISTRIES: [&str; 7] = [
    "docker.io",
    "gcr.io",
    "ghcr.io",
    "mcr.microsoft.com",
    "public.ecr.aws",
    "quay.io",
    "registry.k8s.io",
];
const PUMP: TaskSpec = TaskSpec::new("local/registry", Executor::Node, "serves images");
const CONNECTIONS_MAX: usize = 256;
const IDLE_TIME_MAX: Duration = Duration::from_secs(10);
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

type Reply = Response<UnsyncBoxBody<Bytes, io::Error>>;
/// Finds the client from the addresses of the server and of the peer.
type Identify = fn(SocketAddr, SocketAddr) -> Client;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Client {
    /// The cluster's owner, or root, as whom Docker's daemon pushes.
    Owner,
    OtherUser,
    Node,
}

/// Returns the nodes' registries file.
pub fn mirrors(spec: &ClusterSpec) -> String {
    let endpoint = format!("http://{}:{REGISTRY_PORT}", kactor_lan::SWITCH_ADDRESS);
    let names = own_names(spec).into_iter().chain(cached_names(spec));
    let names = std::collections::BTreeSet::from_iter(names);
    let entries = names.iter().map(|it| format!("  \"{it}\": {{endpoint: [\"{endpoint}\"]}}\n"));
    format!("mirrors:\n{}", String::from_iter(entries))
}

fn own_names(spec: &ClusterSpec) -> Vec<String> {
    let ports = std::iter::once(&spec.ports.registry).chain(&spec.former_registry_ports);
    ports.flat_map(|port| ["localhost", "127.0.0.1"].map(|it| format!("{it}:{port}"))).collect()
}

fn cached_names(spec: &ClusterSpec) -> Vec<String> {
    PUBLIC_REGISTRIES.map(str::to_owned).into_iter().chain(spec.cached_registries.clone()).collect()
}

pub struct Registry {
    env: Env,
    own_names: Vec<String>,
    cached_names: Vec<String>,
    pushed: ContentStore,
    cache: Arc<ImageCache>,
}

impl Registry {
    pub fn new(env: &Env, cluster: &LocalCluster) -> Self {
        Self {
            env: env.clone(),
            own_names: own_names(&cluster.spec),
            cached_names: cached_names(&cluster.spec),
            pushed: ContentStore::new(env, cluster.dir.join("registry")),
            cache: ImageCache::new(env, ContentStore::new(env, cluster.image_cache_dir())),
        }
    }

    /// Serves the socket on the machine and the one in the switch.
    pub fn start(self, machine: Option<std::net::TcpListener>, switch: std::net::TcpListener) {
        let registry = Arc::new(self);
        if let Some(machine) = machine {
            registry.clone().start_pump("machine", machine, |server, client| {
                if peer::is_owner_or_root(server, client) {
                    Client::Owner
                } else {
                    Client::OtherUser
                }
            });
        }
        registry.start_pump("nodes", switch, |_, _| Client::Node);
    }

    fn start_pump(
        self: Arc<Self>,
        name: &str,
        listener: std::net::TcpListener,
        identify: Identify,
    ) {
        self.env.clone().start_pump(PUMP.instance(name), async move || {
            let Err(error) = self.accept(&listener, identify).await;
            report::result(Err(format!("failed to serve the registry: {error}")));
        });
    }

    async fn accept(
        &self,
        listener: &std::net::TcpListener,
        identify: Identify,
    ) -> io::Result<Infallible> {
        report::waits_for("a connection");
        let listener = listener.try_clone()?;
        listener.set_nonblocking(true)?;
        let (address, listener) = (listener.local_addr()?, TcpListener::from_std(listener)?);
        let mut connections = FuturesUnordered::new();
        loop {
            tokio::select! {
                biased;
                Some(()) = connections.next() => {}
                accepted = listener.accept(), if connections.len() < CONNECTIONS_MAX => match accepted {
                    Ok((stream, peer)) => connections.push(self.converse(stream, identify(address, peer))),
                    Err(error) => {
                        report::failure(format_args!("failed to accept a connection: {error}"));
                        self.env.sleep(ACCEPT_RETRY_DELAY).await;
                    }
                },
            }
        }
    }

    async fn converse(&self, stream: TcpStream, client: Client) {
        if client == Client::OtherUser {
            // Without waiting for a request, so that another user cannot occupy the connections.
            let _ = stream.writable().await;
            let body = error_body(
                "DENIED",
                "only root and the user who owns the cluster may use its registry",
            );
            let head =
                "HTTP/1.1 403 Forbidden\r\nconnection: close\r\ncontent-type: application/json";
            let _ = stream.try_write(
                format!("{head}\r\ncontent-length: {}\r\n\r\n{body}", body.len()).as_bytes(),
            );
            return;
        }
        let service = hyper::service::service_fn(|request| async move {
            Ok::<_, Infallible>(
                self.respond(request, client).await.unwrap_or_else(|it| error_reply(&it)),
            )
        });
        let mut server = http1::Builder::new();
        // Otherwise a pod's idle connections could take all places.
        server.timer(TokioTimer::new()).header_read_timeout(IDLE_TIME_MAX);
        // The client sees a broken connection itself.
        let _ = server.serve_connection(TokioIo::new(stream), service).await;
    }

    async fn respond(&self, request: Request<Incoming>, client: Client) -> io::Result<Reply> {
        let host = request.headers().get(http::header::HOST);
        // A web page can make the owner's browser connect to loopback, but only under the page's own name.
        if client == Client::Owner
            && !self.own_names.iter().any(|name| host.is_some_and(|it| it == name))
        {
            return Err(denied(&format!("use the name {}", self.own_names[0])));
        }
        let registry = query_value(&request, "ns").unwrap_or_else(|| self.own_names[0].clone());
        let is_own = self.own_names.contains(&registry);
        if !is_own && !self.cached_names.contains(&registry) {
            return Err(denied("this registry is not cached"));
        }
        let name = if is_own { "localhost" } else { &registry };
        let route = Route::parse(name, request.uri().path()).ok_or(io::ErrorKind::NotFound)?;
        let is_read = matches!(*request.method(), Method::GET | Method::HEAD);
        if !is_read || matches!(route, Route::Upload(..)) {
            return match client == Client::Owner && is_own {
                true => push::respond(&self.pushed, route, request).await,
                false => Err(denied("only the cluster's owner may push, from the machine")),
            };
        }
        let store = if is_own { &self.pushed } else { self.cache.store() };
        match route {
            Route::Version => Ok(reply(StatusCode::OK, &[], Bytes::from_static(b"{}"))),
            Route::Manifest(image) if is_own => {
                let digest = store.resolve(&image).map_err(|error| match error.kind() {
                    io::ErrorKind::NotFound => io::Error::new(
                        error.kind(),
                        format!(
                            "the cluster's registry at {} has no such tag; push it first",
                            self.own_names[0]
                        ),
                    ),
                    _ => error,
                });
                manifest_reply(store, &digest?)
            }
            Route::Manifest(image) => manifest_reply(store, &self.cache.manifest(&image).await?),
            Route::Blob(_, digest) if is_own => blob_reply(store, &digest),
            Route::Blob(image, digest) => match self.cache.fetch_blob(&image, &digest)? {
                Some(download) => download_reply(download, &digest).await,
                None => blob_reply(store, &digest),
            },
            Route::Tags(image) if is_own => tags_reply(&image, store.tags(&image), &request),
            Route::Referrers(image, subject) if is_own => {
                let filter = query_value(&request, "artifactType");
                let index = referrers::list(store, &image, &subject, filter.as_deref());
                let mut headers = vec![("content-type", referrers::INDEX_TYPE)];
                headers.extend(filter.map(|_| ("oci-filters-applied", "artifactType")));
                Ok(reply(StatusCode::OK, &headers, index.to_string().into()))
            }
            Route::Tags(_) | Route::Referrers(..) | Route::NewUpload(_) | Route::Upload(..) => {
                Err(io::ErrorKind::NotFound.into())
            }
        }
    }
}

/// A download that fails at once gives an error status, after which a node asks the image's own registry.
async fn download_reply(download: Arc<Download>, digest: &Digest) -> io::Result<Reply> {
    download.read(0).await?;
    let body = StreamBody::new(download.chunks().map_ok(Frame::data)).boxed_unsync();
    let headers = [("docker-content-digest", digest.as_str())];
    Ok(reply(StatusCode::OK, &headers, Bytes::new()).map(|_| body))
}

/// Returns at most `n` tags after `last`, and links to the next page.
fn tags_reply(
    image: &ImageReference,
    mut tags: Vec<String>,
    request: &Request<Incoming>,
) -> io::Result<Reply> {
    if tags.is_empty() {
        return Err(io::Error::new(io::ErrorKind::NotFound, "the repository has no tags"));
    }
    let last = query_value(request, "last").unwrap_or_default();
    let n_max = query_value(request, "n").and_then(|it| it.parse().ok()).unwrap_or(usize::MAX);
    tags.retain(|it| *it > last);
    let has_more = tags.len() > n_max;
    tags.truncate(n_max);
    let name = &image.repository;
    let next = |last| format!("</v2/{name}/tags/list?n={n_max}&last={last}>; rel=\"next\"");
    let link = tags.last().filter(|_| has_more).map(next);
    let mut headers = vec![("content-type", "application/json")];
    headers.extend(link.as_deref().map(|it| ("link", it)));
    let body = serde_json::json!({ "name": name, "tags": tags });
    Ok(reply(StatusCode::OK, &headers, body.to_string().into()))
}

fn blob_reply(store: &ContentStore, digest: &Digest) -> io::Result<Reply> {
    let mut file = store.open(digest)?;
    let length = file.metadata()?.len().to_string();
    let chunks = std::iter::from_fn(move || {
        let mut chunk = Vec::with_capacity(CHUNK_BYTES);
        match file.by_ref().take(CHUNK_BYTES as u64).read_to_end(&mut chunk) {
            Ok(0) => None,
            result => Some(result.map(|_| Frame::data(Bytes::from(chunk)))),
        }
    });
    let headers = [("content-length", length.as_str()), ("docker-content-digest", digest.as_str())];
    let body = StreamBody::new(futures::stream::iter(chunks)).boxed_unsync();
    Ok(reply(StatusCode::OK, &headers, Bytes::new()).map(|_| body))
}

fn manifest_reply(store: &ContentStore, digest: &Digest) -> io::Result<Reply> {
    let bytes = store.read_manifest(digest)?;
    let manifest: Value = serde_json::from_slice(&bytes)?;
    let length = bytes.len().to_string();
    let headers = [
        ("content-type", referrers::media_type(&manifest)),
        ("content-length", length.as_str()),
        ("docker-content-digest", digest.as_str()),
    ];
    Ok(reply(StatusCode::OK, &headers, bytes.into()))
}

fn query_value(request: &Request<Incoming>, name: &str) -> Option<String> {
    let mut pairs = form_urlencoded::parse(request.uri().query()?.as_bytes());
    pairs.find(|it| it.0 == name).map(|it| it.1.into_owned())
}

fn denied(reason: &str) -> io::Error {
    io::Error::new(io::ErrorKind::PermissionDenied, reason)
}

fn error_reply(error: &io::Error) -> Reply {
    let (status, code) = match error.kind() {
        io::ErrorKind::NotFound => (StatusCode::NOT_FOUND, "MANIFEST_UNKNOWN"),
        io::ErrorKind::PermissionDenied => (StatusCode::FORBIDDEN, "DENIED"),
        io::ErrorKind::InvalidData => (StatusCode::BAD_REQUEST, "DIGEST_INVALID"),
        io::ErrorKind::InvalidInput => (StatusCode::RANGE_NOT_SATISFIABLE, "BLOB_UPLOAD_INVALID"),
        io::ErrorKind::Unsupported => (StatusCode::METHOD_NOT_ALLOWED, "UNSUPPORTED"),
        _ => (StatusCode::INTERNAL_SERVER_ERROR, "UNKNOWN"),
    };
    reply(
        status,
        &[("content-type", "application/json")],
        error_body(code, &error.to_string()).into(),
    )
}

fn error_body(code: &str, message: &str) -> String {
    json!({ "errors": [{ "code": code, "message": message }] }).to_string()
}

/// Leaves out a header whose value is not valid.
fn reply(status: StatusCode, headers: &[(&'static str, &str)], body: Bytes) -> Reply {
    let mut reply = Response::new(Full::new(body).map_err(|it| match it {}).boxed_unsync());
    *reply.status_mut() = status;
    for (name, value) in
        headers.iter().chain(&[("docker-distribution-api-version", "registry/2.0")])
    {
        if let Ok(value) = value.parse() {
            reply.headers_mut().insert(*name, value);
        }
    }
    reply
}
