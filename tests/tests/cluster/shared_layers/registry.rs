//! A registry that counts its downloads, can hold them half way, and has one slow link for all its clients.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::time::{Duration, Instant};

use base64::prelude::{BASE64_STANDARD, Engine};
use kactor_tests::harness::{TestHost, busybox};
use parking_lot::{Condvar, Mutex};
use serde_json::json;
use sha2::{Digest, Sha256};

/// Of the user `u`, for the repository `private`.
pub const PASSWORD: &str = "p";
const OCI: &str = "application/vnd.oci.image";
const CHUNK_BYTES: usize = 16 << 10;

fn digest(bytes: &[u8]) -> String {
    format!("sha256:{}", hex::encode(Sha256::digest(bytes)))
}

pub struct Image {
    manifest: Arc<[u8]>,
    config: Arc<[u8]>,
    layers: Vec<Arc<[u8]>>,
}

impl Image {
    /// It prints `word`. Its first layer has busybox, and no other word's image has any of its layers.
    pub fn new(word: &str, n_layers: usize, layer_bytes: usize) -> Self {
        let layer = |index: usize| {
            let mut out = tar::Builder::new(Vec::new());
            busybox::append_file(
                &mut out,
                &format!("{word}-{index}"),
                &vec![7; layer_bytes],
                0o644,
            );
            out.into_inner().unwrap()
        };
        let padding = usize::from(Sha256::digest(word)[0]) * 512;
        let first = [busybox::layer(), vec![0; padding]].concat();
        let layers = Vec::from_iter([first].into_iter().chain((0..n_layers).map(layer)));
        let config = json!({
            "architecture": "amd64", "os": "linux",
            "config": { "Env": ["PATH=/bin"], "Cmd": ["echo", word] },
            "rootfs": { "type": "layers", "diff_ids": Vec::from_iter(layers.iter().map(|it| digest(it))) },
        });
        let config = config.to_string().into_bytes();
        let describe = |kind: &str, bytes: &[u8]| json!({ "mediaType": format!("{OCI}.{kind}"), "digest": digest(bytes), "size": bytes.len() });
        let manifest = json!({
            "schemaVersion": 2, "mediaType": format!("{OCI}.manifest.v1+json"),
            "config": describe("config.v1+json", &config),
            "layers": Vec::from_iter(layers.iter().map(|it| describe("layer.v1.tar", it))),
        });
        let layers = layers.into_iter().map(Arc::from).collect();
        Self { manifest: manifest.to_string().into_bytes().into(), config: config.into(), layers }
    }

    pub fn layer_digests(&self) -> Vec<String> {
        self.layers.iter().map(|it| digest(it)).collect()
    }
}

#[derive(Default)]
struct State {
    /// By the path of the request.
    files: BTreeMap<String, Arc<[u8]>>,
    downloads: Vec<String>,
    is_holding: bool,
    time_per_chunk: Duration,
    link_free_at: Option<Instant>,
}

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    released: Condvar,
}

pub struct Registry {
    pub address: SocketAddr,
    shared: Arc<Shared>,
    socket: TcpListener,
}

impl Registry {
    pub fn start(host: &TestHost) -> Self {
        let listener = host.in_netns(|| TcpListener::bind((host.address(), 0)).unwrap());
        let (address, shared) = (listener.local_addr().unwrap(), Arc::<Shared>::default());
        let (served, socket) = (shared.clone(), listener.try_clone().unwrap());
        std::thread::spawn(move || {
            while let Ok((stream, _)) = listener.accept() {
                let shared = served.clone();
                std::thread::spawn(move || shared.serve(&stream));
            }
        });
        Self { address, shared, socket }
    }

    pub fn add(&self, name: &str, image: &Image) {
        self.add_without_layers(name, image);
        let repository = name.split_once(':').unwrap().0;
        let blob = |it: &Arc<[u8]>| (format!("/v2/{repository}/blobs/{}", digest(it)), it.clone());
        let blobs = Vec::from_iter(image.layers.iter().map(blob));
        self.shared.state.lock().files.extend(blobs);
    }

    pub fn add_without_layers(&self, name: &str, image: &Image) {
        let (repository, tag) = name.split_once(':').unwrap();
        self.shared.state.lock().files.extend([
            (format!("/v2/{repository}/manifests/{tag}"), image.manifest.clone()),
            (format!("/v2/{repository}/blobs/{}", digest(&image.config)), image.config.clone()),
        ]);
    }

    /// For each of the image's layers.
    pub fn n_downloads(&self, image: &Image) -> Vec<usize> {
        let downloads = self.shared.state.lock().downloads.clone();
        let count = |layer: &String| downloads.iter().filter(|it| it.ends_with(layer)).count();
        image.layer_digests().iter().map(count).collect()
    }

    pub fn hold_layers(&self) {
        self.shared.state.lock().is_holding = true;
    }

    pub fn release_layers(&self) {
        self.shared.state.lock().is_holding = false;
        self.shared.released.notify_all();
    }

    pub fn limit_to_bytes_per_second(&self, rate: u32) {
        self.shared.state.lock().time_per_chunk = Duration::from_secs(CHUNK_BYTES as u64) / rate;
    }

    /// Later connections are refused.
    pub fn stop(&self) {
        let _ = rustix::net::shutdown(&self.socket, rustix::net::Shutdown::Both); // It may be stopped already.
    }
}

impl Drop for Registry {
    fn drop(&mut self) {
        self.release_layers();
        self.stop();
    }
}

impl Shared {
    /// Answers one request. It ignores ranges, as a registry may.
    fn serve(&self, mut stream: &TcpStream) -> io::Result<()> {
        let lines = BufReader::new(stream).lines().map_while(Result::ok);
        let head = Vec::from_iter(lines.take_while(|it| !it.is_empty())).join(" ");
        let mut words = head.split([' ', '?']);
        let (method, path) = (words.next().unwrap_or_default(), words.next().unwrap_or_default());
        let has_password = head.contains(&BASE64_STANDARD.encode(format!("u:{PASSWORD}")));
        let (status, body) = match self.state.lock().files.get(path) {
            _ if path.starts_with("/v2/private/") && !has_password => {
                ("401 Unauthorized\r\nwww-authenticate: Basic realm=\"r\"", Arc::default())
            }
            Some(body) => ("200 OK", body.clone()),
            None => ("404 Not Found", Arc::default()),
        };
        let len = body.len();
        write!(stream, "HTTP/1.1 {status}\r\nconnection: close\r\ncontent-length: {len}\r\n\r\n")?;
        if method == "HEAD" || len == 0 {
            return Ok(());
        }
        self.state.lock().downloads.push(path.to_owned());
        for (index, chunk) in body.chunks(CHUNK_BYTES).enumerate() {
            self.wait_for_turn(index > 0 && index * CHUNK_BYTES >= len / 2);
            stream.write_all(chunk)?;
        }
        Ok(())
    }

    fn wait_for_turn(&self, may_hold: bool) {
        let mut state = self.state.lock();
        self.released.wait_while(&mut state, |it| it.is_holding && may_hold);
        let now = Instant::now();
        // A little credit makes up for sleeps that last too long.
        let earliest = now - state.time_per_chunk * 4;
        let done_at = state.link_free_at.unwrap_or(now).max(earliest) + state.time_per_chunk;
        state.link_free_at = Some(done_at);
        drop(state);
        std::thread::sleep(done_at.saturating_duration_since(now));
    }
}
