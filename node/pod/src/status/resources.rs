//! The `resources` of a container status: the applied values, which lag behind a spec change.

use kactor_json::{Value, json};

use crate::spec::{Container, ResourceRequirements};
use crate::state_machine::ObservedContainer;

/// Returns the applied resources. During a resize, they are copied from the previous status.
pub(super) fn applied_resources(
    container: &Container,
    observed: &ObservedContainer,
    previous: &Value,
) -> Value {
    let status_fields = ["initContainerStatuses", "containerStatuses"];
    let mut statuses = status_fields.iter().filter_map(|it| previous[*it].as_array()).flatten();
    let previous_resources =
        statuses.find(|it| it["name"] == container.name.as_str()).map(|it| &it["resources"]);
    if let Some(previous_resources) =
        previous_resources.filter(|it| it.is_object() && observed.needed_resize.is_some())
    {
        return previous_resources.clone();
    }
    to_json(&container.resources)
}

/// Serializes the resources, omitting empty lists.
pub(super) fn to_json(resources: &ResourceRequirements) -> Value {
    let mut value = json!({});
    for (key, amounts) in [("limits", &resources.limits), ("requests", &resources.requests)] {
        if !amounts.is_empty() {
            value[key] = json!(amounts);
        }
    }
    value
}
