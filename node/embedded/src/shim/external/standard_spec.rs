//! Completes a container's spec for an installed runtime, with what the built-in one takes from `launch.json`.

use std::io;

use rustix::fs::{StatVfsMountFlags as Flags, statvfs};
use serde_json::{Value, json};

use crate::config_json::CGROUP_ROOT;
use crate::oci_spec::{OciMount, RootPropagation};
use crate::protocol::{IDS_PER_POD, SeccompMode};
use crate::seccomp;
use crate::shim::runtime::Bundle;

pub fn derive(bundle: &Bundle<'_>) -> io::Result<Value> {
    let mut spec = bundle.json.clone();
    spec["process"] = process(bundle);
    spec["mounts"] = mounts(bundle);
    let linux = &mut spec["linux"];
    // runc applies this to the host's mounts too, from which the volumes then inherit it.
    linux["rootfsPropagation"] = match bundle.spec.linux.rootfs_propagation {
        RootPropagation::Shared => json!("rshared"),
        RootPropagation::Private | RootPropagation::Slave => json!("rslave"),
    };
    match bundle.launch.seccomp {
        SeccompMode::Unconfined => {}
        SeccompMode::Default => {
            linux["seccomp"] =
                seccomp::default_profile_json(&bundle.spec.process.capabilities.bounding);
        }
        SeccompMode::Localhost if linux["seccomp"].is_object() => {}
        SeccompMode::Localhost => {
            return Err(io::Error::other("config.json has no seccomp profile; recreate the pod"));
        }
    }
    if let Some(base) = bundle.userns_host_id_base {
        for field in ["uidMappings", "gidMappings"] {
            linux[field] = json!([{ "containerID": 0, "hostID": base, "size": IDS_PER_POD }]);
        }
    }
    Ok(spec)
}

pub fn process(bundle: &Bundle<'_>) -> Value {
    let (mut process, typed) = (bundle.json["process"].clone(), &bundle.spec.process);
    // The runtime takes a missing HOME from the container's current /etc/passwd.
    let is_set = |it: &&String| !(bundle.launch.has_default_home && it.starts_with("HOME="));
    let env: Vec<&String> = typed.env.iter().filter(is_set).collect();
    (process["args"], process["env"]) = (json!(typed.args), json!(env));
    // After a rollback, the driver of 0.2 adds CAP_SYS_ADMIN to these sets.
    for set in ["effective", "permitted"] {
        process["capabilities"][set] = json!(typed.capabilities.bounding);
    }
    if let Some(fields) = process.as_object_mut() {
        fields.retain(|_, it| !it.is_null());
    }
    process
}

/// Replaces the bind mounts of the container's cgroup, which the runtime may create only after it has mounted.
fn mounts(bundle: &Bundle<'_>) -> Value {
    // Volumes have the option `rbind`.
    let is_cgroup =
        |it: &OciMount| it.destination.starts_with(CGROUP_ROOT) && it.has_option("bind");
    let entries = bundle.json["mounts"].as_array().into_iter().flatten().zip(&bundle.spec.mounts);
    let entries = entries.filter_map(|(entry, typed)| match is_cgroup(typed) {
        false if typed.is_bind() && bundle.userns_host_id_base.is_some() => Some(with_locked_flags(entry, typed)),
        false => Some(entry.clone()),
        true => (entry["destination"] == CGROUP_ROOT).then(|| {
            let options = ["nosuid", "noexec", "nodev", "relatime", "ro"];
            json!({ "destination": CGROUP_ROOT, "type": "cgroup", "source": "cgroup", "options": options })
        }),
    });
    entries.collect()
}

/// In a user namespace, the kernel refuses a remount that would clear one of these flags of the source.
fn with_locked_flags(entry: &Value, typed: &OciMount) -> Value {
    let flags = statvfs(&typed.source).map_or(Flags::empty(), |it| it.f_flag);
    let names = [(Flags::NOSUID, "nosuid"), (Flags::NODEV, "nodev"), (Flags::NOEXEC, "noexec")];
    let locked = names.into_iter().filter(|it| flags.contains(it.0)).map(|it| it.1);
    let mut entry = entry.clone();
    entry["options"] = typed.options.iter().map(String::as_str).chain(locked).collect();
    entry
}
