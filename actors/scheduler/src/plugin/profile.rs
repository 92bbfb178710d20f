//! Scheduler profiles: the plugins and weights for each `schedulerName`, as configured by `KubeSchedulerConfiguration`.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::sync::Arc;

use crate::plugin::{
    Bind, Filter, PendingPod, Permit, Plugin, PostFilter, PreBind, Reserve, Score,
};

pub const DEFAULT_SCHEDULER: &str = "default-scheduler";

/// The default plugin order and weights (getDefaultPlugins in Kubernetes' apis/config/v1).
const DEFAULT_PLUGINS: &[(&str, i64)] = &[
    ("PrioritySort", 0),
    ("NodeUnschedulable", 0),
    ("TaintToleration", 3),
    ("NodeAffinity", 2),
    ("NodePorts", 0),
    ("NodeResourcesFit", 1),
    ("VolumeRestrictions", 0),
    ("NodeVolumeLimits", 0),
    ("VolumeBinding", 0),
    ("VolumeZone", 0),
    ("PodTopologySpread", 2),
    ("InterPodAffinity", 2),
    ("DynamicResources", 0),
    ("DefaultPreemption", 0),
    ("NodeResourcesBalancedAllocation", 1),
    ("ImageLocality", 1),
    ("DefaultBinder", 0),
    ("NodeDeclaredFeatures", 0),
];

/// An extension point. `Filter` and `Score` include Kubernetes' PreFilter and PreScore.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ExtensionPoint {
    QueueSort,
    Filter,
    PostFilter,
    Score,
    Reserve,
    Permit,
    PreBind,
    Bind,
}

impl ExtensionPoint {
    const ALL: [Self; 8] = [
        Self::QueueSort,
        Self::Filter,
        Self::PostFilter,
        Self::Score,
        Self::Reserve,
        Self::Permit,
        Self::PreBind,
        Self::Bind,
    ];

    /// Whether the plugin implements this extension point.
    pub fn is_implemented_by(self, plugin: &dyn Plugin) -> bool {
        match self {
            Self::QueueSort => plugin.queue_sort().is_some(),
            Self::Filter => plugin.filter().is_some(),
            Self::PostFilter => plugin.post_filter().is_some(),
            Self::Score => plugin.score().is_some(),
            Self::Reserve => plugin.reserve().is_some(),
            Self::Permit => plugin.permit().is_some(),
            Self::PreBind => plugin.pre_bind().is_some(),
            Self::Bind => plugin.bind().is_some(),
        }
    }
}

/// An invalid profile configuration.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProfileError {
    #[error(
        "profile {profile}: no plugin is registered as {plugin:?}; registered plugins: {known}"
    )]
    UnknownPlugin { profile: String, plugin: String, known: String },
    /// The plugin is enabled at an extension point that it does not implement.
    #[error("profile {profile}: {plugin} does not implement the extension point {point:?}")]
    Silent { profile: String, plugin: String, point: ExtensionPoint },
    #[error(
        "profile {profile}: exactly one queue sort plugin is required, but {count} are enabled"
    )]
    QueueSort { profile: String, count: usize },
    #[error("profile {profile}: no bind plugin is enabled; enable DefaultBinder")]
    NoBinder { profile: String },
}

/// The built-in and custom plugins, by name.
#[derive(Clone)]
pub struct PluginRegistry {
    plugins: BTreeMap<&'static str, Arc<dyn Plugin>>,
}

impl PluginRegistry {
    pub(crate) fn empty() -> Self {
        Self { plugins: BTreeMap::new() }
    }

    /// Registers a plugin, replacing any plugin of the same name.
    pub fn register(&mut self, plugin: Arc<dyn Plugin>) {
        self.plugins.insert(plugin.name(), plugin);
    }

    pub fn find(&self, name: &str) -> Option<&Arc<dyn Plugin>> {
        self.plugins.get(name)
    }

    fn require(&self, profile: &str, name: &str) -> Result<&Arc<dyn Plugin>, ProfileError> {
        self.find(name).ok_or_else(|| {
            let registered: Vec<&str> = self.plugins.keys().copied().collect();
            let (profile, plugin) = (profile.to_owned(), name.to_owned());
            ProfileError::UnknownPlugin { profile, plugin, known: registered.join(", ") }
        })
    }
}

/// Whether the plugin is enabled by default.
pub fn is_default(plugin: &str) -> bool {
    DEFAULT_PLUGINS.iter().any(|it| it.0 == plugin)
}

/// Plugins to enable in addition to the defaults, and default plugins to disable.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PluginSet {
    /// Unique names with weights. A weight of 0 means 1.
    pub enabled: Vec<(String, i64)>,
    /// `*` disables all.
    pub disabled: Vec<String>,
}

impl PluginSet {
    fn disables(&self, name: &str) -> bool {
        self.disabled.iter().any(|it| it == "*" || it == name)
    }

    fn enables(&self, name: &str) -> Option<&(String, i64)> {
        self.enabled.iter().find(|it| it.0 == name)
    }

    /// The default plugins as modified by this set, followed by the plugins that it adds.
    fn with_defaults(&self) -> Vec<(String, i64)> {
        let enabled_defaults = DEFAULT_PLUGINS.iter().filter(|it| !self.disables(it.0));
        let mut plugins: Vec<(String, i64)> = enabled_defaults
            .map(|it| self.enables(it.0).cloned().unwrap_or_else(|| (it.0.to_owned(), it.1)))
            .collect();
        for it in &self.enabled {
            if plugins.iter().all(|existing| existing.0 != it.0) {
                plugins.push(it.clone());
            }
        }
        plugins
    }
}

/// A profile's changes to the default plugins.
#[derive(Debug, Clone, Default)]
pub struct PluginConfig {
    /// `multiPoint`: applies to every extension point that a plugin implements.
    pub everywhere: PluginSet,
    /// Settings per extension point, which override `multiPoint`.
    pub at: BTreeMap<ExtensionPoint, PluginSet>,
}

type WeightedPlugin = (Arc<dyn Plugin>, i64);

/// A scheduler profile, which pods select with `spec.schedulerName`.
#[derive(Clone)]
pub struct Profile {
    pub scheduler_name: String,
    /// `percentageOfNodesToScore`; 0 derives it from the cluster size.
    pub nodes_percent: usize,
    plugins: Arc<BTreeMap<ExtensionPoint, Vec<WeightedPlugin>>>,
}

impl Profile {
    pub fn new(
        scheduler_name: &str,
        registry: &PluginRegistry,
        config: &PluginConfig,
    ) -> Result<Self, ProfileError> {
        let profile = scheduler_name.to_owned();
        let mut multi_point = Vec::new();
        for (name, weight) in config.everywhere.with_defaults() {
            multi_point.push((registry.require(&profile, &name)?.clone(), weight));
        }
        let mut plugins = BTreeMap::new();
        for point in ExtensionPoint::ALL {
            let enabled = match config.at.get(&point) {
                Some(set) => expand_multi_point(&profile, point, set, &multi_point, registry)?,
                None => multi_point
                    .iter()
                    .filter(|it| point.is_implemented_by(&*it.0))
                    .cloned()
                    .collect(),
            };
            plugins.insert(point, enabled);
        }
        let new_profile =
            Self { scheduler_name: profile.clone(), nodes_percent: 0, plugins: Arc::new(plugins) };
        let count = new_profile.plugins_at(ExtensionPoint::QueueSort).count();
        if count != 1 {
            return Err(ProfileError::QueueSort { profile, count });
        }
        if new_profile.binders().next().is_none() {
            return Err(ProfileError::NoBinder { profile });
        }
        Ok(new_profile)
    }

    fn plugins_at(&self, point: ExtensionPoint) -> impl Iterator<Item = &dyn Plugin> {
        self.plugins.get(&point).into_iter().flatten().map(|it| &*it.0)
    }

    /// The name of the queue sort plugin.
    pub fn queue_sort(&self) -> Option<&'static str> {
        self.plugins_at(ExtensionPoint::QueueSort).next().map(Plugin::name)
    }

    /// Applies each plugin's configured defaults to the pod.
    pub fn apply_defaults(&self, pod: &mut PendingPod) {
        let mut applied: Vec<&str> = Vec::new();
        for (plugin, _) in self.plugins.values().flatten() {
            if !applied.contains(&plugin.name()) {
                applied.push(plugin.name());
                plugin.complete(pod); // `complete` is the plugin API's hook for applying defaults.
            }
        }
    }

    pub fn compare(&self, a: &PendingPod, b: &PendingPod) -> Ordering {
        let sort = self.plugins_at(ExtensionPoint::QueueSort).find_map(Plugin::queue_sort);
        sort.map_or(Ordering::Equal, |it| it.compare(a, b))
    }

    pub(crate) fn has_fixed_order(&self) -> bool {
        let sort = self.plugins_at(ExtensionPoint::QueueSort).find_map(Plugin::queue_sort);
        sort.is_none_or(|it| it.has_fixed_order())
    }

    pub fn filters(&self) -> impl Iterator<Item = (&'static str, &dyn Filter)> {
        self.plugins_at(ExtensionPoint::Filter).filter_map(|it| Some((it.name(), it.filter()?)))
    }

    /// The score plugins and their weights.
    pub fn scores(&self) -> impl Iterator<Item = (&dyn Score, i64)> {
        self.named_scores().map(|(_, plugin, weight)| (plugin, weight))
    }

    pub(crate) fn named_scores(&self) -> impl Iterator<Item = (&'static str, &dyn Score, i64)> {
        let weighted = self.plugins.get(&ExtensionPoint::Score).into_iter().flatten();
        weighted
            .filter_map(|(plugin, weight)| Some((plugin.name(), plugin.score()?, (*weight).max(1))))
    }

    pub fn post_filters(&self) -> impl Iterator<Item = &dyn PostFilter> {
        self.plugins_at(ExtensionPoint::PostFilter).filter_map(Plugin::post_filter)
    }

    pub fn reserves(&self) -> impl Iterator<Item = (&'static str, &dyn Reserve)> {
        self.plugins_at(ExtensionPoint::Reserve).filter_map(|it| Some((it.name(), it.reserve()?)))
    }

    pub fn permits(&self) -> impl Iterator<Item = (&'static str, &dyn Permit)> {
        self.plugins_at(ExtensionPoint::Permit).filter_map(|it| Some((it.name(), it.permit()?)))
    }

    pub fn pre_binds(&self) -> impl Iterator<Item = &dyn PreBind> {
        self.plugins_at(ExtensionPoint::PreBind).filter_map(Plugin::pre_bind)
    }

    /// The PreBind extension point of the named plugin, if the profile enables it.
    pub(crate) fn pre_bind_of(&self, name: &str) -> Option<&dyn PreBind> {
        self.plugins_at(ExtensionPoint::PreBind).find(|it| it.name() == name)?.pre_bind()
    }

    pub fn binders(&self) -> impl Iterator<Item = &dyn Bind> {
        self.plugins_at(ExtensionPoint::Bind).filter_map(Plugin::bind)
    }
}

/// Resolves the plugins of an extension point that has its own set. The order is: `multiPoint` plugins that the set
/// names, the other `multiPoint` plugins, then the plugins that only the set adds (expandMultiPointPlugins in
/// Kubernetes' framework/runtime).
fn expand_multi_point(
    profile: &str,
    point: ExtensionPoint,
    set: &PluginSet,
    multi_point: &[WeightedPlugin],
    registry: &PluginRegistry,
) -> Result<Vec<WeightedPlugin>, ProfileError> {
    let is_multi_point = |name: &str| {
        !set.disables(name)
            && multi_point.iter().any(|it| it.0.name() == name && point.is_implemented_by(&*it.0))
    };
    let (mut overridden, mut added) = (Vec::new(), Vec::new());
    for (name, weight) in &set.enabled {
        let plugin = registry.require(profile, name)?;
        if !point.is_implemented_by(&**plugin) {
            let (profile, plugin) = (profile.to_owned(), name.clone());
            return Err(ProfileError::Silent { profile, plugin, point });
        }
        let list = if is_multi_point(name) { &mut overridden } else { &mut added };
        list.push((plugin.clone(), *weight));
    }
    let others = multi_point.iter().filter(|it| {
        let name = it.0.name();
        is_multi_point(name) && set.enables(name).is_none()
    });
    overridden.extend(others.cloned());
    overridden.append(&mut added);
    Ok(overridden)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(enabled: &[(&str, i64)], disabled: &[&str]) -> PluginSet {
        PluginSet {
            enabled: enabled.iter().map(|it| (it.0.to_owned(), it.1)).collect(),
            disabled: disabled.iter().map(|it| (*it).to_owned()).collect(),
        }
    }

    fn build(
        multi_point: PluginSet,
        per_point: &[(ExtensionPoint, PluginSet)],
    ) -> Result<Profile, ProfileError> {
        let config =
            PluginConfig { everywhere: multi_point, at: per_point.iter().cloned().collect() };
        Profile::new("custom", &PluginRegistry::default(), &config)
    }

    fn filters(profile: &Profile) -> Vec<&str> {
        profile.filters().map(|it| it.0).collect()
    }

    fn scores(profile: &Profile) -> Vec<(&str, i64)> {
        let weighted = profile.plugins[&ExtensionPoint::Score].iter();
        weighted.map(|it| (it.0.name(), it.1)).collect()
    }

    #[test]
    fn disables_and_weights_plugins_by_name() {
        let with_disabled = build(set(&[], &["NodePorts", "TaintToleration"]), &[]).unwrap();
        assert!(!filters(&with_disabled).contains(&"NodePorts"));
        let minimal = [("PrioritySort", 0), ("NodeResourcesFit", 7), ("DefaultBinder", 0)];
        let minimal = build(set(&minimal, &["*"]), &[]).unwrap();
        assert_eq!(filters(&minimal), ["NodeResourcesFit"]);
        assert_eq!(scores(&minimal), [("NodeResourcesFit", 7)]);
        let weighted = build(set(&[("NodeAffinity", 9)], &[]), &[]).unwrap();
        assert_eq!(scores(&weighted)[..2], [("TaintToleration", 3), ("NodeAffinity", 9)]);
    }

    #[test]
    fn extension_point_overrides_multi_point() {
        let defaults = set(&[], &[]);
        let per_point = [(ExtensionPoint::Score, set(&[("ImageLocality", 5)], &["NodeAffinity"]))];
        let profile = build(defaults.clone(), &per_point).unwrap();
        assert!(filters(&profile).contains(&"NodeAffinity"));
        let scored = scores(&profile);
        assert_eq!(scored[..2], [("ImageLocality", 5), ("TaintToleration", 3)]);
        assert!(scored.iter().all(|it| it.0 != "NodeAffinity"));
        let per_point = [(ExtensionPoint::Score, set(&[("NodeAffinity", 0)], &["*"]))];
        let profile = build(defaults, &per_point).unwrap();
        assert_eq!(profile.scores().map(|it| it.1).collect::<Vec<_>>(), [1]);
    }

    #[test]
    fn rejects_invalid_profiles() {
        for (config, expected) in [
            (set(&[("Nope", 1)], &[]), "no plugin is registered as \"Nope\""),
            (
                set(&[], &["PrioritySort"]),
                "exactly one queue sort plugin is required, but 0 are enabled",
            ),
            (set(&[], &["DefaultBinder"]), "no bind plugin is enabled"),
        ] {
            let message = build(config, &[]).err().map(|it| it.to_string()).unwrap_or_default();
            assert!(message.contains(expected), "{message}");
        }
        let unimplemented =
            build(set(&[], &[]), &[(ExtensionPoint::Bind, set(&[("NodePorts", 0)], &[]))]);
        assert!(matches!(
            unimplemented,
            Err(ProfileError::Silent { point: ExtensionPoint::Bind, .. })
        ));
    }
}
