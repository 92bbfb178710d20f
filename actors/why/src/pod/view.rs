//! A container's spec and status, with the facts that several diagnoses read from them.

use std::time::Duration;

use kactor_json::Value;
use kactor_model::json;

use crate::cluster::Cluster;
use crate::network_policy::protocol_of;
use crate::object::{kubectl_name, title};

pub(super) fn is_any_unstarted(pod: &Value) -> bool {
    let containers = containers(pod);
    containers.is_empty() || containers.iter().any(|it| it.status["state"]["waiting"].is_object())
}

/// Whether an error of the node or the runtime contains one of the phrases, which are in lower case.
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

/// Returns the container's declared TCP ports.
pub(super) fn declared_ports(spec: &Value) -> Vec<u16> {
    let ports = json::list(spec, "ports").iter().filter(|it| protocol_of(it) == "TCP");
    ports.filter_map(|it| u16::try_from(it["containerPort"].as_i64()?).ok()).collect()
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
#[derive(Clone, Copy)]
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

    /// The settings of a volume whose files the node writes from API objects.
    fn projection(&self) -> Option<&'a Value> {
        let kinds = ["configMap", "secret", "projected", "downwardAPI"];
        kinds.into_iter().map(|it| &self.volume[it]).find(|it| it.is_object())
    }

    pub fn is_projected(&self) -> bool {
        self.projection().is_some()
    }

    /// The modes of such a volume's files.
    pub fn modes(&self) -> Vec<i64> {
        let Some(volume) = self.projection() else { return Vec::new() };
        let default = volume["defaultMode"].as_i64().unwrap_or(0o644);
        match json::list(volume, "items") {
            [] => vec![default],
            items => items.iter().map(|it| it["mode"].as_i64().unwrap_or(default)).collect(),
        }
    }

    /// Returns the names of the files in a ConfigMap or Secret volume.
    pub fn files(&self, source: &'a Value) -> Vec<&'a str> {
        match self.projection().map_or(&[][..], |it| json::list(it, "items")) {
            [] => keys(source),
            items => items.iter().map(|it| json::text(it, "path")).collect(),
        }
    }

    /// Whether such a volume has this file or directory.
    pub fn has_file(&self, source: &'a Value, file: &str) -> bool {
        self.files(source).iter().any(|it| *it == file || it.starts_with(&format!("{file}/")))
    }

    /// Returns the name within the volume of a path in the container.
    pub fn file_at(&self, path: &'a str) -> Option<&'a str> {
        let rest = path.strip_prefix(self.path())?.trim_matches('/');
        json::opt_text(self.mount, "subPath").or(Some(rest)).filter(|it| !it.is_empty())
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

    pub fn is_running(&self) -> bool {
        self.status["state"]["running"].is_object()
    }

    pub fn logs_command(&self) -> String {
        let is_previous = self.is_running() && self.last_exit().is_some();
        let flag = if is_previous { " --previous" } else { "" };
        format!("`kubectl logs {} -c {}{flag}`", kubectl_name(self.pod), self.name())
    }

    pub fn last_exit(&self) -> Option<&'a Value> {
        Some(&self.status["lastState"]["terminated"]).filter(|it| it.is_object())
    }

    pub fn uptime(&self, cluster: &Cluster<'_>) -> Option<Duration> {
        cluster.age_of(self.status, "state.running.startedAt")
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

    /// A field of the container's securityContext, or else of the pod's.
    pub fn security(&self, field: &str) -> &'a Value {
        match &self.spec["securityContext"][field] {
            Value::Null => &self.pod["spec"]["securityContext"][field],
            own => own,
        }
    }
}
