//! Tests of pulls against a fake registry on loopback, which serves one image and can require a password.

use super::*;
use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::build::{EntryContent, ImageEntry, image_from_files};
use crate::store::ImageStoreLimits;
use futures::StreamExt;
use kactor_drivers::ImageConfig;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

mod endpoints;
mod limits;

/// Optionally overrides the response to a request. Also receives the number of earlier requests with the same method
/// and path.
type Interceptor = Box<dyn Fn(&str, usize) -> Option<String> + Send + Sync>;

/// A fake registry, with the content type and body for each path and a log of requests.
struct FakeRegistry {
    responses: BTreeMap<String, (String, Vec<u8>)>,
    password: Option<&'static str>,
    interceptor: Interceptor,
    requests: Mutex<Vec<String>>,
}

/// Pulls without mirrors.
async fn pull(
    store: &ImageStore,
    reference: &ImageReference,
    auth: &RegistryAuth,
) -> Result<Image, ImageError> {
    super::pull(store, &RegistryHosts::default(), reference, auth).await
}

fn method_and_path(request: &str) -> &str {
    request.split(" HTTP/").next().unwrap_or_default()
}

fn http_response(status: &str, headers: &str, body: &str) -> Option<String> {
    let len = body.len();
    Some(format!("HTTP/1.1 {status}\r\n{headers}content-length: {len}\r\n\r\n{body}"))
}

/// Creates a registry that serves a newly built image as `app:1`.
fn fake_registry(password: Option<&'static str>) -> (FakeRegistry, Image) {
    let dir = tempfile::tempdir().unwrap();
    let store = ImageStore::open(dir.path(), ImageStoreLimits::default()).unwrap();
    let content = EntryContent::Bytes(b"hello".to_vec());
    let entry = ImageEntry { path: "/hello".to_owned(), content, mode: 0o644 };
    let image = image_from_files(&store, "app:1", &[entry], &ImageConfig::default()).unwrap();
    let resolved = store.find("app:1").unwrap().unwrap();
    let read_blob = |it: &Digest| std::fs::read(store.blob_path(it)).unwrap();
    let mut responses = BTreeMap::new();
    let manifest = (manifest::MANIFEST_MEDIA_TYPE.to_owned(), read_blob(&resolved.manifest_digest));
    for name in ["1", resolved.manifest_digest.as_str()] {
        responses.insert(format!("/v2/app/manifests/{name}"), manifest.clone());
    }
    for blob in resolved.manifest.layers.iter().chain([&resolved.manifest.config]) {
        let response = ("application/octet-stream".to_owned(), read_blob(&blob.digest));
        responses.insert(format!("/v2/app/blobs/{}", blob.digest), response);
    }
    (
        FakeRegistry {
            responses,
            password,
            interceptor: Box::new(|_, _| None),
            requests: Mutex::default(),
        },
        image,
    )
}

impl FakeRegistry {
    fn respond(&self, request: &str) -> Vec<u8> {
        let path = request.split(' ').nth(1).unwrap_or_default();
        let n_before = {
            let mut requests = self.requests.lock();
            let endpoint = method_and_path(request);
            let n_before = requests.iter().filter(|it| method_and_path(it) == endpoint).count();
            requests.push(request.to_owned());
            n_before
        };
        if let Some(response) = (self.interceptor)(request, n_before) {
            let head_len = response.find("\r\n\r\n").unwrap() + 4;
            let len = if request.starts_with("HEAD") { head_len } else { response.len() };
            return response.as_bytes()[..len].to_vec();
        }
        let allowed =
            self.password.is_none_or(|it| request.to_lowercase().contains(&it.to_lowercase()));
        let response = self.responses.get(path);
        let (status, extra_headers, body) = match (allowed, response) {
            (false, _) => {
                ("401 Unauthorized", "www-authenticate: Basic realm=\"x\"\r\n", &b"{}"[..])
            }
            (true, None) if path == "/v2/" => ("200 OK", "", &b"{}"[..]),
            (true, None) => {
                let body = br#"{"errors":[{"code":"MANIFEST_UNKNOWN","message":"no"}]}"#;
                ("404 Not Found", "content-type: application/json\r\n", &body[..])
            }
            (true, Some((_, body))) => ("200 OK", "", body.as_slice()),
        };
        let content_type_header =
            response.map(|it| format!("content-type: {}\r\n", it.0)).unwrap_or_default();
        let mut out = format!(
            "HTTP/1.1 {status}\r\n{content_type_header}{extra_headers}content-length: {}\r\n\r\n",
            body.len()
        )
        .into_bytes();
        if !request.starts_with("HEAD") {
            out.extend_from_slice(body);
        }
        out
    }

    async fn serve_connection(self: Arc<Self>, mut stream: TcpStream) {
        let mut received = Vec::new();
        let mut buffer = [0_u8; 4096];
        while let Ok(n @ 1..) = stream.read(&mut buffer).await {
            received.extend_from_slice(&buffer[..n]);
            while let Some(headers_end) = received.windows(4).position(|it| it == b"\r\n\r\n") {
                let headers = String::from_utf8_lossy(&received[..headers_end]).to_lowercase();
                let body_len = headers.split_once("content-length: ").map_or(0, |(_, it)| {
                    it.split("\r\n").next().unwrap_or_default().parse().unwrap()
                });
                if received.len() < headers_end + 4 + body_len {
                    break;
                }
                let request =
                    String::from_utf8_lossy(&received[..headers_end + 4 + body_len]).into_owned();
                received.drain(..headers_end + 4 + body_len);
                if stream.write_all(&self.respond(&request)).await.is_err() {
                    return;
                }
            }
        }
    }
}

async fn serve(listener: TcpListener, registry: Arc<FakeRegistry>) {
    let mut connections = futures::stream::FuturesUnordered::new();
    loop {
        tokio::select! {
            accepted = listener.accept() => {
                connections.push(Arc::clone(&registry).serve_connection(accepted.unwrap().0));
            }
            Some(()) = connections.next() => {}
        }
    }
}

/// Pulls `name` from a registry that serves until the pull is done.
async fn pull_from(
    registry: Arc<FakeRegistry>,
    store: &ImageStore,
    name: &str,
    auth: &RegistryAuth,
) -> Result<Image, ImageError> {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let reference = format!("{}/{name}", listener.local_addr().unwrap()).parse().unwrap();
    tokio::select! {
        result = pull(store, &reference, auth) => result,
        () = serve(listener, registry) => unreachable!("the server never returns"),
    }
}

fn failure(result: &Result<Image, ImageError>) -> PullFailure {
    match result {
        Err(ImageError::Pull { cause: failure, .. }) => *failure,
        other => panic!("{other:?}"),
    }
}

fn empty_store() -> (tempfile::TempDir, ImageStore) {
    let dir = tempfile::tempdir().unwrap();
    let store = ImageStore::open(dir.path(), ImageStoreLimits::default()).unwrap();
    (dir, store)
}

#[tokio::test]
async fn pulls_once_over_plain_http_from_loopback() {
    let (registry, image) = fake_registry(None);
    let registry = Arc::new(registry);
    let (_dir, store) = empty_store();
    let pulled = pull_from(Arc::clone(&registry), &store, "app:1", &RegistryAuth::Anonymous).await;
    let pulled = pulled.unwrap();
    assert_eq!(pulled.id, image.id);
    assert!(pulled.tags[0].ends_with("/app:1") && pulled.digests[0].contains("/app@sha256:"));
    registry.requests.lock().clear();
    pull_from(Arc::clone(&registry), &store, "app:1", &RegistryAuth::Anonymous).await.unwrap();
    let requests = registry.requests.lock();
    assert!(!requests.iter().any(|it| it.contains("/blobs/")), "{requests:?}");
}

#[tokio::test]
async fn ignores_tag_when_digest_is_given() {
    let (registry, image) = fake_registry(None);
    let digest =
        registry.responses.keys().find_map(|it| it.split_once("/manifests/sha256:")).unwrap();
    let name = format!("app:missing@sha256:{}", digest.1);
    let (_dir, store) = empty_store();
    let auth = RegistryAuth::Anonymous;
    let pulled = pull_from(Arc::new(registry), &store, &name, &auth).await.unwrap();
    assert_eq!((&pulled.id, pulled.tags.len()), (&image.id, 0));
    assert!(pulled.digests[0].contains("/app@sha256:"), "{:?}", pulled.digests);
}

#[tokio::test]
async fn sends_password_when_challenged() {
    // base64 of "me:secret"
    let (registry, _) = fake_registry(Some("Basic bWU6c2VjcmV0"));
    let registry = Arc::new(registry);
    let (_dir, store) = empty_store();
    let denied = pull_from(Arc::clone(&registry), &store, "app:1", &RegistryAuth::Anonymous).await;
    assert_eq!(failure(&denied), PullFailure::Denied);
    let auth = RegistryAuth::Basic { username: "me".to_owned(), password: "secret".to_owned() };
    pull_from(registry, &store, "app:1", &auth).await.unwrap();
}

#[tokio::test]
async fn discards_content_with_wrong_digest() {
    let (mut registry, _) = fake_registry(None);
    let blob =
        registry.responses.keys().filter(|it| it.contains("/blobs/")).cloned().next_back().unwrap();
    let body = &mut registry.responses.get_mut(&blob).unwrap().1;
    let last = body.len() - 1;
    body[last] ^= 1;
    let (_dir, store) = empty_store();
    let result = pull_from(Arc::new(registry), &store, "app:1", &RegistryAuth::Anonymous).await;
    assert!(result.is_err());
    assert_eq!(store.images().unwrap(), []);
}

#[tokio::test]
async fn distinguishes_unknown_image_from_unreachable_registry() {
    let (registry, _) = fake_registry(None);
    let (_dir, store) = empty_store();
    let unknown = pull_from(Arc::new(registry), &store, "app:9", &RegistryAuth::Anonymous).await;
    assert_eq!(failure(&unknown), PullFailure::NotFound);
    // Bound but not listening, so that no other test can take the port.
    let reserved = tokio::net::TcpSocket::new_v4().unwrap();
    reserved.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let address = reserved.local_addr().unwrap();
    let reference = format!("{address}/app:1").parse().unwrap();
    let absent = pull(&store, &reference, &RegistryAuth::Anonymous).await;
    assert_eq!(failure(&absent), PullFailure::ConnectionRefused);
    let message = absent.unwrap_err().to_string();
    assert!(message.starts_with(&format!("{address}/app:1: connection refused: ")), "{message}");
}

/// Makes the registry require a bearer token from its own token endpoint. Only the token `fresh` is valid.
fn with_token_auth(
    token: impl Fn(&str, usize) -> Option<String> + Send + Sync + 'static,
) -> Interceptor {
    Box::new(move |request, n_before| {
        if request.contains(" /token") {
            return token(request, n_before);
        }
        if request.to_lowercase().contains("authorization: bearer fresh") {
            return None;
        }
        let host = request
            .split("\r\n")
            .find_map(|it| it.to_lowercase().strip_prefix("host: ").map(str::to_owned));
        let challenge = format!(
            "www-authenticate: Bearer realm=\"http://{}/token\",service=\"s\"\r\n",
            host.unwrap()
        );
        http_response("401 Unauthorized", &challenge, "{}")
    })
}

#[tokio::test]
async fn exchanges_identity_token_for_registry_token() {
    let exchange = |request: &str, _| {
        let is_valid = request.starts_with("POST")
            && request.contains("grant_type=refresh_token")
            && request.contains("refresh_token=valid")
            && request.contains("scope=repository%3Aapp%3Apull");
        match is_valid {
            true => http_response("200 OK", "", r#"{"access_token":"fresh"}"#),
            false => {
                http_response("401 Unauthorized", "", r#"{"details":"invalid identity token"}"#)
            }
        }
    };
    let (mut registry, image) = fake_registry(None);
    registry.interceptor = with_token_auth(exchange);
    let registry = Arc::new(registry);
    let (_dir, store) = empty_store();
    let auth = |it: &str| RegistryAuth::Basic { username: String::new(), password: it.to_owned() };
    let denied = pull_from(Arc::clone(&registry), &store, "app:1", &auth("other")).await;
    assert_eq!(failure(&denied), PullFailure::Denied);
    assert!(denied.unwrap_err().to_string().contains("invalid identity token"));
    let pulled = pull_from(registry, &store, "app:1", &auth("valid")).await.unwrap();
    assert_eq!(pulled.id, image.id);
}

#[tokio::test]
async fn renews_expired_token() {
    let (mut registry, image) = fake_registry(None);
    registry.interceptor = with_token_auth(|_, n_before| {
        let token = if n_before == 0 { "stale" } else { "fresh" };
        http_response("200 OK", "", &format!(r#"{{"token":"{token}"}}"#))
    });
    let (_dir, store) = empty_store();
    let auth = RegistryAuth::Anonymous;
    let pulled = pull_from(Arc::new(registry), &store, "app:1", &auth).await.unwrap();
    assert_eq!(pulled.id, image.id);
}

#[tokio::test]
async fn reports_retry_after_of_rate_limited_registry() {
    let (mut registry, _) = fake_registry(None);
    registry.interceptor = Box::new(|request, _| match request.contains("/manifests/") {
        true => http_response("429 Too Many Requests", "retry-after: 7\r\n", ""),
        false => None,
    });
    let (_dir, store) = empty_store();
    let result = pull_from(Arc::new(registry), &store, "app:1", &RegistryAuth::Anonymous).await;
    assert!(
        matches!(result, Err(ImageError::Temporary { retry_after: Some(it), .. }) if it.as_secs() == 7),
        "{result:?}"
    );
}

#[tokio::test]
async fn times_out_when_registry_stalls() {
    let (mut registry, _) = fake_registry(None);
    // The blob response starts and then stalls.
    registry.interceptor = Box::new(|request, _| match request.contains("/blobs/") {
        true => Some("HTTP/1.1 200 OK\r\ncontent-length: 5000\r\n\r\n{".to_owned()),
        false => None,
    });
    let (_dir, store) = empty_store();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let reference = format!("{}/app:1", listener.local_addr().unwrap()).parse().unwrap();
    let idle_timeout = Duration::from_secs(1);
    let endpoints = RegistryHosts::default().endpoints(&reference, &RegistryAuth::Anonymous);
    let result = tokio::select! {
        result = pull_from_endpoint(&store, &endpoints[0], &reference, idle_timeout, Sharing::default()) => result,
        () = serve(listener, Arc::new(registry)) => unreachable!("the server never returns"),
    };
    assert_eq!(failure(&result), PullFailure::Timeout);
    let message = result.unwrap_err().to_string();
    assert!(message.contains("timed out") && message.contains("1 s without data"), "{message}");
}

#[tokio::test]
async fn downloads_a_limited_number_of_layers_at_once() {
    let (mut registry, _) = fake_registry(None);
    // No download ends before the first one times out.
    registry.interceptor =
        Box::new(|_, _| Some("HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\n{".to_owned()));
    let (registry, (_dir, store)) = (Arc::new(registry), empty_store());
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let reference = format!("{}/app:1", listener.local_addr().unwrap()).parse().unwrap();
    let endpoints = RegistryHosts::default().endpoints(&reference, &RegistryAuth::Anonymous);
    let puller = ImagePuller::new(
        &store,
        &endpoints[0],
        &reference,
        Duration::from_secs(2),
        Sharing::default(),
    )
    .unwrap();
    let layer = |nth: u8| entry(Digest::of(&[nth]).as_str(), kactor_json::Value::Null).to_string();
    let layers: Vec<Descriptor> =
        (0..10).map(|it| serde_json::from_str(&layer(it)).unwrap()).collect();
    tokio::select! {
        result = puller.fetch_layers(&layers) => assert!(result.is_err()),
        () = serve(listener, registry.clone()) => unreachable!("the server never returns"),
    }
    assert_eq!(registry.requests.lock().len(), blob::CONCURRENT_DOWNLOADS_MAX);
}

#[tokio::test]
async fn sends_no_credentials_to_redirect_target() {
    let (mut origin, image) = fake_registry(Some("Basic bWU6c2VjcmV0"));
    let (mirror, _) = fake_registry(None);
    let mirror = Arc::new(mirror);
    let mirror_listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = mirror_listener.local_addr().unwrap();
    origin.interceptor = Box::new(move |request, _| {
        let path = request.split(' ').nth(1).filter(|it| it.contains("/blobs/"))?;
        let location = format!("location: http://{address}{path}\r\n");
        http_response("307 Temporary Redirect", &location, "")
    });
    let (_dir, store) = empty_store();
    let auth = RegistryAuth::Basic { username: "me".to_owned(), password: "secret".to_owned() };
    let origin = Arc::new(origin);
    let pulled = tokio::select! {
        result = pull_from(Arc::clone(&origin), &store, "app:1", &auth) => result.unwrap(),
        () = serve(mirror_listener, Arc::clone(&mirror)) => unreachable!("the server never returns"),
    };
    assert_eq!(pulled.id, image.id);
    let with_credentials = |it: &FakeRegistry, path: &str| {
        let requests = it.requests.lock();
        let requests = requests.iter().filter(|it| it.contains(path));
        requests.map(|it| it.to_lowercase().contains("authorization")).collect::<Vec<_>>()
    };
    assert_eq!(with_credentials(&origin, "/blobs/"), [true, true]);
    assert_eq!(with_credentials(&mirror, "/blobs/"), [false, false]);
}

/// Serves a document under its digest and as `app:1`, and returns the digest.
fn publish(registry: &mut FakeRegistry, document: &kactor_json::Value) -> Digest {
    let bytes = document.to_string().into_bytes();
    let digest = Digest::of(&bytes);
    let response = ("application/vnd.oci.image.index.v1+json".to_owned(), bytes);
    registry.responses.insert(format!("/v2/app/manifests/{digest}"), response.clone());
    registry.responses.insert("/v2/app/manifests/1".to_owned(), response);
    digest
}

fn entry(digest: &str, platform: kactor_json::Value) -> kactor_json::Value {
    let mut entry = kactor_json::json!({ "mediaType": "x", "digest": digest, "size": 2 });
    if !platform.is_null() {
        entry["platform"] = platform;
    }
    entry
}

#[tokio::test]
async fn finds_host_platform_in_nested_indexes() {
    use kactor_json::{Value, json};
    let (mut registry, image) = fake_registry(None);
    let manifest =
        registry.responses.keys().find_map(|it| it.strip_prefix("/v2/app/manifests/sha256:"));
    let manifest = format!("sha256:{}", manifest.unwrap());
    let absent = Digest::of(b"nothing").to_string();
    let platform = |os: &str, architecture: &str| json!({ "os": os, "architecture": architecture });
    // An artifact without a platform that is not an image: its config is `{}`.
    let empty = Digest::of(b"{}").to_string();
    let response = ("application/vnd.oci.empty.v1+json".to_owned(), b"{}".to_vec());
    registry.responses.insert(format!("/v2/app/blobs/{empty}"), response);
    let artifact =
        json!({ "schemaVersion": 2, "config": entry(&empty, Value::Null), "layers": [] });
    let artifact = publish(&mut registry, &artifact).to_string();
    let inner = json!({ "schemaVersion": 2, "manifests": [
        entry(&absent, platform("unknown", "unknown")),
        entry(&absent, platform("linux", "s390x")),
        entry(&manifest, platform("linux", manifest::host_architecture())),
    ]});
    let inner = publish(&mut registry, &inner).to_string();
    let outer = json!({ "schemaVersion": 2, "manifests": [
        entry(&absent, platform("windows", manifest::host_architecture())),
        entry(&artifact, Value::Null),
        entry(&inner, Value::Null),
    ]});
    let root_digest = publish(&mut registry, &outer);
    let (_dir, store) = empty_store();
    let auth = RegistryAuth::Anonymous;
    let pulled = pull_from(Arc::new(registry), &store, "app:1", &auth).await.unwrap();
    assert_eq!(pulled.id, image.id);
    assert!(pulled.digests[0].ends_with(root_digest.as_str()), "{:?}", pulled.digests);
}

#[tokio::test]
async fn config_decides_the_platform_only_for_an_index_entry_without_one() {
    use kactor_json::{Value, json};
    let here = json!({ "os": "linux", "architecture": manifest::host_architecture() });
    for (index_platform, is_pulled) in
        [(None, true), (Some(here), true), (Some(Value::Null), false)]
    {
        let (mut registry, image) = fake_registry(None);
        let document = |path: &str| kactor_json::parse(&registry.responses[path].1).unwrap();
        let mut image_manifest = document("/v2/app/manifests/1");
        let mut config = document(&format!("/v2/app/blobs/{}", image.id));
        config["architecture"] = json!("s390x");
        let config = config.to_string().into_bytes();
        let digest = Digest::of(&config).to_string();
        image_manifest["config"]["size"] = json!(config.len());
        image_manifest["config"]["digest"] = json!(digest);
        registry.responses.insert(format!("/v2/app/blobs/{digest}"), ("x".to_owned(), config));
        let digest = publish(&mut registry, &image_manifest).to_string();
        if let Some(platform) = index_platform.clone() {
            publish(
                &mut registry,
                &json!({ "schemaVersion": 2, "manifests": [entry(&digest, platform)] }),
            );
        }
        let (_dir, store) = empty_store();
        let result = pull_from(Arc::new(registry), &store, "app:1", &RegistryAuth::Anonymous).await;
        assert_eq!(result.is_ok(), is_pulled, "{index_platform:?}: {result:?}");
    }
}

#[tokio::test]
async fn platform_mismatch_lists_available_platforms() {
    use kactor_json::json;
    let (mut registry, _) = fake_registry(None);
    let absent = Digest::of(b"nothing").to_string();
    let others = json!({ "schemaVersion": 2, "manifests": [
        entry(&absent, json!({ "os": "linux", "architecture": "s390x" })),
        entry(&absent, json!({ "os": "unknown", "architecture": "unknown" })),
        entry(&absent, json!({ "os": "windows", "architecture": "amd64" })),
    ]});
    publish(&mut registry, &others);
    let (_dir, store) = empty_store();
    let result = pull_from(Arc::new(registry), &store, "app:1", &RegistryAuth::Anonymous).await;
    let message = result.unwrap_err().to_string();
    assert!(message.contains("no match for platform linux/"), "{message}");
    assert!(message.ends_with("linux/s390x, windows/amd64"), "{message}");
}

/// Serves `registry` on one address while `work` runs with that address.
async fn with_registry<T>(registry: &Arc<FakeRegistry>, work: impl AsyncFnOnce(String) -> T) -> T {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::select! {
        result = work(address) => result,
        () = serve(listener, Arc::clone(registry)) => unreachable!("the server never returns"),
    }
}

fn n_requests(registry: &FakeRegistry, prefix: &str) -> usize {
    registry.requests.lock().iter().filter(|it| it.starts_with(prefix)).count()
}

#[tokio::test]
async fn keeps_content_of_failed_pull_until_expiry() {
    let (mut registry, image) = fake_registry(None);
    let config_digest = image.id.clone();
    registry.interceptor = Box::new(move |request, _| {
        let is_layer = request.contains("/blobs/") && !request.contains(&config_digest);
        is_layer.then(|| http_response("500 Internal Server Error", "", "")).flatten()
    });
    let registry = Arc::new(registry);
    let (_dir, store) = empty_store();
    with_registry(&registry, async |address| {
        let reference = format!("{address}/app:1").parse().unwrap();
        for _ in 0..2 {
            pull(&store, &reference, &RegistryAuth::Anonymous).await.unwrap_err();
            assert!(!store.expire_failed_pulls());
            store.prune(&|_| 0).unwrap();
        }
    })
    .await;
    assert_eq!(n_requests(&registry, &format!("GET /v2/app/blobs/{}", image.id)), 1);
    assert!(store.expire_failed_pulls());
    store.prune(&|_| 0).unwrap();
    assert!(!store.has_blob(&image.id.parse().unwrap()));
}

#[tokio::test]
async fn replaces_corrupt_partial_download() {
    let (registry, image) = fake_registry(None);
    let config_len = registry.responses[&format!("/v2/app/blobs/{}", image.id)].1.len();
    let registry = Arc::new(registry);
    // A partial file, for which this registry returns the whole blob, and a full-length file with the wrong bytes.
    for length in [3, config_len] {
        let (dir, store) = empty_store();
        let partial = dir.path().join("downloads").join(image.id.trim_start_matches("sha256:"));
        std::fs::write(partial, vec![b'x'; length]).unwrap();
        let pulled = pull_from(registry.clone(), &store, "app:1", &RegistryAuth::Anonymous).await;
        assert_eq!(pulled.unwrap().id, image.id);
    }
}

#[tokio::test]
async fn digest_claimed_by_registry_does_not_expose_image_of_other_repository() {
    let (mut registry, _) = fake_registry(None);
    let digest = Digest::of(&registry.responses["/v2/app/manifests/1"].1);
    registry.interceptor = Box::new(move |request, _| {
        let header = format!("docker-content-digest: {digest}\r\n");
        request.starts_with("HEAD").then(|| http_response("200 OK", &header, "")).flatten()
    });
    let registry = Arc::new(registry);
    let (_dir, store) = empty_store();
    with_registry(&registry, async |address| {
        for (name, exists) in [("app", true), ("app", true), ("other", false)] {
            let reference = format!("{address}/{name}:1").parse().unwrap();
            let pulled = pull(&store, &reference, &RegistryAuth::Anonymous).await;
            assert_eq!(pulled.is_ok(), exists, "{name}: {pulled:?}");
        }
    })
    .await;
    assert_eq!(n_requests(&registry, "GET /v2/app/manifests/"), 1);
}

#[tokio::test]
async fn falls_back_from_mirror_and_reports_both_failures() {
    let (registry, image) = fake_registry(None);
    let (mut mirror, _) = fake_registry(None);
    mirror.interceptor = Box::new(|_, _| http_response("503 Service Unavailable", "", "down"));
    let (registry, mirror) = (Arc::new(registry), Arc::new(mirror));
    let (_dir, store) = empty_store();
    with_registry(&mirror, async |mirror_address| {
        let endpoints = vec![mirror_address.parse().unwrap()];
        let entry = (hosts::WILDCARD.to_owned(), hosts::Mirror { endpoints, rewrites: Vec::new() });
        let hosts = RegistryHosts { mirrors: [entry].into(), ..RegistryHosts::default() };
        with_registry(&registry, async |address| {
            let pull = async |name: &str| {
                let reference = format!("{address}/{name}").parse().unwrap();
                super::pull(&store, &hosts, &reference, &RegistryAuth::Anonymous).await
            };
            assert_eq!(pull("app:1").await.unwrap().id, image.id);
            let error = crate::error::driver_error("app:9", pull("app:9").await.unwrap_err());
            let expected =
                format!("tried before: mirror http://{mirror_address}/v2: status 503: down");
            let message = error.to_string();
            assert!(message.contains("not found") && message.contains(&expected), "{message}");
        })
        .await;
    })
    .await;
    assert!(n_requests(&mirror, "HEAD /v2/app/manifests/1?ns=127.0.0.1") > 0);
}

/// Pulls from a registry that checks the password and then redirects to the repository `moved` of a second one, which
/// must not receive the password. Returns the second registry and its address too.
async fn pull_redirected(
    interceptor: Interceptor,
) -> (Result<Image, ImageError>, Arc<FakeRegistry>, String) {
    let (mut origin, _) = fake_registry(Some("Basic bWU6c2VjcmV0"));
    let responses =
        origin.responses.iter().map(|it| (it.0.replace("/app/", "/moved/"), it.1.clone()));
    let target = Arc::new(FakeRegistry {
        interceptor,
        responses: responses.collect(),
        ..fake_registry(None).0
    });
    let (_dir, store) = empty_store();
    let (result, address) = with_registry(&target, async |address| {
        let prefix = format!("location: http://{address}/v2/moved");
        origin.interceptor = Box::new(move |request, _| {
            assert!(!request.contains("fresh"), "{request}");
            let path = request.split(' ').nth(1).filter(|_| request.contains("bWU6c2VjcmV0"))?;
            http_response("307 Moved", &(path.replace("/v2/app", &prefix) + "\r\n"), "")
        });
        let auth = RegistryAuth::Basic { username: "me".to_owned(), password: "secret".to_owned() };
        (pull_from(Arc::new(origin), &store, "app:1", &auth).await, address.to_string())
    })
    .await;
    assert!(!target.requests.lock().concat().contains("Basic"));
    (result, target, address)
}

#[tokio::test]
async fn fetches_anonymous_token_for_redirect_target() {
    let token = with_token_auth(|_, _| http_response("200 OK", "", r#"{"Token":"fresh"}"#));
    let (result, target, _) = pull_redirected(token).await;
    result.unwrap();
    assert_eq!(n_requests(&target, "GET /token?service=s&scope=repository%3Amoved%3Apull"), 1);
}

#[tokio::test]
async fn names_the_redirect_target_that_failed() {
    let interceptors: [Interceptor; 6] = [
        with_token_auth(|_, _| http_response("403 Forbidden", "", "")),
        with_token_auth(|_, _| http_response("200 OK", "", r#"{"token":"stale"}"#)),
        with_token_auth(|_, _| http_response("200 OK", "", "{}")),
        Box::new(|_, _| http_response("401 Unauthorized", "www-authenticate: Basic\r\n", "")),
        Box::new(|_, _| http_response("503 Unavailable", "", &"long ".repeat(200))),
        Box::new(|_, _| http_response("302 Found", "location: /loop?signature=x\r\n", "")),
    ];
    for interceptor in interceptors {
        let (result, _, address) = pull_redirected(interceptor).await;
        let message = result.unwrap_err().to_string();
        assert!(message.contains(&address) && !message.contains("signature"), "{message}");
    }
}
