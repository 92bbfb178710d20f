//! The settings for backups that the control plane also needs: the selection of PVCs, and the key.

use std::path::Path;

use anyhow::{anyhow, ensure};
use kactor_json::Value;
use kactor_model::labels::LabelSelector;
use kactor_model::{json, meta};
use kactor_protocol::node_calls::ClaimSelection;
use kactor_text::text_file;

/// On a PVC. `true` matches the default selector, and `false` excludes the PVC from every selection.
pub const BACKUP_LABEL: &str = "kactor.dev/backup";
/// On a Node. A change tells its host to read the cluster's backup settings again.
pub const SETTINGS_ANNOTATION: &str = "kactor.dev/backup-settings";
const KEY_BYTES: std::ops::RangeInclusive<usize> = 16..=4096;

pub fn is_selected(selection: &ClaimSelection, claim: &Value) -> bool {
    let class = json::text(claim, "spec.storageClassName");
    let selector = LabelSelector::parse(&selection.selector);
    meta::label(claim, BACKUP_LABEL) != Some("false")
        && (selection.classes.iter().any(|it| it == class)
            || selector.is_ok_and(|it| it.matches(meta::labels(claim))))
}

/// Reads the repositories' password as `restic --password-file` does: the whole file, without surrounding white space.
pub fn read_key(path: &Path) -> anyhow::Result<String> {
    let text = text_file::read(path)
        .map_err(|it| anyhow!("failed to read --volume-backup-key-file {it}"))?;
    ensure!(
        KEY_BYTES.contains(&text.trim().len()),
        "--volume-backup-key-file {} must contain {} to {} characters; create it with `openssl rand -hex 32`",
        path.display(),
        KEY_BYTES.start(),
        KEY_BYTES.end()
    );
    Ok(text.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use kactor_json::json;
    use kactor_snapshots::settings::DEFAULT_SELECTOR;

    use super::*;

    #[test]
    fn selects_by_label_or_class_unless_excluded() {
        for (selector, labels, class, expected) in [
            (DEFAULT_SELECTOR, json!({BACKUP_LABEL: "true"}), "other", true),
            (DEFAULT_SELECTOR, json!({}), "other", false),
            (DEFAULT_SELECTOR, json!({}), "kept", true),
            (DEFAULT_SELECTOR, json!({BACKUP_LABEL: "false"}), "kept", false),
            ("app in (db)", json!({"app": "db"}), "other", true),
            ("app in (db)", json!({"app": "db", BACKUP_LABEL: "false"}), "other", false),
        ] {
            let selection =
                ClaimSelection { selector: selector.to_owned(), classes: vec!["kept".to_owned()] };
            let claim =
                json!({"metadata": {"labels": labels}, "spec": {"storageClassName": class}});
            assert_eq!(is_selected(&selection, &claim), expected, "{selector} {claim}");
        }
    }

    #[test]
    fn key_is_trimmed_and_must_not_be_short() {
        let temp = tempfile::tempdir().unwrap();
        let path = temp.path().join("key");
        std::fs::write(&path, "0123456789abcdef\r\n").unwrap();
        assert_eq!(read_key(&path).unwrap(), "0123456789abcdef");
        std::fs::write(&path, "hunter2\n").unwrap();
        let error = read_key(&path).unwrap_err().to_string();
        assert!(error.contains("16 to") && !error.contains("hunter2"), "{error}");
    }
}
