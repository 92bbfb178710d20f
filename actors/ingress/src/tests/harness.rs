//! The ingress test harness: defines a cluster's objects, builds routes from them, and serves those on loopback ports.

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::net::{Ipv4Addr, SocketAddr};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{Either, select};
use kactor_cache::events::EventSeverity;
use kactor_cache::fixture;
use kactor_json::{Value, json};
use kactor_protocol::Timestamp;
use kactor_protocol::store::Key;
use kactor_runtime::env::{Env, Executor, HostRuntime};
use tokio::io::{AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

use super::backend::{Message, to_latin1};
use crate::annotations::NGINX_PREFIX;
use crate::object_quarantine::ObjectQuarantine;
use crate::routes::{self, CONTROLLER, IngressPorts, Routing, RoutingInputs, RoutingObjects};
use crate::{Entrypoint, IngressProxy, ProxyConfig, ProxyListener, ReferencedData};

pub const EXECUTOR: Executor = Executor::Http(0);
/// The address of every endpoint. Routes never lead to loopback, so `Cluster::config` replaces it with 127.0.0.1 after
/// the routes are built.
const POD_ADDRESS: &str = "198.51.100.9";
pub const HOST_ADDRESS: &str = "192.0.2.10";
const TEST_TIMEOUT: Duration = Duration::from_secs(300);

pub fn run<F: Future<Output = ()>>(test: impl FnOnce(Env) -> F) {
    let runtime = HostRuntime::with_http_executors(1);
    let env = runtime.env().clone();
    let finished = runtime.block_on(async {
        matches!(select(pin!(test(env.clone())), env.sleep(TEST_TIMEOUT)).await, Either::Left(_))
    });
    assert!(finished.unwrap(), "the test timed out");
    runtime.stop();
}

pub fn loopback(port: u16) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, port).into()
}

#[derive(Default)]
pub struct Cluster {
    /// In the format of `kactor_cache::fixture`.
    pub fixture: String,
    ingresses: Vec<Value>,
    data: BTreeMap<Key, ReferencedData>,
    pub adopted_classes: Vec<String>,
    pub quarantine: ObjectQuarantine,
    pub cluster_domain: Option<&'static str>,
}

pub fn service_backend(service: &str) -> Value {
    json!({"service": {"name": service, "port": {"number": 80}}})
}

impl Cluster {
    /// Adds a Service with port 80 and one endpoint for each of the ports.
    pub fn service(&mut self, name: &str, ports: &[u16]) {
        self.fixture += &format!("svc/{name} .spec.ports=[{{\"port\":80}}]\n");
        let labels = json!({"kubernetes.io/service-name": name.rsplit('/').next()});
        for port in ports {
            let (ports, endpoints) =
                (json!([{"port": port}]), json!([{"addresses": [POD_ADDRESS]}]));
            self.fixture += &format!(
                "slice/{name}-{port} .metadata.labels={labels} .ports={ports} .endpoints={endpoints}\n"
            );
        }
    }

    /// Adds an Ingress that is newer than all others. `url` is a host and a path. Annotations without a prefix are
    /// those of ingress-nginx.
    pub fn ingress(
        &mut self,
        name: &str,
        url: &str,
        service: &str,
        annotations: &[(&str, &str)],
    ) -> &mut Value {
        let (namespace, name) = name.split_once('/').unwrap_or(("default", name));
        let (host, path) = url.split_at(url.find('/').unwrap());
        let full_name =
            |it: &str| if it.contains('/') { it.to_owned() } else { format!("{NGINX_PREFIX}{it}") };
        let annotations: BTreeMap<_, _> =
            annotations.iter().map(|(name, value)| (full_name(name), value)).collect();
        let created = Timestamp::from_seconds(self.ingresses.len() as u64).rfc3339();
        let path = json!({"path": path, "pathType": "ImplementationSpecific", "backend": service_backend(service)});
        self.ingresses.push(json!({
            "metadata": {"name": name, "namespace": namespace, "creationTimestamp": created, "annotations": annotations},
            "spec": {"rules": [{"host": host, "http": {"paths": [path]}}]},
        }));
        self.ingresses.last_mut().unwrap()
    }

    pub fn secret(&mut self, name: &str, entries: &[(&str, &str)]) {
        self.data.insert(fixture::key_of(&format!("secret/{name}")), object_data(entries));
    }

    pub fn config_map(&mut self, name: &str, entries: &[(&str, &str)]) {
        let key = Key::new("", "configmaps", "default", name).unwrap();
        self.data.insert(key, object_data(entries));
    }

    pub fn settings(&mut self, entries: &[(&str, &str)]) {
        let key = Key::new("", "configmaps", "kube-system", "ingress-settings").unwrap();
        self.data.insert(key, object_data(entries));
    }

    pub fn build(&self) -> Routing {
        let mut objects = RoutingObjects::with_adopted_classes(self.adopted_classes.clone());
        let annotations = json!({"ingressclass.kubernetes.io/is-default-class": "true"});
        let class = json!({"metadata": {"name": "kactor", "annotations": annotations}, "spec": {"controller": CONTROLLER}});
        objects.quarantine = self.quarantine.clone();
        objects.put("ingressclasses", vec![class]);
        objects.put("ingresses", self.ingresses.clone());
        routes::build(&RoutingInputs {
            cache: fixture::parse(&self.fixture).cache(),
            objects: &objects,
            data: &self.data,
            open_entrypoints: &Entrypoint::ALL.into(),
            ports: IngressPorts { http: 8080, https: 8443 },
            local_addresses: &BTreeSet::from([HOST_ADDRESS.parse().unwrap()]),
            cluster_domain: self.cluster_domain.unwrap_or("cluster.local"),
            now: Timestamp::EPOCH,
        })
    }

    /// Returns the Warning events of the objects with this name, one per line.
    pub fn warnings(&self, name: &str) -> String {
        let problems = self.build().problems.into_iter();
        let warnings =
            problems.filter(|it| it.severity == EventSeverity::Warning && it.object.name() == name);
        warnings.map(|it| format!("{}: {}\n", it.reason, it.message)).collect()
    }

    /// Round-trips the configuration through its serialized form.
    pub fn config(&self) -> ProxyConfig {
        let stored = serde_json::to_string(&self.build().config).unwrap();
        serde_json::from_str(&stored.replace(POD_ADDRESS, "127.0.0.1")).unwrap()
    }

    pub fn serve(&self, env: &Env) -> TestProxy {
        TestProxy::start(env, self.config())
    }
}

fn object_data(entries: &[(&str, &str)]) -> ReferencedData {
    ReferencedData::new(
        entries.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())),
    )
}

/// A running proxy with its HTTP and HTTPS listeners.
pub struct TestProxy {
    pub proxy: Arc<IngressProxy>,
    pub http: ProxyListener,
    pub https: ProxyListener,
}

impl TestProxy {
    pub fn start(env: &Env, config: ProxyConfig) -> Self {
        let proxy = IngressProxy::new(env).unwrap();
        proxy.set_config(config);
        let [http, https] = Entrypoint::ALL.map(|it| {
            ProxyListener::serve(env, std::net::TcpListener::bind(loopback(0)).unwrap(), it, &proxy)
                .unwrap()
        });
        Self { proxy, http, https }
    }

    pub async fn connect(&self) -> BufReader<TcpStream> {
        BufReader::new(TcpStream::connect(self.http.address()).await.unwrap())
    }

    /// `url` is a host and a target.
    pub async fn get(&self, url: &str, headers: &[&str]) -> Message {
        self.send(&request("GET", url, headers, "")).await
    }

    pub async fn send(&self, request: &str) -> Message {
        exchange(&mut self.connect().await, request).await
    }

    /// Runs curl over HTTPS, and returns the response, or `None` if the connection failed.
    pub async fn curl(&self, url: &str, arguments: &[&str]) -> Option<Message> {
        curl(self.https.address().port(), url, arguments).await
    }
}

/// Adds a `Content-Length` if there is a body.
pub fn request(method: &str, url: &str, headers: &[&str], body: &str) -> String {
    let (host, target) = url.split_at(url.find('/').unwrap());
    let mut headers: String = headers.iter().map(|it| format!("{it}\r\n")).collect();
    if !body.is_empty() {
        headers += &format!("content-length: {}\r\n", body.chars().count());
    }
    format!("{method} {target} HTTP/1.1\r\nhost: {host}\r\n{headers}\r\n{body}")
}

pub async fn exchange(stream: &mut BufReader<TcpStream>, request: &str) -> Message {
    stream.write_all(&to_latin1(request)).await.unwrap();
    Message::read_response(stream, request.starts_with("HEAD ")).await.unwrap()
}

/// Runs curl over HTTPS, connecting to this loopback port regardless of the host in `url`.
pub async fn curl(port: u16, url: &str, arguments: &[&str]) -> Option<Message> {
    let mut command = tokio::process::Command::new("curl");
    command.args(["-q", "-sgik", "--noproxy", "*", "--connect-to", &format!("::127.0.0.1:{port}")]);
    let output = command.args(arguments).arg(format!("https://{url}")).output().await.unwrap();
    let mut rest = output.status.success().then_some(output.stdout.as_slice())?;
    let mut response = Message::read_head(&mut rest).await.unwrap();
    response.body = String::from_utf8_lossy(rest).into_owned();
    Some(response)
}

/// Reports a skip if the program is missing.
pub fn has_program(name: &str) -> bool {
    let is_found = find_program(name).is_some();
    if !is_found {
        kactor_skip::skip(&format!("{name} is not installed"));
    }
    is_found
}

pub fn find_program(name: &str) -> Option<std::path::PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let directories = std::env::split_paths(&path).chain(["/usr/sbin".into()]);
    directories.map(|it| it.join(name)).find(|it| it.is_file())
}
