//! Debian's Prometheus, set up as docs/monitoring.md describes.

use std::io::{self, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use kactor_tests::harness::port::ReservedPort;
use kactor_tests::harness::process::BackgroundProcess;
use kactor_tests::harness::{Kubectl, TestCluster, wait_until};
use serde_json::{Value, json};

use super::shipped_file;

const BINARY: &str = "/usr/bin/prometheus";

pub fn is_available() -> bool {
    Path::new(BINARY).exists()
}

pub struct Prometheus {
    /// The ServiceAccount token that it scrapes with.
    pub token: String,
    _process: BackgroundProcess,
    port: ReservedPort,
}

impl Prometheus {
    pub fn start(kubectl: &Kubectl, hosts: &[&TestCluster]) -> Self {
        let read = |key: &str| {
            let output = format!("jsonpath={{.data.{key}}}");
            let get = ["get", "secret", "prometheus-token", "-o", &output];
            let encoded = kubectl.with_namespace("kube-system").wait_for(&get, |it| !it.is_empty());
            String::from_utf8(STANDARD.decode(encoded.trim()).unwrap()).unwrap()
        };
        let (dir, token) = (hosts[0].dir(), read("token"));
        std::fs::write(dir.join("ca.crt"), read("ca\\.crt")).unwrap();
        let targets: Vec<String> =
            hosts.iter().map(|it| format!("127.0.0.1:{}", it.port())).collect();
        let config = json!({
            "global": { "scrape_interval": "5s", "scrape_timeout": "5s", "evaluation_interval": "3s" },
            "rule_files": [shipped_file("alerts.yaml")],
            "scrape_configs": [{
                "job_name": "kactor",
                "scheme": "https",
                "authorization": { "credentials": token },
                "tls_config": { "ca_file": "ca.crt", "server_name": "kubernetes" },
                "static_configs": [{ "targets": targets }],
            }],
        });
        std::fs::write(dir.join("prometheus.yaml"), config.to_string()).unwrap();
        let port = ReservedPort::reserve();
        let process = BackgroundProcess::start(Command::new(BINARY).current_dir(dir).args([
            "--config.file=prometheus.yaml",
            "--storage.tsdb.path=prometheus-data",
            "--log.level=error",
            &format!("--web.listen-address=127.0.0.1:{}", port.number),
        ]));
        Self { token, _process: process, port }
    }

    fn get(&self, path: &str) -> io::Result<Value> {
        let mut stream = TcpStream::connect(("127.0.0.1", self.port.number))?;
        write!(stream, "GET /api/v1/{path} HTTP/1.0\r\n\r\n")?;
        let response = io::read_to_string(stream)?;
        Ok(serde_json::from_str(response.split_once("\r\n\r\n").unwrap_or_default().1)?)
    }

    /// Waits until the query has a result.
    #[track_caller]
    pub fn wait_for(&self, query: &str) {
        let encoded: String = query.bytes().map(|it| format!("%{it:02x}")).collect();
        wait_until(&format!("{query} has a result"), || {
            let response =
                self.get(&format!("query?query={encoded}")).map_err(|it| it.to_string())?;
            match response["data"]["result"][0].is_object() {
                true => Ok(()),
                false => Err(format!("{response}\n{}", self.get("targets").unwrap_or_default())),
            }
        });
    }

    /// Waits until every alerting rule and dashboard panel has data. No alert fires in a healthy cluster, so the
    /// metrics in each rule's expression are queried instead.
    pub fn wait_for_data_of_rules_and_panels(&self) {
        let read = |name| std::fs::read_to_string(shipped_file(name)).unwrap();
        let rules: Value = serde_saphyr::from_str(&read("alerts.yaml")).unwrap();
        let mut queries: Vec<String> = Vec::new();
        for rule in rules["groups"][0]["rules"].as_array().unwrap() {
            let words =
                rule["expr"].as_str().unwrap().split(|it: char| !it.is_alphanumeric() && it != '_');
            let metrics: Vec<&str> = words.filter(|it| it.contains('_')).collect();
            assert!(!metrics.is_empty(), "{rule}");
            queries.extend(metrics.into_iter().map(str::to_owned));
        }
        let dashboard = read("dashboard.json").replace("$instance", ".+");
        let dashboard: Value =
            serde_json::from_str(&dashboard.replace("$__rate_interval", "5m")).unwrap();
        for panel in dashboard["panels"].as_array().unwrap() {
            let targets = panel["targets"].as_array().unwrap();
            queries.extend(targets.iter().map(|it| it["expr"].as_str().unwrap().to_owned()));
        }
        queries.iter().for_each(|it| self.wait_for(it));
    }
}
