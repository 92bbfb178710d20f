//! Remembers that a cluster once survived the loss of a voter. One voter is a problem only after that, because many
//! clusters have a single control host on purpose.

use kactor_protocol::store::{Key, KeyError};
use kactor_protocol::time::Deadline;
use serde::{Deserialize, Serialize};

use super::{ClusterRecords, RecordError};
use crate::host::GROUP;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ToleranceRecord {
    /// The ID of the cluster that had three voters. A restore or recovery starts over with one voter, and a new ID.
    pub expected_of: Option<String>,
}

fn key() -> Result<Key, KeyError> {
    Key::new(GROUP, "cluster", "", "tolerance")
}

impl ClusterRecords {
    /// Whether the cluster has had three voters, and no administrator has accepted fewer since.
    pub fn is_tolerance_expected(&self) -> bool {
        let record = key().ok().and_then(|it| self.read_record::<ToleranceRecord>(&it).ok());
        record.and_then(|it| it.expected_of).is_some_and(|it| it == self.cluster)
    }

    pub(crate) async fn expect_tolerance(&self, deadline: Deadline) -> Result<(), RecordError> {
        let record = |_| ToleranceRecord { expected_of: Some(self.cluster.clone()) };
        self.update_record(key()?, record, deadline).await
    }

    /// Lasts until the cluster has three voters again.
    pub async fn accept_one_voter(&self, deadline: Deadline) -> Result<(), RecordError> {
        self.update_record(key()?, |_| ToleranceRecord::default(), deadline).await
    }
}
