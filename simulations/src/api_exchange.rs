//! What a response of the API says about the stored objects, in the form that the `consistent-api` oracle checks.

use std::collections::BTreeMap;
use std::fmt;

use kactor_json::Value;
use kactor_protocol::ids::Revision;
use kactor_protocol::store::Key;

/// The namespace of the API clients' objects.
pub const NAMESPACE: &str = "consistency";
/// The label that holds an object's value.
pub const VALUE_LABEL: &str = "value";
/// The value that only dry runs write.
pub const DRY_RUN_VALUE: &str = "dry-run";

/// A request and what its response implies.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ApiExchange {
    /// The method, the path and the status code.
    pub summary: String,
    pub claims: Vec<Claim>,
}

/// A statement about the state at some moment before the response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Claim {
    pub freshness: Freshness,
    pub fact: Fact,
}

/// How old the state behind a response may be.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Freshness {
    /// It includes everything that any host had applied when the request was sent.
    Latest,
    /// It includes everything that this host had applied by then, also before a restart.
    Local,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Fact {
    Absent(Key),
    Present(Key),
    /// The object had this resourceVersion.
    Version(Key, Revision),
    /// A part of the object had this value.
    Value(Key, ObjectPart, String),
    /// At `revision`, these were all objects under `prefix`.
    List {
        prefix: String,
        revision: Revision,
        items: BTreeMap<Key, Revision>,
    },
    /// These were the first changes under `prefix` after the revision `after`.
    Changes {
        prefix: String,
        after: Revision,
        revisions: Vec<Revision>,
    },
}

/// The parts of an Ingress that clients write: one through the object, and one through a subresource.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ObjectPart {
    Label,
    Status,
}

impl ObjectPart {
    pub fn value_in(self, object: &Value) -> &str {
        let value = match self {
            Self::Label => &object["metadata"]["labels"][VALUE_LABEL],
            Self::Status => &object["status"]["loadBalancer"]["ingress"][0]["hostname"],
        };
        value.as_str().unwrap_or_default()
    }
}

impl fmt::Display for Fact {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Absent(key) => write!(f, "{key} does not exist"),
            Self::Present(key) => write!(f, "{key} exists"),
            Self::Version(key, revision) => write!(f, "{key} has resourceVersion {revision}"),
            Self::Value(key, _, value) => write!(f, "{key} has the value {value:?}"),
            Self::List { prefix, revision, items } => {
                write!(f, "at revision {revision}, {prefix} holds [")?;
                items.iter().try_for_each(|(key, it)| write!(f, " {}@{it}", key.name()))?;
                f.write_str(" ]")
            }
            Self::Changes { prefix, after, revisions } => {
                write!(f, "after revision {after}, {prefix} changed at [")?;
                revisions.iter().try_for_each(|it| write!(f, " {it}"))?;
                f.write_str(" ]")
            }
        }
    }
}
