//! Parses `KubeSchedulerConfiguration` v1 as kube-scheduler does: profiles, backoff and extenders.
//!
//! Fields that do not apply to kactor are accepted and logged, so that an existing file works unchanged. Unknown fields
//! are rejected with their path. This module does no IO: the caller reads the files that the configuration references.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use serde::Deserialize;
use serde_json::{Value, json};

use crate::extender_api::Extender;
use crate::plugin::arguments::{self, ConfigFieldError, check_range};
use crate::plugin::profile::{
    DEFAULT_SCHEDULER, ExtensionPoint, PluginConfig, PluginRegistry, PluginSet, Profile,
};
use crate::scheduling_queue::BackOff;

mod extenders;

use self::extenders::RawExtender;

pub const API_VERSION: &str = "kubescheduler.config.k8s.io/v1";
pub const KIND: &str = "KubeSchedulerConfiguration";

/// Ignored fields: leader election, the API connection and parallelism are not configured here.
const IGNORED_FIELDS: &[&str] = &[
    "clientConnection",
    "delayCacheUntilActive",
    "enableContentionProfiling",
    "enableProfiling",
    "leaderElection",
    "parallelism",
];
/// Kubernetes plugins that are not plugins in kactor. They are ignored, unless a plugin is registered under the name.
const IGNORED_PLUGINS: &[&str] = &["GangScheduling", "NodeName", "SchedulingGates"];
/// Maps Kubernetes' extension points to kactor's. `None` means that the point is ignored.
const EXTENSION_POINTS: &[(&str, Option<ExtensionPoint>)] = &[
    ("preEnqueue", None),
    ("queueSort", Some(ExtensionPoint::QueueSort)),
    ("preFilter", Some(ExtensionPoint::Filter)),
    ("filter", Some(ExtensionPoint::Filter)),
    ("postFilter", Some(ExtensionPoint::PostFilter)),
    ("preScore", Some(ExtensionPoint::Score)),
    ("score", Some(ExtensionPoint::Score)),
    ("reserve", Some(ExtensionPoint::Reserve)),
    ("permit", Some(ExtensionPoint::Permit)),
    ("preBind", Some(ExtensionPoint::PreBind)),
    ("bind", Some(ExtensionPoint::Bind)),
    ("postBind", Some(ExtensionPoint::Bind)),
    ("placementGenerate", None),
    ("placementScore", None),
];
/// Upper limit of a backoff, which prevents overflow.
const BACKOFF_SECONDS_MAX: i64 = 365 * 24 * 3600;

/// Reads a file that the configuration references. The error message includes the file name.
pub type ReadFile<'a> = &'a dyn Fn(&str) -> Result<String, String>;

/// The scheduler's configuration.
#[derive(Clone)]
pub struct SchedulerConfiguration {
    /// Never empty. All profiles have the same queue sort plugin.
    pub profiles: Vec<Profile>,
    pub back_off: BackOff,
    pub extenders: Vec<Arc<Extender>>,
    /// Messages about ignored settings, to be logged.
    pub notes: Vec<String>,
}

impl Default for SchedulerConfiguration {
    fn default() -> Self {
        Self {
            profiles: vec![Profile::default_scheduler()],
            back_off: BackOff::default(),
            extenders: Vec::new(),
            notes: Vec::new(),
        }
    }
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct RawConfig {
    percentage_of_nodes_to_score: i64,
    pod_initial_backoff_seconds: Option<i64>,
    pod_max_backoff_seconds: Option<i64>,
    profiles: Vec<RawProfile>,
    extenders: Vec<RawExtender>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct RawProfile {
    scheduler_name: String,
    percentage_of_nodes_to_score: Option<i64>,
    plugins: BTreeMap<String, RawPluginSet>,
    plugin_config: Vec<RawPluginArgs>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct RawPluginSet {
    enabled: Vec<RawPlugin>,
    disabled: Vec<RawPlugin>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawPlugin {
    name: String,
    #[serde(default)]
    weight: i64,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawPluginArgs {
    name: String,
    #[serde(default)]
    args: Value,
}

impl SchedulerConfiguration {
    /// Parses a configuration file whose `apiVersion` and `kind` have already been checked.
    pub fn read(
        config_file: &Value,
        registry: &PluginRegistry,
        read_file: ReadFile<'_>,
    ) -> Result<Self, ConfigFieldError> {
        let mut config_file = config_file.clone();
        let mut notes = Vec::new();
        if let Some(fields) = config_file.as_object_mut() {
            fields.remove("apiVersion");
            fields.remove("kind");
            for field in IGNORED_FIELDS {
                if fields.remove(*field).is_some_and(|it| !it.is_null()) {
                    notes.push(format!("{field} is ignored"));
                }
            }
        }
        let mut raw: RawConfig = arguments::read(&config_file)?;
        let backoff = parse_backoff(&raw)?;
        let (extenders, ignored_resources) = extenders::parse(raw.extenders, read_file)?;
        check_range("percentageOfNodesToScore", raw.percentage_of_nodes_to_score, 0, 100)?;
        if raw.profiles.is_empty() {
            raw.profiles.push(RawProfile::default());
        }
        if let [only_profile] = &mut raw.profiles[..]
            && only_profile.scheduler_name.is_empty()
        {
            only_profile.scheduler_name = DEFAULT_SCHEDULER.to_owned();
        }
        let mut profiles: Vec<Profile> = Vec::new();
        for (index, mut it) in raw.profiles.into_iter().enumerate() {
            let path = format!("profiles[{index}]");
            it.percentage_of_nodes_to_score.get_or_insert(raw.percentage_of_nodes_to_score);
            let profile = it.build(registry, &ignored_resources, (path.as_str(), &mut notes));
            let profile = profile.map_err(|it| it.within(&path))?;
            check_compatible(&profile, &profiles).map_err(|it| it.within(&path))?;
            profiles.push(profile);
        }
        Ok(Self { profiles, back_off: backoff, extenders, notes })
    }
}

fn parse_backoff(raw: &RawConfig) -> Result<BackOff, ConfigFieldError> {
    let default = BackOff::default();
    let seconds = |it: i64| Duration::from_secs(it.clamp(0, BACKOFF_SECONDS_MAX).unsigned_abs());
    let min = raw.pod_initial_backoff_seconds.map_or(default.min, seconds);
    let max = raw.pod_max_backoff_seconds.map_or(default.max, seconds);
    if min.is_zero() {
        return Err(ConfigFieldError::new("podInitialBackoffSeconds", "must be greater than 0"));
    }
    if max < min {
        let message = "must be greater than or equal to PodInitialBackoffSeconds";
        return Err(ConfigFieldError::new("podMaxBackoffSeconds", message));
    }
    Ok(BackOff { min, max })
}

/// Checks that profile names are unique and that all profiles sort their shared queue the same way.
fn check_compatible(profile: &Profile, others: &[Profile]) -> Result<(), ConfigFieldError> {
    let name = &profile.scheduler_name;
    if others.iter().any(|it| it.scheduler_name == *name) {
        return Err(ConfigFieldError::new("schedulerName", format!("Duplicate value: {name:?}")));
    }
    if others.iter().any(|it| it.queue_sort() != profile.queue_sort()) {
        return Err(ConfigFieldError::new("plugins.queueSort", "has to match for all profiles"));
    }
    Ok(())
}

impl RawProfile {
    fn build(
        self,
        registry: &PluginRegistry,
        ignored_resources: &BTreeSet<String>,
        (path, warnings): (&str, &mut Vec<String>),
    ) -> Result<Profile, ConfigFieldError> {
        if self.scheduler_name.is_empty() {
            return Err(ConfigFieldError::new("schedulerName", "Required value"));
        }
        let percent = self.percentage_of_nodes_to_score.unwrap_or(0);
        check_range("percentageOfNodesToScore", percent, 0, 100)?;
        let mut ignored_plugins = BTreeSet::new();
        let registry = configure_plugins(
            registry,
            self.plugin_config,
            ignored_resources,
            &mut ignored_plugins,
        )?;
        let mut config = PluginConfig::default();
        for (name, set) in self.plugins {
            let field = format!("plugins.{name}");
            let mapping = EXTENSION_POINTS.iter().find(|it| it.0 == name).map(|it| it.1);
            let point = match (name.as_str(), mapping) {
                ("multiPoint", _) => None,
                (_, Some(Some(point))) => Some(point),
                (_, Some(None)) => {
                    warnings.push(format!("{path}.{field} is ignored"));
                    continue;
                }
                (_, None) => return Err(ConfigFieldError::new(field, "unknown extension point")),
            };
            let set = set
                .build(&registry, point, &mut ignored_plugins)
                .map_err(|it| it.within(&field))?;
            // In the plugin API, `everywhere` is `multiPoint`, and `at` has the sets per extension point.
            match point {
                None => config.everywhere = set,
                Some(point) => merge_plugin_sets(config.at.entry(point).or_default(), set),
            }
        }
        for plugin in ignored_plugins {
            warnings.push(format!(
                "{path}: {plugin} is not a plugin in kactor and cannot be configured or disabled"
            ));
        }
        let profile = Profile::new(&self.scheduler_name, &registry, &config);
        let mut profile = profile.map_err(|it| ConfigFieldError::new("plugins", it.to_string()))?;
        profile.nodes_percent = usize::try_from(percent).unwrap_or(0);
        Ok(profile)
    }
}

/// Returns the registry with the plugin arguments applied. NodeResourcesFit skips `ignored_resources`.
fn configure_plugins(
    registry: &PluginRegistry,
    raw: Vec<RawPluginArgs>,
    ignored_resources: &BTreeSet<String>,
    ignored_plugins: &mut BTreeSet<String>,
) -> Result<PluginRegistry, ConfigFieldError> {
    const FIT: &str = "NodeResourcesFit";
    let mut args_by_plugin: BTreeMap<String, (String, Value)> = BTreeMap::new();
    for (index, RawPluginArgs { name, args }) in raw.into_iter().enumerate() {
        let path = format!("pluginConfig[{index}]");
        if args_by_plugin.contains_key(&name) {
            return Err(ConfigFieldError::new(path, format!("Duplicate value: {name:?}")));
        }
        let args = strip_type_meta(&name, args).map_err(|it| it.within(&format!("{path}.args")))?;
        args_by_plugin.insert(name, (path, args));
    }
    if !ignored_resources.is_empty() {
        let empty_args = || ("pluginConfig".to_owned(), json!({}));
        let (_, args) = args_by_plugin.entry(FIT.to_owned()).or_insert_with(empty_args);
        let mut names = args["ignoredResources"].as_array().cloned().unwrap_or_default();
        names.extend(ignored_resources.iter().map(|it| Value::from(it.as_str())));
        args["ignoredResources"] = names.into();
    }
    let mut registry = registry.clone();
    for (name, (path, args)) in args_by_plugin {
        let Some(plugin) = registry.find(&name) else {
            if IGNORED_PLUGINS.contains(&name.as_str()) {
                ignored_plugins.insert(name);
                continue;
            }
            return Err(ConfigFieldError::new(
                path,
                format!("no plugin is registered as {name:?}"),
            ));
        };
        if args.as_object().is_some_and(|it| !it.is_empty()) {
            let plugin = plugin.configured(&args);
            let plugin = plugin.map_err(|it| it.within(&format!("{path}.args")))?;
            registry.register(plugin);
        }
    }
    Ok(registry)
}

/// Checks and removes the optional `apiVersion` and `kind` of plugin arguments.
fn strip_type_meta(plugin: &str, args: Value) -> Result<Value, ConfigFieldError> {
    let mut args = match args {
        Value::Null => return Ok(json!({})),
        Value::Object(args) => args,
        _ => return Err(ConfigFieldError::new("", "must be an object")),
    };
    let kind = format!("{plugin}Args");
    for (field, expected) in [("apiVersion", API_VERSION), ("kind", kind.as_str())] {
        if let Some(actual) = args.remove(field)
            && actual != expected
        {
            return Err(ConfigFieldError::new(
                field,
                format!("must be {expected:?}, but is {actual}"),
            ));
        }
    }
    Ok(Value::Object(args))
}

impl RawPluginSet {
    /// Builds the set for one extension point, or for `multiPoint` if `point` is `None`. Skips `IGNORED_PLUGINS`.
    fn build(
        self,
        registry: &PluginRegistry,
        point: Option<ExtensionPoint>,
        ignored_plugins: &mut BTreeSet<String>,
    ) -> Result<PluginSet, ConfigFieldError> {
        let mut set = PluginSet::default();
        for (index, RawPlugin { name, weight }) in self.enabled.into_iter().enumerate() {
            let path = format!("enabled[{index}]");
            check_range(&format!("{path}.weight"), weight, 0, i64::from(i32::MAX))?;
            if set.enabled.iter().any(|it| it.0 == name) {
                return Err(ConfigFieldError::new(
                    path,
                    format!("plugin {name:?} already registered"),
                ));
            }
            let plugin = registry.find(&name);
            if plugin.is_none() && IGNORED_PLUGINS.contains(&name.as_str()) {
                ignored_plugins.insert(name);
                continue;
            }
            // The default plugins implement more extension points in Kubernetes than in kactor.
            let is_unimplemented =
                plugin.zip(point).is_some_and(|(it, point)| !point.is_implemented_by(&**it));
            if !is_unimplemented || !crate::plugin::profile::is_default(&name) {
                set.enabled.push((name, weight));
            }
        }
        for it in self.disabled {
            if registry.find(&it.name).is_none() && IGNORED_PLUGINS.contains(&it.name.as_str()) {
                ignored_plugins.insert(it.name.clone());
            }
            set.disabled.push(it.name);
        }
        Ok(set)
    }
}

/// Merges two Kubernetes extension points that are a single point in kactor. A plugin named in either is enabled, with
/// the higher weight.
fn merge_plugin_sets(target: &mut PluginSet, set: PluginSet) {
    for (name, weight) in set.enabled {
        match target.enabled.iter_mut().find(|it| it.0 == name) {
            Some(existing) => existing.1 = existing.1.max(weight),
            None => target.enabled.push((name, weight)),
        }
    }
    target.disabled.extend(set.disabled);
}

#[cfg(test)]
mod tests;
