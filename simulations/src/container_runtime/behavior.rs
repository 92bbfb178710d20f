//! The behavior of simulated containers: a list of rules matched by image, pod and container.
//!
//! The serde names, such as `ends` for `exit` and `ill` for `unhealthy`, are the keys that scenario files use.

use kactor_drivers::spec::ContainerSpec;
use serde::{Deserialize, Serialize};

use crate::duration_range::DurationRange;

/// How a container and its image behave. By default, it starts and stops instantly and is always healthy.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct ContainerBehavior {
    /// The duration of a pull, including a failed one.
    #[serde(rename = "pull")]
    pub pull_duration: DurationRange,
    /// The number of initial pulls on each host that fail.
    pub pull_failures: u32,
    /// The percentage of later pulls that fail.
    pub pull_failure_percent: u32,
    /// The image does not exist in any registry.
    #[serde(rename = "absent")]
    pub image_not_found: bool,
    /// The time from the start request until the container is running.
    #[serde(rename = "start")]
    pub start_duration: DurationRange,
    /// The number of initial starts in each pod that fail with an exec error.
    pub start_failures: u32,
    /// When the container exits by itself. If `None`, it runs until stopped, except that an init container exits
    /// immediately.
    #[serde(rename = "ends")]
    pub exit: Option<ExitBehavior>,
    pub stop: StopBehavior,
    /// How long the startup probe fails after the start.
    #[serde(rename = "startup")]
    pub startup_probe_delay: DurationRange,
    /// How long the readiness probe fails after the start.
    #[serde(rename = "unready")]
    pub readiness_delay: DurationRange,
    /// A period during which liveness and readiness probes fail.
    #[serde(rename = "ill")]
    pub unhealthy: Option<UnhealthyPeriod>,
}

/// How a container exits by itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct ExitBehavior {
    pub after: DurationRange,
    #[serde(default)]
    pub code: i32,
    /// The container is OOM-killed, with exit code 137.
    #[serde(default)]
    pub out_of_memory: bool,
    /// Only this many initial runs in each pod exit. If `None`, all do.
    #[serde(default)]
    pub times: Option<u32>,
}

/// How a container reacts to SIGTERM.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub enum StopBehavior {
    /// It exits after this delay.
    After(DurationRange),
    /// It keeps running until it is killed.
    Never,
}

impl Default for StopBehavior {
    fn default() -> Self {
        StopBehavior::After(DurationRange::ZERO)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct UnhealthyPeriod {
    pub after: DurationRange,
    #[serde(rename = "for")]
    pub duration: DurationRange,
}

/// Assigns a behavior to matching containers. An unset selector matches everything.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct BehaviorRule {
    /// The image as written in the pod spec, with or without its tag.
    pub image: Option<String>,
    /// A prefix of the pod's `namespace/name`, so that one rule can match all pods of a Deployment.
    pub pod: Option<String>,
    pub container: Option<String>,
    #[serde(flatten)]
    pub behavior: ContainerBehavior,
}

/// An ordered list of rules. The first match applies.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct BehaviorRules(pub Vec<BehaviorRule>);

impl BehaviorRule {
    /// A node pulls an image once for all its pods.
    fn applies_to_pulls(&self) -> bool {
        self.pod.is_none() && self.container.is_none()
    }

    pub(crate) fn has_unused_pull_keys(&self) -> bool {
        let it = &self.behavior;
        let fails = it.image_not_found || it.pull_failures > 0 || it.pull_failure_percent > 0;
        !self.applies_to_pulls() && (fails || it.pull_duration != DurationRange::ZERO)
    }

    fn matches_image(&self, image: &str) -> bool {
        let without_tag = match image.rsplit_once(':') {
            Some((name, tag)) if !tag.contains('/') => name,
            _ => image,
        };
        self.image.as_deref().is_none_or(|it| it == image || it == without_tag)
    }
}

impl BehaviorRules {
    /// Returns the behavior of a container in the pod `namespace/name`.
    pub fn for_container(&self, pod: &str, spec: &ContainerSpec) -> ContainerBehavior {
        self.behavior(self.position_for_container(pod, &spec.id.name, &spec.image))
    }

    /// Returns the pull behavior of an image, independent of any pod.
    pub fn for_image(&self, image: &str) -> ContainerBehavior {
        self.behavior(self.position_for_image(image))
    }

    pub(crate) fn position_for_container(
        &self,
        pod: &str,
        name: &str,
        image: &str,
    ) -> Option<usize> {
        self.0.iter().position(|rule| {
            rule.matches_image(image)
                && rule.pod.as_deref().is_none_or(|it| pod.starts_with(it))
                && rule.container.as_deref().is_none_or(|it| it == name)
        })
    }

    pub(crate) fn position_for_image(&self, image: &str) -> Option<usize> {
        self.0.iter().position(|it| it.applies_to_pulls() && it.matches_image(image))
    }

    fn behavior(&self, position: Option<usize>) -> ContainerBehavior {
        position.map(|it| self.0[it].behavior.clone()).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use kactor_drivers::spec::{ContainerId, SandboxId};

    use super::*;

    fn spec(image: &str, name: &str) -> ContainerSpec {
        let id = ContainerId { sandbox: SandboxId("u".into()), name: name.into(), attempt: 0 };
        ContainerSpec::new(id, image, "/log")
    }

    #[test]
    fn first_matching_rule_applies() {
        let text = r#"[
            {"pod": "default/web-", "container": "side", "stop": "never"},
            {"image": "shop/web", "start": "1s..2s", "ends": {"after": "1m", "code": 3}},
            {"image": "busybox:1", "ill": {"after": "10s", "for": "20s"}, "stop": {"after": "5s"}}
        ]"#;
        let rules: BehaviorRules = serde_json::from_str(text).unwrap();
        let behavior_of =
            |pod: &str, image: &str, name: &str| rules.for_container(pod, &spec(image, name));
        assert_eq!(behavior_of("default/web-1", "shop/web:v2", "side").stop, StopBehavior::Never);
        assert_eq!(behavior_of("default/web-1", "shop/web:v2", "main").exit.unwrap().code, 3);
        assert_eq!(
            behavior_of("default/web-1", "r.io:5000/shop/web", "main"),
            ContainerBehavior::default()
        );
        assert!(behavior_of("kube-system/x", "busybox:1", "a").unhealthy.is_some());
        assert_eq!(behavior_of("kube-system/x", "busybox:2", "a"), ContainerBehavior::default());
        assert_eq!(rules.for_image("shop/web:v3").start_duration, "1s..2s".parse().unwrap());
        let serialized = serde_json::to_string(&rules).unwrap();
        assert_eq!(serde_json::from_str::<BehaviorRules>(&serialized).unwrap(), rules);
    }

    #[test]
    fn rejects_unknown_field() {
        let error = serde_json::from_str::<ContainerBehavior>(r#"{"pul": "1s"}"#).unwrap_err();
        assert!(error.to_string().contains("unknown field `pul`"), "{error}");
    }
}
