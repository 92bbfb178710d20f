//! A copy of a cluster's objects, kept by one watch for each kind, so that many seeds can wait without polling it.

use std::cell::{Ref, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use futures::future::join_all;
use kactor_tests::harness::{ClientAccess, RestConnection, RestRequest};
use serde_json::Value;

use super::kinds::Kind;
use super::operation::Target;
use super::stub_node::NAMESPACE_LABEL;

const HASH_LABELS: [&str; 3] =
    ["pod-template-hash", "controller-revision-hash", "controller.kubernetes.io/hash"];

#[derive(Default)]
pub struct Mirror {
    namespaces: RefCell<BTreeMap<String, Objects>>,
    /// The latest resource version of each watch.
    versions: RefCell<BTreeMap<Kind, u64>>,
}

/// The objects of one namespace, and the volumes that are labeled with it.
pub struct Objects {
    by_name: BTreeMap<(Kind, String), Value>,
    pub events: BTreeSet<EventReason>,
    /// Replacements for UIDs, generated names and hashes, also those of deleted objects.
    aliases: BTreeMap<String, String>,
    pub changed_at: Instant,
    pub had_deleting_job: bool,
    /// Of the newest object that a controller orders by age: a ReplicaSet or a daemon pod.
    pub aged_object_created_at: Option<Instant>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub struct EventReason {
    pub kind: String,
    pub name: String,
    pub reason: String,
    pub severity: String,
}

#[expect(clippy::disallowed_methods, reason = "the test runs outside the cluster")]
pub fn now() -> Instant {
    Instant::now()
}

pub fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

pub fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

pub fn name(object: &Value) -> &str {
    text(&object["metadata"]["name"])
}

pub fn label<'a>(object: &'a Value, key: &str) -> &'a str {
    text(&object["metadata"]["labels"][key])
}

pub fn resource_version(object: &Value) -> Option<u64> {
    text(&object["metadata"]["resourceVersion"]).parse().ok()
}

pub fn is_deleting(object: &Value) -> bool {
    !object["metadata"]["deletionTimestamp"].is_null()
}

/// Returns the status of a condition, which is empty if the object lacks it.
pub fn condition<'a>(object: &'a Value, name: &str) -> &'a str {
    let found = items(&object["status"]["conditions"]).iter().find(|it| it["type"] == name);
    found.map_or("", |it| text(&it["status"]))
}

pub fn has_ended(pod: &Value) -> bool {
    matches!(text(&pod["status"]["phase"]), "Succeeded" | "Failed")
}

impl Mirror {
    /// Notes where the watches start.
    pub async fn prepare(&self, connection: &mut RestConnection) {
        for kind in Kind::all() {
            let request = RestRequest::get(&format!("{}?limit=1", kind.cluster_path()));
            let list = connection.send(&request).await.unwrap().object();
            self.versions.borrow_mut().insert(kind, resource_version(&list).unwrap());
        }
    }

    /// Never returns.
    pub async fn follow(&self, access: &ClientAccess) {
        join_all(Kind::all().map(|it| self.follow_kind(access, it))).await;
    }

    async fn follow_kind(&self, access: &ClientAccess, kind: Kind) {
        loop {
            let version = self.versions.borrow()[&kind];
            // The client panics if a watch is silent for a minute.
            let options = "watch=1&timeoutSeconds=40&allowWatchBookmarks=true";
            let path = format!("{}?{options}&resourceVersion={version}", kind.cluster_path());
            let connection = RestConnection::open(access).await.unwrap();
            let mut watch = connection.watch(&path).await.unwrap();
            while let Some(line) = watch.line().await {
                self.record(kind, str::from_utf8(&line).unwrap().parse().unwrap());
            }
        }
    }

    fn record(&self, kind: Kind, mut event: Value) {
        assert_ne!(event["type"], "ERROR", "the watch of {kind:?} failed: {event}");
        let mut object = event["object"].take();
        object["metadata"]["managedFields"].take();
        self.versions.borrow_mut().insert(kind, resource_version(&object).unwrap());
        let namespace = match kind {
            Kind::PersistentVolume => label(&object, NAMESPACE_LABEL),
            _ => text(&object["metadata"]["namespace"]),
        };
        if let Some(objects) = self.namespaces.borrow_mut().get_mut(namespace) {
            objects.record(kind, text(&event["type"]), object);
        }
    }

    /// Starts to copy a namespace that does not exist yet.
    pub fn add(&self, namespace: &str) {
        self.namespaces.borrow_mut().insert(namespace.to_owned(), Objects::new());
    }

    pub fn remove(&self, namespace: &str) {
        self.namespaces.borrow_mut().remove(namespace);
    }

    pub fn objects(&self, namespace: &str) -> Ref<'_, Objects> {
        Ref::map(self.namespaces.borrow(), |it| &it[namespace])
    }

    pub fn has_seen(&self, kind: Kind, version: u64) -> bool {
        self.versions.borrow()[&kind] >= version
    }
}

impl Objects {
    fn new() -> Self {
        let (by_name, events, aliases) = Default::default();
        Self {
            by_name,
            events,
            aliases,
            changed_at: now(),
            had_deleting_job: false,
            aged_object_created_at: None,
        }
    }

    pub fn iter(&self) -> impl Iterator<Item = (Kind, &Value)> {
        self.by_name.iter().map(|((kind, _), object)| (*kind, object))
    }

    pub fn of(&self, kind: Kind) -> impl Iterator<Item = &Value> {
        self.iter().filter(move |it| it.0 == kind).map(|it| it.1)
    }

    pub fn get(&self, target: &Target) -> Option<&Value> {
        self.by_name.get(&(target.kind, target.name.clone()))
    }

    /// Replaces the parts of a string that differ between any two clusters.
    pub fn alias(&self, text: &str) -> String {
        let replace = |it| self.aliases.get(it).map_or(it, String::as_str);
        replace(text).split('-').map(replace).collect::<Vec<_>>().join("-")
    }

    /// Returns the pods in an order that is the same in both clusters.
    pub fn pods(&self) -> Vec<&Value> {
        let mut pods: Vec<&Value> = self.of(Kind::Pod).collect();
        pods.sort_by_cached_key(|it| {
            let owners = items(&it["metadata"]["ownerReferences"]).len();
            let identity = (self.alias(name(it)), label(it, "app"), label(it, "version"), owners);
            let state = (is_deleting(it), text(&it["status"]["phase"]), condition(it, "Ready"));
            let ends = it["status"]["containerStatuses"].to_string();
            let annotations = it["metadata"]["annotations"].to_string();
            let generation = label(it, "pod-template-generation");
            (identity, text(&it["spec"]["nodeName"]), state, ends, annotations, generation)
        });
        pods
    }

    fn record(&mut self, kind: Kind, change: &str, object: Value) {
        if kind == Kind::Event {
            let [kind, name] =
                ["kind", "name"].map(|it| text(&object["involvedObject"][it]).into());
            let [reason, severity] = ["reason", "type"].map(|it| text(&object[it]).into());
            if self.events.insert(EventReason { kind, name, reason, severity }) {
                self.changed_at = now();
            }
            return;
        }
        self.changed_at = now();
        self.learn_aliases(kind, &object);
        self.had_deleting_job |= kind == Kind::Job && is_deleting(&object);
        let is_daemon = kind == Kind::Pod && label(&object, "app") == "daemonset";
        if change == "ADDED" && (kind == Kind::ReplicaSet || is_daemon) {
            self.aged_object_created_at = Some(self.changed_at);
        }
        let key = (kind, name(&object).to_owned());
        match change {
            "DELETED" => self.by_name.remove(&key),
            _ => self.by_name.insert(key, object),
        };
    }

    fn learn_aliases(&mut self, kind: Kind, object: &Value) {
        let (metadata, prefix) = (&object["metadata"], text(&object["metadata"]["generateName"]));
        let mut alias = name(object).to_owned();
        // The pods of a StatefulSet have a prefix too.
        let is_ordinal = name(object).len() == prefix.len() + 1;
        if !prefix.is_empty() && !is_ordinal {
            alias = format!("{prefix}*");
            self.aliases.insert(name(object).to_owned(), alias.clone());
        }
        self.aliases.insert(text(&metadata["uid"]).to_owned(), format!("UID-{kind:?}-{alias}"));
        let template = match kind {
            Kind::ReplicaSet => &object["spec"]["template"],
            Kind::ControllerRevision => &object["data"]["spec"]["template"],
            _ => return,
        };
        for hash in HASH_LABELS.map(|it| label(object, it)).into_iter().filter(|it| !it.is_empty())
        {
            self.aliases.insert(hash.to_owned(), label(template, "version").to_owned());
        }
    }
}
