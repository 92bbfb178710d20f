//! Stores a control host's `--pod-encryption` in the cluster, and sends the cluster's setting to its nodes.
//!
//! The setting is an internal record, so no API request can change it. Each control host withdraws only its own `on`,
//! so a forgotten `off` in another host's configuration file does not end the encryption.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::Context;
use kactor_cluster::host::GROUP;
use kactor_cluster::records::ClusterRecords;
use kactor_network::encryption::{CLUSTER_CHUNK, ClusterEncryption};
use kactor_protocol::ids::Revision;
use kactor_protocol::store::Key;
use kactor_protocol::time::Deadline;
use kactor_runtime::env::Executor;
use kactor_runtime::task::{Next, Task, TaskError, TaskResult, TaskSpec};
use kactor_sessions::policy_watch::PolicyPublisher;
use kactor_store::WatchItem;
use serde::{Deserialize, Serialize};

use crate::config::HostConfig;
use crate::network::pod_encryption::{self, PodEncryption};

const TASK: TaskSpec =
    TaskSpec::new("pod-encryption", Executor::Control, "shares the cluster's --pod-encryption")
        .quiet();
const RESOURCE: &str = "settings";
const STORE_TIMEOUT: Duration = Duration::from_secs(10);
const REWATCH_DELAY: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct EncryptionRecord {
    /// The ID of the cluster at the last change.
    cluster: String,
    required_by: BTreeSet<String>,
}

#[derive(Clone)]
struct HostStart {
    name: String,
    flag: Option<PodEncryption>,
    is_saved_on: bool,
}

impl EncryptionRecord {
    fn key() -> Key {
        Key::new(GROUP, RESOURCE, "", "pod-encryption").expect("the constant key is valid")
    }

    /// `None` leaves each host as it is. A restored `off` does not count, because the snapshot may predate an `on`.
    fn setting(&self, cluster: &str) -> Option<ClusterEncryption> {
        (self.cluster == cluster || !self.required_by.is_empty())
            .then(|| ClusterEncryption { required_by: self.required_by.clone() })
    }

    fn after_start(self, host: &HostStart, cluster: &str, members: &[&str]) -> Self {
        let is_unset = self.setting(cluster).is_none();
        let mut required_by = self.required_by.clone();
        match host.flag.or((is_unset && host.is_saved_on).then_some(PodEncryption::On)) {
            Some(PodEncryption::On) => required_by.extend([host.name.clone()]),
            Some(PodEncryption::Off) => {
                required_by.retain(|it| *it != host.name && members.contains(&it.as_str()))
            }
            None => {}
        }
        if required_by == self.required_by {
            return self;
        }
        Self { cluster: cluster.to_owned(), required_by }
    }
}

/// As known to this replica. An unreadable record counts as on.
pub(super) fn is_on(records: &ClusterRecords) -> bool {
    let record = records.read_record::<EncryptionRecord>(&EncryptionRecord::key());
    !record.is_ok_and(|it| it.required_by.is_empty())
}

pub(super) fn start(config: &HostConfig, records: ClusterRecords, nodes: PolicyPublisher) {
    let env = records.store().env().clone();
    let host = HostStart {
        name: config.node_name.clone(),
        flag: config.pod_encryption,
        is_saved_on: pod_encryption::is_on(&env, &config.dir, None),
    };
    env.start_task(TASK, move || EncryptionPublisher {
        records: records.clone(),
        nodes: nodes.clone(),
        unstored: Some(host.clone()),
        read_at: Revision::ZERO,
    });
}

struct EncryptionPublisher {
    records: ClusterRecords,
    nodes: PolicyPublisher,
    unstored: Option<HostStart>,
    read_at: Revision,
}

impl EncryptionPublisher {
    async fn store_flag(&mut self) -> anyhow::Result<()> {
        let (Some(host), records) = (&self.unstored, &self.records) else { return Ok(()) };
        let change = |record: EncryptionRecord| {
            let (cluster, hosts) = (records.cluster(), records.hosts());
            let members = hosts.iter().filter(|it| it.1.is_control_of(cluster));
            let members: Vec<&str> = members.map(|it| it.0.as_str()).collect();
            record.after_start(host, cluster, &members)
        };
        let deadline = Deadline::after(records.store().env().monotonic(), STORE_TIMEOUT);
        let stored = records.update_record(EncryptionRecord::key(), change, deadline).await;
        stored.context("failed to store --pod-encryption in the cluster")?;
        self.unstored = None;
        Ok(())
    }

    fn send_setting(&mut self) -> anyhow::Result<()> {
        self.read_at = self.records.store().revision();
        let record = self.records.read_record::<EncryptionRecord>(&EncryptionRecord::key());
        let record = record.context("failed to read the cluster's --pod-encryption")?;
        // Until the flag is stored, this replica may be behind, and its `off` outdated.
        if let Some(setting) = record.setting(self.records.cluster())
            && (setting.is_on() || self.unstored.is_none())
        {
            self.nodes.set_setting(CLUSTER_CHUNK, serde_json::to_vec(&setting)?.into());
        }
        Ok(())
    }
}

impl Task for EncryptionPublisher {
    async fn activate(&mut self) -> TaskResult {
        let stored = self.store_flag().await;
        stored.and(self.send_setting()).map_err(TaskError::new)?;
        Ok(Next::OnChange)
    }

    async fn changed(&mut self) {
        let store = self.records.store();
        if let Ok(mut watch) = store.watch(&Key::resource_prefix(GROUP, RESOURCE), self.read_at) {
            while let Ok(item) = watch.next().await {
                if matches!(item, WatchItem::Change(_)) {
                    return;
                }
            }
        }
        store.env().sleep(REWATCH_DELAY).await;
    }
}

#[cfg(test)]
mod tests {
    use super::PodEncryption::{Off, On};
    use super::*;

    #[test]
    fn stays_on_until_each_member_that_asked_for_it_withdraws() {
        let mut record = EncryptionRecord::default();
        for (cluster, name, flag, is_saved_on, expected) in [
            ("c", "a", None, false, None),
            ("c", "a", Some(Off), false, None), // Workers that encrypted under 0.2 go on.
            ("c", "a", None, true, Some("a")),  // Saved by 0.2.
            ("c", "b", None, true, Some("a")),
            ("c", "b", Some(Off), false, Some("a")),
            ("c", "a", None, false, Some("a")),
            ("c", "b", Some(On), true, Some("ab")),
            ("c", "a", Some(Off), false, Some("b")),
            ("c", "b", Some(Off), false, Some("")),
            ("c", "a", None, true, Some("")), // It was down at the change.
            ("restored", "a", None, false, None),
            ("c", "removed", Some(On), true, Some("removed")),
            ("restored", "a", None, false, Some("removed")),
            ("restored", "a", Some(Off), false, Some("")),
        ] {
            let host = HostStart { name: name.to_owned(), flag, is_saved_on };
            record = record.after_start(&host, cluster, &["a", "b"]);
            let names = record.setting(cluster).map(|it| String::from_iter(it.required_by));
            assert_eq!(names.as_deref(), expected, "{cluster} {name} {flag:?}");
        }
    }

    #[test]
    fn formats_are_stable() {
        let golden = include_str!("../formats/pod-encryption.1.json").trim();
        let record: EncryptionRecord = serde_json::from_str(golden).unwrap();
        assert_eq!(serde_json::to_string(&record).unwrap(), golden);
        assert_eq!(serde_json::to_string(&record.setting("c")).unwrap(), r#"{"requiredBy":["a"]}"#);
    }
}
