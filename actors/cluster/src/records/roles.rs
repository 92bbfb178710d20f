//! The transactions that change a host's role. `role_policy` says which changes are allowed.

use kactor_protocol::HostId;
use kactor_protocol::ids::LeaderEpoch;
use kactor_protocol::time::Deadline;
use kactor_store::MembershipState;

use super::{
    ATTEMPTS_MAX, ClusterRecords, NextReplica, RecordError, VersionedRecord, next_replica_id,
    next_replica_key,
};
use crate::host::{HostRecord, HostRole};
use crate::role_policy::{RoleRequest, RoleState, check_role_request};

impl ClusterRecords {
    /// Returns whether the host must change, or why it may not. Writes nothing.
    pub fn check_role_request(
        &self,
        request: &RoleRequest,
        members: &MembershipState,
    ) -> Result<bool, RecordError> {
        let state = RoleState {
            hosts: &self.hosts(),
            members,
            cluster: &self.cluster,
            feature_level: self.store.feature_level(),
        };
        check_role_request(request, state)
            .map_err(|it| RecordError::Invalid { message: it.to_string() })
    }

    /// Records an administrator's request. The leader then carries it out.
    pub async fn request_role(
        &self,
        request: &RoleRequest,
        members: &MembershipState,
        deadline: Deadline,
    ) -> Result<(), RecordError> {
        let (key, next_key) = (HostRecord::key(&request.host)?, next_replica_key()?);
        for _ in 0..ATTEMPTS_MAX {
            self.store.read_index(deadline).await?;
            let next = self.find::<NextReplica>(&next_key)?;
            let existing = self.find::<HostRecord>(&key)?;
            let must_change = self.check_role_request(request, members)?;
            let Some(existing) = existing.filter(|_| must_change) else { return Ok(()) };
            let mut record =
                HostRecord { next_role: Some(request.role), ..existing.record.clone() };
            let mut next_id = next_replica_id(next.as_ref());
            if !record.is_control_of(&self.cluster) {
                // It is no Raft member, so nothing has to happen before its role changes.
                (record.role, record.cluster) = (request.role, self.cluster.clone());
                record.replica = (request.role == HostRole::Control).then_some(next_id);
                next_id.0 += u64::from(record.replica.is_some());
            }
            // The counter is always written, so that two demotions cannot each count on the other host.
            let writes = vec![
                self.put(key.clone(), Some(&existing), &record),
                self.put(next_key.clone(), next.as_ref(), &NextReplica { next: next_id.0 }),
            ];
            if self.try_commit_repeatable(Vec::new(), writes, deadline).await? {
                return Ok(());
            }
        }
        Err(RecordError::Contended)
    }

    /// Makes a worker of a control host that has left the Raft membership.
    pub(crate) async fn make_worker(
        &self,
        host: &HostId,
        epoch: LeaderEpoch,
        deadline: Deadline,
    ) -> Result<(), RecordError> {
        let Some(existing) = self.find_changing(host, HostRole::Worker)? else { return Ok(()) };
        let record =
            HostRecord { role: HostRole::Worker, replica: None, ..existing.record.clone() };
        let write = self.put(HostRecord::key(host)?, Some(&existing), &record);
        self.commit(Some(epoch), Vec::new(), vec![write], deadline).await?;
        Ok(())
    }

    /// Records that the host runs in `role`, unless an administrator has asked for the other one meanwhile.
    pub(crate) async fn finish_role_change(
        &self,
        host: &HostId,
        role: HostRole,
        epoch: LeaderEpoch,
        deadline: Deadline,
    ) -> Result<(), RecordError> {
        let existing = self.find_changing(host, role)?.filter(|it| it.record.role == role);
        let Some(existing) = existing else { return Ok(()) };
        let record = HostRecord { next_role: None, ..existing.record.clone() };
        let write = self.put(HostRecord::key(host)?, Some(&existing), &record);
        self.commit(Some(epoch), Vec::new(), vec![write], deadline).await?;
        Ok(())
    }

    fn find_changing(
        &self,
        host: &HostId,
        role: HostRole,
    ) -> Result<Option<VersionedRecord<HostRecord>>, RecordError> {
        let existing = self.find::<HostRecord>(&HostRecord::key(host)?)?;
        Ok(existing.filter(|it| it.record.next_role == Some(role)))
    }
}
