//! Validates and compiles the webhooks and policies of one `staticManifestsDir`.
//!
//! They are defaulted and validated like objects from the API. They cannot refer to API objects, because they must work
//! on an empty cluster and must not be changed through the API. Reference: Kubernetes apiserver
//! pkg/admission/plugin/manifest.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Arc;

use kactor_json::Value;
use kactor_objects::kinds::webhook_configuration::{
    GROUP, STATIC_NAME_SUFFIX, reserved_name_errors,
};
use kactor_objects::registry::{Kind, registry};
use kactor_objects::writes::{self, CreateContext};
use kactor_objects::{FieldError, FieldPath, json, meta};
use kactor_protocol::Timestamp;
use kactor_protocol::ids::Uid;

use super::policies::{AdmissionPolicyCache, BoundPolicies};
use super::static_config::ManifestPlugin;
use super::webhook::{AdmissionPhase, AdmissionWebhook};
use crate::config_file::{self, ConfigError};
use crate::fields::{self, BodyKind};

const OBJECTS_MAX: usize = 4000;
const UNSUPPORTED: &str = "is not supported for static manifests";

/// The compiled content of one plugin's directory.
pub struct StaticManifests {
    pub(super) plugin: ManifestPlugin,
    /// Ordered by the names of their configurations.
    pub(super) webhooks: Vec<Arc<AdmissionWebhook>>,
    pub(super) policies: BoundPolicies,
}

/// Collects the documents of one plugin's directory.
pub struct StaticManifestsBuilder {
    plugin: ManifestPlugin,
    /// By resource and name.
    objects: BTreeMap<(&'static str, String), Manifest>,
}

struct Manifest {
    file: String,
    object: Value,
}

impl StaticManifestsBuilder {
    pub fn new(plugin: ManifestPlugin) -> Self {
        Self { plugin, objects: BTreeMap::new() }
    }

    /// Checks what is lost when a file's text is parsed into documents.
    pub fn check_text(text: &str) -> Result<(), ConfigError> {
        config_file::reject_duplicate_keys(text)
    }

    /// Adds an object, or the items of a list. An error starts with the path of the invalid field, if there is one.
    pub fn add(&mut self, file: &str, document: &Value) -> Result<(), ConfigError> {
        self.add_at(file, document, "")
    }

    fn add_at(&mut self, file: &str, document: &Value, prefix: &str) -> Result<(), ConfigError> {
        let item_kind = meta::kind(document).strip_suffix("List");
        let Some(item_kind) =
            item_kind.filter(|it| it.is_empty() || self.plugin.kinds().contains(it))
        else {
            return self.add_object(file, document.clone(), prefix);
        };
        let Some(items) = json::get(document, "items").as_array() else {
            let error = FieldError::required(FieldPath::new("items"), "must be a list");
            return Err(join_errors(prefix, &[error]));
        };
        for (index, item) in items.iter().enumerate() {
            let mut item = item.clone();
            // The items of a typed list may omit their type.
            if !item_kind.is_empty() && item.is_object() {
                json::default_if_empty(&mut item, "apiVersion", meta::api_version(document));
                json::default_if_empty(&mut item, "kind", item_kind);
            }
            self.add_at(file, &item, &format!("{prefix}items[{index}]."))?;
        }
        Ok(())
    }

    fn add_object(
        &mut self,
        file: &str,
        mut object: Value,
        prefix: &str,
    ) -> Result<(), ConfigError> {
        let kind = self.kind_of(&object).ok_or_else(|| {
            let expected = self.plugin.kinds().join(" or ");
            ConfigError::new(format!(
                "{prefix}kind: found apiVersion {:?}, kind {:?}; expected {expected} of {GROUP}/v1",
                meta::api_version(&object),
                meta::kind(&object),
            ))
        })?;
        decode(kind, &mut object, prefix)?;
        let reserved = reserved_name_errors(&object);
        let mut errors = writes::check_create(kind, &object);
        errors.retain(|it| !reserved.contains(it));
        errors.extend(restriction_errors(&object));
        let key = (kind.resource, meta::name(&object).to_owned());
        if let Some(first) = self.objects.get(&key) {
            let detail = format!("is already defined in {}", first.file);
            errors.push(FieldError::invalid(name_path(), key.1.as_str(), detail));
        }
        if !errors.is_empty() {
            return Err(join_errors(prefix, &errors));
        }
        if self.objects.len() == OBJECTS_MAX {
            return Err(ConfigError::new(format!(
                "the directory has more than {OBJECTS_MAX} objects"
            )));
        }
        self.objects.insert(key, Manifest { file: file.to_owned(), object });
        Ok(())
    }

    fn kind_of(&self, object: &Value) -> Option<&'static Kind> {
        let kind: &'static Kind =
            registry().by_api_version(meta::api_version(object), meta::kind(object))?;
        (kind.group == GROUP && kind.version == "v1" && self.plugin.kinds().contains(&kind.kind))
            .then_some(kind)
    }

    /// Fails if a binding's policy is not in the directory.
    pub fn build(self) -> Result<StaticManifests, ConfigError> {
        let phase = match self.plugin {
            ManifestPlugin::MutatingPolicy | ManifestPlugin::MutatingWebhook => {
                AdmissionPhase::Mutating
            }
            ManifestPlugin::ValidatingPolicy | ManifestPlugin::ValidatingWebhook => {
                AdmissionPhase::Validating
            }
        };
        let (mut webhooks, mut policies) = (Vec::new(), AdmissionPolicyCache::default());
        for ((resource, name), Manifest { file, object }) in &self.objects {
            let policy = json::text(object, "spec.policyName");
            let is_policy = |it: &(&str, String)| it.0 != *resource && it.1 == policy;
            if !policy.is_empty() && !self.objects.keys().any(is_policy) {
                return Err(ConfigError::new(format!(
                    "{file}: binding {name:?} references policy {policy:?}, which is not in this directory"
                )));
            }
            policies.put_object(resource, name, object);
            webhooks.extend(json::list(object, "webhooks").iter().map(|it| {
                Arc::new(AdmissionWebhook {
                    is_static: true,
                    ..AdmissionWebhook::parse(name, phase, it)
                })
            }));
        }
        Ok(StaticManifests { plugin: self.plugin, webhooks, policies: policies.bound() })
    }
}

/// Decodes the object strictly and applies its defaults.
fn decode(kind: &Kind, object: &mut Value, prefix: &str) -> Result<(), ConfigError> {
    let unknown = fields::check_and_prune(BodyKind::of_kind(kind), object)
        .map_err(|status| ConfigError::new(status.message))?;
    if !unknown.is_empty() {
        let errors: Vec<String> =
            unknown.iter().map(|it| format!("{}: unknown field", it.path)).collect();
        return Err(join_errors(prefix, &errors));
    }
    if !meta::name(object).ends_with(STATIC_NAME_SUFFIX) {
        let detail = format!("must end with {STATIC_NAME_SUFFIX:?}");
        return Err(join_errors(
            prefix,
            &[FieldError::invalid(name_path(), meta::name(object), detail)],
        ));
    }
    // An object that was exported from a cluster has one.
    meta::remove_resource_version(object);
    let context =
        CreateContext { namespace: "", uid: Uid::new("static"), now: Timestamp::EPOCH, suffix: "" };
    writes::prepare_create(kind, object, &context)
        .map_err(|status| ConfigError::new(status.message))
}

/// Returns an error for each reference to an API object.
fn restriction_errors(object: &Value) -> Vec<FieldError> {
    let parameters = ["spec.paramKind", "spec.paramRef"].into_iter();
    let parameters = parameters.filter(|it| !json::get(object, it).is_null());
    let mut errors: Vec<FieldError> =
        parameters.map(|it| FieldError::forbidden(FieldPath::new(it), UNSUPPORTED)).collect();
    for (index, webhook) in json::list(object, "webhooks").iter().enumerate() {
        if !json::get(webhook, "clientConfig.service").is_null() {
            let path =
                FieldPath::new("webhooks").index(index).child("clientConfig").child("service");
            errors.push(FieldError::forbidden(
                path,
                format!("{UNSUPPORTED}, so use clientConfig.url"),
            ));
        }
    }
    errors
}

fn name_path() -> FieldPath {
    FieldPath::new("metadata").child("name")
}

fn join_errors(prefix: &str, errors: &[impl Display]) -> ConfigError {
    let messages: Vec<String> = errors.iter().map(|it| format!("{prefix}{it}")).collect();
    ConfigError::new(messages.join("; "))
}
