//! The kinds that a scenario can name: the built-in ones, and those of the CRDs among its manifests.

use kactor_json::Value;
use kactor_objects::registry::Kind;
use kactor_objects::{json, meta, registry};
use kactor_protocol::store::Key;

/// The names, API path and store key of one version of a kind.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ResourceType {
    api_version: String,
    kind: String,
    resource: String,
    /// The plural, singular and short names.
    names: Vec<String>,
    is_namespaced: bool,
    /// The group and resource in store keys; `None` if objects are not stored.
    storage: Option<(String, String)>,
    /// The name of the CRD; `None` for a built-in kind.
    pub crd: Option<String>,
}

impl ResourceType {
    fn built_in(kind: &Kind) -> Self {
        Self {
            api_version: kind.api_version(),
            kind: kind.kind.to_owned(),
            resource: kind.resource.to_owned(),
            names: Vec::new(),
            is_namespaced: kind.is_namespaced(),
            storage: kind.storage_info().map(|it| (it.group.to_owned(), it.resource.to_owned())),
            crd: None,
        }
    }

    fn custom(crd: &Value, version: &Value) -> Self {
        let (group, kind) = (json::text(crd, "spec.group"), json::text(crd, "spec.names.kind"));
        let plural = json::text(crd, "spec.names.plural");
        let mut names = json::texts(crd, "spec.names.shortNames");
        for name in [plural, json::text(crd, "spec.names.singular"), &kind.to_lowercase()] {
            names.extend([name.to_owned(), format!("{name}.{group}")]);
        }
        Self {
            api_version: format!("{group}/{}", json::text(version, "name")),
            kind: kind.to_owned(),
            resource: plural.to_owned(),
            names,
            is_namespaced: json::text(crd, "spec.scope") != "Cluster",
            storage: Some((group.to_owned(), plural.to_owned())),
            crd: Some(meta::name(crd).to_owned()),
        }
    }

    pub fn resource(&self) -> &str {
        &self.resource
    }

    /// Returns the API path of a named object.
    pub fn path(&self, namespace: &str, name: &str) -> String {
        let Self { api_version, resource, .. } = self;
        let root = if api_version.contains('/') { "/apis" } else { "/api" };
        match self.is_namespaced {
            true => format!("{root}/{api_version}/namespaces/{namespace}/{resource}/{name}"),
            false => format!("{root}/{api_version}/{resource}/{name}"),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct ScenarioKinds {
    /// The served versions of each CRD, its storage version first.
    custom: Vec<ResourceType>,
}

impl ScenarioKinds {
    pub fn from_objects<'a>(objects: impl Iterator<Item = &'a Value>) -> Self {
        let mut custom = Vec::new();
        for crd in objects.filter(|it| meta::kind(it) == "CustomResourceDefinition") {
            let versions = json::list(crd, "spec.versions").iter();
            let mut served: Vec<&Value> = versions.filter(|it| it["served"] == true).collect();
            served.sort_by_key(|it| it["storage"] != true);
            custom.extend(served.into_iter().map(|it| ResourceType::custom(crd, it)));
        }
        Self { custom }
    }

    pub fn of_object(&self, object: &Value) -> Option<ResourceType> {
        let (version, kind) = (meta::api_version(object), meta::kind(object));
        let custom = || self.custom.iter().find(|it| it.api_version == version && it.kind == kind);
        let built_in = registry().by_api_version(version, kind);
        built_in.map(|it| ResourceType::built_in(it)).or_else(|| custom().cloned())
    }

    /// Whether the object is of an API group that nothing defines. An unknown kind of a known group is a mistake, and
    /// so is a group without a dot, which no CRD can have.
    pub fn lacks_definition(&self, object: &Value) -> bool {
        let Some((group, _)) = meta::api_version(object).split_once('/') else { return false };
        let prefix = format!("{group}/");
        group.contains('.')
            && !meta::kind(object).is_empty()
            && !registry().iter().any(|it| it.group == group)
            && !self.custom.iter().any(|it| it.api_version.starts_with(&prefix))
    }

    /// Resolves a plural, singular or short name, as kubectl does.
    pub fn by_name(&self, name: &str) -> Result<ResourceType, String> {
        let name = name.to_lowercase();
        let built_in = registry().iter().find(|it| {
            it.storage_info().is_some()
                && (it.resource == name || it.singular == name || it.short_names.contains(&&*name))
        });
        let custom = || self.custom.iter().find(|it| it.names.contains(&name)).cloned();
        let found = built_in.map(|it| ResourceType::built_in(it)).or_else(custom);
        found.ok_or_else(|| format!("unknown resource type {name:?}"))
    }

    /// Returns the store key of an object.
    pub fn key(&self, kind: &str, namespace: &str, name: &str) -> Option<Key> {
        let resource_type = self.by_name(kind).ok()?;
        let namespace = if resource_type.is_namespaced { namespace } else { "" };
        let (group, resource) = resource_type.storage?;
        Key::new(&group, &resource, namespace, name).ok()
    }
}
