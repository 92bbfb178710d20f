//! The SELinux label with which a PersistentVolume is mounted (`-o context=`), so that its files need no relabeling.
//!
//! Upstream: pkg/volume/util `GetMountSELinuxLabel`, and `InitLabels` of opencontainers/selinux.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use kactor_pod::spec::{Pod, SeLinuxChangePolicy};

use crate::volumes::error::UnusableVolumeError;

/// Returns the label that the host's policy gives to containers' files, or `None` without SELinux or a container
/// policy. `root` is the host's root directory. Blocking.
pub(super) fn container_file_label(root: &Path) -> Option<String> {
    if !root.join("sys/fs/selinux/enforce").exists() {
        return None;
    }
    let dir = root.join("etc/selinux");
    let policy = read_setting(&dir.join("config"), "SELINUXTYPE")?;
    read_setting(&dir.join(policy).join("contexts/lxc_contexts"), "file")
}

fn read_setting(file: &Path, name: &str) -> Option<String> {
    let text = fs::read_to_string(file).ok()?;
    let mut settings = text.lines().filter_map(|it| it.split_once('='));
    let (_, value) = settings.find(|(key, _)| key.trim() == name)?;
    Some(value.trim().trim_matches('"').to_owned())
}

/// Returns the label for a pod's volume: `file_label` with the user and level of the containers that mount it. Without
/// a level there is none, because the runtime then picks a random one.
pub(super) fn mount_label(
    pod: &Pod,
    volume: &str,
    file_label: &str,
) -> Result<Option<String>, UnusableVolumeError> {
    let context = &pod.spec.security_context;
    let parts: Vec<&str> = file_label.splitn(4, ':').collect();
    let (SeLinuxChangePolicy::MountOption, &[default_user, role, kind, ..]) =
        (context.se_linux_change_policy, parts.as_slice())
    else {
        return Ok(None);
    };
    let mut labels = BTreeSet::new();
    for container in pod.spec.init_containers.iter().chain(&pod.spec.containers) {
        let is_mounted = container.volume_mounts.iter().any(|it| it.name == volume);
        let options = container.security_context.se_linux_options.as_ref();
        let options = options.or(context.se_linux_options.as_ref());
        let Some(options) = options.filter(|it| is_mounted && !it.level.is_empty()) else {
            continue;
        };
        let user = if options.user.is_empty() { default_user } else { options.user.as_str() };
        let label = format!("{user}:{role}:{kind}:{}", options.level);
        // The API does not validate these fields, and a quote would end the label and start other mount options.
        if !is_plain(user, "_.-") || !is_plain(&options.level, "_.-:,") {
            return Err(UnusableVolumeError::InvalidSelinuxLabel { label });
        }
        labels.insert(label);
    }
    if labels.len() > 1 {
        return Err(UnusableVolumeError::SeveralSelinuxLabels { labels });
    }
    Ok(labels.pop_first())
}

fn is_plain(text: &str, punctuation: &str) -> bool {
    text.chars().all(|it| it.is_ascii_alphanumeric() || punctuation.contains(it))
}

#[cfg(test)]
mod tests {
    use kactor_json::{Value, json};

    use super::*;

    const FILE_LABEL: &str = "system_u:object_r:container_file_t:s0";

    #[test]
    fn reads_file_label_only_if_selinux_is_enabled() {
        let root = tempfile::tempdir().unwrap();
        let contexts = format!("process = \"p\"\nro_file = \"r\"\nfile = \"{FILE_LABEL}\"\n");
        for (path, text) in [
            ("etc/selinux/config", "# SELINUXTYPE= can be mls\nSELINUXTYPE=targeted\n"),
            ("etc/selinux/targeted/contexts/lxc_contexts", contexts.as_str()),
            ("sys/fs/selinux/enforce", "1"),
        ] {
            assert_eq!(container_file_label(root.path()), None);
            let file = root.path().join(path);
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, text).unwrap();
        }
        assert_eq!(container_file_label(root.path()).as_deref(), Some(FILE_LABEL));
    }

    #[test]
    fn label_comes_from_containers_that_mount_the_volume() {
        let level = |it: &str| json!({"seLinuxOptions": {"level": it}});
        let recursive =
            json!({"seLinuxOptions": {"level": "s0"}, "seLinuxChangePolicy": "Recursive"});
        let all_parts =
            json!({"seLinuxOptions": {"user": "u", "role": "r", "type": "t", "level": "s1"}});
        let container = |name: &str, volume: &str, context: Value| {
            let mounts = [json!({"name": volume, "mountPath": "/v"})];
            json!({"name": name, "volumeMounts": mounts, "securityContext": context})
        };
        for (pod_context, container_context, expected) in [
            (json!({}), json!({}), "Ok(None)"),
            (json!({"seLinuxOptions": {"type": "spc_t"}}), json!({}), "Ok(None)"),
            (recursive, json!({}), "Ok(None)"),
            (level("s0:c1,c2"), json!({}), "\"system_u:object_r:container_file_t:s0:c1,c2\""),
            (json!({}), all_parts, "\"u:object_r:container_file_t:s1\""),
            (level("s0"), level("s1"), "SeveralSelinuxLabels"),
            (level("s0\",ro"), json!({}), "InvalidSelinuxLabel"),
        ] {
            let containers = [
                container("a", "v", container_context),
                container("b", "v", json!({})),
                container("c", "other", level("s9")),
            ];
            let spec = json!({"securityContext": pod_context, "containers": containers});
            let pod = json!({"metadata": {"uid": "u"}, "spec": spec}).to_string();
            let pod = kactor_pod::spec::parse(pod.as_bytes()).unwrap();
            let actual = format!("{:?}", mount_label(&pod, "v", FILE_LABEL));
            assert!(actual.contains(expected), "{actual}: expected {expected}");
        }
    }
}
