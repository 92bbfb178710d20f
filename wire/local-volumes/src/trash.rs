//! The Node annotation that tells the control plane which deleted volumes are in a host's trash.
//!
//! It holds digests rather than names. A claim gets a volume back by naming it, so the name must stay unknown to whoever
//! uses the namespace's name next, even if they can read Nodes.

use std::collections::BTreeMap;

use sha2::{Digest, Sha256};

/// A JSON object that maps each parent directory of volumes to space-separated digests. Absent if the trash is empty.
pub const TRASH_ANNOTATION: &str = "kactor.dev/trash";
const DIGEST_BYTES: usize = 6;

/// A deleted volume and the claim that it belonged to.
#[derive(Debug, Clone, Copy)]
pub struct DeletedVolume<'a> {
    pub namespace: &'a str,
    pub claim: &'a str,
    pub volume: &'a str,
}

impl DeletedVolume<'_> {
    /// The names that its directory can have: kactor's own, and that of k3s' local-path-provisioner.
    fn dir_names(self) -> [String; 2] {
        [self.volume.to_owned(), format!("{}_{}_{}", self.volume, self.namespace, self.claim)]
    }

    fn digest(self, dir_name: &str) -> String {
        let text = format!("{}/{}/{}/{dir_name}", self.namespace, self.claim, self.volume);
        hex::encode(&Sha256::digest(text.as_bytes())[..DIGEST_BYTES])
    }

    /// Returns the path at which the host restores this volume, if the annotation lists it.
    pub fn find(self, annotation: &str) -> Option<String> {
        let dirs: BTreeMap<String, String> = serde_json::from_str(annotation).ok()?;
        self.dir_names().into_iter().find_map(|name| {
            let digest = self.digest(&name);
            let (parent, _) = dirs.iter().find(|it| it.1.split(' ').any(|it| it == digest))?;
            Some(format!("{}/{name}", parent.trim_end_matches('/')))
        })
    }
}

/// Returns the annotation for these volumes and their former paths, or `None` if there are none.
pub fn annotation(volumes: &[(DeletedVolume<'_>, String)]) -> Option<String> {
    let mut dirs: BTreeMap<&str, String> = BTreeMap::new();
    for (volume, path) in volumes {
        let Some((parent, name)) = path.rsplit_once('/') else { continue };
        let name = if volume.dir_names()[1] == name { name } else { volume.volume };
        let digests = dirs.entry(parent).or_default();
        if !digests.is_empty() {
            digests.push(' ');
        }
        digests.push_str(&volume.digest(name));
    }
    serde_json::to_string(&dirs).ok().filter(|_| !dirs.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_a_volume_only_for_its_own_claim() {
        let deleted = |namespace, claim, volume| DeletedVolume { namespace, claim, volume };
        let text = annotation(&[
            (deleted("shop", "db", "pvc-1"), "/srv/pvc-1".to_owned()),
            (deleted("shop", "db", "pvc-2"), "/k3s/pvc-2_shop_db".to_owned()),
            (deleted("shop", "db", "pvc-3"), "/k3s/pvc-3_custom".to_owned()),
        ])
        .unwrap();
        assert!(!text.contains("pvc-") && !text.contains("shop"), "{text}");
        for (volume, path) in [
            (deleted("shop", "db", "pvc-1"), Some("/srv/pvc-1")),
            (deleted("shop", "db", "pvc-2"), Some("/k3s/pvc-2_shop_db")),
            (deleted("shop", "db", "pvc-3"), Some("/k3s/pvc-3")),
            (deleted("other", "db", "pvc-1"), None),
            (deleted("shop", "other", "pvc-1"), None),
            (deleted("shop", "db", "pvc-2_shop_db"), None),
        ] {
            assert_eq!(volume.find(&text).as_deref(), path, "{volume:?}");
        }
        assert_eq!(annotation(&[]), None);
    }

    #[test]
    fn reads_the_released_format() {
        let volume = DeletedVolume { namespace: "shop", claim: "db", volume: "pvc-1" };
        assert_eq!(volume.find(r#"{"/srv":"0 d23b64f0e09d"}"#).as_deref(), Some("/srv/pvc-1"));
    }
}
