//! A compact text format for test clusters, so that tests need no JSON.
//!
//! Each line is one object: `kind/name` (in namespace `default`) or `kind/namespace/name`, followed by attributes. An
//! attribute is `key=value`, a flag, or `.path.to.field=json`, which sets any field. `<- subject` marks the object
//! under test. Times are seconds since the Unix epoch. See `fixture/attributes.rs` for the attributes of each kind. An
//! unknown attribute panics, so that a typo cannot silently change a test.
//!
//! ```text
//! rs/web     replicas=3                              <- subject
//! pod/web-a  owner=rs/web node=n1 phase=Running ready=10
//! node/n1    cpu=4 memory=8Gi taint=dedicated=db:NoSchedule
//! ```

mod attributes;

use std::collections::BTreeMap;

use kactor_protocol::store::Key;
use kactor_protocol::{Revision, Uid};
use serde_json::{Value, json};

use crate::cluster_cache::{ClusterCache, CurrentValue, ObjectChange};
use crate::kinds;

/// A test cluster parsed from text. Each object gets the next revision.
#[derive(Default)]
pub struct ClusterFixture {
    cache: ClusterCache,
    bodies: BTreeMap<Key, Value>,
    subject: Option<Key>,
}

/// Parses a test cluster.
///
/// # Panics
/// If a line is invalid.
pub fn parse(text: &str) -> ClusterFixture {
    let mut fixture = ClusterFixture::default();
    for line in text.lines().map(str::trim).filter(|it| !it.is_empty() && !it.starts_with('#')) {
        fixture.apply_line(line);
    }
    fixture
}

impl ClusterFixture {
    pub fn cache(&self) -> &ClusterCache {
        &self.cache
    }

    /// The key of the line marked with `<- subject`.
    pub fn subject(&self) -> &Key {
        self.subject.as_ref().expect("the fixture has no line marked `<- subject`")
    }

    pub fn body(&self, key: &Key) -> Option<&Value> {
        self.bodies.get(key)
    }

    /// Adds or replaces the object that one fixture line describes.
    pub fn apply_line(&mut self, line: &str) -> ObjectChange {
        let (attributes, is_subject) = match line.split_once("<-") {
            Some((attributes, mark)) => (attributes, mark.trim() == "subject"),
            None => (line, false),
        };
        let mut attributes = split_attributes(attributes).into_iter();
        let object_ref = attributes
            .next()
            .unwrap_or_else(|| panic!("fixture line does not name an object: {line:?}"));
        let (key, mut body) = parse_object_ref(&object_ref);
        let attributes: Vec<String> = attributes.collect();
        attributes::apply_defaults(&key, &mut body, &attributes);
        for attribute in &attributes {
            attributes::apply(&key, &mut body, attribute);
        }
        if is_subject {
            self.subject = Some(key.clone());
        }
        self.put(&key, body)
    }

    /// Stores a body under the key.
    pub fn put(&mut self, key: &Key, body: Value) -> ObjectChange {
        let revision = Revision(self.cache.revision().0 + 1);
        let uid = Uid::from(body.pointer("/metadata/uid").and_then(Value::as_str).unwrap_or(""));
        let current = CurrentValue { uid: &uid, modified: revision, body: &body };
        let change = self.cache.apply(revision, key, Some(current));
        self.bodies.insert(key.clone(), body);
        change
    }

    pub fn delete(&mut self, key: &Key) -> ObjectChange {
        self.bodies.remove(key);
        self.cache.apply(Revision(self.cache.revision().0 + 1), key, None)
    }
}

/// Converts `rs/web` or `rs/shop/web` to the key in the store.
pub fn key_of(object_ref: &str) -> Key {
    parse_object_ref(object_ref).0
}

/// Formats a key as `rs/web` or `pod/shop/web-a`. The namespace `default` is omitted.
pub fn format_key(key: &Key) -> String {
    let kind = attributes::KINDS
        .iter()
        .find(|(_, group, resource)| *group == key.group() && *resource == key.resource())
        .map_or(key.resource(), |it| it.0);
    match key.namespace() {
        "" | "default" => format!("{kind}/{}", key.name()),
        namespace => format!("{kind}/{namespace}/{}", key.name()),
    }
}

fn parse_object_ref(object_ref: &str) -> (Key, Value) {
    let parts: Vec<&str> = object_ref.split('/').collect();
    let (kind, namespace, name) = match parts[..] {
        [kind, name] => (kind, "default", name),
        [kind, namespace, name] => (kind, namespace, name),
        _ => panic!("{object_ref:?} is neither kind/name nor kind/namespace/name"),
    };
    let (_, group, resource) = attributes::KINDS
        .iter()
        .find(|it| it.0 == kind)
        .unwrap_or_else(|| panic!("unknown fixture kind {kind:?}"));
    let mapping = kinds::by_resource(group, resource);
    let namespaced = mapping.is_none_or(|it| it.namespaced);
    let key = Key::new(group, resource, if namespaced { namespace } else { "" }, name)
        .expect("invalid object name in fixture");
    let version = mapping.map_or("v1", |it| it.version);
    let mut body = json!({
        "apiVersion": if group.is_empty() { version.to_owned() } else { format!("{group}/{version}") },
        "kind": mapping.map_or("Widget", |it| it.kind),
        "metadata": {
            "name": name,
            "uid": format!("uid-{kind}-{name}"),
            "generation": 1,
            "creationTimestamp": "1970-01-01T00:00:00Z",
        },
    });
    if namespaced {
        body["metadata"]["namespace"] = namespace.into();
    }
    (key, body)
}

/// Splits a line at whitespace outside of brackets and quotes.
fn split_attributes(line: &str) -> Vec<String> {
    let (mut attributes, mut word, mut depth, mut quoted) =
        (Vec::new(), String::new(), 0_i32, false);
    for c in line.chars() {
        match c {
            '"' => quoted = !quoted,
            '{' | '[' if !quoted => depth += 1,
            '}' | ']' if !quoted => depth -= 1,
            _ => {}
        }
        if c.is_whitespace() && depth == 0 && !quoted {
            attributes.push(std::mem::take(&mut word));
        } else {
            word.push(c);
        }
    }
    attributes.push(word);
    attributes.retain(|it| !it.is_empty());
    attributes
}
