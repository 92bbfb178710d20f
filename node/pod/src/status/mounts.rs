//! The `volumeMounts` of a container status.

use kactor_json::{Value, json};

use crate::spec::VolumeMount;
use crate::state_machine::ObservedContainer;

/// Builds `volumeMounts`. `recursiveReadOnly` reflects the actual container, not the pod's request.
pub(super) fn mount_statuses(mounts: &[VolumeMount], observed: &ObservedContainer) -> Vec<Value> {
    let mount = |it: &VolumeMount| match it.read_only {
        false => json!({ "name": it.name, "mountPath": it.mount_path }),
        true => json!({
            "name": it.name,
            "mountPath": it.mount_path,
            "readOnly": true,
            "recursiveReadOnly": match observed.recursive_read_only_mounts.contains(&it.mount_path) {
                true => "Enabled",
                false => "Disabled",
            },
        }),
    };
    mounts.iter().map(mount).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_actual_recursive_read_only_mode() {
        let mount = |path: &str| json!({ "name": "v", "mountPath": path, "readOnly": true, "recursiveReadOnly": "IfPossible" });
        let mounts: Vec<VolumeMount> =
            kactor_json::from_value(json!([mount("/a"), mount("/b")])).unwrap();
        let observed = ObservedContainer {
            recursive_read_only_mounts: ["/a".to_owned()].into(),
            ..ObservedContainer::default()
        };
        let statuses = mount_statuses(&mounts, &observed);
        assert_eq!(
            [&statuses[0]["recursiveReadOnly"], &statuses[1]["recursiveReadOnly"]],
            ["Enabled", "Disabled"]
        );
    }
}
