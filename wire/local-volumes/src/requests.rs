//! The leader's requests to a host and their replies, and the conversions to and from their two forms on the wire.
//!
//! ```text
//! leader --VolumeOperation (the message table)--> actor `volumes`
//!        --JSON (`/volumes` of the kubelet API)--> a host of 0.3, or a hollow node
//! ```

use bytes::Bytes;
use kactor_json::{Value, json};
use kactor_protocol::node_calls::ClaimName;
use kactor_protocol::standby::{StandbyOperation, StandbyOutcome};
use kactor_protocol::volumes::{
    StepResult, TransferAction, TransferCall, VolumeError, VolumeOperation, VolumeOutput,
};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::commands::{self, BackupListing, HostCommand};
use crate::identity::Point;
use crate::report::{COPIES_OPERATION, HostReport, ReportRequest};
use crate::transfer::{TRANSFER_OPERATION, TransferReply, TransferRequest, TransferStep};

#[cfg(test)]
mod tests;

/// [`VolumeOperation`], with its documents parsed.
#[derive(Debug, Clone)]
pub enum HostRequest {
    Transfer {
        request: Box<TransferRequest>,
        data: Bytes,
    },
    ListCopies,
    ListBackups(ClaimName),
    ListClaims {
        namespace: String,
    },
    StartRestores,
    /// It has no form for the kubelet API, because only hosts that take messages keep standby copies.
    Standby(StandbyOperation),
}

/// [`VolumeOutput`], with its documents parsed.
#[derive(Debug, Clone)]
pub enum HostReply {
    Done,
    Step(Box<TransferReply>),
    Data(Bytes),
    Copies(Box<HostReport>),
    Backups(Box<BackupListing>),
    Claims(Vec<ClaimName>),
    Standby(StandbyOutcome),
}

/// A POST to `/volumes/OPERATION` of the kubelet API.
pub struct KubeletRequest {
    pub operation: &'static str,
    pub body: Value,
    /// Follows the JSON.
    pub data: Bytes,
}

#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub struct InvalidDocument(#[from] serde_json::Error);

impl From<InvalidDocument> for VolumeError {
    fn from(error: InvalidDocument) -> Self {
        Self::Invalid { reason: error.to_string() }
    }
}

fn encode(document: &impl Serialize) -> Bytes {
    serde_json::to_vec(document).expect("a document serializes as JSON").into()
}

fn decode<T: DeserializeOwned>(document: &[u8]) -> Result<T, InvalidDocument> {
    Ok(serde_json::from_slice(document)?)
}

impl HostRequest {
    pub fn to_message(&self) -> VolumeOperation {
        match self {
            Self::Transfer { request, data } => VolumeOperation::Transfer(Box::new(TransferCall {
                transfer: request.transfer.clone(),
                attempt: request.attempt,
                volume: encode(&request.volume),
                step: action_of(request.step.clone()),
                sequence: request.sequence,
                fence: request.fence.clone(),
                identities: request.identities.as_ref().map(encode),
                data: data.clone(),
            })),
            Self::ListCopies => VolumeOperation::ListCopies,
            Self::ListBackups(claim) => VolumeOperation::ListBackups { claim: claim.clone() },
            Self::ListClaims { namespace } => {
                VolumeOperation::ListClaims { namespace: namespace.clone() }
            }
            Self::StartRestores => VolumeOperation::StartRestores,
            Self::Standby(operation) => VolumeOperation::Standby(operation.clone()),
        }
    }

    pub fn from_message(operation: VolumeOperation) -> Result<Self, InvalidDocument> {
        Ok(match operation {
            VolumeOperation::Transfer(call) => {
                let request = TransferRequest {
                    transfer: call.transfer,
                    attempt: call.attempt,
                    volume: decode(&call.volume)?,
                    step: step_of(call.step)?,
                    sequence: call.sequence,
                    fence: call.fence,
                    identities: call.identities.as_deref().map(decode).transpose()?,
                };
                Self::Transfer { request: Box::new(request), data: call.data }
            }
            VolumeOperation::ListCopies => Self::ListCopies,
            VolumeOperation::ListBackups { claim } => Self::ListBackups(claim),
            VolumeOperation::ListClaims { namespace } => Self::ListClaims { namespace },
            VolumeOperation::StartRestores => Self::StartRestores,
            VolumeOperation::Standby(operation) => Self::Standby(operation),
        })
    }

    pub fn to_kubelet(&self) -> Option<KubeletRequest> {
        let without_data = |operation, body| KubeletRequest { operation, body, data: Bytes::new() };
        let command = |command: HostCommand| without_data(commands::OPERATION, json!(command));
        Some(match self {
            Self::Transfer { request, data } => KubeletRequest {
                operation: TRANSFER_OPERATION,
                body: json!(request),
                data: data.clone(),
            },
            Self::ListCopies => without_data(COPIES_OPERATION, json!(ReportRequest::default())),
            Self::ListBackups(claim) => command(HostCommand::ListBackups { claim: claim.clone() }),
            Self::ListClaims { namespace } => {
                command(HostCommand::ListClaims { namespace: namespace.clone() })
            }
            Self::StartRestores => command(HostCommand::StartRestores),
            Self::Standby(_) => return None,
        })
    }

    /// Reads the body of the kubelet API's successful response to this request.
    pub fn parse_kubelet_reply(&self, body: Bytes) -> Result<HostReply, InvalidDocument> {
        Ok(match self {
            Self::Transfer { request, .. } if request.step == TransferStep::Read => {
                HostReply::Data(body)
            }
            Self::Transfer { .. } => HostReply::Step(decode(&body)?),
            Self::ListCopies => HostReply::Copies(decode(&body)?),
            Self::ListBackups(_) => HostReply::Backups(decode(&body)?),
            Self::ListClaims { .. } => HostReply::Claims(decode(&body)?),
            Self::StartRestores | Self::Standby(_) => HostReply::Done,
        })
    }
}

impl HostReply {
    pub fn into_message(self) -> VolumeOutput {
        match self {
            Self::Done => VolumeOutput::Done,
            Self::Step(reply) => VolumeOutput::Step(Box::new(StepResult {
                is_done: reply.is_done,
                bytes: reply.bytes,
                digest: reply.digest,
                inode: reply.inode,
                is_verifying: reply.is_verifying,
                pod_uids: reply.pod_uids,
                inodes: reply.inodes,
                identity: reply.identity.as_ref().map(encode),
                point: reply.point.0,
                last_backup: reply.last_backup.map(|point| point.0),
            })),
            Self::Data(data) => VolumeOutput::Data(data),
            Self::Copies(report) => VolumeOutput::Copies(encode(&report)),
            Self::Backups(listing) => VolumeOutput::Backups(encode(&listing)),
            Self::Claims(claims) => VolumeOutput::Claims(claims),
            Self::Standby(outcome) => VolumeOutput::Standby(outcome),
        }
    }

    pub fn from_message(output: VolumeOutput) -> Result<Self, InvalidDocument> {
        Ok(match output {
            VolumeOutput::Done => Self::Done,
            VolumeOutput::Step(result) => Self::Step(Box::new(TransferReply {
                is_done: result.is_done,
                bytes: result.bytes,
                digest: result.digest,
                inode: result.inode,
                is_verifying: result.is_verifying,
                pod_uids: result.pod_uids,
                inodes: result.inodes,
                identity: result.identity.as_deref().map(decode).transpose()?,
                point: Point(result.point),
                last_backup: result.last_backup.map(Point),
            })),
            VolumeOutput::Data(data) => Self::Data(data),
            VolumeOutput::Copies(report) => Self::Copies(decode(&report)?),
            VolumeOutput::Backups(listing) => Self::Backups(decode(&listing)?),
            VolumeOutput::Claims(claims) => Self::Claims(claims),
            VolumeOutput::Standby(outcome) => Self::Standby(outcome),
        })
    }
}

fn action_of(step: TransferStep) -> TransferAction {
    match step {
        TransferStep::Status => TransferAction::Status,
        TransferStep::Measure => TransferAction::Measure,
        TransferStep::Read => TransferAction::Read,
        TransferStep::Digest => TransferAction::Digest,
        TransferStep::Depart { target } => TransferAction::Depart { target },
        TransferStep::Retire { inode } => TransferAction::Retire { inode },
        TransferStep::Prepare { quota_bytes, needed_bytes, needed_inodes } => {
            TransferAction::Prepare { quota_bytes, needed_bytes, needed_inodes }
        }
        TransferStep::Write => TransferAction::Write,
        TransferStep::CopyFrom(volume) => TransferAction::CopyFrom { volume: encode(&volume) },
        TransferStep::Verify => TransferAction::Verify,
        TransferStep::Seal => TransferAction::Seal,
        TransferStep::Publish => TransferAction::Publish,
        TransferStep::Discard => TransferAction::Discard,
        TransferStep::Close => TransferAction::Close,
        TransferStep::SealStandby { instant } => TransferAction::SealStandby { instant },
    }
}

fn step_of(action: TransferAction) -> Result<TransferStep, InvalidDocument> {
    Ok(match action {
        TransferAction::Status => TransferStep::Status,
        TransferAction::Measure => TransferStep::Measure,
        TransferAction::Read => TransferStep::Read,
        TransferAction::Digest => TransferStep::Digest,
        TransferAction::Depart { target } => TransferStep::Depart { target },
        TransferAction::Retire { inode } => TransferStep::Retire { inode },
        TransferAction::Prepare { quota_bytes, needed_bytes, needed_inodes } => {
            TransferStep::Prepare { quota_bytes, needed_bytes, needed_inodes }
        }
        TransferAction::Write => TransferStep::Write,
        TransferAction::CopyFrom { volume } => TransferStep::CopyFrom(decode(&volume)?),
        TransferAction::Verify => TransferStep::Verify,
        TransferAction::Seal => TransferStep::Seal,
        TransferAction::Publish => TransferStep::Publish,
        TransferAction::Discard => TransferStep::Discard,
        TransferAction::Close => TransferStep::Close,
        TransferAction::SealStandby { instant } => TransferStep::SealStandby { instant },
    })
}
