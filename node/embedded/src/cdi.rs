//! Container Device Interface (CDI): applies the container edits that the host's spec files define for a device.
//!
//! Implements CDI 1.0. Edits have the same shape as the OCI runtime spec, so they are merged into it directly.
//! Unsupported edits are rejected by name.

use std::fs;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::Path;

use kactor_drivers::DriverError;
use kactor_protocol::text_encoding;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::config_json::RUNTIME_NAME;

/// The CDI spec directories. A device in the second overrides one with the same name in the first.
pub(crate) const SPEC_DIRS: [&str; 2] = ["/etc/cdi", "/var/run/cdi"];

#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
struct CdiSpec {
    /// The device kind, in the form `VENDOR/CLASS`.
    kind: String,
    #[serde(default)]
    devices: Vec<CdiDeviceSpec>,
    /// Edits that are applied once if any device of this file is requested.
    #[serde(default)]
    container_edits: ContainerEdits,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
struct CdiDeviceSpec {
    name: String,
    #[serde(default)]
    container_edits: ContainerEdits,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct ContainerEdits {
    env: Vec<String>,
    device_nodes: Vec<CdiDeviceNode>,
    mounts: Vec<CdiMount>,
    hooks: Vec<CdiHook>,
    additional_gids: Vec<u32>,
    intel_rdt: Option<Value>,
    net_devices: Vec<Value>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct CdiDeviceNode {
    path: String,
    host_path: Option<String>,
    #[serde(rename = "type")]
    kind: Option<String>,
    major: Option<u32>,
    minor: Option<u32>,
    file_mode: Option<u32>,
    permissions: Option<String>,
    uid: Option<u32>,
    gid: Option<u32>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct CdiMount {
    host_path: String,
    container_path: String,
    #[serde(rename = "type")]
    kind: Option<String>,
    options: Vec<String>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct CdiHook {
    hook_name: String,
    path: String,
    args: Vec<String>,
    env: Vec<String>,
    timeout: Option<i64>,
}

fn invalid(reason: String) -> DriverError {
    DriverError::Invalid { field: "CDI devices", reason }
}

/// Applies the edits of the devices `names` (`VENDOR/CLASS=NAME`) to a runtime spec, using the CDI files in `dirs`.
pub(crate) fn inject_devices(
    runtime_spec: &mut Value,
    names: &[String],
    dirs: &[&Path],
) -> Result<(), DriverError> {
    if names.is_empty() {
        return Ok(());
    }
    let files: Vec<Vec<CdiSpec>> = dirs.iter().map(|it| read_specs(it)).collect();
    for mut edits in resolve_edits(&files, names)? {
        for node in &mut edits.device_nodes {
            fill_from_host(node)?;
        }
        apply_edits(runtime_spec, &edits)?;
    }
    Ok(())
}

/// Reads the spec files of a directory. Unreadable files are skipped, so their devices are reported as unresolvable.
fn read_specs(dir: &Path) -> Vec<CdiSpec> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let mut paths: Vec<_> = entries.map(|it| it.path()).collect();
    paths.sort();
    let mut files = Vec::new();
    for path in paths {
        let is_json = path.extension().is_some_and(|it| it == "json");
        if !is_json && path.extension().is_none_or(|it| it != "yaml") {
            continue;
        }
        let bytes = fs::read(&path).map_err(|it| it.to_string());
        let text = bytes.and_then(|it| text_encoding::decode(&it).map_err(|it| it.to_string()));
        let parsed = text.and_then(|text| match is_json {
            true => serde_json::from_str::<CdiSpec>(&text).map_err(|it| it.to_string()),
            false => serde_saphyr::from_str::<CdiSpec>(&text).map_err(|it| it.to_string()),
        });
        match parsed {
            Ok(it) => files.push(it),
            Err(reason) => {
                tracing::warn!(file = %path.display(), reason, "ignoring invalid CDI spec file")
            }
        }
    }
    files
}

/// Returns each device's edits, preceded by the common edits of its file.
fn resolve_edits(
    files: &[Vec<CdiSpec>],
    names: &[String],
) -> Result<Vec<ContainerEdits>, DriverError> {
    let (mut edits, mut missing, mut seen_files) = (Vec::new(), Vec::new(), Vec::new());
    for (index, name) in names.iter().enumerate() {
        if names[..index].contains(name) {
            continue;
        }
        let (kind, device) = name.split_once('=').unwrap_or((name, ""));
        let find_device = |file: &CdiSpec| {
            file.devices.iter().find(|it| file.kind == kind && it.name == device).cloned()
        };
        let candidates = files.iter().enumerate().rev();
        let mut candidates = candidates.flat_map(|(dir, files)| {
            files.iter().enumerate().map(move |(file_index, file)| ((dir, file_index), file))
        });
        match candidates.find_map(|(file_key, file)| Some((file_key, file, find_device(file)?))) {
            None => missing.push(name.as_str()),
            Some((file_key, file, device)) => {
                if !seen_files.contains(&file_key) {
                    seen_files.push(file_key);
                    edits.push(file.container_edits.clone());
                }
                edits.push(device.container_edits);
            }
        }
    }
    match missing.is_empty() {
        true => Ok(edits),
        false => Err(invalid(format!("unresolvable CDI devices {}", missing.join(", ")))),
    }
}

/// Fills in a device node's type and numbers from the host if the spec omits them.
fn fill_from_host(node: &mut CdiDeviceNode) -> Result<(), DriverError> {
    if node.kind.is_some() && (node.major.is_some() || node.kind.as_deref() == Some("p")) {
        return Ok(());
    }
    let path = node.host_path.as_ref().unwrap_or(&node.path);
    let metadata = fs::metadata(path)
        .map_err(|it| DriverError::io(format!("inspecting device {path}"), it))?;
    let kind = match metadata.file_type() {
        it if it.is_char_device() => "c",
        it if it.is_block_device() => "b",
        _ => return Err(invalid(format!("{path} is not a device"))),
    };
    node.kind = Some(kind.to_owned());
    node.major = Some(libc::major(metadata.rdev()));
    node.minor = Some(libc::minor(metadata.rdev()));
    Ok(())
}

/// Returns the array at `path` in the runtime spec, creating it if needed.
fn array_at<'a>(runtime_spec: &'a mut Value, path: &[&str]) -> &'a mut Vec<Value> {
    let value = path.iter().fold(runtime_spec, |value, name| &mut value[*name]);
    if !value.is_array() {
        *value = json!([]);
    }
    value.as_array_mut().expect("the value was just set to an array")
}

fn apply_edits(runtime_spec: &mut Value, edits: &ContainerEdits) -> Result<(), DriverError> {
    let unsupported = [
        ("containerEdits.intelRdt", edits.intel_rdt.is_some()),
        ("containerEdits.netDevices", !edits.net_devices.is_empty()),
    ];
    if let Some((field, _)) = unsupported.into_iter().find(|it| it.1) {
        let reason = "this kind of CDI edit is not implemented".to_owned();
        return Err(DriverError::Unsupported { driver: RUNTIME_NAME, field, reason });
    }
    for line in &edits.env {
        let name = line.split('=').next().unwrap_or(line);
        let env = array_at(runtime_spec, &["process", "env"]);
        env.retain(|it| it.as_str().and_then(|it| it.split('=').next()) != Some(name));
        env.push(json!(line));
    }
    for node in &edits.device_nodes {
        add_device_node(runtime_spec, node);
    }
    for it in &edits.mounts {
        let mounts = array_at(runtime_spec, &["mounts"]);
        mounts.retain(|existing| existing["destination"] != it.container_path.as_str());
        mounts.push(json!({
            "destination": it.container_path,
            "type": it.kind.as_deref().unwrap_or("bind"),
            "source": it.host_path,
            "options": it.options,
        }));
    }
    for it in &edits.hooks {
        const HOOK_NAMES: [&str; 6] = [
            "prestart",
            "createRuntime",
            "createContainer",
            "startContainer",
            "poststart",
            "poststop",
        ];
        if !HOOK_NAMES.contains(&it.hook_name.as_str()) {
            return Err(invalid(format!("unknown hook name {:?}", it.hook_name)));
        }
        let mut hook = json!({ "path": it.path });
        if !it.args.is_empty() {
            hook["args"] = json!(it.args);
        }
        if !it.env.is_empty() {
            hook["env"] = json!(it.env);
        }
        if let Some(timeout) = it.timeout {
            hook["timeout"] = json!(timeout);
        }
        array_at(runtime_spec, &["hooks", it.hook_name.as_str()]).push(hook);
    }
    for gid in edits.additional_gids.iter().filter(|it| **it != 0) {
        let groups = array_at(runtime_spec, &["process", "user", "additionalGids"]);
        if !groups.contains(&json!(gid)) {
            groups.push(json!(gid));
        }
    }
    Ok(())
}

fn add_device_node(runtime_spec: &mut Value, node: &CdiDeviceNode) {
    // Default to the container's user, or only root could use the device.
    let container_user_id =
        |field: &str| runtime_spec["process"]["user"][field].as_u64().filter(|it| *it > 0);
    let uid = node.uid.map(u64::from).or(container_user_id("uid"));
    let gid = node.gid.map(u64::from).or(container_user_id("gid"));
    let mut device = json!({
        "path": node.path,
        "type": node.kind,
        "major": node.major.unwrap_or(0),
        "minor": node.minor.unwrap_or(0),
    });
    let optional = [("fileMode", node.file_mode.map(u64::from)), ("uid", uid), ("gid", gid)];
    for (field, value) in optional {
        if let Some(value) = value {
            device[field] = json!(value);
        }
    }
    let devices = array_at(runtime_spec, &["linux", "devices"]);
    devices.retain(|it| it["path"] != node.path.as_str());
    devices.push(device);
    if matches!(node.kind.as_deref(), Some("b" | "c")) {
        let access = node.permissions.as_deref().filter(|it| !it.is_empty()).unwrap_or("rwm");
        array_at(runtime_spec, &["linux", "resources", "devices"]).push(json!({
            "allow": true, "type": node.kind, "major": node.major, "minor": node.minor,
            "access": access,
        }));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GPU: &str = r#"{"cdiVersion": "0.6.0", "kind": "example.com/gpu",
        "containerEdits": {"env": ["ALL=1"], "additionalGids": [7]},
        "devices": [{"name": "a", "containerEdits": {
            "env": ["PATH=/gpu"],
            "deviceNodes": [{"path": "/dev/gpu0", "hostPath": "/dev/null", "permissions": "rw"}],
            "mounts": [{"hostPath": "/lib/gpu", "containerPath": "/lib/gpu", "options": ["ro", "bind"]}],
            "hooks": [{"hookName": "createContainer", "path": "/bin/link", "args": ["link", "x"]}]
        }}, {"name": "unsupported", "containerEdits": {"netDevices": [{"name": "eth1"}]}}]}"#;

    #[test]
    fn reads_spec_with_byte_order_mark() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("gpu.json"), format!("\u{feff}{GPU}")).unwrap();
        assert_eq!(read_specs(dir.path())[0].kind, "example.com/gpu");
    }

    fn inject(names: &[&str]) -> Result<Value, String> {
        let dir = tempfile::tempdir().unwrap();
        let (static_files, dynamic_files) = (dir.path().join("etc"), dir.path().join("run"));
        fs::create_dir_all(&static_files).unwrap();
        fs::create_dir_all(&dynamic_files).unwrap();
        fs::write(static_files.join("gpu.json"), GPU).unwrap();
        fs::write(static_files.join("broken.json"), "{").unwrap();
        let net_spec =
            "kind: example.com/net\ndevices:\n- name: n\n  containerEdits:\n    env: [FROM=etc]\n";
        fs::write(static_files.join("net.yaml"), net_spec).unwrap();
        fs::write(dynamic_files.join("net.yaml"), net_spec.replace("etc", "run")).unwrap();
        let mut runtime_spec =
            json!({"process": {"env": ["PATH=/bin"], "user": {"uid": 5, "gid": 0}}});
        let names: Vec<String> = names.iter().map(|it| (*it).to_owned()).collect();
        let result = inject_devices(
            &mut runtime_spec,
            &names,
            &[static_files.as_path(), dynamic_files.as_path()],
        );
        result.map(|()| runtime_spec).map_err(|it| it.to_string())
    }

    #[test]
    fn applies_device_edits() {
        let it = inject(&["example.com/gpu=a", "example.com/gpu=a", "example.com/net=n"]).unwrap();
        assert_eq!(it["process"]["env"], json!(["ALL=1", "PATH=/gpu", "FROM=run"]));
        assert_eq!(it["process"]["user"]["additionalGids"], json!([7]));
        let node = json!({"path": "/dev/gpu0", "type": "c", "major": 1, "minor": 3, "uid": 5});
        assert_eq!(it["linux"]["devices"], json!([node]));
        let rule = json!({"allow": true, "type": "c", "major": 1, "minor": 3, "access": "rw"});
        assert_eq!(it["linux"]["resources"]["devices"], json!([rule]));
        assert_eq!(it["mounts"][0]["options"], json!(["ro", "bind"]));
        let hook = json!({"path": "/bin/link", "args": ["link", "x"]});
        assert_eq!(it["hooks"]["createContainer"], json!([hook]));
    }

    #[test]
    fn reports_unresolvable_and_unsupported_devices() {
        for (name, expected) in [
            ("example.com/gpu=b", "unresolvable CDI devices example.com/gpu=b"),
            ("example.com/gpu", "unresolvable"),
            ("example.com/gpu=unsupported", "netDevices"),
        ] {
            let error = inject(&[name]).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }
}
