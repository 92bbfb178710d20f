//! Kubernetes' feature gates and APIs, which are fixed in kactor. A request is accepted if it asks for what is so anyway.

use super::flags::parse_bool;

/// One line for each gate of Kubernetes: its name, its stage and its default, which is what kactor implements.
const FEATURE_GATES: &str = include_str!("../../../wire/schema/data/feature-gates.txt");

/// Returns why a switch cannot have the `requested` value. `is_on` is `None` for an unknown switch.
pub fn conflict(is_on: Option<bool>, requested: &str) -> Option<&'static str> {
    match is_on {
        None => Some("kactor has no such switch"),
        actual if actual == parse_bool(requested.trim()) => None,
        Some(true) => Some("it is always on in kactor"),
        Some(false) => Some("it is always off in kactor"),
    }
}

pub fn is_gate_on(name: &str) -> Option<bool> {
    let name = name.strip_prefix("kube:").unwrap_or(name);
    if name == "AllAlpha" {
        return Some(false);
    }
    let line = FEATURE_GATES.lines().find(|it| it.split(' ').next() == Some(name))?;
    Some(line.split(' ').nth(2) == Some("on"))
}

/// `name` is `GROUP/VERSION`, `GROUP/VERSION/RESOURCE`, or a class such as `api/beta`.
pub fn is_api_served(name: &str) -> Option<bool> {
    let registry = kactor_objects::registry();
    match name.split('/').collect::<Vec<_>>()[..] {
        ["v1"] | ["api", "v1" | "ga"] => Some(true),
        // All stable APIs are on and all others are off, so neither value of `api/all` is true of kactor.
        ["api", "all"] => None,
        [group, version] => {
            Some(registry.group_versions().iter().any(|it| it.0 == group && it.1 == version))
        }
        [group, version, resource] => {
            let group = if group == "api" { "" } else { group };
            Some(registry.by_resource(group, version, resource).is_some())
        }
        _ => None,
    }
}
