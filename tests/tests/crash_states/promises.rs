//! What kactor has promised its clients at a crash point, and the check that a rebooted host keeps it.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::{TcpStream, UdpSocket};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use kactor_tests::harness::wait::{PollTimeout, WAIT_TIMEOUT};
use kactor_tests::harness::{RestRequest, busybox, health};
use serde_json::{Value, json};

use super::api::ApiClient;
use super::machine::Machine;

pub const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";
pub const SECRETS: &str = "/api/v1/namespaces/default/secrets";
pub const PODS: &str = "/api/v1/namespaces/default/pods";
/// The timeout of one DNS query or Ingress request, after which it is repeated.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone)]
pub enum Promise {
    /// These credentials work, so the CA is the same.
    Credentials(ApiClient),
    /// `kactor status` reports this cluster ID.
    ClusterId(Value),
    /// The object has one of these values in `data.value`; `None` means that it does not exist.
    Object {
        collection: &'static str,
        name: String,
        values: Vec<Option<String>>,
    },
    /// The object at this path exists.
    Exists(String),
    /// The file has one of these contents.
    File {
        path: PathBuf,
        contents: Vec<Arc<[u8]>>,
    },
    Token {
        token: String,
        is_valid: bool,
    },
    Snapshot(PathBuf),
    /// A new pod can run the image.
    Image,
    /// The pod runs and serves this text at this path.
    PodServes {
        pod: &'static str,
        path: &'static str,
        text: &'static str,
    },
    /// Cluster DNS resolves the Service `web` to this address.
    Dns([u8; 4]),
    /// The Ingress serves this text at this path.
    Ingress {
        path: &'static str,
        text: &'static str,
    },
    /// This restore has not finished, so kactor may ask for it to be repeated.
    UnfinishedRestore(PathBuf),
    /// A rotation has not finished, so `kactor status` may report that.
    UnfinishedRotation,
}

/// The promises in force, by subject.
pub type Promises<'a> = BTreeMap<&'a str, &'a Promise>;

/// How the promises have changed during a record. A change replaces or withdraws the promise about its subject.
#[derive(Default)]
pub struct PromiseLog(Vec<(usize, String, Option<Promise>)>);

impl PromiseLog {
    pub fn push(&mut self, point: usize, subject: &str, promise: Option<Promise>) {
        self.0.push((point, subject.to_owned(), promise));
    }

    /// Returns how many changes happened up to a crash point.
    pub fn count_at(&self, point: usize) -> usize {
        self.0.partition_point(|it| it.0 <= point)
    }

    pub fn at(&self, point: usize) -> Promises<'_> {
        let changes = self.0[..self.count_at(point)].iter();
        let latest: BTreeMap<_, _> = changes.map(|it| (it.1.as_str(), it.2.as_ref())).collect();
        latest.into_iter().filter_map(|(subject, promise)| Some((subject, promise?))).collect()
    }

    /// Makes all changes precede the first point of a new record.
    pub fn carry_over(&mut self) {
        self.0.iter_mut().for_each(|it| it.0 = 0);
    }
}

/// Returns a pod that serves its root file system over HTTP after it has run `script`.
pub fn http_server_pod(name: &str, script: &str) -> Value {
    json!({
        "metadata": {"name": name, "labels": {"app": name}},
        "spec": {
            "terminationGracePeriodSeconds": 0,
            "containers": [{
                "name": "main", "image": busybox::IMAGE, "imagePullPolicy": "Never",
                "command": ["sh", "-ec", format!("{script}\nexec httpd -f -h /")],
            }],
        },
    })
}

fn ensure(condition: bool, error: impl FnOnce() -> String) -> Result<(), String> {
    if condition { Ok(()) } else { Err(error()) }
}

/// Asks the pod itself, because its stored status may be from before the reboot.
pub fn check_pod_serves(api: &ApiClient, pod: &str, path: &str, text: &str) -> Result<(), String> {
    let served =
        api.send(RestRequest::get(&format!("{PODS}/{pod}/proxy{path}"))).map_err(|error| {
            let status = api.get(&format!("{PODS}/{pod}")).map(|it| it["status"].clone());
            let events =
                format!("/api/v1/events?fieldSelector=involvedObject.name%3D{pod},type%3DWarning");
            let events = api.get(&events).unwrap_or_default();
            let messages =
                events["items"].as_array().into_iter().flatten().map(|it| &it["message"]);
            let messages: Vec<&str> = messages.filter_map(Value::as_str).collect();
            let state = status.map(|it| it["containerStatuses"][0]["state"].to_string());
            format!("{error}\nstate: {state:?}\nwarnings: {messages:?}")
        })?;
    ensure(served.text().contains(text), || format!("{path} has {:?}, not {text:?}", served.text()))
}

pub fn check_dns(machine: &Machine, address: [u8; 4]) -> Result<(), String> {
    let query = b"\0\x01\x01\0\0\x01\0\0\0\0\0\0\x03web\x07default\x03svc\x07cluster\x05local\0\0\x01\0\x01";
    let exchange = || {
        let socket = UdpSocket::bind("0.0.0.0:0")?;
        socket.set_read_timeout(Some(ATTEMPT_TIMEOUT))?;
        socket.send_to(query, "10.96.0.10:53")?;
        let mut answer = [0; 512];
        socket.recv(&mut answer).map(|length| answer[..length].to_vec())
    };
    let answer = machine.host().in_netns(exchange).map_err(|it| format!("no DNS answer: {it}"))?;
    ensure(answer.ends_with(&address), || format!("the DNS answer is {answer:?}"))
}

pub fn check_ingress(machine: &Machine, path: &str, text: &str) -> Result<(), String> {
    let exchange = || {
        let mut stream = TcpStream::connect((machine.host().address(), 80))?;
        stream.set_read_timeout(Some(ATTEMPT_TIMEOUT))?;
        write!(stream, "GET {path} HTTP/1.1\r\nHost: web.test\r\nConnection: close\r\n\r\n")?;
        let mut response = String::new();
        stream.read_to_string(&mut response).map(|_| response)
    };
    let response = exchange().map_err(|it| format!("no response from the Ingress: {it}"))?;
    ensure(response.contains(text), || format!("the Ingress responds with {response:?}"))
}

pub fn status(machine: &Machine) -> Result<Value, String> {
    let output = machine.command(&["status", "-o", "json"]).output().unwrap();
    serde_json::from_slice(&output.stdout).map_err(|_| format!("no status: {output:?}"))
}

/// Returns a client once the latest `kactor up` serves requests in the namespace `default`.
pub fn connect_if_ready(machine: &Machine) -> Result<ApiClient, String> {
    let api = ApiClient::from_kubeconfig(&machine.host().kubeconfig())?;
    api.send(RestRequest::get("/readyz"))?;
    api.get("/api/v1/namespaces/default/serviceaccounts/default")?;
    Ok(api)
}

/// Repeats `attempt` until it succeeds, kactor exits, or the time is up.
fn retry<T>(
    machine: &mut Machine,
    attempt: impl Fn(&Machine) -> Result<T, String>,
) -> Result<T, String> {
    let timeout = PollTimeout::new(WAIT_TIMEOUT);
    loop {
        match attempt(machine) {
            Err(_) if machine.has_exited() => return Err("`kactor up` has exited".to_owned()),
            Err(_) if !timeout.is_expired() => timeout.pause(),
            result => return result,
        }
    }
}

/// Starts kactor on a rebooted machine, and checks that it keeps its promises and works.
pub fn check_boot(machine: &mut Machine, promises: &Promises) -> Result<(), String> {
    let api = start(machine, promises)?;
    let mut collections = BTreeMap::new();
    for collection in [CONFIG_MAPS, SECRETS] {
        let list = retry(machine, |_| api.get(collection))?;
        collections.insert(collection, values_by_name(&list));
    }
    for (subject, promise) in promises {
        check_promise(machine, &api, &collections, promise)
            .map_err(|it| format!("the promise about {subject} is broken: {it}"))?;
    }
    check_new_writes_and_history(machine, &api)?;
    // A scheduled snapshot that has its final name is offered for a restore, whether or not it was reported.
    let files = std::fs::read_dir(machine.host().data_dir().join("scheduled-snapshots"));
    let files = files.into_iter().flatten().map(|it| it.unwrap().path());
    for path in files.filter(|it| it.extension().is_some_and(|it| it == "snapshot")) {
        machine.run(machine.host().command(&["snapshot", "inspect"]).arg(path))?;
    }
    let is_rotating = promises.values().any(|it| matches!(it, Promise::UnfinishedRotation));
    retry(machine, |machine| {
        let status = status(machine)?;
        let problems = health::problems(&status).map(|it| it["message"].to_string());
        let problems: Vec<_> =
            problems.filter(|it| !(is_rotating && it.contains("rotat"))).collect();
        ensure(problems.is_empty(), || format!("`kactor status` reports {problems:?}"))
    })
}

fn start(machine: &mut Machine, promises: &Promises) -> Result<ApiClient, String> {
    machine.start();
    let result = retry(machine, connect_if_ready);
    let unfinished_restore = promises.values().find_map(|it| match it {
        Promise::UnfinishedRestore(snapshot) => Some(snapshot),
        _ => None,
    });
    match unfinished_restore {
        Some(snapshot) if result.is_err() && machine.log().contains("snapshot restore") => {
            machine
                .run(machine.command(&["snapshot", "restore", "--force", "--yes"]).arg(snapshot))?;
            machine.start();
            retry(machine, connect_if_ready)
        }
        _ => result,
    }
    .map_err(|it| format!("kactor does not start: {it}"))
}

fn values_by_name(list: &Value) -> BTreeMap<String, String> {
    let text = |it: &Value| it.as_str().unwrap_or_default().to_owned();
    let items = list["items"].as_array().into_iter().flatten();
    items.map(|it| (text(&it["metadata"]["name"]), text(&it["data"]["value"]))).collect()
}

fn check_promise(
    machine: &mut Machine,
    api: &ApiClient,
    collections: &BTreeMap<&str, BTreeMap<String, String>>,
    promise: &Promise,
) -> Result<(), String> {
    match promise {
        Promise::Credentials(old) => old.get("/api/v1/namespaces/default").map(drop),
        Promise::ClusterId(id) => {
            let actual = &retry(machine, status)?["cluster"];
            ensure(actual == id, || format!("it is {actual}, not {id}"))
        }
        Promise::Object { collection, name, values } => {
            let actual = collections[collection].get(name);
            ensure(values.iter().any(|it| it.as_ref() == actual), || match actual {
                Some(value) => format!("it has the value {value:.40}"),
                None => "it does not exist".to_owned(),
            })
        }
        Promise::Exists(path) => api.get(path).map(drop),
        Promise::File { path, contents } => {
            let actual = std::fs::read(path).map_err(|it| it.to_string())?;
            let is_known = contents.iter().any(|it| **it == *actual);
            ensure(is_known, || format!("it has other contents, of {} bytes", actual.len()))
        }
        Promise::Token { token, is_valid } => {
            let review = json!({"spec": {"token": token}});
            let review = api.post("/apis/authentication.k8s.io/v1/tokenreviews", &review)?;
            let is_accepted = review["status"]["authenticated"] == true;
            ensure(is_accepted == *is_valid, || format!("its review is {}", review["status"]))
        }
        Promise::Snapshot(path) => {
            machine.run(machine.host().command(&["snapshot", "inspect"]).arg(path)).map(drop)
        }
        Promise::Image => {
            api.post(PODS, &http_server_pod("after-the-cut", ""))?;
            retry(machine, |_| check_pod_serves(api, "after-the-cut", "/etc/passwd", "root:"))
        }
        Promise::PodServes { pod, path, text } => {
            retry(machine, |_| check_pod_serves(api, pod, path, text))
        }
        Promise::Dns(address) => retry(machine, |it| check_dns(it, *address)),
        Promise::Ingress { path, text } => retry(machine, |it| check_ingress(it, path, text)),
        Promise::UnfinishedRestore(_) | Promise::UnfinishedRotation => Ok(()),
    }
}

/// The history may have lost its latest changes, but it must be readable and record new ones.
fn check_new_writes_and_history(machine: &mut Machine, api: &ApiClient) -> Result<(), String> {
    let object = json!({"metadata": {"name": "after-the-cut"}, "data": {"value": "dGVzdA=="}});
    api.post(SECRETS, &object)?;
    api.post(CONFIG_MAPS, &object)?;
    retry(machine, |machine| {
        let changes = machine.run(&mut machine.command(&["diff", "--since", "1h", "--brief"]))?;
        ensure(changes.contains("configmaps/default/after-the-cut created"), || {
            format!("the history lacks a new change: {changes:.2000}")
        })
    })
}

#[test]
fn a_promise_holds_from_its_point_until_it_is_replaced_or_withdrawn() {
    let mut log = PromiseLog::default();
    for (point, subject, path) in
        [(2, "a", Some("1")), (4, "a", Some("2")), (4, "b", Some("3")), (6, "a", None)]
    {
        log.push(point, subject, path.map(|it| Promise::Exists(it.to_owned())));
    }
    for (point, expected) in [(1, ""), (2, "1"), (3, "1"), (4, "23"), (6, "3")] {
        let paths = log.at(point).into_values().map(|it| match it {
            Promise::Exists(path) => path.as_str(),
            _ => unreachable!(),
        });
        assert_eq!(paths.collect::<String>(), expected, "at {point}");
    }
}
