//! A backup's identity in its tags, which restic keeps when it copies or retags a backup.

use crate::backup::{Backup, Consistency};
use crate::identity::{CopyIdentity, Point};

/// The ID of the store, which a snapshot restore changes.
pub const STORE_TAG: &str = "cluster=";
pub const VOLUME_TAG: &str = "volume=";
pub const CLAIM_UID_TAG: &str = "claim-uid=";
/// The application has opted out of the freeze, and its pre hooks succeeded. That is its own guarantee. The engine
/// stores this tag only if the host confirms it after the read.
pub const HOOKS_TAG: &str = "guarantee=hooks";
/// The directory's label had this backup's point on the disk before the backup began. A full disk can prevent that.
pub const LABELED_TAG: &str = "labeled=true";
/// The identity's JSON, with semicolons for the commas that a tag cannot contain.
const COPY_TAG: &str = "copy=";
/// The other PVCs that were captured with this one, separated by semicolons.
const GROUP_TAG: &str = "with=";

/// The tag for `own`, if its group has other claims. Each list begins with the next member, so they form a ring.
pub fn group_tag(claims: &[&str], own: &str) -> Option<String> {
    let at = claims.iter().position(|it| *it == own)?;
    let others = [&claims[at + 1..], &claims[..at]].concat();
    (!others.is_empty()).then(|| format!("{GROUP_TAG}{}", others.join(";")))
}

/// `identity` is that of the backup, not of the directory. The first three tags are those of 0.2.
pub fn backup_tags(
    identity: &CopyIdentity,
    store: &str,
    volume: &str,
    claim_uid: &str,
) -> Vec<String> {
    vec![
        format!("{VOLUME_TAG}{volume}"),
        format!("{CLAIM_UID_TAG}{claim_uid}"),
        format!("{STORE_TAG}{store}"),
        format!("{COPY_TAG}{}", identity.to_annotation().replace(',', ";")),
    ]
}

impl Backup {
    /// The part of the ID that restic shows.
    pub fn short_id(&self) -> String {
        self.id.chars().take(8).collect()
    }

    pub fn tag(&self, prefix: &str) -> Option<&str> {
        self.tags.iter().find_map(|it| it.strip_prefix(prefix))
    }

    /// The other PVCs of its group, whose backups have the same time.
    pub fn companions(&self) -> Vec<&str> {
        self.tag(GROUP_TAG).unwrap_or_default().split_terminator(';').collect()
    }

    /// `None` for a backup of 0.2 or of another program.
    pub fn tagged_identity(&self) -> Option<CopyIdentity> {
        CopyIdentity::parse(Some(&self.tag(COPY_TAG)?.replace(';', ",")))
    }

    /// The identity, if a label without this backup's point proves that the directory was rolled back.
    pub fn labeled_identity(&self) -> Option<CopyIdentity> {
        self.tagged_identity().filter(|_| self.tags.iter().any(|it| it == LABELED_TAG))
    }

    /// `None` if another program made the backup.
    pub fn identity(&self) -> Option<CopyIdentity> {
        let first = |volume| CopyIdentity::first(None, volume).copied_at(Point(self.time.0));
        self.tagged_identity().or_else(|| self.tag(VOLUME_TAG).map(first))
    }

    pub fn has_guarantee(&self) -> bool {
        self.consistency.is_some_and(Consistency::is_crash_consistent)
            || self.tags.iter().any(|it| it == HOOKS_TAG)
    }

    /// Whether this and a companion's backup together show one instant.
    pub fn is_same_instant(&self, other: &Self) -> bool {
        self.time == other.time && self.has_guarantee() && other.has_guarantee()
    }

    /// The rule of 0.2: whether it was made of this very PV or PVC.
    pub fn is_of(&self, volume: &str, claim_uid: &str) -> bool {
        self.tag(VOLUME_TAG) == Some(volume) || self.tag(CLAIM_UID_TAG) == Some(claim_uid)
    }
}

#[cfg(test)]
mod tests {
    use kactor_protocol::Timestamp;

    use super::*;

    #[test]
    fn reads_and_writes_the_first_format_of_a_group() {
        let golden = include_str!("formats/group-tag.1.txt").trim_end();
        let backup = Backup {
            id: String::new(),
            time: Timestamp(0),
            hostname: String::new(),
            tags: vec![golden.to_owned()],
            description: None,
            bytes: None,
            files: 0,
            consistency: None,
        };
        assert_eq!(backup.companions(), ["c", "a"]);
        assert_eq!(group_tag(&["a", "b", "c"], "b").as_deref(), Some(golden));
        assert_eq!(group_tag(&["a"], "a"), None);
    }
}
