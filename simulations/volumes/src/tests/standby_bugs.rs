//! Faults in the parts of a standby, planted by wrapping what the actors are given.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use kactor_protocol::standby::{StandbyOperation, StandbyOutcome};
use kactor_volume_model::requests::{HostReply, HostRequest};
use kactor_volume_ops::leader::{HostConnector, HostError};
use kactor_volume_owner::ports::{
    Freeze, Inventory, MirrorDisk, MirrorSource, OwnerSetup, PodFence,
};

use crate::cluster::Wrappers;
use crate::run::run;
use crate::standby_sequence::standby_sequence;
use crate::truth::Invariant;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Bug {
    GuardMissesPods,
    LeaseIsTooLong,
    JournalLosesItsEnd,
    CopyIsNeverUpdated,
    LeaderNeverTakesOver,
}

struct Buggy<T: ?Sized> {
    bug: Bug,
    inner: Arc<T>,
}

impl Wrappers for Bug {
    fn wrap_owner(&self, setup: &mut OwnerSetup) {
        setup.fence = Arc::new(Buggy { bug: *self, inner: setup.fence.clone() });
        setup.mirror = Arc::new(Buggy { bug: *self, inner: setup.mirror.clone() });
    }

    fn wrap_leader(&self, inner: Arc<dyn HostConnector>) -> Arc<dyn HostConnector> {
        Arc::new(Buggy { bug: *self, inner })
    }
}

#[async_trait]
impl HostConnector for Buggy<dyn HostConnector> {
    async fn call(&self, host: &str, request: &HostRequest) -> Result<HostReply, HostError> {
        let reply = self.inner.call(host, request).await?;
        let is_withdrawal =
            matches!(request, HostRequest::Standby(StandbyOperation::Withdraw { .. }));
        Ok(if is_withdrawal && self.bug == Bug::LeaderNeverTakesOver {
            HostReply::Standby(StandbyOutcome::Pending)
        } else {
            reply
        })
    }
}

#[async_trait]
impl PodFence for Buggy<dyn PodFence> {
    fn now(&self) -> Duration {
        self.inner.now()
    }

    async fn extend(&self, volume: &str, until: Duration) -> anyhow::Result<()> {
        self.inner
            .extend(
                volume,
                until + Duration::from_secs(if self.bug == Bug::LeaseIsTooLong { 10 } else { 0 }),
            )
            .await
    }

    async fn cover(&self, volume: &str, pod_uid: &str) -> anyhow::Result<()> {
        if self.bug == Bug::GuardMissesPods {
            Ok(())
        } else {
            self.inner.cover(volume, pod_uid).await
        }
    }

    async fn lift(&self, volume: &str) -> anyhow::Result<()> {
        self.inner.lift(volume).await
    }

    async fn freeze(
        &self,
        pod_uids: &[String],
        limit: Duration,
    ) -> anyhow::Result<Box<dyn Freeze>> {
        self.inner.freeze(pod_uids, limit).await
    }

    fn hold_reason(&self) -> Option<String> {
        None
    }
}

impl MirrorDisk for Buggy<dyn MirrorDisk> {
    fn open_source(&self, dir: &Path, key: [u8; 16]) -> io::Result<Box<dyn MirrorSource>> {
        self.inner.open_source(dir, key)
    }

    fn open_inventory(&self, dir: &Path, key: [u8; 16]) -> io::Result<Inventory> {
        self.inner.open_inventory(dir, key)
    }

    fn compress(&self, part: Vec<u8>) -> io::Result<Vec<u8>> {
        self.inner.compress(part)
    }

    fn expanded_len(&self, part: &[u8]) -> io::Result<usize> {
        self.inner.expanded_len(part)
    }

    fn apply(&self, dir: &Path, part: &[u8]) -> io::Result<()> {
        self.inner.apply(dir, part)
    }

    fn append_part(&self, file: &Path, part: &[u8]) -> io::Result<()> {
        self.inner.append_part(file, part)
    }

    fn read_part(&self, file: &Path, offset: &mut u64) -> io::Result<Option<Vec<u8>>> {
        let part = self.inner.read_part(file, offset)?;
        let is_last = self.inner.read_part(file, &mut offset.clone())?.is_none();
        Ok(part.filter(|_| {
            self.bug != Bug::CopyIsNeverUpdated && !(self.bug == Bug::JournalLosesItsEnd && is_last)
        }))
    }
}

#[test]
fn random_sequences_find_each_bug() {
    for (bug, invariant) in [
        (Bug::GuardMissesPods, Invariant::OneWriter),
        (Bug::LeaseIsTooLong, Invariant::OneWriter),
        (Bug::JournalLosesItsEnd, Invariant::WholeData),
        (Bug::CopyIsNeverUpdated, Invariant::BoundedLoss),
        (Bug::LeaderNeverTakesOver, Invariant::BackInTime),
    ] {
        let is_found = (0..100).any(|seed| {
            run(seed, bug, standby_sequence).violated == Some(invariant)
                && run(seed, (), standby_sequence).failure.is_none()
        });
        assert!(is_found, "no seed finds {bug:?}");
    }
}
