//! A control host's access to the cluster's backup settings.
//!
//! They are an internal record and not an API object, because whoever could change the bucket or the recipients would
//! get the cluster's keys. Forks and exports leave such records out.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::Context;
use kactor_client::admin_api::settings::{Setting, SettingSource};
use kactor_cluster::host::{GROUP, Hosts};
use kactor_cluster::records::ClusterRecords;
use kactor_protocol::ids::{ReplicaId, Revision};
use kactor_protocol::store::Key;
use kactor_protocol::time::Deadline;
use kactor_store::{LEVEL_0_3, WatchItem};
use kactor_text::format::error_chain;

pub use self::record::SettingsRecord;
use crate::settings::{BackupSetting, BackupSettings, HostBackupFlags, SharedBackupSettings};
use crate::trial;

mod record;

const STORE_TIMEOUT: Duration = Duration::from_secs(30);
const REWATCH_DELAY: Duration = Duration::from_secs(1);

pub struct ClusterBackupSettings {
    records: ClusterRecords,
    replica: ReplicaId,
    flags: HostBackupFlags,
    is_published: AtomicBool,
}

impl ClusterBackupSettings {
    pub fn new(records: ClusterRecords, replica: ReplicaId, flags: HostBackupFlags) -> Arc<Self> {
        Arc::new(Self { records, replica, flags, is_published: AtomicBool::new(false) })
    }

    pub fn records(&self) -> &ClusterRecords {
        &self.records
    }

    fn deadline(&self) -> Deadline {
        Deadline::after(self.records.store().env().monotonic(), STORE_TIMEOUT)
    }

    fn with_own_flags(&self, record: SettingsRecord) -> SettingsRecord {
        let (cluster, hosts) = (self.records.cluster(), self.records.hosts());
        let members = hosts.values().filter(|it| it.is_control_of(cluster));
        let members: Vec<ReplicaId> = members.filter_map(|it| it.replica).collect();
        record.with_flags((cluster, self.replica), self.flags.given(), &members)
    }

    fn is_published(&self) -> bool {
        self.is_published.load(Ordering::Acquire)
    }

    /// Stores this host's flags, once per start. Writes nothing if they have not changed.
    pub async fn publish(&self) -> anyhow::Result<()> {
        if !self.is_published() {
            let change = |record: SettingsRecord| self.with_own_flags(record);
            let updated =
                self.records.update_record(SettingsRecord::key(), change, self.deadline()).await;
            updated.context("failed to store this host's backup settings")?;
            self.is_published.store(true, Ordering::Release);
        }
        Ok(())
    }

    /// As known to this replica. The flags of this host's previous start never count.
    fn shared(&self) -> anyhow::Result<SharedBackupSettings> {
        let is_published = self.is_published();
        let record = self.records.read_record::<SettingsRecord>(&SettingsRecord::key());
        let record = record.context("failed to read the cluster's backup settings")?;
        let record = if is_published { record } else { self.with_own_flags(record) };
        let trial = kactor_api::trial_reason(self.records.store());
        Ok(SharedBackupSettings { trial, ..record.shared(self.records.cluster()) })
    }

    /// A linearizable read.
    pub async fn confirm_shared(&self) -> anyhow::Result<SharedBackupSettings> {
        let confirmed = self.records.store().read_index(self.deadline()).await;
        confirmed.context("no leader confirmed that this host's store is current")?;
        self.shared()
    }

    /// This host's settings, from a linearizable read. Uploads and deletions must use these.
    pub async fn confirm(&self) -> anyhow::Result<BackupSettings> {
        self.flags.resolve(&self.confirm_shared().await?)
    }

    /// This host's settings as far as it knows them, for timers and reports.
    pub fn last_known(&self) -> BackupSettings {
        let resolved = self.shared().and_then(|it| self.flags.resolve(&it));
        resolved.unwrap_or_else(|_| self.flags.without_cluster())
    }

    /// Changes with the settings. `None` if no host has ever given one.
    pub fn version(&self) -> Option<String> {
        let stored = self.records.store().get(&SettingsRecord::key())?;
        Some(format!("{}/{}", self.records.cluster(), stored.modified.0))
    }

    /// Completes when the settings may have changed after this revision of the store.
    pub async fn changed_after(&self, revision: Revision) {
        let store = self.records.store();
        if let Ok(mut watch) = store.watch(&Key::resource_prefix(GROUP, record::RESOURCE), revision)
        {
            while let Ok(item) = watch.next().await {
                if matches!(item, WatchItem::Change(_)) {
                    return;
                }
            }
        }
        store.env().sleep(REWATCH_DELAY).await;
    }

    /// Fills in the values that this host inherits, for `kactor config`.
    pub fn report_inherited(&self, report: &mut [Setting]) {
        let shared = self.shared().unwrap_or_default();
        let inherited = shared.active.iter().filter(|it| self.flags.inherits(it));
        for (name, value) in inherited.flat_map(BackupSetting::flags) {
            let Some(setting) = report.iter_mut().find(|it| it.name == name) else { continue };
            setting.value = Some(value).filter(|it| !it.is_empty());
            (setting.source, setting.location) = (SettingSource::Cluster, None);
        }
    }

    pub fn problems(&self) -> Vec<String> {
        match self.shared() {
            Ok(shared) => describe_problems(&shared, &self.records.hosts()),
            Err(error) => vec![error_chain(&error)],
        }
    }
}

fn describe_problems(shared: &SharedBackupSettings, hosts: &Hosts) -> Vec<String> {
    // In a trial, their advice would not help.
    let paused = shared.paused.iter().filter(|_| shared.trial.is_none()).map(|setting| {
        let (flag, value) = setting.flags().swap_remove(0);
        format!(
            "backups with --{flag} {value:?} are paused since the cluster was restored or recovered; unless \
             this is a trial, restart a control host with that setting"
        )
    });
    let is_encrypted = shared.active.iter().any(|it| matches!(it, BackupSetting::Recipients(_)));
    let outdated = hosts
        .iter()
        .filter(|(_, it)| is_encrypted && it.is_control() && it.feature_level < LEVEL_0_3);
    let outdated = outdated.map(|(host, _)| {
        format!(
            "{host} runs a kactor that ignores the cluster's --snapshot-age-recipient, so its snapshots are \
             unencrypted unless it has that flag itself; upgrade it"
        )
    });
    let trial = shared.trial.as_deref().map(trial::describe);
    trial.into_iter().chain(paused).chain(outdated).collect()
}

#[cfg(test)]
mod tests {
    use kactor_cluster::host::{HostRecord, KeyHash};
    use kactor_json::json;
    use kactor_protocol::HostId;

    use super::*;

    #[test]
    fn reports_control_hosts_that_ignore_the_recipients() {
        for (role, level, n_settings, expected) in
            [("control", 4, 1, 1), ("control", 5, 1, 0), ("worker", 4, 1, 0), ("control", 4, 0, 0)]
        {
            let record = json!({
                "keyHash": KeyHash::of(b""), "role": role, "cluster": "c", "address": "192.0.2.1:6443",
                "version": "", "level": level, "joinedAt": 0, "startedAt": 0,
            });
            let record: HostRecord = kactor_json::from_value(record).unwrap();
            let hosts = Hosts::from([(HostId::new("n2").unwrap(), record)]);
            let active = vec![BackupSetting::Recipients(vec!["age1".to_owned()]); n_settings];
            let problems =
                describe_problems(&SharedBackupSettings { active, ..Default::default() }, &hosts);
            assert_eq!(problems.len(), expected, "{role} {level}: {problems:?}");
        }
    }
}
