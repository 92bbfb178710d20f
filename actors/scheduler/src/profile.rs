//! Profiles: which plugins a scheduler's name stands for, with weights, as `KubeSchedulerConfiguration` says it.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::sync::Arc;

use crate::framework::{Bind, Filter, Permit, Plugin, PostFilter, PreBind, Reserve, Score, Seeker};
use crate::plugins::affinity::InterPodAffinity;
use crate::plugins::dynamic_resources::DynamicResources;
use crate::plugins::images::ImageLocality;
use crate::plugins::node::{
    NodeAffinity, NodeDeclaredFeatures, NodePorts, NodeUnschedulable, TaintToleration,
};
use crate::plugins::preemption::DefaultPreemption;
use crate::plugins::resources::{NodeResourcesBalancedAllocation, NodeResourcesFit};
use crate::plugins::spread::PodTopologySpread;
use crate::plugins::volume_limits::NodeVolumeLimits;
use crate::plugins::volumes::{VolumeBinding, VolumeRestrictions, VolumeZone};
use crate::plugins::{DefaultBinder, PrioritySort};

pub const DEFAULT_SCHEDULER: &str = "default-scheduler";

/// The default order and weights (kubernetes apis/config/v1, getDefaultPlugins).
const DEFAULTS: &[(&str, i64)] = &[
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

/// Where plugins speak. Kubernetes has two points for some: one that prepares, one that asks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Point {
    QueueSort,
    Filter,
    PostFilter,
    Score,
    Reserve,
    Permit,
    PreBind,
    Bind,
}

impl Point {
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

    /// Whether the plugin says anything here.
    pub fn is_of(self, plugin: &dyn Plugin) -> bool {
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

/// Why a configuration makes no profile.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProfileError {
    #[error("profile {profile}: no plugin is registered as {plugin:?}; known are {known}")]
    UnknownPlugin { profile: String, plugin: String, known: String },
    #[error("profile {profile}: {plugin} is enabled at a point where it says nothing: {point:?}")]
    Silent { profile: String, plugin: String, point: Point },
    #[error("profile {profile}: exactly one plugin sorts the queue, {count} are enabled")]
    QueueSort { profile: String, count: usize },
    #[error("profile {profile}: no enabled plugin binds Pods; enable DefaultBinder")]
    NoBinder { profile: String },
}

/// Plugins by name: the built-in ones and a user's own.
#[derive(Clone)]
pub struct Registry {
    plugins: BTreeMap<&'static str, Arc<dyn Plugin>>,
}

impl Default for Registry {
    fn default() -> Self {
        let mut registry = Self { plugins: BTreeMap::new() };
        registry.register(Arc::new(PrioritySort));
        registry.register(Arc::new(NodeUnschedulable));
        registry.register(Arc::new(NodeDeclaredFeatures));
        registry.register(Arc::new(TaintToleration));
        registry.register(Arc::new(NodeAffinity::default()));
        registry.register(Arc::new(NodePorts));
        registry.register(Arc::new(NodeResourcesFit::default()));
        registry.register(Arc::new(VolumeRestrictions));
        registry.register(Arc::new(NodeVolumeLimits));
        registry.register(Arc::new(VolumeBinding::default()));
        registry.register(Arc::new(VolumeZone));
        registry.register(Arc::new(NodeResourcesBalancedAllocation::default()));
        registry.register(Arc::new(PodTopologySpread::default()));
        registry.register(Arc::new(InterPodAffinity::default()));
        registry.register(Arc::new(DynamicResources));
        registry.register(Arc::new(DefaultPreemption::default()));
        registry.register(Arc::new(ImageLocality));
        registry.register(Arc::new(DefaultBinder));
        registry
    }
}

impl Registry {
    /// Takes the place of a plugin of the same name.
    pub fn register(&mut self, plugin: Arc<dyn Plugin>) {
        self.plugins.insert(plugin.name(), plugin);
    }

    pub fn find(&self, name: &str) -> Option<&Arc<dyn Plugin>> {
        self.plugins.get(name)
    }

    fn demand(&self, profile: &str, name: &str) -> Result<&Arc<dyn Plugin>, ProfileError> {
        self.find(name).ok_or_else(|| {
            let known: Vec<&str> = self.plugins.keys().copied().collect();
            let (profile, plugin) = (profile.to_owned(), name.to_owned());
            ProfileError::UnknownPlugin { profile, plugin, known: known.join(", ") }
        })
    }
}

/// Whether a profile has this plugin unless it says otherwise.
pub fn is_default(plugin: &str) -> bool {
    DEFAULTS.iter().any(|it| it.0 == plugin)
}

/// What is enabled beside the default, and what of the default is not.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PluginSet {
    /// Names with weights; a weight of 0 is one of 1. No name comes twice.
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

    /// The defaults as the set changes them, then what it adds.
    fn with_defaults(&self) -> Vec<(String, i64)> {
        let kept = DEFAULTS.iter().filter(|it| !self.disables(it.0));
        let mut all: Vec<(String, i64)> = kept
            .map(|it| self.enables(it.0).cloned().unwrap_or_else(|| (it.0.to_owned(), it.1)))
            .collect();
        for it in &self.enabled {
            if all.iter().all(|known| known.0 != it.0) {
                all.push(it.clone());
            }
        }
        all
    }
}

/// What a profile changes of the default.
#[derive(Debug, Clone, Default)]
pub struct PluginConfig {
    /// At all points at which a plugin speaks (`multiPoint`).
    pub everywhere: PluginSet,
    /// At one point, which goes before.
    pub at: BTreeMap<Point, PluginSet>,
}

type Weighed = (Arc<dyn Plugin>, i64);

/// One scheduler, as Pods name it.
#[derive(Clone)]
pub struct Profile {
    pub scheduler_name: String,
    /// When so many percent of the nodes fit, no more are looked for; 0: by how many there are.
    pub nodes_percent: usize,
    plugins: Arc<BTreeMap<Point, Vec<Weighed>>>,
}

impl Profile {
    pub fn default_scheduler() -> Self {
        Self::new(DEFAULT_SCHEDULER, &Registry::default(), &PluginConfig::default())
            .expect("the defaults are registered, sort once and bind")
    }

    pub fn new(
        scheduler_name: &str,
        registry: &Registry,
        config: &PluginConfig,
    ) -> Result<Self, ProfileError> {
        let profile = scheduler_name.to_owned();
        let mut everywhere = Vec::new();
        for (name, weight) in config.everywhere.with_defaults() {
            everywhere.push((registry.demand(&profile, &name)?.clone(), weight));
        }
        let mut plugins = BTreeMap::new();
        for point in Point::ALL {
            let chosen = match config.at.get(&point) {
                Some(set) => at_point(&profile, point, set, &everywhere, registry)?,
                None => everywhere.iter().filter(|it| point.is_of(&*it.0)).cloned().collect(),
            };
            plugins.insert(point, chosen);
        }
        let made =
            Self { scheduler_name: profile.clone(), nodes_percent: 0, plugins: Arc::new(plugins) };
        let count = made.at(Point::QueueSort).count();
        if count != 1 {
            return Err(ProfileError::QueueSort { profile, count });
        }
        if made.binders().next().is_none() {
            return Err(ProfileError::NoBinder { profile });
        }
        Ok(made)
    }

    fn at(&self, point: Point) -> impl Iterator<Item = &dyn Plugin> {
        self.plugins.get(&point).into_iter().flatten().map(|it| &*it.0)
    }

    /// The name of the plugin that sorts the queue.
    pub fn queue_sort(&self) -> Option<&'static str> {
        self.at(Point::QueueSort).next().map(Plugin::name)
    }

    /// Says of a Pod what the configuration says of all Pods.
    pub fn complete(&self, pod: &mut Seeker) {
        let mut done: Vec<&str> = Vec::new();
        for (plugin, _) in self.plugins.values().flatten() {
            if !done.contains(&plugin.name()) {
                done.push(plugin.name());
                plugin.complete(pod);
            }
        }
    }

    pub fn compare(&self, a: &Seeker, b: &Seeker) -> Ordering {
        let sort = self.at(Point::QueueSort).find_map(Plugin::queue_sort);
        sort.map_or(Ordering::Equal, |it| it.compare(a, b))
    }

    pub fn filters(&self) -> impl Iterator<Item = (&'static str, &dyn Filter)> {
        self.at(Point::Filter).filter_map(|it| Some((it.name(), it.filter()?)))
    }

    /// With their weights.
    pub fn scores(&self) -> impl Iterator<Item = (&dyn Score, i64)> {
        let weighed = self.plugins.get(&Point::Score).into_iter().flatten();
        weighed.filter_map(|(plugin, weight)| Some((plugin.score()?, (*weight).max(1))))
    }

    pub fn post_filters(&self) -> impl Iterator<Item = &dyn PostFilter> {
        self.at(Point::PostFilter).filter_map(Plugin::post_filter)
    }

    pub fn reserves(&self) -> impl Iterator<Item = (&'static str, &dyn Reserve)> {
        self.at(Point::Reserve).filter_map(|it| Some((it.name(), it.reserve()?)))
    }

    pub fn permits(&self) -> impl Iterator<Item = (&'static str, &dyn Permit)> {
        self.at(Point::Permit).filter_map(|it| Some((it.name(), it.permit()?)))
    }

    pub fn pre_binds(&self) -> impl Iterator<Item = &dyn PreBind> {
        self.at(Point::PreBind).filter_map(Plugin::pre_bind)
    }

    pub fn binders(&self) -> impl Iterator<Item = &dyn Bind> {
        self.at(Point::Bind).filter_map(Plugin::bind)
    }
}

/// Who speaks at a point that has a set of its own: whom it names of those that speak everywhere, the others of these,
/// and whom it adds (kubernetes framework/runtime, expandMultiPointPlugins).
fn at_point(
    profile: &str,
    point: Point,
    set: &PluginSet,
    everywhere: &[Weighed],
    registry: &Registry,
) -> Result<Vec<Weighed>, ProfileError> {
    let is_general = |name: &str| {
        !set.disables(name)
            && everywhere.iter().any(|it| it.0.name() == name && point.is_of(&*it.0))
    };
    let (mut first, mut last) = (Vec::new(), Vec::new());
    for (name, weight) in &set.enabled {
        let plugin = registry.demand(profile, name)?;
        if !point.is_of(&**plugin) {
            let (profile, plugin) = (profile.to_owned(), name.clone());
            return Err(ProfileError::Silent { profile, plugin, point });
        }
        let place = if is_general(name) { &mut first } else { &mut last };
        place.push((plugin.clone(), *weight));
    }
    let others = everywhere.iter().filter(|it| {
        let name = it.0.name();
        is_general(name) && set.enables(name).is_none()
    });
    first.extend(others.cloned());
    first.append(&mut last);
    Ok(first)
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

    fn made(everywhere: PluginSet, at: &[(Point, PluginSet)]) -> Result<Profile, ProfileError> {
        let config = PluginConfig { everywhere, at: at.iter().cloned().collect() };
        Profile::new("mine", &Registry::default(), &config)
    }

    fn filters(profile: &Profile) -> Vec<&str> {
        profile.filters().map(|it| it.0).collect()
    }

    fn scores(profile: &Profile) -> Vec<(&str, i64)> {
        let weighed = profile.plugins[&Point::Score].iter();
        weighed.map(|it| (it.0.name(), it.1)).collect()
    }

    #[test]
    fn plugins_are_disabled_and_weighed_by_name() {
        let without = made(set(&[], &["NodePorts", "TaintToleration"]), &[]).unwrap();
        assert!(!filters(&without).contains(&"NodePorts"));
        let only = [("PrioritySort", 0), ("NodeResourcesFit", 7), ("DefaultBinder", 0)];
        let only = made(set(&only, &["*"]), &[]).unwrap();
        assert_eq!(filters(&only), ["NodeResourcesFit"]);
        assert_eq!(scores(&only), [("NodeResourcesFit", 7)]);
        let weighed = made(set(&[("NodeAffinity", 9)], &[]), &[]).unwrap();
        assert_eq!(scores(&weighed)[..2], [("TaintToleration", 3), ("NodeAffinity", 9)]);
    }

    #[test]
    fn one_point_goes_before_all() {
        let all = set(&[], &[]);
        let at = [(Point::Score, set(&[("ImageLocality", 5)], &["NodeAffinity"]))];
        let profile = made(all.clone(), &at).unwrap();
        assert!(filters(&profile).contains(&"NodeAffinity"));
        let scored = scores(&profile);
        assert_eq!(scored[..2], [("ImageLocality", 5), ("TaintToleration", 3)]);
        assert!(scored.iter().all(|it| it.0 != "NodeAffinity"));
        let at = [(Point::Score, set(&[("NodeAffinity", 0)], &["*"]))];
        let profile = made(all, &at).unwrap();
        assert_eq!(profile.scores().map(|it| it.1).collect::<Vec<_>>(), [1]);
    }

    #[test]
    fn a_profile_that_cannot_work_says_why() {
        for (config, expected) in [
            (set(&[("Nope", 1)], &[]), "no plugin is registered as \"Nope\""),
            (set(&[], &["PrioritySort"]), "exactly one plugin sorts the queue, 0 are enabled"),
            (set(&[], &["DefaultBinder"]), "no enabled plugin binds Pods"),
        ] {
            let said = made(config, &[]).err().map(|it| it.to_string()).unwrap_or_default();
            assert!(said.contains(expected), "{said}");
        }
        let silent = made(set(&[], &[]), &[(Point::Bind, set(&[("NodePorts", 0)], &[]))]);
        assert!(matches!(silent, Err(ProfileError::Silent { point: Point::Bind, .. })));
    }
}
