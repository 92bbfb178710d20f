//! Splits a container's OCI spec into what libcontainer sets up and what kactor's mount hook (an OCI prestart
//! hook) sets up afterward.
//!
//! libcontainer 0.7 differs from runc in ways that affect pods: it ignores a mount's propagation, fails on a mount
//! point behind a dangling symlink, rejects devices outside /dev, and populates /dev after mounting volumes, even if
//! /dev is the host's. So libcontainer mounts only the kernel's pseudo file systems. The split happens in the shim,
//! which keeps `bundle/config.json` valid for older shims that still run after an upgrade.

use std::path::Path;

use serde_json::{Value, json};

/// `kactor shim --mount CONTAINER_DIR` runs the hook.
pub const HOOK_FLAG: &str = "--mount";

pub fn is_hook_mount(mount: &Value) -> bool {
    match mount["type"].as_str() {
        Some("proc" | "sysfs" | "devpts" | "mqueue" | "cgroup") => false,
        Some("tmpfs") => mount["destination"] != "/dev",
        _ => true,
    }
}

pub fn is_hook_device(device: &Value) -> bool {
    !Path::new(device["path"].as_str().unwrap_or_default()).starts_with("/dev")
}

pub fn has_dev_volume(spec: &Value) -> bool {
    let mut mounts = spec["mounts"].as_array().into_iter().flatten();
    mounts.any(|it| it["destination"] == "/dev" && is_hook_mount(it))
}

/// Returns the spec for libcontainer. `hook_args` is the hook's command line, including `argv[0]`.
pub fn runtime_spec(mut spec: Value, hook_args: &[String]) -> Value {
    if has_dev_volume(&spec) {
        spec["process"]["terminal"] = json!(false); // libcontainer cannot create the terminal if /dev is a volume. See `stdio::open_host_pty`.
    }
    if let Some(mounts) = spec["mounts"].as_array_mut() {
        mounts.retain(|it| !is_hook_mount(it));
        // libcontainer always populates /dev. The hook replaces this mount with the pod's volume.
        if !mounts.iter().any(|it| it["destination"] == "/dev") {
            mounts.insert(0, json!({ "destination": "/dev", "type": "tmpfs", "source": "tmpfs" }));
        }
    }
    if let Some(devices) = spec["linux"]["devices"].as_array_mut() {
        devices.retain(|it| !is_hook_device(it));
    }
    // The mount hook goes first, because the hooks of CDI devices expect the mounts to exist.
    let mut hooks = vec![json!({ "path": "/proc/self/exe", "args": hook_args })];
    hooks.extend(spec["hooks"]["prestart"].as_array().into_iter().flatten().cloned());
    spec["hooks"]["prestart"] = Value::Array(hooks);
    spec
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn libcontainer_gets_no_volumes_and_always_a_dev_tmpfs() {
        let spec = json!({
            "mounts": [
                { "destination": "/proc", "type": "proc" },
                { "destination": "/dev", "type": "bind", "source": "/dev" },
                { "destination": "/data", "type": "tmpfs" },
            ],
            "linux": { "devices": [{ "path": "/dev/fuse" }, { "path": "/devices/disk" }] },
            "hooks": { "prestart": [{ "path": "/cdi" }] },
        });
        let spec = runtime_spec(spec, &["shim".to_owned()]);
        let mounts = json!([
            { "destination": "/dev", "type": "tmpfs", "source": "tmpfs" },
            { "destination": "/proc", "type": "proc" },
        ]);
        assert_eq!(spec["mounts"], mounts);
        assert_eq!(spec["linux"]["devices"], json!([{ "path": "/dev/fuse" }]));
        let hooks = json!([{ "path": "/proc/self/exe", "args": ["shim"] }, { "path": "/cdi" }]);
        assert_eq!(spec["hooks"]["prestart"], hooks);
    }
}
