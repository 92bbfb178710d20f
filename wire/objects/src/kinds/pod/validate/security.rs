//! Validates the security contexts of a pod and its containers.
//!
//! This rejects only settings that are invalid or contradictory. Whether a cluster allows a privileged pod is decided
//! by Pod Security admission.

use std::collections::BTreeSet;

use kactor_json::Value;

use super::windows;
use crate::field_error::{FieldError, FieldPath};
use crate::json;
use crate::kinds::pod::default::CONTAINER_LISTS;
use crate::names;

const ID_MAX: i64 = i32::MAX as i64;
const SYSCTL_BYTES_MAX: usize = 253;
const SYSCTL_FORMAT: &str =
    "^([a-z0-9]([-_a-z0-9]*[a-z0-9])?[\\./])*[a-z0-9]([-_a-z0-9]*[a-z0-9])?$";
const APPARMOR_BYTES_MAX: usize = 4095;
pub(super) const PROFILE_TYPES: &[&str] = &["Localhost", "RuntimeDefault", "Unconfined"];

/// Validates the pod's security context, host namespaces and operating system.
pub(super) fn validate_pod(spec: &Value, path: &FieldPath) -> Vec<FieldError> {
    let (context, context_path) =
        (json::get(spec, "securityContext"), path.child("securityContext"));
    let mut errors = validate_ids(context, &["fsGroup", "runAsUser", "runAsGroup"], &context_path);
    for (index, group) in json::list(context, "supplementalGroups").iter().enumerate() {
        errors.extend(validate_id(group, context_path.child("supplementalGroups").index(index)));
    }
    if json::is_true(spec, "hostPID") && json::is_true(spec, "shareProcessNamespace") {
        let detail = "ShareProcessNamespace and HostPID cannot both be enabled";
        errors.push(FieldError::invalid(context_path.child("shareProcessNamespace"), true, detail));
    }
    errors.extend(validate_sysctls(spec, &context_path.child("sysctls")));
    for (field, supported) in [
        ("fsGroupChangePolicy", &["Always", "OnRootMismatch"][..]),
        ("supplementalGroupsPolicy", &["Merge", "Strict"]),
        ("seLinuxChangePolicy", &["MountOption", "Recursive"]),
    ] {
        errors.extend(FieldError::check_enum(context, field, &context_path, supported));
    }
    errors.extend(validate_profiles(context, &context_path));
    errors.extend(windows::validate_options(context, &context_path));
    errors.extend(validate_host_users(spec, path));
    errors.extend(validate_os(spec, path));
    errors
}

/// Validates the security context of one container. `spec` is the pod's spec.
pub(super) fn validate_container(
    container: &Value,
    spec: &Value,
    path: &FieldPath,
) -> Vec<FieldError> {
    let (context, context_path) =
        (json::get(container, "securityContext"), path.child("securityContext"));
    let mut errors = validate_ids(context, &["runAsUser", "runAsGroup"], &context_path);
    errors.extend(FieldError::check_enum(
        context,
        "procMount",
        &context_path,
        &["Default", "Unmasked"],
    ));
    let uses_host_users = json::get(spec, "hostUsers").as_bool() != Some(false);
    if uses_host_users && json::text(context, "procMount") == "Unmasked" {
        let detail = "`hostUsers` must be false to use `Unmasked`";
        errors.push(FieldError::invalid(context_path.child("procMount"), "Unmasked", detail));
    }
    if json::get(context, "allowPrivilegeEscalation").as_bool() == Some(false) {
        let mut report_conflict = |setting: &str| {
            let detail = format!("cannot set `allowPrivilegeEscalation` to false and {setting}");
            errors.push(FieldError::invalid(context_path.clone(), context.clone(), detail));
        };
        if json::is_true(context, "privileged") {
            report_conflict("`privileged` to true");
        }
        if json::list(context, "capabilities.add").iter().any(|it| it == "CAP_SYS_ADMIN") {
            report_conflict("`capabilities.Add` CAP_SYS_ADMIN");
        }
    }
    errors.extend(validate_profiles(context, &context_path));
    errors.extend(windows::validate_options(context, &context_path));
    errors
}

fn validate_ids(context: &Value, fields: &[&str], path: &FieldPath) -> Vec<FieldError> {
    fields.iter().filter_map(|it| validate_id(json::get(context, it), path.child(it))).collect()
}

fn validate_id(value: &Value, path: FieldPath) -> Option<FieldError> {
    let id = value.as_i64()?;
    let detail = names::out_of_range(0, ID_MAX);
    (!(0..=ID_MAX).contains(&id)).then(|| FieldError::invalid(path, id, detail))
}

/// Validates the seccomp and AppArmor profiles. Each needs a type, and only `Localhost` has a `localhostProfile`.
pub(super) fn validate_profiles(context: &Value, path: &FieldPath) -> Vec<FieldError> {
    let mut errors = Vec::new();
    for (field, name) in [("seccompProfile", "seccomp"), ("appArmorProfile", "AppArmor")] {
        let (profile, path) = (json::get(context, field), path.child(field));
        if profile.is_null() {
            continue;
        }
        let profile_type = json::text(profile, "type");
        if profile_type.is_empty() {
            let detail = format!("type is required when {field} is set");
            errors.push(FieldError::required(path.child("type"), detail));
        } else if !PROFILE_TYPES.contains(&profile_type) {
            errors.push(FieldError::not_supported(path.child("type"), profile_type, PROFILE_TYPES));
        }
        let file = json::get(profile, "localhostProfile");
        let path = path.child("localhostProfile");
        match file.as_str() {
            _ if name == "AppArmor" && !PROFILE_TYPES.contains(&profile_type) => {}
            None if profile_type == "Localhost" => {
                let detail = format!("must be set when {name} type is Localhost");
                errors.push(FieldError::required(path, detail));
            }
            Some(_) if profile_type != "Localhost" => {
                let detail = format!("can only be set when {name} type is Localhost");
                errors.push(FieldError::invalid(path, file.clone(), detail));
            }
            Some(file) if name == "seccomp" => {
                errors.extend(FieldError::each_invalid(&path, file, names::descending_path(file)));
            }
            Some(file) => errors.extend(validate_apparmor_profile(file, path)),
            None => {}
        }
    }
    errors
}

fn validate_apparmor_profile(name: &str, path: FieldPath) -> Option<FieldError> {
    match name.trim() {
        it if it != name => {
            Some(FieldError::invalid(path, name, "must not be padded with whitespace"))
        }
        "" => Some(FieldError::required(path, "must be set when AppArmor type is Localhost")),
        it if it.len() > APPARMOR_BYTES_MAX => Some(FieldError::too_long(path, APPARMOR_BYTES_MAX)),
        _ => None,
    }
}

fn validate_sysctls(spec: &Value, path: &FieldPath) -> Vec<FieldError> {
    let (mut errors, mut seen) = (Vec::new(), BTreeSet::new());
    for (index, it) in json::list(spec, "securityContext.sysctls").iter().enumerate() {
        let (name, path) = (json::text(it, "name"), path.index(index).child("name"));
        if name.is_empty() {
            errors.push(FieldError::required(path.clone(), ""));
        } else if !is_sysctl_name(name) {
            let detail = format!(
                "must have at most {SYSCTL_BYTES_MAX} characters and match regex {SYSCTL_FORMAT}"
            );
            errors.push(FieldError::invalid(path.clone(), name, detail));
        } else if seen.contains(&name) {
            errors.push(FieldError::duplicate(path.clone(), name));
        }
        seen.insert(name);
        let dotted = name.replace('/', ".");
        let has_prefix = |prefixes: &[&str]| prefixes.iter().any(|it| dotted.starts_with(it));
        if json::is_true(spec, "hostNetwork") && has_prefix(&["net."]) {
            let detail = "may not be specified when 'hostNetwork' is true";
            errors.push(FieldError::invalid(path, name, detail));
        } else if json::is_true(spec, "hostIPC")
            && (dotted == "kernel.sem" || has_prefix(&["kernel.shm", "kernel.msg", "fs.mqueue."]))
        {
            let detail = "may not be specified when 'hostIPC' is true";
            errors.push(FieldError::invalid(path, name, detail));
        }
    }
    errors
}

fn is_sysctl_name(name: &str) -> bool {
    let is_alphanumeric = |it: char| it.is_ascii_lowercase() || it.is_ascii_digit();
    let is_valid_char = |it: char| is_alphanumeric(it) || it == '-' || it == '_';
    let is_segment = |it: &str| {
        it.starts_with(is_alphanumeric)
            && it.ends_with(is_alphanumeric)
            && it.chars().all(is_valid_char)
    };
    name.len() <= SYSCTL_BYTES_MAX && name.split(['.', '/']).all(is_segment)
}

/// A pod in its own user namespace cannot share other namespaces with the host.
fn validate_host_users(spec: &Value, path: &FieldPath) -> Vec<FieldError> {
    if json::get(spec, "hostUsers").as_bool() != Some(false) {
        return Vec::new();
    }
    let detail = "when `hostUsers` is false";
    let mut errors = Vec::new();
    // Upstream spells two of the fields with their Go names, and users search for these exact messages.
    for (field, error_name) in
        [("hostNetwork", "hostNetwork"), ("hostPID", "HostPID"), ("hostIPC", "HostIPC")]
    {
        if json::is_true(spec, field) {
            errors.push(FieldError::forbidden(path.child(error_name), detail));
        }
    }
    for (container, path) in containers_with_paths(spec, path) {
        if !json::list(container, "volumeDevices").is_empty() {
            errors.push(FieldError::forbidden(path.child("volumeDevices"), detail));
        }
    }
    errors
}

/// Rejects the fields that do not apply to the operating system in `spec.os`.
fn validate_os(spec: &Value, path: &FieldPath) -> Vec<FieldError> {
    let os = json::get(spec, "os");
    let (pod_fields, container_fields, detail): (&[&str], &[&str], _) = match json::text(os, "name")
    {
        _ if os.is_null() => return Vec::new(),
        "" => return vec![FieldError::required(path.child("os.name"), "")],
        "linux" => (
            &["securityContext.windowsOptions"],
            &["windowsOptions"],
            "windows options cannot be set for a linux pod",
        ),
        "windows" => (LINUX_POD_FIELDS, LINUX_CONTAINER_FIELDS, "cannot be set for a windows pod"),
        other => {
            let supported = ["linux", "windows"];
            return vec![FieldError::not_supported(path.child("os"), other, &supported)];
        }
    };
    let is_set = |value: &Value, field: &str| match json::get(value, field) {
        Value::Null => false,
        Value::Bool(false) => !matches!(field, "hostPID" | "hostIPC"),
        Value::Array(it) => !it.is_empty(),
        _ => true,
    };
    let mut errors: Vec<FieldError> = pod_fields
        .iter()
        .filter(|it| is_set(spec, it))
        .map(|it| FieldError::forbidden(path.child(it), detail))
        .collect();
    for (container, path) in containers_with_paths(spec, path) {
        let (context, path) =
            (json::get(container, "securityContext"), path.child("securityContext"));
        let set_fields = container_fields.iter().filter(|it| !json::get(context, it).is_null());
        errors.extend(set_fields.map(|it| FieldError::forbidden(path.child(it), detail)));
    }
    errors
}

const LINUX_POD_FIELDS: &[&str] = &[
    "securityContext.appArmorProfile",
    "securityContext.seLinuxOptions",
    "hostUsers",
    "hostPID",
    "hostIPC",
    "securityContext.seccompProfile",
    "securityContext.fsGroup",
    "securityContext.fsGroupChangePolicy",
    "securityContext.sysctls",
    "shareProcessNamespace",
    "securityContext.runAsUser",
    "securityContext.runAsGroup",
    "securityContext.supplementalGroups",
    "securityContext.supplementalGroupsPolicy",
    "securityContext.seLinuxChangePolicy",
];
const LINUX_CONTAINER_FIELDS: &[&str] = &[
    "appArmorProfile",
    "seLinuxOptions",
    "seccompProfile",
    "capabilities",
    "readOnlyRootFilesystem",
    "privileged",
    "allowPrivilegeEscalation",
    "procMount",
    "runAsUser",
    "runAsGroup",
];

/// Every container with its path, in upstream's order.
pub(crate) fn containers_with_paths<'a>(
    spec: &'a Value,
    path: &'a FieldPath,
) -> impl Iterator<Item = (&'a Value, FieldPath)> {
    CONTAINER_LISTS.into_iter().flat_map(move |list| {
        let indexed = json::list(spec, list).iter().enumerate();
        indexed.map(move |(index, it)| (it, path.child(list).index(index)))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use kactor_json::json;

    fn format_errors(errors: &[FieldError]) -> String {
        errors.iter().map(|it| format!("  {it}\n")).collect()
    }

    #[test]
    fn validates_pod_security_context() {
        let mut out = String::new();
        for spec in [
            json!({"securityContext": {"runAsUser": 0, "fsGroup": 2147483647, "seLinuxOptions": {"level": "s0"}}}),
            json!({"securityContext": {"runAsUser": -1, "supplementalGroups": [1, 2147483648_i64]}}),
            json!({"hostPID": true, "shareProcessNamespace": true}),
            json!({"securityContext": {"sysctls": [{"name": "net.core/somaxconn"}, {"name": "A"}, {"name": ""}]}, "hostNetwork": true}),
            json!({"securityContext": {"fsGroupChangePolicy": "Never", "supplementalGroupsPolicy": "Strict"}}),
            json!({"securityContext": {"seccompProfile": {"type": "Localhost", "localhostProfile": "../a"}}}),
            json!({"securityContext": {"seccompProfile": {"type": "Bogus"}, "appArmorProfile": {}}}),
            json!({"securityContext": {"appArmorProfile": {"type": "Unconfined", "localhostProfile": "a"}}}),
            json!({"hostUsers": false, "hostIPC": true, "hostNetwork": true}),
            json!({"os": {"name": "linux"}, "securityContext": {"windowsOptions": {}}}),
            json!({"os": {"name": "windows"}, "containers": [{"securityContext": {"runAsUser": 1}}]}),
            json!({"os": {"name": "plan9"}}),
        ] {
            out += &format!(
                "{spec}\n{}",
                format_errors(&validate_pod(&spec, &FieldPath::new("spec")))
            );
        }
        expect_test::expect![[r#"
            {"securityContext":{"fsGroup":2147483647,"runAsUser":0,"seLinuxOptions":{"level":"s0"}}}
            {"securityContext":{"runAsUser":-1,"supplementalGroups":[1,2147483648]}}
              spec.securityContext.runAsUser: Invalid value: -1: must be between 0 and 2147483647, inclusive
              spec.securityContext.supplementalGroups[1]: Invalid value: 2147483648: must be between 0 and 2147483647, inclusive
            {"hostPID":true,"shareProcessNamespace":true}
              spec.securityContext.shareProcessNamespace: Invalid value: true: ShareProcessNamespace and HostPID cannot both be enabled
            {"hostNetwork":true,"securityContext":{"sysctls":[{"name":"net.core/somaxconn"},{"name":"A"},{"name":""}]}}
              spec.securityContext.sysctls[0].name: Invalid value: "net.core/somaxconn": may not be specified when 'hostNetwork' is true
              spec.securityContext.sysctls[1].name: Invalid value: "A": must have at most 253 characters and match regex ^([a-z0-9]([-_a-z0-9]*[a-z0-9])?[\./])*[a-z0-9]([-_a-z0-9]*[a-z0-9])?$
              spec.securityContext.sysctls[2].name: Required value
            {"securityContext":{"fsGroupChangePolicy":"Never","supplementalGroupsPolicy":"Strict"}}
              spec.securityContext.fsGroupChangePolicy: Unsupported value: "Never": supported values: "Always", "OnRootMismatch"
            {"securityContext":{"seccompProfile":{"localhostProfile":"../a","type":"Localhost"}}}
              spec.securityContext.seccompProfile.localhostProfile: Invalid value: "../a": must not contain '..'
            {"securityContext":{"appArmorProfile":{},"seccompProfile":{"type":"Bogus"}}}
              spec.securityContext.seccompProfile.type: Unsupported value: "Bogus": supported values: "Localhost", "RuntimeDefault", "Unconfined"
              spec.securityContext.appArmorProfile.type: Required value: type is required when appArmorProfile is set
            {"securityContext":{"appArmorProfile":{"localhostProfile":"a","type":"Unconfined"}}}
              spec.securityContext.appArmorProfile.localhostProfile: Invalid value: "a": can only be set when AppArmor type is Localhost
            {"hostIPC":true,"hostNetwork":true,"hostUsers":false}
              spec.hostNetwork: Forbidden: when `hostUsers` is false
              spec.HostIPC: Forbidden: when `hostUsers` is false
            {"os":{"name":"linux"},"securityContext":{"windowsOptions":{}}}
              spec.securityContext.windowsOptions: Forbidden: windows options cannot be set for a linux pod
            {"containers":[{"securityContext":{"runAsUser":1}}],"os":{"name":"windows"}}
              spec.containers[0].securityContext.runAsUser: Forbidden: cannot be set for a windows pod
            {"os":{"name":"plan9"}}
              spec.os: Unsupported value: "plan9": supported values: "linux", "windows"
        "#]].assert_eq(&out);
    }

    #[test]
    fn validates_container_security_context() {
        let mut out = String::new();
        for context in [
            json!({"runAsUser": 0, "privileged": true, "capabilities": {"add": ["SYS_ADMIN"]}}),
            json!({"runAsGroup": -5, "procMount": "Bogus"}),
            json!({"procMount": "Unmasked"}),
            json!({"allowPrivilegeEscalation": false, "privileged": true}),
            json!({"allowPrivilegeEscalation": false, "capabilities": {"add": ["CAP_SYS_ADMIN"]}}),
            json!({"seccompProfile": {"type": "Localhost"}}),
        ] {
            let it = json!({"securityContext": context});
            out += &format!(
                "{context}\n{}",
                format_errors(&validate_container(&it, &json!({}), &FieldPath::new("c")))
            );
        }
        expect_test::expect![[r#"
            {"capabilities":{"add":["SYS_ADMIN"]},"privileged":true,"runAsUser":0}
            {"procMount":"Bogus","runAsGroup":-5}
              c.securityContext.runAsGroup: Invalid value: -5: must be between 0 and 2147483647, inclusive
              c.securityContext.procMount: Unsupported value: "Bogus": supported values: "Default", "Unmasked"
            {"procMount":"Unmasked"}
              c.securityContext.procMount: Invalid value: "Unmasked": `hostUsers` must be false to use `Unmasked`
            {"allowPrivilegeEscalation":false,"privileged":true}
              c.securityContext: Invalid value: {"allowPrivilegeEscalation":false,"privileged":true}: cannot set `allowPrivilegeEscalation` to false and `privileged` to true
            {"allowPrivilegeEscalation":false,"capabilities":{"add":["CAP_SYS_ADMIN"]}}
              c.securityContext: Invalid value: {"allowPrivilegeEscalation":false,"capabilities":{"add":["CAP_SYS_ADMIN"]}}: cannot set `allowPrivilegeEscalation` to false and `capabilities.Add` CAP_SYS_ADMIN
            {"seccompProfile":{"type":"Localhost"}}
              c.securityContext.seccompProfile.localhostProfile: Required value: must be set when seccomp type is Localhost
        "#]].assert_eq(&out);
        let unmasked = json!({"securityContext": {"procMount": "Unmasked"}});
        assert!(
            validate_container(&unmasked, &json!({"hostUsers": false}), &FieldPath::new("c"))
                .is_empty()
        );
    }
}
