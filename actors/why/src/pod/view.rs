//! A container's spec and status, with the facts that several diagnoses read from them.

use std::time::Duration;

use kactor_json::Value;
use kactor_model::{json, meta};

use crate::cluster::{ApiResourceType, Cluster};
use crate::object::{kubectl_name, title};

pub(super) const FREE_DISK_SPACE: &str = "The node's disk is full. Free space on that host; \
    `kactor volume list` and `kactor image list` show what uses it.";
/// The most ConfigMaps and Secrets that are read for one container's variables.
pub(super) const VARIABLE_SOURCES_MAX: usize = 8;

pub(super) fn is_disk_full(error: &str) -> bool {
    mentions(error, &["the disk is full", "no space left on device"])
}

/// Whether the text contains one of the phrases, which are in lower case.
pub(super) fn mentions(text: &str, phrases: &[&str]) -> bool {
    let text = text.to_lowercase();
    phrases.iter().any(|it| text.contains(it))
}

/// Splits a message or a command into names, paths and addresses.
pub(super) fn words(text: &str) -> Vec<&str> {
    let words =
        text.split(|it: char| it.is_whitespace() || "\"'`\u{2035}‘’“”(),;=<>[]{}|&".contains(it));
    words.map(|it| it.trim_end_matches([':', '.'])).filter(|it| !it.is_empty()).collect()
}

/// Decodes a Secret's value for comparisons. It must never be printed.
pub(super) fn decode_base64(encoded: &str) -> String {
    const ALPHABET: &str = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
    let (mut bits, mut n_bits, mut bytes) = (0, 0, Vec::new());
    for digit in encoded.chars().filter_map(|it| ALPHABET.find(it)) {
        bits = ((bits << 6) | digit) & 0xffff;
        n_bits += 6;
        if n_bits >= 8 {
            n_bits -= 8;
            bytes.push((bits >> n_bits).to_le_bytes()[0]);
        }
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

/// The reason for a failure, as a clause that can follow "because", and its fix.
pub(super) struct Diagnosis {
    pub reason: String,
    pub fix: String,
}

impl Diagnosis {
    pub fn new(reason: impl Into<String>, fix: impl Into<String>) -> Self {
        Self { reason: reason.into(), fix: fix.into() }
    }
}

pub(super) struct ContainerView<'a> {
    pub pod: &'a Value,
    pub spec: &'a Value,
    pub status: &'a Value,
    is_init: bool,
}

/// Returns the containers that have a status, in the order in which they start.
pub(super) fn containers(pod: &Value) -> Vec<ContainerView<'_>> {
    let lists = [
        ("spec.initContainers", "status.initContainerStatuses", true),
        ("spec.containers", "status.containerStatuses", false),
    ];
    let mut containers = Vec::new();
    for (specs, statuses, is_init) in lists {
        for spec in json::list(pod, specs) {
            let status = json::list(pod, statuses).iter().find(|it| it["name"] == spec["name"]);
            containers.extend(status.map(|status| ContainerView { pod, spec, status, is_init }));
        }
    }
    containers
}

/// A volumeMount with its volume.
pub(super) struct MountView<'a> {
    pub mount: &'a Value,
    pub volume: &'a Value,
}

impl<'a> MountView<'a> {
    pub fn name(&self) -> &'a str {
        json::text(self.mount, "name")
    }

    pub fn path(&self) -> &'a str {
        json::text(self.mount, "mountPath").trim_end_matches('/')
    }

    /// Whether the node writes the volume's files from API objects.
    pub fn is_projected(&self) -> bool {
        ["configMap", "secret", "projected", "downwardAPI"]
            .iter()
            .any(|it| self.volume[*it].is_object())
    }

    /// Returns the ConfigMap or Secret whose keys are the volume's file names.
    pub async fn source(&self, cluster: &Cluster<'_>, pod: &Value) -> Option<Value> {
        let (resource, name) = match json::opt_text(self.volume, "configMap.name") {
            Some(name) => (ApiResourceType::CONFIG_MAPS, name),
            None => (ApiResourceType::SECRETS, json::opt_text(self.volume, "secret.secretName")?),
        };
        cluster.get(resource, meta::namespace(pod), name).await.found()
    }

    /// Returns the names of the files in a ConfigMap or Secret volume.
    pub fn files(&self, source: &'a Value) -> Vec<&'a str> {
        let items = ["configMap.items", "secret.items"].map(|it| json::list(self.volume, it));
        let paths: Vec<&str> =
            items.into_iter().flatten().map(|it| json::text(it, "path")).collect();
        if paths.is_empty() { keys(source) } else { paths }
    }
}

/// Returns the keys of a ConfigMap or Secret.
pub(super) fn keys(object: &Value) -> Vec<&str> {
    json::entries(object, "data")
        .chain(json::entries(object, "binaryData"))
        .map(|it| it.0)
        .collect()
}

impl<'a> ContainerView<'a> {
    pub fn name(&self) -> &'a str {
        json::text(self.spec, "name")
    }

    pub fn title(&self) -> String {
        let kind = if self.is_init { "Init container" } else { "Container" };
        format!("{kind} {} of {}", self.name(), title(self.pod))
    }

    /// Whether this is an init container that must exit before the next container starts.
    pub fn runs_to_completion(&self) -> bool {
        self.is_init && self.spec["restartPolicy"] != "Always"
    }

    pub fn logs_command(&self) -> String {
        let is_previous = self.status["state"]["running"].is_object() && self.last_exit().is_some();
        let flag = if is_previous { " --previous" } else { "" };
        format!("`kubectl logs {} -c {}{flag}`", kubectl_name(self.pod), self.name())
    }

    pub fn last_exit(&self) -> Option<&'a Value> {
        Some(&self.status["lastState"]["terminated"]).filter(|it| it.is_object())
    }

    pub fn uptime(&self, cluster: &Cluster<'_>) -> Option<Duration> {
        cluster.age(json::time(self.status, "state.running.startedAt")?)
    }

    pub fn command_line(&self) -> Vec<String> {
        [json::texts(self.spec, "command"), json::texts(self.spec, "args")].concat()
    }

    /// Whether the command line may expand a variable whose value comes from a Secret.
    pub fn may_expand_secret(&self) -> bool {
        let env = json::list(self.spec, "env");
        let has_secret = env.iter().any(|it| it["valueFrom"]["secretKeyRef"].is_object())
            || json::list(self.spec, "envFrom").iter().any(|it| it["secretRef"].is_object());
        let is_plain = |name: &str| {
            let variable = env.iter().rfind(|it| it["name"] == name);
            variable.and_then(|it| it["value"].as_str()).is_some_and(|it| !it.contains("$("))
        };
        let command = self.command_line().join(" ");
        let mut references = command.split("$(").skip(1).filter_map(|it| it.split_once(')'));
        has_secret && references.any(|it| !is_plain(it.0))
    }

    /// The image's name without its registry, path and tag, such as `nginx`.
    pub fn image_name(&self) -> &'a str {
        let name = json::text(self.spec, "image").rsplit('/').next().unwrap_or_default();
        name.split([':', '@']).next().unwrap_or_default()
    }

    pub fn mounts(&self) -> Vec<MountView<'a>> {
        let volumes = json::list(self.pod, "spec.volumes");
        let view = |mount: &'a Value| {
            Some(MountView {
                mount,
                volume: volumes.iter().find(|it| it["name"] == mount["name"])?,
            })
        };
        json::list(self.spec, "volumeMounts").iter().filter_map(view).collect()
    }

    /// Returns the innermost mount that contains the path.
    pub fn mount_of(&self, path: &str) -> Option<MountView<'a>> {
        let contains = |it: &MountView<'_>| {
            path.strip_prefix(it.path()).is_some_and(|it| it.is_empty() || it.starts_with('/'))
        };
        self.mounts().into_iter().filter(contains).max_by_key(|it| it.path().len())
    }

    pub fn user(&self) -> Option<i64> {
        json::integer(self.spec, "securityContext.runAsUser")
            .or(json::integer(self.pod, "spec.securityContext.runAsUser"))
    }

    /// Returns the variables that the spec and its ConfigMaps set. Those from Secrets have an empty value.
    pub async fn variables(&self, cluster: &Cluster<'_>) -> Vec<(String, String)> {
        let (namespace, mut variables) = (meta::namespace(self.pod), Vec::new());
        for source in json::list(self.spec, "envFrom").iter().take(VARIABLE_SOURCES_MAX) {
            let config = json::opt_text(source, "configMapRef.name");
            let resource = if config.is_some() {
                ApiResourceType::CONFIG_MAPS
            } else {
                ApiResourceType::SECRETS
            };
            let name = config.unwrap_or(json::text(source, "secretRef.name"));
            let object = cluster.get(resource, namespace, name).await.found().unwrap_or_default();
            for (key, value) in json::entries(&object, "data") {
                let value = config.and(value.as_str()).unwrap_or_default();
                variables
                    .push((format!("{}{key}", json::text(source, "prefix")), value.to_owned()));
            }
        }
        let mut n_reads = 0;
        for variable in json::list(self.spec, "env") {
            let (name, mut value) =
                (json::text(variable, "name"), json::text(variable, "value").to_owned());
            let reference = &variable["valueFrom"]["configMapKeyRef"];
            if reference.is_object() && n_reads < VARIABLE_SOURCES_MAX {
                n_reads += 1;
                let object = cluster.get(
                    ApiResourceType::CONFIG_MAPS,
                    namespace,
                    json::text(reference, "name"),
                );
                let object = object.await.found().unwrap_or_default();
                value = object["data"][json::text(reference, "key")]
                    .as_str()
                    .unwrap_or_default()
                    .to_owned();
            }
            variables.retain(|it| it.0 != name);
            variables.push((name.to_owned(), value));
        }
        variables
    }
}
