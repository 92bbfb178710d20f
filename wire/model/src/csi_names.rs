//! Names for CSI volumes that the control plane and the nodes must compute identically.
//!
//! Upstream: pkg/volume/csi `getAttachmentName`, pkg/volume/util `GetUniqueVolumeName`.

use sha2::{Digest, Sha256};

/// The name of the VolumeAttachment for a volume and a node.
pub fn attachment_name(driver: &str, handle: &str, node: &str) -> String {
    format!("csi-{}", hash(&[handle, driver, node]))
}

/// Whether a VolumeAttachment with this name was created by the control plane rather than a user.
pub fn is_attachment_name(name: &str) -> bool {
    let hash = name.strip_prefix("csi-").unwrap_or_default();
    hash.len() == 64 && hash.bytes().all(|it| matches!(it, b'0'..=b'9' | b'a'..=b'f'))
}

/// The unique volume name used in a node's `status.volumesInUse` and `status.volumesAttached`.
pub fn unique_volume_name(driver: &str, handle: &str) -> String {
    format!("kubernetes.io/csi/{driver}^{handle}")
}

/// Splits a unique volume name into the driver and the volume handle.
pub fn split_unique_volume_name(volume: &str) -> Option<(&str, &str)> {
    volume.strip_prefix("kubernetes.io/csi/")?.split_once('^')
}

/// The hex-encoded SHA-256 of the concatenated strings.
pub fn hash(strings: &[&str]) -> String {
    let mut hash = Sha256::new();
    strings.iter().for_each(|it| hash.update(it.as_bytes()));
    hex::encode(hash.finalize())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn volume_name_round_trips() {
        assert_eq!(
            split_unique_volume_name(&unique_volume_name("d.io", "a^b/c")),
            Some(("d.io", "a^b/c"))
        );
        assert_eq!(split_unique_volume_name("kubernetes.io/nfs/x^y"), None);
    }

    #[test]
    fn recognizes_attachment_names() {
        let name = attachment_name("d", "h", "n");
        assert_eq!(name, "csi-9072ed11cc1acb5fa433a877ff339b6311d013f33bddd1d0092711a8ace5b16d");
        assert!(is_attachment_name(&name));
        for other in ["csi-", "va-1", &name[..60], &*name.to_uppercase()] {
            assert!(!is_attachment_name(other), "{other}");
        }
    }
}
