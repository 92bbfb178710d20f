//! Builds the strategic merge patch for a pod's status.
//!
//! Such a patch also merges within conditions and address lists, so values that the node has written before
//! (`published`) and that no longer apply must be deleted explicitly, as the kubelet does.

use kactor_json::{Value, json};

use crate::status::conditions::delete_directives;

/// Returns the patch from `published` to `desired`, preserving conditions that other components have written meanwhile.
pub fn status_patch(published: &Value, desired: &Value) -> Value {
    let mut patch = desired.clone();
    clear_stale_fields(published, &mut patch);
    if let Some(conditions) = patch.get_mut("conditions").and_then(Value::as_array_mut) {
        for it in conditions.iter_mut() {
            let mut previous = published["conditions"].as_array().into_iter().flatten();
            if let Some(previous) = previous.find(|existing| existing["type"] == it["type"]) {
                clear_stale_fields(previous, it);
            }
        }
        conditions.extend(delete_directives(&published["conditions"], &desired["conditions"]));
    }
    for key in ["hostIPs", "podIPs"] {
        let has_changed = published[key].is_array() && published[key] != desired[key];
        let addresses = patch.get_mut(key).and_then(Value::as_array_mut);
        if let Some(addresses) = addresses.filter(|_| has_changed) {
            addresses.push(json!({ "$patch": "replace" }));
        }
    }
    patch
}

/// Sets optional fields to null if they no longer apply.
fn clear_stale_fields(previous: &Value, current: &mut Value) {
    for key in ["reason", "message", "lastProbeTime"] {
        if previous.get(key).is_some() && current.get(key).is_none() {
            current[key] = Value::Null;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deletes_values_that_no_longer_apply() {
        let ready = json!({ "type": "Ready", "status": "True" });
        let custom = json!({ "type": "Custom", "status": "True", "reason": "CustomReason" });
        let unready = json!({ "type": "Ready", "status": "False", "reason": "R", "message": "m" });
        let cleared = json!({ "type": "Ready", "status": "True", "reason": null, "message": null });
        let resizing = json!({ "type": "PodResizeInProgress", "status": "True" });
        let resized = json!({ "$patch": "delete", "type": "PodResizeInProgress" });
        let (old_ips, new_ips) = (json!([{ "ip": "10.0.0.1" }]), json!([{ "ip": "10.0.0.2" }]));
        let replacement = json!([{ "ip": "10.0.0.2" }, { "$patch": "replace" }]);
        for (key, published, desired, expected) in [
            (
                "conditions",
                json!([custom, unready]),
                json!([custom, ready]),
                json!([custom, cleared]),
            ),
            ("conditions", json!([ready, resizing]), json!([ready]), json!([ready, resized])),
            ("conditions", Value::Null, json!([unready]), json!([unready])),
            ("podIPs", old_ips, new_ips.clone(), replacement),
            ("podIPs", new_ips.clone(), new_ips.clone(), new_ips.clone()),
            ("podIPs", Value::Null, new_ips.clone(), new_ips),
        ] {
            let status = |value: Value| json!({ "phase": "Running", key: value });
            let patch = status_patch(&status(published), &status(desired));
            assert_eq!(patch, status(expected));
        }
        let (previous, current) =
            (json!({ "phase": "Failed", "reason": "R" }), json!({ "phase": "x" }));
        assert_eq!(status_patch(&previous, &current), json!({ "phase": "x", "reason": null }));
    }
}
