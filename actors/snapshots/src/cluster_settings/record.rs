//! The stored record of the control hosts' backup flags, and how a start of a host changes it. No I/O.
//!
//! Each control host has entries of its own, so hosts that differ do not overwrite each other. Of several entries of
//! one kind, the one that was added last counts.

use kactor_cluster::host::GROUP;
use kactor_protocol::ids::ReplicaId;
use kactor_protocol::store::Key;
use serde::{Deserialize, Serialize};

use crate::settings::{BackupSetting, SharedBackupSettings};

pub(super) const RESOURCE: &str = "settings";

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettingsRecord {
    /// Oldest first.
    entries: Vec<SettingEntry>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct SettingEntry {
    cluster: String,
    /// Not the host's name, so that a blank machine with that name removes nothing.
    replica: ReplicaId,
    setting: BackupSetting,
}

impl SettingsRecord {
    pub fn key() -> Key {
        Key::new(GROUP, RESOURCE, "", "backups").expect("the constant key is valid")
    }

    /// Replaces a host's entries with its flags. The entries of hosts that are no longer `members` stay until a member
    /// gives or withdraws a setting of their kind.
    pub(super) fn with_flags(
        mut self,
        (cluster, host): (&str, ReplicaId),
        flags: &[BackupSetting],
        members: &[ReplicaId],
    ) -> Self {
        let owner = |it: &SettingEntry| (it.cluster == cluster).then_some(it.replica);
        let own = self.entries.iter().filter(|it| owner(it) == Some(host));
        let earlier: Vec<BackupSetting> = own.map(|it| it.setting.clone()).collect();
        self.entries.retain(|entry| match owner(entry) {
            Some(it) if it == host => flags.contains(&entry.setting),
            Some(it) if members.contains(&it) => true,
            _ => !flags.iter().chain(&earlier).any(|it| it.is_same_kind(&entry.setting)),
        });
        let entry = |setting: &BackupSetting| SettingEntry {
            cluster: cluster.to_owned(),
            replica: host,
            setting: setting.clone(),
        };
        let added =
            flags.iter().filter(|it| !earlier.contains(it) && **it != BackupSetting::NO_RECIPIENTS);
        self.entries.extend(added.map(entry));
        self
    }

    /// The settings for the cluster with this ID.
    pub fn shared(&self, cluster: &str) -> SharedBackupSettings {
        let mut shared = SharedBackupSettings::default();
        for SettingEntry { cluster: given_in, setting, .. } in self.entries.iter().rev() {
            if shared.active.iter().chain(&shared.paused).any(|it| it.is_same_kind(setting)) {
                continue;
            }
            match given_in != cluster && setting.is_paused_by_restore() {
                true => shared.paused.push(setting.clone()),
                false => shared.active.push(setting.clone()),
            }
        }
        shared
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `k` and `l` are recipients, `0` is `none`, and other letters are schedules of volumes.
    fn settings(text: &str) -> Vec<BackupSetting> {
        let setting = |it: char| match it {
            '0' => BackupSetting::NO_RECIPIENTS,
            'k' | 'l' => BackupSetting::Recipients(vec![it.to_string()]),
            _ => BackupSetting::VolumeSchedule(it.to_string()),
        };
        text.chars().map(setting).collect()
    }

    #[test]
    fn starts_of_hosts_change_and_remove_settings_without_flapping() {
        // Each start is HOST=FLAGS. Host 9 has left, and `old` is host 1 before a restore.
        for (starts, active, paused) in [
            ("1=a 2=", "a", ""),
            ("1=a 2=b 1=a", "b", ""),
            ("1=a 2=a 1=b 2=a", "b", ""),
            ("1=a 2=b 2=", "a", ""),
            ("1=a 1=", "", ""),
            ("9=a 1=", "a", ""),
            ("9=a 1=b 1=", "", ""),
            ("1=a 9=a 1=", "", ""),
            ("1=k 2=", "k", ""),
            ("1=k 1=", "", ""),
            ("1=k 2=k 1=", "k", ""),
            ("9=k 1= 2=", "k", ""),
            ("1=k 2=l 2=", "k", ""),
            ("old=k 1=k 1=", "", ""),
            ("1=k 2=0", "k", ""),
            ("1=k 1=0", "", ""),
            ("9=k 2=0", "", ""),
            ("old=ak 1=", "k", "a"),
            ("old=ak 2=a", "ak", ""),
        ] {
            let (mut record, members) = (SettingsRecord::default(), [1, 2].map(ReplicaId));
            for (host, flags) in starts.split(' ').map(|it| it.split_once('=').unwrap()) {
                let host = host.parse().map_or((host, ReplicaId(1)), |it| ("c", ReplicaId(it)));
                record = record.with_flags(host, &settings(flags), &members);
                assert_eq!(record.clone().with_flags(host, &settings(flags), &members), record);
            }
            let expected = SharedBackupSettings {
                active: settings(active),
                paused: settings(paused),
                trial: None,
            };
            assert_eq!(record.shared("c"), expected, "{starts}");
        }
    }

    #[test]
    fn reads_and_writes_first_format() {
        let golden =
            kactor_json::parse(include_bytes!("../formats/backup-settings.1.json")).unwrap();
        let record: SettingsRecord = kactor_json::from_value(golden.clone()).unwrap();
        assert_eq!(kactor_json::json!(record), golden);
    }
}
