//! `KubeSchedulerConfiguration` v1, as kube-scheduler reads it: profiles, back-off, extenders.
//!
//! What has no meaning here is accepted and noted, so that a file works as it is; what nobody knows is refused with its
//! place. Pure: files that the configuration names are read by whoever calls.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use serde::Deserialize;
use serde_json::{Value, json};

use crate::arguments::{self, Fault, check_range};
use crate::extender::Extender;
use crate::profile::{DEFAULT_SCHEDULER, PluginConfig, PluginSet, Point, Profile, Registry};
use crate::queue::BackOff;

mod extenders;

use self::extenders::ExtenderSaid;

pub const API_VERSION: &str = "kubescheduler.config.k8s.io/v1";
pub const KIND: &str = "KubeSchedulerConfiguration";

/// Who leads, how the API is reached and how threads share the work is settled elsewhere.
const WITHOUT_MEANING: &[&str] = &[
    "clientConnection",
    "delayCacheUntilActive",
    "enableContentionProfiling",
    "enableProfiling",
    "leaderElection",
    "parallelism",
];
/// What these plugins of Kubernetes do is no plugin's matter here, unless one is registered by the name.
const NO_PLUGINS: &[&str] = &["GangScheduling", "NodeName", "SchedulingGates"];
/// Kubernetes' points and ours; `None`: nobody speaks there.
const POINTS: &[(&str, Option<Point>)] = &[
    ("preEnqueue", None),
    ("queueSort", Some(Point::QueueSort)),
    ("preFilter", Some(Point::Filter)),
    ("filter", Some(Point::Filter)),
    ("postFilter", Some(Point::PostFilter)),
    ("preScore", Some(Point::Score)),
    ("score", Some(Point::Score)),
    ("reserve", Some(Point::Reserve)),
    ("permit", Some(Point::Permit)),
    ("preBind", Some(Point::PreBind)),
    ("bind", Some(Point::Bind)),
    ("postBind", Some(Point::Bind)),
    ("placementGenerate", None),
    ("placementScore", None),
];
/// Nobody waits longer, and no clock runs over.
const SECONDS_MAX: i64 = 365 * 24 * 3600;

/// Reads a file that the configuration names. The error is a sentence with its name.
pub type ReadFile<'a> = &'a dyn Fn(&str) -> Result<String, String>;

/// What a scheduler is told to be.
#[derive(Clone)]
pub struct Configuration {
    /// At least one; all sort the queue alike.
    pub profiles: Vec<Profile>,
    pub back_off: BackOff,
    pub extenders: Vec<Arc<Extender>>,
    /// What the file says and has no meaning here, for the log.
    pub notes: Vec<String>,
}

impl Default for Configuration {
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
struct Said {
    percentage_of_nodes_to_score: i64,
    pod_initial_backoff_seconds: Option<i64>,
    pod_max_backoff_seconds: Option<i64>,
    profiles: Vec<ProfileSaid>,
    extenders: Vec<ExtenderSaid>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct ProfileSaid {
    scheduler_name: String,
    percentage_of_nodes_to_score: Option<i64>,
    plugins: BTreeMap<String, SetSaid>,
    plugin_config: Vec<ArgumentsSaid>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct SetSaid {
    enabled: Vec<PluginSaid>,
    disabled: Vec<PluginSaid>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct PluginSaid {
    name: String,
    #[serde(default)]
    weight: i64,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ArgumentsSaid {
    name: String,
    #[serde(default)]
    args: Value,
}

impl Configuration {
    /// Reads a document, whose apiVersion and kind are known to be right.
    pub fn read(document: &Value, registry: &Registry, file: ReadFile<'_>) -> Result<Self, Fault> {
        let mut document = document.clone();
        let mut notes = Vec::new();
        if let Some(fields) = document.as_object_mut() {
            fields.remove("apiVersion");
            fields.remove("kind");
            for field in WITHOUT_MEANING {
                if fields.remove(*field).is_some_and(|it| !it.is_null()) {
                    notes.push(format!("{field} has no meaning here"));
                }
            }
        }
        let mut said: Said = arguments::read(&document)?;
        let back_off = back_off(&said)?;
        let (extenders, ignored) = extenders::read(said.extenders, file)?;
        check_range("percentageOfNodesToScore", said.percentage_of_nodes_to_score, 0, 100)?;
        if said.profiles.is_empty() {
            said.profiles.push(ProfileSaid::default());
        }
        if let [only] = &mut said.profiles[..]
            && only.scheduler_name.is_empty()
        {
            only.scheduler_name = DEFAULT_SCHEDULER.to_owned();
        }
        let mut profiles: Vec<Profile> = Vec::new();
        for (at, mut it) in said.profiles.into_iter().enumerate() {
            let place = format!("profiles[{at}]");
            it.percentage_of_nodes_to_score.get_or_insert(said.percentage_of_nodes_to_score);
            let profile = it.made(registry, &ignored, (place.as_str(), &mut notes));
            let profile = profile.map_err(|it| it.within(&place))?;
            check_beside(&profile, &profiles).map_err(|it| it.within(&place))?;
            profiles.push(profile);
        }
        Ok(Self { profiles, back_off, extenders, notes })
    }
}

fn back_off(said: &Said) -> Result<BackOff, Fault> {
    let default = BackOff::default();
    let seconds = |it: i64| Duration::from_secs(it.clamp(0, SECONDS_MAX).unsigned_abs());
    let min = said.pod_initial_backoff_seconds.map_or(default.min, seconds);
    let max = said.pod_max_backoff_seconds.map_or(default.max, seconds);
    if min.is_zero() {
        return Err(Fault::new("podInitialBackoffSeconds", "must be greater than 0"));
    }
    if max < min {
        let why = "must be greater than or equal to PodInitialBackoffSeconds";
        return Err(Fault::new("podMaxBackoffSeconds", why));
    }
    Ok(BackOff { min, max })
}

/// One queue serves all profiles, and Pods find theirs by its name.
fn check_beside(profile: &Profile, others: &[Profile]) -> Result<(), Fault> {
    let name = &profile.scheduler_name;
    if others.iter().any(|it| it.scheduler_name == *name) {
        return Err(Fault::new("schedulerName", format!("Duplicate value: {name:?}")));
    }
    if others.iter().any(|it| it.queue_sort() != profile.queue_sort()) {
        return Err(Fault::new("plugins.queueSort", "has to match for all profiles"));
    }
    Ok(())
}

impl ProfileSaid {
    fn made(
        self,
        registry: &Registry,
        ignored: &BTreeSet<String>,
        (place, notes): (&str, &mut Vec<String>),
    ) -> Result<Profile, Fault> {
        if self.scheduler_name.is_empty() {
            return Err(Fault::new("schedulerName", "Required value"));
        }
        let percent = self.percentage_of_nodes_to_score.unwrap_or(0);
        check_range("percentageOfNodesToScore", percent, 0, 100)?;
        let mut skipped = BTreeSet::new();
        let registry = configured(registry, self.plugin_config, ignored, &mut skipped)?;
        let mut config = PluginConfig::default();
        for (name, set) in self.plugins {
            let at = format!("plugins.{name}");
            let known = POINTS.iter().find(|it| it.0 == name).map(|it| it.1);
            let point = match (name.as_str(), known) {
                ("multiPoint", _) => None,
                (_, Some(Some(point))) => Some(point),
                (_, Some(None)) => {
                    notes.push(format!("{place}.{at} has no meaning here"));
                    continue;
                }
                (_, None) => return Err(Fault::new(at, "there is no such extension point")),
            };
            let set = set.made(&registry, point, &mut skipped).map_err(|it| it.within(&at))?;
            match point {
                None => config.everywhere = set,
                Some(point) => join(config.at.entry(point).or_default(), set),
            }
        }
        for plugin in skipped {
            notes
                .push(format!("{place}: {plugin} is no plugin here, and can't be set or left out"));
        }
        let profile = Profile::new(&self.scheduler_name, &registry, &config);
        let mut profile = profile.map_err(|it| Fault::new("plugins", it.to_string()))?;
        profile.nodes_percent = usize::try_from(percent).unwrap_or(0);
        Ok(profile)
    }
}

/// The plugins with their arguments. The scheduler does not look after the room of `ignored` resources.
fn configured(
    registry: &Registry,
    said: Vec<ArgumentsSaid>,
    ignored: &BTreeSet<String>,
    skipped: &mut BTreeSet<String>,
) -> Result<Registry, Fault> {
    const FIT: &str = "NodeResourcesFit";
    let mut all: BTreeMap<String, (String, Value)> = BTreeMap::new();
    for (at, ArgumentsSaid { name, args }) in said.into_iter().enumerate() {
        let place = format!("pluginConfig[{at}]");
        if all.contains_key(&name) {
            return Err(Fault::new(place, format!("Duplicate value: {name:?}")));
        }
        let args = untyped(&name, args).map_err(|it| it.within(&format!("{place}.args")))?;
        all.insert(name, (place, args));
    }
    if !ignored.is_empty() {
        let none = || ("pluginConfig".to_owned(), json!({}));
        let (_, args) = all.entry(FIT.to_owned()).or_insert_with(none);
        let mut names = args["ignoredResources"].as_array().cloned().unwrap_or_default();
        names.extend(ignored.iter().map(|it| Value::from(it.as_str())));
        args["ignoredResources"] = names.into();
    }
    let mut registry = registry.clone();
    for (name, (place, args)) in all {
        let Some(plugin) = registry.find(&name) else {
            if NO_PLUGINS.contains(&name.as_str()) {
                skipped.insert(name);
                continue;
            }
            return Err(Fault::new(place, format!("no plugin is registered as {name:?}")));
        };
        if args.as_object().is_some_and(|it| !it.is_empty()) {
            let plugin = plugin.configured(&args);
            let plugin = plugin.map_err(|it| it.within(&format!("{place}.args")))?;
            registry.register(plugin);
        }
    }
    Ok(registry)
}

/// Arguments may say their type, which is the plugin's.
fn untyped(plugin: &str, args: Value) -> Result<Value, Fault> {
    let mut args = match args {
        Value::Null => return Ok(json!({})),
        Value::Object(args) => args,
        _ => return Err(Fault::new("", "must be an object")),
    };
    let kind = format!("{plugin}Args");
    for (field, wanted) in [("apiVersion", API_VERSION), ("kind", kind.as_str())] {
        if let Some(said) = args.remove(field)
            && said != wanted
        {
            return Err(Fault::new(field, format!("is {said}, and must be {wanted:?}")));
        }
    }
    Ok(Value::Object(args))
}

impl SetSaid {
    /// For one point, or for all. Plugins that are none here are left out.
    fn made(
        self,
        registry: &Registry,
        point: Option<Point>,
        skipped: &mut BTreeSet<String>,
    ) -> Result<PluginSet, Fault> {
        let mut set = PluginSet::default();
        for (at, PluginSaid { name, weight }) in self.enabled.into_iter().enumerate() {
            let place = format!("enabled[{at}]");
            check_range(&format!("{place}.weight"), weight, 0, i64::from(i32::MAX))?;
            if set.enabled.iter().any(|it| it.0 == name) {
                return Err(Fault::new(place, format!("plugin {name:?} already registered")));
            }
            let plugin = registry.find(&name);
            if plugin.is_none() && NO_PLUGINS.contains(&name.as_str()) {
                skipped.insert(name);
                continue;
            }
            // Kubernetes' own plugins speak at more points there than here.
            let is_silent = plugin.zip(point).is_some_and(|(it, point)| !point.is_of(&**it));
            if !is_silent || !crate::profile::is_default(&name) {
                set.enabled.push((name, weight));
            }
        }
        for it in self.disabled {
            if registry.find(&it.name).is_none() && NO_PLUGINS.contains(&it.name.as_str()) {
                skipped.insert(it.name.clone());
            }
            set.disabled.push(it.name);
        }
        Ok(set)
    }
}

/// Two points of Kubernetes are one here: a plugin counts as named at either, with the weight that one says.
fn join(into: &mut PluginSet, set: PluginSet) {
    for (name, weight) in set.enabled {
        match into.enabled.iter_mut().find(|it| it.0 == name) {
            Some(known) => known.1 = known.1.max(weight),
            None => into.enabled.push((name, weight)),
        }
    }
    into.disabled.extend(set.disabled);
}

#[cfg(test)]
mod tests;
