//! The kinds that are served: one row each, and how to find a row.
//!
//! The api, discovery, RBAC and the controllers know a kind only through its row. A row names what discovery
//! says (resource, verbs, short names, subresources), where the object is stored, and the pure functions of its
//! life: defaults, preparation, validation, table cells. A kind that another group or version serves over the
//! same storage (events.k8s.io) has a row of its own with converters. Rows follow the discovery document of
//! Kubernetes 1.36. A custom kind is a row too, made from its definition (`crate::custom`).

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

use kactor_schema::Schema;
use serde_json::Value;

use crate::custom::Custom;
use crate::field_error::FieldError;
use crate::fields::SelectableField;
use crate::table::Printer;

mod apps;
mod core;
mod life;
mod others;
mod reviews;
mod version_order;

pub use version_order::VersionOrder;

/// The groups in the order in which Kubernetes tells them; those of custom kinds follow by name. Clients that know a
/// resource by its name alone take the first.
const GROUPS: &[&str] = &[
    "",
    "apiregistration.k8s.io",
    "apps",
    "events.k8s.io",
    "authentication.k8s.io",
    "authorization.k8s.io",
    "autoscaling",
    "batch",
    "certificates.k8s.io",
    "networking.k8s.io",
    "policy",
    "rbac.authorization.k8s.io",
    "storage.k8s.io",
    "admissionregistration.k8s.io",
    "apiextensions.k8s.io",
    "scheduling.k8s.io",
    "coordination.k8s.io",
    "node.k8s.io",
    "discovery.k8s.io",
    "resource.k8s.io",
    "flowcontrol.apiserver.k8s.io",
    "storagemigration.k8s.io",
];

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Scope {
    Cluster,
    Namespaced,
}

impl Scope {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Cluster => "Cluster",
            Self::Namespaced => "Namespaced",
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Verb {
    Create,
    Delete,
    DeleteCollection,
    Get,
    List,
    Patch,
    Update,
    Watch,
}

impl Verb {
    /// All eight, in discovery's order.
    pub const ALL: &[Verb] = &[
        Verb::Create,
        Verb::Delete,
        Verb::DeleteCollection,
        Verb::Get,
        Verb::List,
        Verb::Patch,
        Verb::Update,
        Verb::Watch,
    ];
    pub const READ: &[Verb] = &[Verb::Get, Verb::List, Verb::Watch];
    pub const CREATE: &[Verb] = &[Verb::Create];
    pub const CHANGE: &[Verb] = &[Verb::Get, Verb::Patch, Verb::Update];

    pub fn as_str(self) -> &'static str {
        match self {
            Self::Create => "create",
            Self::Delete => "delete",
            Self::DeleteCollection => "deletecollection",
            Self::Get => "get",
            Self::List => "list",
            Self::Patch => "patch",
            Self::Update => "update",
            Self::Watch => "watch",
        }
    }
}

/// One served kind. Rows are complete: what is not in one is not served.
#[derive(Debug, Clone)]
pub struct Kind {
    /// Empty for the core group.
    pub group: &'static str,
    pub version: &'static str,
    pub kind: &'static str,
    pub resource: &'static str,
    pub singular: &'static str,
    pub scope: Scope,
    pub short_names: &'static [&'static str],
    pub categories: &'static [&'static str],
    pub verbs: &'static [Verb],
    pub subresources: &'static [Subresource],
    pub storage: Storage,
    pub strategy: Strategy,
    /// Beyond `metadata.name` and `metadata.namespace`, which every kind has.
    pub fields: &'static [SelectableField],
    pub printer: Printer,
    /// The release since which clients should use something else, and what: told with every answer.
    pub deprecated: Option<Deprecated>,
    /// What a definition says of its kind; `None` for what Kubernetes has built in.
    pub custom: Option<Arc<Custom>>,
}

/// A version of a kind that goes.
#[derive(Debug, Clone, Copy)]
pub struct Deprecated {
    /// `1.33`.
    pub since: &'static str,
    /// `discovery.k8s.io/v1 EndpointSlice`; empty where nothing takes its place.
    pub instead: &'static str,
}

/// Where objects of a row live.
#[derive(Debug, Clone, Copy)]
pub enum Storage {
    Stored(Stored),
    /// Answered at once and never stored: reviews, bindings.
    Virtual,
    /// How the control plane itself fares, looked up for each read.
    Health,
}

impl Storage {
    /// Objects that are stored as they are served.
    pub const fn of(
        group: &'static str,
        api_version: &'static str,
        resource: &'static str,
        kind: &'static str,
    ) -> Storage {
        Storage::Stored(Stored {
            group,
            resource,
            api_version,
            kind,
            version: 1,
            from_storage: as_stored,
            to_storage: as_stored,
        })
    }
}

/// `group` and `resource` make the store's keys; several rows may share them.
#[derive(Debug, Clone, Copy)]
pub struct Stored {
    pub group: &'static str,
    pub resource: &'static str,
    /// The `apiVersion` and `kind` inside stored bodies.
    pub api_version: &'static str,
    pub kind: &'static str,
    /// Goes into `Value::storage_version`; raised when the stored shape changes.
    pub version: u16,
    pub from_storage: fn(Value) -> Value,
    pub to_storage: fn(Value) -> Value,
}

/// A converter that changes nothing.
pub fn as_stored(object: Value) -> Value {
    object
}

/// Something below an object: `/pods/web/status`.
#[derive(Debug, Clone)]
pub struct Subresource {
    pub name: &'static str,
    /// The body's group, version and kind; often not the parent's (Scale, Eviction, TokenRequest).
    pub group: &'static str,
    pub version: &'static str,
    pub kind: &'static str,
    pub verbs: &'static [Verb],
    pub access: Access,
}

impl Subresource {
    pub const SCALE: Subresource = Subresource {
        name: "scale",
        group: "autoscaling",
        version: "v1",
        kind: "Scale",
        verbs: Verb::CHANGE,
        access: Access::Scale,
    };

    /// `status`, written through a strategy of its own.
    pub const fn status(
        group: &'static str,
        version: &'static str,
        kind: &'static str,
        strategy: SubresourceStrategy,
    ) -> Subresource {
        let access = Access::Object(strategy);
        Subresource { name: "status", group, version, kind, verbs: Verb::CHANGE, access }
    }
}

/// How a subresource is served.
#[derive(Debug, Clone, Copy)]
pub enum Access {
    /// Reads and writes the parent object, through its own strategy (`status`, `finalize`, …).
    Object(SubresourceStrategy),
    /// A projection of the parent; see `crate::scale`.
    Scale,
    /// Takes a body of another kind and acts on the parent (`binding`, `eviction`, `token`).
    Action,
    /// A stream or proxied request (`log`, `exec`, `attach`, `portforward`, `proxy`).
    Connect,
}

#[derive(Debug, Clone, Copy)]
pub struct SubresourceStrategy {
    /// Makes `new` the old object but for what this subresource may change.
    pub prepare: fn(new: &mut Value, old: &Value),
    pub validate: fn(new: &Value, old: &Value) -> Vec<FieldError>,
}

/// What an update of the main resource may do besides changing an object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PutOfAbsent {
    Refuse,
    Create,
}

/// Whether a PUT without `metadata.resourceVersion` overwrites.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PutWithoutRevision {
    Refuse,
    Overwrite,
}

/// The pure functions of a kind's life. `writes` calls them in upstream's order.
#[derive(Debug, Clone, Copy)]
pub struct Strategy {
    /// Fills in what the client left out; idempotent; also run when reading a patch's result.
    pub default: fn(&mut Value),
    /// Clears what only the system sets, sets what is set once (status, generation).
    pub prepare_create: fn(&mut Value),
    /// Says who creates the object, a `UserInfo`, where the kind keeps that; run after `prepare_create`.
    pub put_author: Option<fn(&mut Value, &Value)>,
    /// Keeps what the main resource may not change (status), bumps the generation.
    pub prepare_update: fn(new: &mut Value, old: &Value),
    /// Checks the whole object without its metadata; run on create and on update.
    pub validate: fn(&Value) -> Vec<FieldError>,
    /// Checks what only a new object may not have; run on create after `validate`.
    pub validate_create: fn(&Value) -> Vec<FieldError>,
    /// Checks what may change; run on update after `validate`.
    pub validate_update: fn(new: &Value, old: &Value) -> Vec<FieldError>,
    /// What is taken but will not do what it looks like. `old` is none for a create.
    pub warnings: fn(new: &Value, old: Option<&Value>) -> Vec<String>,
    /// The same for a write of `status`.
    pub status_warnings: fn(&Value) -> Vec<String>,
    /// Writes into a valid object what follows from the kinds that are served. `old` is none for a create.
    pub put_findings: Option<PutFindings>,
    /// What is wrong with a name; empty when it is right.
    pub name: fn(&str) -> Vec<String>,
    /// The grace period of a delete, given the one asked for. `None`: the kind is deleted at once.
    pub grace_period_seconds: Option<fn(&Value, Option<i64>) -> i64>,
    pub put_of_absent: PutOfAbsent,
    pub put_without_revision: PutWithoutRevision,
}

pub type PutFindings = fn(new: &mut Value, old: Option<&Value>, kinds: &Registry);

impl Strategy {
    /// No defaults, no rules of its own, DNS-1123 subdomain names.
    pub const PLAIN: Strategy = Strategy {
        default: |_| {},
        prepare_create: |_| {},
        put_author: None,
        prepare_update: |_, _| {},
        validate: |_| Vec::new(),
        validate_create: |_| Vec::new(),
        validate_update: |_, _| Vec::new(),
        warnings: |_, _| Vec::new(),
        status_warnings: |_| Vec::new(),
        put_findings: None,
        name: crate::names::dns1123_subdomain,
        grace_period_seconds: None,
        put_of_absent: PutOfAbsent::Refuse,
        put_without_revision: PutWithoutRevision::Overwrite,
    };
}

impl Kind {
    /// A namespaced kind of version `v1` with every verb, and nothing special; rows name what differs.
    pub const PLAIN: Kind = Kind {
        group: "",
        version: "v1",
        kind: "",
        resource: "",
        singular: "",
        scope: Scope::Namespaced,
        short_names: &[],
        categories: &[],
        verbs: Verb::ALL,
        subresources: &[],
        storage: Storage::Virtual,
        strategy: Strategy::PLAIN,
        fields: &[],
        printer: Printer::PLAIN,
        deprecated: None,
        custom: None,
    };

    /// `v1`, `apps/v1`.
    pub fn api_version(&self) -> String {
        match self.group {
            "" => self.version.to_owned(),
            group => format!("{group}/{}", self.version),
        }
    }

    /// `PodList`.
    pub fn list_kind(&self) -> String {
        match &self.custom {
            Some(custom) => custom.list_kind().to_owned(),
            None => format!("{}List", self.kind),
        }
    }

    /// The warning that every request for a kind that goes gets, reads too.
    pub fn deprecation(&self) -> Option<String> {
        if let Some(custom) = &self.custom {
            return custom.deprecation().map(str::to_owned);
        }
        let Deprecated { since, instead } = self.deprecated?;
        let (version, kind) = (self.api_version(), self.kind);
        let instead = match instead {
            "" => String::new(),
            it => format!("; use {it}"),
        };
        Some(format!("{version} {kind} is deprecated in v{since}+{instead}"))
    }

    pub fn is_namespaced(&self) -> bool {
        self.scope == Scope::Namespaced
    }

    pub fn stored(&self) -> Option<&Stored> {
        match &self.storage {
            Storage::Stored(stored) => Some(stored),
            Storage::Virtual | Storage::Health => None,
        }
    }

    /// What is known of its fields.
    pub fn schema(&self) -> Option<&Schema> {
        match &self.custom {
            Some(custom) => Some(custom.schema()),
            None => Schema::of(self.group, self.version, self.kind),
        }
    }

    pub fn subresource(&self, name: &str) -> Option<&'static Subresource> {
        self.subresources.iter().find(|it| it.name == name)
    }

    pub fn allows(&self, verb: Verb) -> bool {
        self.verbs.contains(&verb)
    }
}

/// All rows at one time, found by resource or by kind.
#[derive(Debug, Clone)]
pub struct Registry {
    rows: Vec<Arc<Kind>>,
    by_resource: BTreeMap<Name, usize>,
    by_kind: BTreeMap<Name, usize>,
}

/// Group, version, and resource or kind.
type Name = (&'static str, &'static str, &'static str);

impl Registry {
    /// Rows in discovery's order: core first, then by group, the preferred version first, then by resource.
    pub fn new(mut rows: Vec<Arc<Kind>>) -> Self {
        let place = |it: &Kind| GROUPS.iter().position(|group| *group == it.group);
        rows.sort_by_key(|it| {
            let group = place(it).unwrap_or(GROUPS.len());
            (group, it.group, Reverse(VersionOrder::of(it.version)), it.resource)
        });
        let numbered = || rows.iter().enumerate();
        let by_resource =
            numbered().map(|(at, it)| ((it.group, it.version, it.resource), at)).collect();
        let by_kind = numbered().map(|(at, it)| ((it.group, it.version, it.kind), at)).collect();
        Self { rows, by_resource, by_kind }
    }

    /// These rows and those of custom kinds.
    pub fn with(&self, custom: impl IntoIterator<Item = Arc<Kind>>) -> Self {
        Self::new(self.rows.iter().cloned().chain(custom).collect())
    }

    pub fn by_resource(&self, group: &str, version: &str, resource: &str) -> Option<&Arc<Kind>> {
        self.by_resource.get(&(group, version, resource)).map(|at| &self.rows[*at])
    }

    pub fn by_kind(&self, group: &str, version: &str, kind: &str) -> Option<&Arc<Kind>> {
        self.by_kind.get(&(group, version, kind)).map(|at| &self.rows[*at])
    }

    /// By an object's own `apiVersion` and `kind`.
    pub fn by_api_version(&self, api_version: &str, kind: &str) -> Option<&Arc<Kind>> {
        let (group, version) = split_api_version(api_version);
        self.by_kind(group, version, kind)
    }

    /// The row whose version is preferred in its group, for callers that know no version (RBAC, garbage collection).
    pub fn by_group_resource(&self, group: &str, resource: &str) -> Option<&Arc<Kind>> {
        self.iter().find(|it| it.group == group && it.resource == resource)
    }

    /// In discovery's order.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<Kind>> + '_ {
        self.rows.iter()
    }

    /// The groups and versions that are served, in order, without repeats.
    pub fn group_versions(&self) -> Vec<(&'static str, &'static str)> {
        let mut found = Vec::new();
        for it in self.iter() {
            if !found.contains(&(it.group, it.version)) {
                found.push((it.group, it.version));
            }
        }
        found
    }
}

/// `apps/v1` → (`apps`, `v1`); `v1` → (``, `v1`).
pub fn split_api_version(api_version: &str) -> (&str, &str) {
    api_version.split_once('/').unwrap_or(("", api_version))
}

static REGISTRY: LazyLock<Registry> = LazyLock::new(|| {
    let tables = [core::KINDS, apps::KINDS, reviews::KINDS, others::KINDS];
    let rows = tables.iter().chain(crate::kinds::ROWS).copied().flatten();
    Registry::new(rows.map(|it| Arc::new(it.clone())).collect())
});

/// The kinds that Kubernetes has built in. What a request may ask for is `Api::kinds`.
pub fn registry() -> &'static Registry {
    &REGISTRY
}

#[cfg(test)]
mod tests;
