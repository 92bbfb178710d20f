//! The types that describe served kinds: a `Kind` entry for each, and the `Registry` that looks entries up.
//!
//! The API server, discovery, RBAC and the controllers know a kind only through its entry. An entry holds the discovery
//! information (resource, verbs, short names, subresources), the storage location, and the kind's pure functions:
//! defaulting, preparation, validation and table cells. A kind that another group or version serves from the same
//! storage (events.k8s.io) has its own entry with converters. The entries follow the discovery document of Kubernetes.
//! Custom resources have entries too, built from their CRDs (`crate::custom`).

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use kactor_json::Value;
use kactor_protocol::Timestamp;
use kactor_schema::Schema;

use crate::custom::info::CustomResourceInfo;
use crate::field_error::FieldError;
use crate::printer::ListPrinter;
use crate::printer::Printer;

mod dispatch;
mod selectable_field;
mod version_order;

pub use selectable_field::SelectableField;
pub use version_order::VersionOrder;

/// The API groups in Kubernetes' discovery order; CRD groups follow by name. A client that knows only a resource name
/// picks the first match.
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
    /// All eight verbs, in discovery order.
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
    pub const GET_PATCH_UPDATE: &[Verb] = &[Verb::Get, Verb::Patch, Verb::Update];
    pub const CONNECT: &[Verb] = &[Verb::Create, Verb::Get];
    pub const PROXY: &[Verb] = &[Verb::Create, Verb::Delete, Verb::Get, Verb::Patch, Verb::Update];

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

/// The descriptor of one served kind. Anything that it does not list is not served.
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
    /// The selectable fields other than `metadata.name` and `metadata.namespace`.
    pub selectable_fields: &'static [SelectableField],
    pub printer: Printer,
    /// Computes the `conditions` of an object's table row, if any.
    pub row_conditions: fn(&Value) -> Option<Value>,
    /// Set for a kind with long lists.
    pub list_printer: Option<ListPrinter>,
    /// Set if the kind is deprecated; every response then carries a warning.
    pub deprecated: Option<Deprecation>,
    /// The settings from the CRD; `None` for built-in kinds.
    pub custom: Option<Arc<CustomResourceInfo>>,
}

/// The deprecation of a kind's API version.
#[derive(Debug, Clone, Copy)]
pub struct Deprecation {
    /// The Kubernetes release that deprecated it, such as `1.33`.
    pub since: &'static str,
    /// The replacement, such as `discovery.k8s.io/v1 EndpointSlice`, or an empty string.
    pub replacement: &'static str,
}

/// Where the objects of a kind are stored.
#[derive(Debug, Clone, Copy)]
pub enum Storage {
    Stored(StorageInfo),
    /// Handled immediately and never stored, such as reviews and bindings.
    Virtual,
    /// Computed from the health of the control plane on each read.
    Health,
}

impl Storage {
    /// Storage for objects that are stored in the form in which they are served.
    pub const fn new(
        group: &'static str,
        api_version: &'static str,
        resource: &'static str,
        kind: &'static str,
    ) -> Storage {
        Storage::Stored(StorageInfo {
            group,
            resource,
            api_version,
            kind,
            version: 1,
            from_storage: no_conversion,
            to_storage: no_conversion,
        })
    }
}

/// The storage location and format of a kind. `group` and `resource` form the store keys; several kinds may share them.
#[derive(Debug, Clone, Copy)]
pub struct StorageInfo {
    pub group: &'static str,
    pub resource: &'static str,
    /// The `apiVersion` and `kind` of the stored objects.
    pub api_version: &'static str,
    pub kind: &'static str,
    /// The version of the stored format. It is written to the `storage_version` of each value in the store, and
    /// incremented when the format changes.
    pub version: u16,
    pub from_storage: fn(Value) -> Value,
    pub to_storage: fn(Value) -> Value,
}

/// The identity conversion.
pub fn no_conversion(object: Value) -> Value {
    object
}

/// A subresource, such as `/pods/web/status`.
#[derive(Debug, Clone)]
pub struct Subresource {
    pub name: &'static str,
    /// The group, version and kind of the request body, which often differ from the parent's (Scale, Eviction,
    /// TokenRequest).
    pub group: &'static str,
    pub version: &'static str,
    pub kind: &'static str,
    pub verbs: &'static [Verb],
    pub access: SubresourceAccess,
}

impl Subresource {
    pub const SCALE: Subresource = Subresource {
        name: "scale",
        group: "autoscaling",
        version: "v1",
        kind: "Scale",
        verbs: Verb::GET_PATCH_UPDATE,
        access: SubresourceAccess::Scale,
    };

    /// A subresource whose body is a kind of the core group.
    pub const fn core(
        name: &'static str,
        kind: &'static str,
        verbs: &'static [Verb],
        access: SubresourceAccess,
    ) -> Subresource {
        Subresource { name, group: "", version: "v1", kind, verbs, access }
    }

    /// A `status` subresource with its own strategy.
    pub const fn status(
        group: &'static str,
        version: &'static str,
        kind: &'static str,
        strategy: SubresourceStrategy,
    ) -> Subresource {
        let access = SubresourceAccess::Object(strategy);
        Subresource { name: "status", group, version, kind, verbs: Verb::GET_PATCH_UPDATE, access }
    }
}

/// How a subresource is served.
#[derive(Debug, Clone, Copy)]
pub enum SubresourceAccess {
    /// Reads and writes the parent object with its own strategy (`status`, `finalize`, …).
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
    /// Resets `new` to the old object, except for the fields that this subresource may change.
    pub prepare: fn(new: &mut Value, old: &Value),
    pub validate: fn(new: &Value, old: &Value) -> Vec<FieldError>,
}

/// Whether a PUT of a missing object creates it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CreateOnUpdate {
    Reject,
    Allow,
}

/// Whether a PUT without `metadata.resourceVersion` is allowed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UnconditionalUpdate {
    Reject,
    Allow,
}

/// The pure functions that run when an object of a kind is written. `writes` calls them in upstream's order.
#[derive(Debug, Clone, Copy)]
pub struct Strategy {
    /// Applies defaults. Must be idempotent; it also runs on the result of a patch.
    pub apply_defaults: fn(&mut Value),
    /// The path of the kind's pod spec, such as `spec.template.spec`.
    pub pod_spec: Option<&'static str>,
    /// The fields of disabled feature gates, as dotted paths in which `*` matches every list item or map value.
    pub disabled_fields: &'static [&'static str],
    /// Lists that are defaulted only when absent, not when empty.
    pub preserve_empty: &'static [&'static str],
    /// Sets the server-managed timestamps on an update, also of a subresource.
    pub set_timestamps: Option<fn(new: &mut Value, old: &Value, now: Timestamp)>,
    /// Clears system-managed fields and sets their initial values (status, generation).
    pub prepare_create: fn(&mut Value),
    /// Records the creating user (a `UserInfo`), for kinds that store it. Runs after `prepare_create`.
    pub set_requestor: Option<fn(&mut Value, &Value)>,
    /// Preserves the fields that the main resource may not change (status), and increments the generation.
    pub prepare_update: fn(new: &mut Value, old: &Value),
    /// Validates the object except for its metadata. Runs on create and on update.
    pub validate: fn(&Value) -> Vec<FieldError>,
    /// Additional validation on create. Runs after `validate`.
    pub validate_create: fn(&Value) -> Vec<FieldError>,
    /// Validates the changes of an update. Runs after `validate`.
    pub validate_update: fn(new: &Value, old: &Value) -> Vec<FieldError>,
    /// Warnings about fields that are accepted but deprecated or ineffective. `old` is `None` for a create.
    pub warnings: fn(new: &Value, old: Option<&Value>) -> Vec<String>,
    /// The warnings for a `status` update.
    pub status_warnings: fn(&Value) -> Vec<String>,
    /// Writes status fields that depend on the set of served kinds into a validated object. `old` is `None` for a
    /// create.
    pub set_derived_status: Option<SetDerivedStatus>,
    /// Validates an object name. Returns no messages if it is valid.
    pub validate_name: fn(&str) -> Vec<String>,
    /// Computes the grace period of a delete from the requested one. `None` if the kind is always deleted immediately.
    pub grace_period_seconds: Option<fn(&Value, Option<i64>) -> i64>,
    pub create_on_update: CreateOnUpdate,
    pub unconditional_update: UnconditionalUpdate,
}

pub type SetDerivedStatus = fn(new: &mut Value, old: Option<&Value>, kinds: &Registry);

impl Strategy {
    /// No defaults, no extra validation, and DNS-1123 subdomain names.
    pub const DEFAULT: Strategy = Strategy {
        apply_defaults: |_| {},
        pod_spec: None,
        disabled_fields: &[],
        preserve_empty: &[],
        set_timestamps: None,
        prepare_create: |_| {},
        set_requestor: None,
        prepare_update: |_, _| {},
        validate: |_| Vec::new(),
        validate_create: |_| Vec::new(),
        validate_update: |_, _| Vec::new(),
        warnings: |_, _| Vec::new(),
        status_warnings: |_| Vec::new(),
        set_derived_status: None,
        validate_name: crate::names::dns1123_subdomain,
        grace_period_seconds: None,
        create_on_update: CreateOnUpdate::Reject,
        unconditional_update: UnconditionalUpdate::Allow,
    };
}

impl Kind {
    /// A namespaced `v1` kind with all verbs and no special behavior. Entries override what differs.
    pub const DEFAULT: Kind = Kind {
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
        strategy: Strategy::DEFAULT,
        selectable_fields: &[],
        printer: Printer::NAME_AND_AGE,
        row_conditions: |_| None,
        list_printer: None,
        deprecated: None,
        custom: None,
    };

    /// For example `v1` or `apps/v1`.
    pub fn api_version(&self) -> String {
        match self.group {
            "" => self.version.to_owned(),
            group => format!("{group}/{}", self.version),
        }
    }

    /// For example `PodList`.
    pub fn list_kind(&self) -> String {
        match &self.custom {
            Some(custom) => custom.list_kind().to_owned(),
            None => format!("{}List", self.kind),
        }
    }

    /// The warning for every request to a deprecated kind, including reads.
    pub fn deprecation_warning(&self) -> Option<String> {
        if let Some(custom) = &self.custom {
            return custom.deprecation_warning().map(str::to_owned);
        }
        let Deprecation { since, replacement } = self.deprecated?;
        let (version, kind) = (self.api_version(), self.kind);
        let replacement = match replacement {
            "" => String::new(),
            it => format!("; use {it}"),
        };
        Some(format!("{version} {kind} is deprecated in v{since}+{replacement}"))
    }

    pub fn is_namespaced(&self) -> bool {
        self.scope == Scope::Namespaced
    }

    pub fn storage_info(&self) -> Option<&StorageInfo> {
        match &self.storage {
            Storage::Stored(storage_info) => Some(storage_info),
            Storage::Virtual | Storage::Health => None,
        }
    }

    /// The schema of the kind's fields.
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

/// A snapshot of all served kinds, indexed by resource and by kind.
#[derive(Debug, Clone)]
pub struct Registry {
    kinds: Vec<Arc<Kind>>,
    by_resource: BTreeMap<KindKey, usize>,
    by_kind: BTreeMap<KindKey, usize>,
}

/// A resource or kind, a version and a group. The group is last because it is often empty, and with AVX-512 `memcmp`
/// takes 200 ns for the dangling pointer of an empty string.
type KindKey = (&'static str, &'static str, &'static str);

impl Registry {
    /// Sorts the kinds in discovery order: core first, then by group, then preferred version first, then by resource.
    pub fn new(mut kinds: Vec<Arc<Kind>>) -> Self {
        let group_index = |it: &Kind| GROUPS.iter().position(|group| *group == it.group);
        kinds.sort_by_key(|it| {
            let group = group_index(it).unwrap_or(GROUPS.len());
            (group, it.group, Reverse(VersionOrder::of(it.version)), it.resource)
        });
        let indexed = || kinds.iter().enumerate();
        let by_resource =
            indexed().map(|(index, it)| ((it.resource, it.version, it.group), index)).collect();
        let by_kind =
            indexed().map(|(index, it)| ((it.kind, it.version, it.group), index)).collect();
        Self { kinds, by_resource, by_kind }
    }

    /// A new registry with these kinds and the given custom resources.
    pub fn with_custom_resources(&self, custom: impl IntoIterator<Item = Arc<Kind>>) -> Self {
        Self::new(self.kinds.iter().cloned().chain(custom).collect())
    }

    pub fn by_resource(&self, group: &str, version: &str, resource: &str) -> Option<&Arc<Kind>> {
        self.by_resource.get(&(resource, version, group)).map(|index| &self.kinds[*index])
    }

    pub fn by_kind(&self, group: &str, version: &str, kind: &str) -> Option<&Arc<Kind>> {
        self.by_kind.get(&(kind, version, group)).map(|index| &self.kinds[*index])
    }

    /// Looks up a kind by an object's `apiVersion` and `kind`.
    pub fn by_api_version(&self, api_version: &str, kind: &str) -> Option<&Arc<Kind>> {
        let (group, version) = split_api_version(api_version);
        self.by_kind(group, version, kind)
    }

    /// Looks up the preferred version of a resource, for callers that have no version (RBAC, garbage collection).
    pub fn by_group_resource(&self, group: &str, resource: &str) -> Option<&Arc<Kind>> {
        self.iter().find(|it| it.group == group && it.resource == resource)
    }

    /// Iterates in discovery order.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<Kind>> + '_ {
        self.kinds.iter()
    }

    /// The served group versions, in discovery order and without duplicates.
    pub fn group_versions(&self) -> Vec<(&'static str, &'static str)> {
        let mut group_versions = Vec::new();
        for it in self.iter() {
            if !group_versions.contains(&(it.group, it.version)) {
                group_versions.push((it.group, it.version));
            }
        }
        group_versions
    }
}

/// Splits `apps/v1` into `apps` and `v1`. The group of `v1` is empty.
pub fn split_api_version(api_version: &str) -> (&str, &str) {
    api_version.split_once('/').unwrap_or(("", api_version))
}
