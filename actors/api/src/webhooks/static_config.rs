//! Parses an AdmissionConfiguration, which configures built-in plugins and names the directories of static webhooks and
//! policies.
//!
//! A setting that kactor does not implement is an error, because ignoring it would admit what the file forbids.
//! Reference: Kubernetes apiserver pkg/admission/config.go.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;

use kactor_json::Value;
use kactor_objects::{FieldError, FieldPath};

use crate::admission::settings::AdmissionSettings;
use crate::config_file::{self, ConfigError, ConfigErrors, ConfigNode};

const API_VERSION: &str = "apiserver.config.k8s.io/v1";
const POD_SECURITY: &str = "PodSecurity";
const POD_NODE_SELECTOR: &str = "PodNodeSelector";
const MANIFESTS_DIR: &str = "staticManifestsDir";
const KUBECONFIG: &str = "kubeConfigFile";

/// An admission plugin that can load its objects from files.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ManifestPlugin {
    MutatingPolicy,
    MutatingWebhook,
    ValidatingPolicy,
    ValidatingWebhook,
}

impl ManifestPlugin {
    const ALL: [Self; 4] = [
        Self::MutatingPolicy,
        Self::MutatingWebhook,
        Self::ValidatingPolicy,
        Self::ValidatingWebhook,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Self::MutatingPolicy => "MutatingAdmissionPolicy",
            Self::MutatingWebhook => "MutatingAdmissionWebhook",
            Self::ValidatingPolicy => "ValidatingAdmissionPolicy",
            Self::ValidatingWebhook => "ValidatingAdmissionWebhook",
        }
    }

    /// The kinds that the plugin's directory may contain.
    pub(super) fn kinds(self) -> &'static [&'static str] {
        match self {
            Self::MutatingPolicy => &["MutatingAdmissionPolicy", "MutatingAdmissionPolicyBinding"],
            Self::MutatingWebhook => &["MutatingWebhookConfiguration"],
            Self::ValidatingPolicy => {
                &["ValidatingAdmissionPolicy", "ValidatingAdmissionPolicyBinding"]
            }
            Self::ValidatingWebhook => &["ValidatingWebhookConfiguration"],
        }
    }

    fn configuration_kind(self) -> &'static str {
        match self {
            Self::MutatingPolicy => "MutatingAdmissionPolicyConfiguration",
            Self::ValidatingPolicy => "ValidatingAdmissionPolicyConfiguration",
            Self::MutatingWebhook | Self::ValidatingWebhook => "WebhookAdmissionConfiguration",
        }
    }

    fn calls_webhooks(self) -> bool {
        matches!(self, Self::MutatingWebhook | Self::ValidatingWebhook)
    }
}

/// The content of `--admission-control-config-file`.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct AdmissionControlConfig {
    /// The absolute `staticManifestsDir` of each plugin that has one.
    pub manifest_dirs: BTreeMap<ManifestPlugin, PathBuf>,
    /// The configuration of the built-in plugins. The file does not enable any.
    pub settings: AdmissionSettings,
}

type ReadFile<'a> = &'a dyn Fn(&str) -> io::Result<String>;

impl AdmissionControlConfig {
    /// `read` returns the text of the file that a plugin's `path` names.
    pub fn parse(text: &str, read: ReadFile<'_>) -> Result<Self, ConfigError> {
        config_file::reject_duplicate_keys(text)?;
        let document = config_file::parse(text, API_VERSION, "AdmissionConfiguration")?;
        let (root, mut errors) = (ConfigNode::root(&document), ConfigErrors::default());
        root.check_fields(&["apiVersion", "kind", "plugins"], &mut errors);
        let (mut config, mut seen) = (Self::default(), BTreeSet::new());
        for entry in root.items("plugins", &mut errors) {
            entry.check_fields(&["name", "path", "configuration"], &mut errors);
            let (name, name_path) = (entry.string("name", &mut errors), entry.path.child("name"));
            let plugin = ManifestPlugin::ALL.into_iter().find(|it| it.name() == name);
            if plugin.is_none() && name != POD_SECURITY && name != POD_NODE_SELECTOR {
                let mut supported = ManifestPlugin::ALL.map(ManifestPlugin::name).to_vec();
                supported.extend([POD_NODE_SELECTOR, POD_SECURITY]);
                errors.add(FieldError::not_supported(name_path, name, &supported));
                continue;
            }
            if !seen.insert(name.clone()) {
                errors.add(FieldError::duplicate(name_path, name.as_str()));
            }
            let Some((value, path)) = load_entry(&entry, read, &mut errors) else {
                continue;
            };
            let node = ConfigNode { value: &value, path };
            match plugin {
                Some(plugin) => {
                    let dir = parse_configuration(plugin, &node, &mut errors);
                    config.manifest_dirs.extend(dir.map(|it| (plugin, it)));
                }
                None if name == POD_SECURITY => {
                    config.settings.read_pod_security(&node, &mut errors)
                }
                None => config.settings.read_node_selectors(&node, &mut errors),
            }
        }
        errors.finish(config)
    }
}

/// Returns a plugin's configuration. As in Kubernetes, an embedded `configuration` takes precedence over `path`.
fn load_entry(
    entry: &ConfigNode<'_>,
    read: ReadFile<'_>,
    errors: &mut ConfigErrors,
) -> Option<(Value, FieldPath)> {
    let (embedded, file) = (entry.child("configuration"), entry.string("path", errors));
    if !embedded.value.is_null() {
        return Some((embedded.value.clone(), embedded.path));
    }
    if file.is_empty() {
        return None;
    }
    let path = entry.path.child("path");
    let document = read(&file).map_err(|it| it.to_string()).and_then(|text| {
        config_file::reject_duplicate_keys(&text)
            .and_then(|()| config_file::parse_single_document(&text, "the plugin's configuration"))
            .map_err(|it| it.to_string())
    });
    match document {
        Ok(value) => Some((value, path)),
        Err(cause) => {
            errors.add(FieldError::invalid(path, file, cause));
            None
        }
    }
}

fn parse_configuration(
    plugin: ManifestPlugin,
    node: &ConfigNode<'_>,
    errors: &mut ConfigErrors,
) -> Option<PathBuf> {
    let mut fields = vec!["apiVersion", "kind", MANIFESTS_DIR];
    fields.extend(plugin.calls_webhooks().then_some(KUBECONFIG));
    node.check_fields(&fields, errors);
    for (field, expected) in [("apiVersion", API_VERSION), ("kind", plugin.configuration_kind())] {
        let actual = node.string(field, errors);
        if actual != expected {
            errors.add(FieldError::not_supported(node.path.child(field), actual, &[expected]));
        }
    }
    if plugin.calls_webhooks() && !node.string(KUBECONFIG, errors).is_empty() {
        let detail = "kactor does not send credentials to admission webhooks";
        errors.add(FieldError::forbidden(node.path.child(KUBECONFIG), detail));
    }
    let dir = node.string(MANIFESTS_DIR, errors);
    if dir.starts_with('/') {
        return Some(dir.into());
    }
    if !dir.is_empty() {
        let path = node.path.child(MANIFESTS_DIR);
        errors.add(FieldError::invalid(path, dir, "must be an absolute file path"));
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(plugins: &str) -> Result<AdmissionControlConfig, String> {
        let text =
            format!("apiVersion: {API_VERSION}\nkind: AdmissionConfiguration\nplugins: {plugins}");
        let read = |file: &str| match file {
            "hooks.yaml" => Ok(format!(
                "apiVersion: {API_VERSION}\nkind: WebhookAdmissionConfiguration\nstaticManifestsDir: /b"
            )),
            _ => Err(io::Error::other("no such file")),
        };
        AdmissionControlConfig::parse(&text, &read).map_err(|it| it.to_string())
    }

    fn webhook_entry(fields: &str) -> String {
        let header = format!("apiVersion: {API_VERSION}, kind: WebhookAdmissionConfiguration");
        format!("{{name: MutatingAdmissionWebhook, configuration: {{{header}, {fields}}}}}")
    }

    #[test]
    fn reads_embedded_and_referenced_configurations() {
        let embedded = webhook_entry("staticManifestsDir: /a, kubeConfigFile: ''");
        let referenced = "{name: ValidatingAdmissionWebhook, path: hooks.yaml}";
        let config =
            parse(&format!("[{embedded}, {referenced}, {{name: MutatingAdmissionPolicy}}]"));
        let expected = [
            (ManifestPlugin::MutatingWebhook, PathBuf::from("/a")),
            (ManifestPlugin::ValidatingWebhook, PathBuf::from("/b")),
        ];
        assert_eq!(config.unwrap().manifest_dirs, BTreeMap::from(expected));
    }

    #[test]
    fn rejects_what_it_would_not_apply() {
        let valid = webhook_entry("staticManifestsDir: /a");
        for (entries, expected) in [
            ("{name: EventRateLimit}".to_owned(), "plugins[0].name: Unsupported value"),
            (format!("{valid}, {valid}"), "plugins[1].name: Duplicate value"),
            (webhook_entry("staticManifestsDir: a"), "must be an absolute file path"),
            (webhook_entry("staticManifestDir: /a"), "staticManifestDir: Forbidden: unknown field"),
            (webhook_entry("kubeConfigFile: /k"), "kubeConfigFile: Forbidden"),
            (webhook_entry("kind: Other"), "duplicate key \"kind\""),
            (valid.replace("AdmissionWebhook", "AdmissionPolicy"), "kind: Unsupported value"),
            (
                "{name: MutatingAdmissionPolicy, path: hooks.yaml}".to_owned(),
                "path.kind: Unsupported value",
            ),
            ("{name: MutatingAdmissionPolicy, path: absent}".to_owned(), "no such file"),
        ] {
            let error = parse(&format!("[{entries}]")).unwrap_err();
            assert!(error.contains(expected), "{entries}: {error}");
        }
    }
}
