//! The settings of the built-in admission plugins: which optional ones are enabled, and their configuration.

use std::collections::{BTreeMap, BTreeSet};

use kactor_objects::{FieldError, FieldPath, json, names};

use super::default_toleration_seconds::DefaultTolerations;
use super::pod_security::config::PodSecurityConfig;
use crate::config_file::{ConfigErrors, ConfigNode};

const NODE_SELECTORS: &str = "podNodeSelectorPluginConfig";
const DEFAULT_NODE_SELECTOR: &str = "clusterDefaultNodeSelector";

/// Kubernetes' plugins that a host cannot switch off. Naming one in `--enable-admission-plugins` changes nothing.
const ALWAYS_ENABLED: [&str; 24] = [
    "CertificateApproval",
    "CertificateSigning",
    "CertificateSubjectRestriction",
    "ClusterTrustBundleAttest",
    "DefaultIngressClass",
    "DefaultStorageClass",
    "DefaultTolerationSeconds",
    "LimitRanger",
    "MutatingAdmissionPolicy",
    "MutatingAdmissionWebhook",
    "NamespaceLifecycle",
    "NodeRestriction",
    "PersistentVolumeClaimResize",
    "PodResizeValidator",
    "PodSecurity",
    "PodTopologyLabels",
    "Priority",
    "ResourceQuota",
    "RuntimeClass",
    "ServiceAccount",
    "StorageObjectInUseProtection",
    "TaintNodesByCondition",
    "ValidatingAdmissionPolicy",
    "ValidatingAdmissionWebhook",
];

/// An admission plugin that is off unless `--enable-admission-plugins` names it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum OptionalPlugin {
    AlwaysPullImages,
    DenyServiceExternalIps,
    OwnerReferencesPermissionEnforcement,
    PodNodeSelector,
}

/// A name in `--enable-admission-plugins` that kactor does not know.
#[derive(Debug, thiserror::Error)]
#[error(
    "kactor has no admission plugin {0:?}; the optional plugins are AlwaysPullImages, DenyServiceExternalIPs, \
     OwnerReferencesPermissionEnforcement and PodNodeSelector"
)]
pub struct UnknownPluginError(String);

/// A name that `AdmissionSettings::disable` does not take.
#[derive(Debug, thiserror::Error)]
#[error("kactor cannot disable the admission plugin {0:?}")]
pub struct FixedPluginError(String);

impl OptionalPlugin {
    const ALL: [Self; 4] = [
        Self::AlwaysPullImages,
        Self::DenyServiceExternalIps,
        Self::OwnerReferencesPermissionEnforcement,
        Self::PodNodeSelector,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Self::AlwaysPullImages => "AlwaysPullImages",
            Self::DenyServiceExternalIps => "DenyServiceExternalIPs",
            Self::OwnerReferencesPermissionEnforcement => "OwnerReferencesPermissionEnforcement",
            Self::PodNodeSelector => "PodNodeSelector",
        }
    }

    /// Returns `None` for a plugin that is always enabled, and for an empty name.
    pub fn parse(name: &str) -> Result<Option<Self>, UnknownPluginError> {
        let plugin = Self::ALL.into_iter().find(|it| it.name() == name);
        if plugin.is_some() || name.is_empty() || ALWAYS_ENABLED.contains(&name) {
            return Ok(plugin);
        }
        Err(UnknownPluginError(name.to_owned()))
    }
}

/// The labels of a node selector.
pub(super) type NodeLabels = BTreeMap<String, String>;

/// The settings of the built-in admission plugins. The default is that of kube-apiserver.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AdmissionSettings {
    /// Not part of `describe`, because hosts compare the flags that set it.
    pub tolerations: DefaultTolerations,
    enabled: BTreeSet<OptionalPlugin>,
    /// Empty on a host. Only the API server of envtest disables plugins.
    disabled: Vec<&'static str>,
    pub(super) pod_security: PodSecurityConfig,
    /// The allowed labels by namespace, and the cluster's default selector.
    node_selectors: BTreeMap<String, NodeLabels>,
}

impl AdmissionSettings {
    pub fn enable(&mut self, plugin: OptionalPlugin) {
        self.enabled.insert(plugin);
    }

    /// Switches off a plugin that is on by default. An optional plugin is off already.
    pub fn disable(&mut self, name: &str) -> Result<(), FixedPluginError> {
        let is_fixed = name.contains("Admission") || name == "PodTopologyLabels";
        match ALWAYS_ENABLED.into_iter().find(|it| *it == name && !is_fixed) {
            Some(name) => self.disabled.push(name),
            None if OptionalPlugin::ALL.iter().any(|it| it.name() == name) => {}
            None => return Err(FixedPluginError(name.to_owned())),
        }
        Ok(())
    }

    pub(crate) fn is_disabled(&self, name: &str) -> bool {
        self.disabled.contains(&name)
    }

    pub(super) fn is_enabled(&self, plugin: OptionalPlugin) -> bool {
        self.enabled.contains(&plugin)
    }

    /// Whether PodNodeSelector is configured but not enabled. As in Kubernetes, the configuration then has no effect.
    pub fn has_unused_node_selectors(&self) -> bool {
        !self.node_selectors.is_empty() && !self.is_enabled(OptionalPlugin::PodNodeSelector)
    }

    pub(super) fn default_node_labels(&self) -> Option<&NodeLabels> {
        self.node_selectors.get(DEFAULT_NODE_SELECTOR)
    }

    /// Returns `None` if the namespace's pods may select any labels.
    pub(super) fn allowed_node_labels(&self, namespace: &str) -> Option<&NodeLabels> {
        self.node_selectors.get(namespace).filter(|it| !it.is_empty())
    }

    pub(crate) fn read_pod_security(&mut self, node: &ConfigNode<'_>, errors: &mut ConfigErrors) {
        self.pod_security = PodSecurityConfig::parse(node, errors);
    }

    pub(crate) fn read_node_selectors(&mut self, node: &ConfigNode<'_>, errors: &mut ConfigErrors) {
        node.check_fields(&[NODE_SELECTORS], errors);
        let selectors = node.child(NODE_SELECTORS);
        let keys: Vec<&str> = json::entries(selectors.value, "").map(|it| it.0).collect();
        selectors.check_fields(&keys, errors);
        for key in keys {
            let text = selectors.string(key, errors);
            match parse_node_labels(&text) {
                Ok(labels) => {
                    self.node_selectors.insert(key.to_owned(), labels);
                }
                Err(error) => {
                    errors.add(FieldError::invalid(
                        selectors.path.child(key),
                        text,
                        error.to_string(),
                    ));
                }
            }
        }
    }

    /// Describes what is in force, or returns `None` for the defaults. Hosts compare this text, so it must not change
    /// between versions.
    pub fn describe(&self) -> Option<String> {
        let mut parts: Vec<String> = self.enabled.iter().map(|it| it.name().to_owned()).collect();
        if self.is_enabled(OptionalPlugin::PodNodeSelector) {
            for (key, labels) in &self.node_selectors {
                parts.extend(labels.iter().map(|(label, value)| format!("{key}:{label}={value}")));
            }
        }
        parts.extend(self.pod_security.describe());
        (!parts.is_empty()).then(|| parts.join(" "))
    }
}

/// An invalid node selector, in Kubernetes' words.
#[derive(Debug, thiserror::Error)]
pub(super) enum NodeLabelsError {
    #[error("invalid selector: [{}]", .0.replace('=', " "))]
    NotAPair(String),
    #[error("{0}")]
    Label(Box<FieldError>),
}

/// Parses `key=value,key=value`.
pub(super) fn parse_node_labels(text: &str) -> Result<NodeLabels, NodeLabelsError> {
    let mut labels = NodeLabels::new();
    for pair in text.split(',').filter(|_| !text.is_empty()) {
        let (key, value) = pair
            .split_once('=')
            .filter(|(_, value)| !value.contains('='))
            .ok_or_else(|| NodeLabelsError::NotAPair(pair.to_owned()))?;
        let (key, value) = (key.trim(), value.trim());
        for (path, part, problems) in [
            (FieldPath::new("<nil>"), key, names::qualified_name(key)),
            (FieldPath::ROOT.key(key), value, names::label_value(value)),
        ] {
            if !problems.is_empty() {
                let error = FieldError::invalid(path, part, problems.join("; "));
                return Err(NodeLabelsError::Label(Box::new(error)));
            }
        }
        labels.insert(key.to_owned(), value.to_owned());
    }
    Ok(labels)
}
