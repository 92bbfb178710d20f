//! The response of `/kactor/v1/upgrade?host=NAME`.
//!
//! The request body is an `UpgradeRequest` in JSON. The exception is `UpgradeRequest::Write`, which uploads a chunk of
//! the new binary: `id` and `offset` are query parameters, and the body is the raw chunk.

use kactor_protocol::upgrade::{UpgradeError, UpgradeReply};
use serde::{Deserialize, Serialize};

pub const UPGRADE_PATH: &str = "/kactor/v1/upgrade";

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum UpgradeResponse {
    Reply(UpgradeReply),
    Rejected(UpgradeError),
    /// The host's kactor version predates the `kactor upgrade` command.
    Unsupported,
    /// The host did not reply, so the request may or may not have taken effect. Holds the reason.
    Unreachable(String),
}
