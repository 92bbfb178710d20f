//! The stored record of the cluster's CAs. It is updated by compare-and-swap, which serializes the steps of a CA
//! rotation. It holds certificates but no private keys.

use kactor_api::{INTERNAL_GROUP, Status, rotation_error_status};
use kactor_pki::CaSet;
use kactor_protocol::ids::{Revision, Uid};
use kactor_protocol::store::{Key, Precondition, Propose, StoreValue, Write};
use kactor_protocol::time::Deadline;
use kactor_store::Store;

/// The format of the record, stored in `storage_version`.
const FORMAT: u16 = 1;

#[derive(Default)]
pub(super) struct CaRecord {
    /// Empty, with version 0, before the first rotation.
    pub ca_set: CaSet,
    stored: Option<(Uid, Revision)>,
}

fn record_key() -> Key {
    Key::new(INTERNAL_GROUP, "cluster", "", "ca").expect("the key is valid")
}

impl CaRecord {
    pub fn read(store: &Store) -> Result<Self, Status> {
        let Some(stored) = store.get(&record_key()) else { return Ok(Self::default()) };
        let format = stored.value.storage_version;
        let ca_set = serde_json::from_slice(&stored.value.body).ok().filter(|_| format <= FORMAT);
        let ca_set = ca_set.ok_or_else(|| {
            Status::internal(&format!(
                "failed to read the record of the cluster's CAs, which has format {format}; upgrade kactor"
            ))
        })?;
        Ok(Self { ca_set, stored: Some((stored.value.uid, stored.modified)) })
    }

    /// Writes `ca_set` if the record has not changed since it was read. After a 503 or 504 the caller can start again.
    pub async fn replace(
        &mut self,
        store: &Store,
        ca_set: &CaSet,
        deadline: Deadline,
    ) -> Result<(), Status> {
        let (uid, precondition) = match self.stored.clone() {
            Some((uid, revision)) => (uid, Precondition::Revision(revision)),
            None => (store.env().random_uuid().into(), Precondition::Absent),
        };
        let body = serde_json::to_vec(ca_set).expect("the record serializes to JSON").into();
        let value = StoreValue { storage_version: FORMAT, flags: 0, uid: uid.clone(), body };
        let write = Write::Put { key: record_key(), precondition, value, expires_at: None };
        let committed = store.propose(Propose::single_write(write), deadline).await;
        let committed = committed.map_err(rotation_error_status)?;
        *self = Self { ca_set: ca_set.clone(), stored: Some((uid, committed.revision)) };
        Ok(())
    }
}
