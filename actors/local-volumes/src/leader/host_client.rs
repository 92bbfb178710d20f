//! The leader's requests to hosts, each with its time limit and the type of its reply.

use std::time::Duration;

use bytes::Bytes;
use kactor_json::Value;
use kactor_protocol::node_calls::ClaimName;
use kactor_protocol::standby::{StandbyOperation, StandbyOutcome};
use kactor_volume_model::commands::BackupListing;
use kactor_volume_model::requests::{HostReply, HostRequest};
use kactor_volume_model::transfer::{
    TransferIdentities, TransferReply, TransferRequest, TransferStep,
};

use super::Coordinator;
use super::connector::HostError;
use crate::evidence::HostAnswer;

/// For a host that keeps saying that the step runs. This leaves time to sync a large copy to a slow disk.
const LONG_STEP_TIMEOUT: Duration = Duration::from_secs(1800);
/// For steps that do a bounded amount of work.
const BOUNDED_STEP_TIMEOUT: Duration = Duration::from_secs(300);
const QUERY_TIMEOUT: Duration = Duration::from_secs(15);
const LISTING_TIMEOUT: Duration = Duration::from_secs(120);

fn wrong_reply(host: &str) -> HostError {
    HostError::invalid_reply(host, "it does not match the request")
}

impl Coordinator {
    async fn call(
        &self,
        host: &str,
        request: HostRequest,
        timeout: Duration,
    ) -> Result<HostReply, HostError> {
        tokio::select! {
            biased;
            reply = self.hosts.call(host, &request) => reply,
            () = self.client.api.env().sleep(timeout) => {
                Err(HostError::no_response(host, "the request timed out"))
            }
        }
    }

    pub(super) async fn ask_host(&self, host: &str) -> HostAnswer {
        match self.call(host, HostRequest::ListCopies, QUERY_TIMEOUT).await {
            Ok(HostReply::Copies(report)) => HostAnswer::Report(*report),
            Ok(_) => HostAnswer::Silent(wrong_reply(host).to_string()),
            Err(HostError::Unsupported { .. }) => HostAnswer::Unsupported,
            Err(error) => HostAnswer::Silent(error.to_string()),
        }
    }

    pub(super) async fn ask_for_backups(
        &self,
        host: &str,
        claim: ClaimName,
    ) -> Result<BackupListing, HostError> {
        match self.call(host, HostRequest::ListBackups(claim), LISTING_TIMEOUT).await? {
            HostReply::Backups(listing) => Ok(*listing),
            _ => Err(wrong_reply(host)),
        }
    }

    pub(super) async fn ask_for_claims(
        &self,
        host: &str,
        namespace: String,
    ) -> Result<Vec<ClaimName>, HostError> {
        match self.call(host, HostRequest::ListClaims { namespace }, QUERY_TIMEOUT).await? {
            HostReply::Claims(claims) => Ok(claims),
            _ => Err(wrong_reply(host)),
        }
    }

    pub(super) async fn ask_about_standby(
        &self,
        host: &str,
        operation: StandbyOperation,
    ) -> Result<StandbyOutcome, HostError> {
        // A withdrawal waits until the copy's journals are applied.
        let timeout =
            if operation == StandbyOperation::Refresh { QUERY_TIMEOUT } else { LONG_STEP_TIMEOUT };
        match self.call(host, HostRequest::Standby(operation), timeout).await? {
            HostReply::Standby(outcome) => Ok(outcome),
            _ => Err(wrong_reply(host)),
        }
    }

    /// Returns whether the host has heard it.
    pub(super) async fn announce_restores(&self, host: &str) -> bool {
        self.call(host, HostRequest::StartRestores, QUERY_TIMEOUT).await.is_ok()
    }
}

/// One directory of a transfer, on its host.
pub(super) struct HostClient<'a> {
    pub coordinator: &'a Coordinator,
    pub identities: Option<TransferIdentities>,
    pub host: String,
    pub transfer: &'a str,
    pub attempt: u64,
    /// The PV with the path that it has on `host`.
    pub volume: Value,
}

impl HostClient<'_> {
    /// For the steps that carry no data.
    pub async fn call(
        &self,
        step: &TransferStep,
        sequence: u64,
    ) -> Result<TransferReply, HostError> {
        match self.send(step, sequence, Bytes::new()).await? {
            HostReply::Step(reply) => Ok(*reply),
            _ => Err(wrong_reply(&self.host)),
        }
    }

    /// Returns nothing at the end of the stream.
    pub async fn read(&self, sequence: u64) -> Result<Bytes, HostError> {
        match self.send(&TransferStep::Read, sequence, Bytes::new()).await? {
            HostReply::Data(part) => Ok(part),
            _ => Err(wrong_reply(&self.host)),
        }
    }

    pub async fn write(&self, sequence: u64, part: Bytes) -> Result<(), HostError> {
        self.send(&TransferStep::Write, sequence, part).await.map(drop)
    }

    async fn send(
        &self,
        step: &TransferStep,
        sequence: u64,
        data: Bytes,
    ) -> Result<HostReply, HostError> {
        let request = Box::new(TransferRequest {
            transfer: self.transfer.to_owned(),
            attempt: self.attempt,
            volume: self.volume.clone(),
            step: step.clone(),
            sequence,
            fence: self.coordinator.fence.clone(),
            identities: self.identities.clone(),
        });
        let timeout = match step {
            TransferStep::Status
            | TransferStep::Measure
            | TransferStep::Read
            | TransferStep::Write
            | TransferStep::Digest => BOUNDED_STEP_TIMEOUT,
            _ => LONG_STEP_TIMEOUT,
        };
        self.coordinator.call(&self.host, HostRequest::Transfer { request, data }, timeout).await
    }
}
