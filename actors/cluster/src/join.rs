//! The join protocol between a new host and the join handler: JSON over the API port.
//!
//! Requests are versioned. Format 1 (kactor 0.1.0) has no `format` field. Format 2 adds the reason why a host cannot be
//! a worker, so that it is rejected before its name is reserved, and a separate CSR for the kubelet serving
//! certificate. A host sends the latest format that it supports and falls back to the previous one if the handler does
//! not understand it. The handler responds in the format of the request.
//!
//! A host first sends its request as a dry run, and checks its flags against the [`JoinPreview`] in the response. A
//! handler without dry runs rejects the unknown field, so it never mistakes one for a join.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use kactor_protocol::HostId;
use kactor_protocol::ids::ReplicaId;
use serde::{Deserialize, Serialize};

use crate::host::{HostRole, KnownHost};

/// The latest supported request format.
pub const FORMAT_MAX: u32 = 2;
/// Prefix of the error for an unparsable request; it means "invalid join request". Clients of every version match on
/// it, so it must not change.
pub const UNPARSABLE_REQUEST_PREFIX: &str = "the body is no request to join";

/// A host's request to join the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct JoinRequest {
    #[serde(default = "first_format", skip_serializing_if = "is_first_format")]
    pub format: u32,
    /// The token's credential, `id.secret`.
    pub token: String,
    pub node: HostId,
    /// CSR for the host's key (PKCS #10, PEM). Empty in a dry run by a host that has no key yet.
    pub csr: String,
    /// The host's advertised address.
    pub listen: SocketAddr,
    pub version: String,
    /// The highest feature level that the host supports. A feature level is a version number for the contents of the
    /// Raft log, like etcd's cluster version.
    #[serde(rename = "level")]
    pub feature_level: u32,
    /// Why the host cannot be a worker (`noWorker` on the wire). Since format 2.
    #[serde(default, rename = "noWorker", skip_serializing_if = "Option::is_none")]
    pub worker_unsupported_reason: Option<String>,
    /// CSR for the kubelet serving certificate, for the same key. Since format 2.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kubelet_csr: Option<String>,
    /// Asks for the decision without storing it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub dry_run: bool,
}

/// The fields that every request format has.
#[derive(Deserialize)]
struct RequestHeader {
    #[serde(default = "first_format")]
    format: u32,
    #[serde(default)]
    token: String,
}

fn first_format() -> u32 {
    1
}

fn is_first_format(format: &u32) -> bool {
    *format == first_format()
}

/// Every message starts with [`UNPARSABLE_REQUEST_PREFIX`].
#[derive(Debug, thiserror::Error)]
pub enum JoinParseError {
    #[error("{UNPARSABLE_REQUEST_PREFIX}: {0}")]
    Json(#[from] serde_json::Error),
    #[error(
        "{UNPARSABLE_REQUEST_PREFIX} that kactor {} supports: got format {format}, but the latest supported is \
         {FORMAT_MAX}; use that format or a control host with a newer kactor",
        env!("CARGO_PKG_VERSION")
    )]
    NewerFormat { format: u32 },
}

impl JoinRequest {
    pub fn parse(body: &[u8]) -> Result<Self, JoinParseError> {
        let RequestHeader { format, .. } = serde_json::from_slice(body)?;
        if format > FORMAT_MAX {
            return Err(JoinParseError::NewerFormat { format });
        }
        Ok(serde_json::from_slice(body)?)
    }

    /// Extracts the token from a request of any format.
    pub fn parse_token(body: &[u8]) -> Option<String> {
        serde_json::from_slice(body).ok().map(|it: RequestHeader| it.token)
    }

    /// Converts the request to an older format.
    pub fn to_format(&self, format: u32) -> Self {
        let mut older = Self { format, ..self.clone() };
        if format < 2 {
            (older.worker_unsupported_reason, older.kubelet_csr) = (None, None);
        }
        older
    }
}

/// The response to an accepted dry run: the role that the host would get, and the cluster's CIDRs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct JoinPreview {
    pub role: HostRole,
    pub pod_cidr: String,
    pub service_cidr: String,
    /// Whether the cluster encrypts pod traffic.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub pod_encryption: bool,
    /// Whether other hosts cannot connect to the joining one.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub behind_nat: bool,
    /// The control hosts' recorded addresses. Empty from kactor 0.3.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub control_hosts: Vec<SocketAddr>,
    /// Whether the cluster has no record of this host and its key, so that no pod of an earlier membership belongs to it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_new_member: bool,
}

/// The response to an accepted [`JoinRequest`].
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct JoinReply {
    #[serde(default = "first_format", skip_serializing_if = "is_first_format")]
    pub format: u32,
    /// ID of the cluster that the host joined.
    pub cluster: String,
    pub role: HostRole,
    pub certificate: String,
    pub hosts: Vec<KnownHost>,
    pub pod_cidr: String,
    pub service_cidr: String,
    /// Only for a control host.
    pub control: Option<ControlCredentials>,
    /// Only for a worker that sent `kubelet_csr`. Since format 2.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kubelet: Option<KubeletCredentials>,
    /// The control host that handled the request. Absent from kactor 0.3.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub handled_by: Option<HostId>,
}

/// The part of a [`JoinReply`] that only control hosts receive.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ControlCredentials {
    pub replica: ReplicaId,
    /// The cluster's keys: base64 contents by file name in `pki`.
    pub keys: BTreeMap<String, String>,
}

/// A worker's kubelet serving certificate, issued for the host's key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct KubeletCredentials {
    pub certificate: String,
    /// The CA that the kubelet's clients trust.
    pub ca: String,
}

/// Omits the keys so that they are never logged.
impl std::fmt::Debug for JoinReply {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("JoinReply").field("role", &self.role).finish_non_exhaustive()
    }
}
