//! The errors of iSCSI logins and logouts. Their messages appear in Events, so they never hold a CHAP credential.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use crate::volumes::host_volumes::command::CommandFailure;

/// Why a pod could not log in to a target or out of it.
#[derive(Debug, thiserror::Error)]
pub enum IscsiError {
    #[error("failed to save the iSCSI state: {0}")]
    SaveState(#[source] io::Error),
    #[error("iscsi: secret {secret} has no {key}")]
    MissingChapKey { secret: String, key: &'static str },
    #[error("iscsi: {key} of secret {secret} has a control character, such as a newline")]
    InvalidChapKey { secret: String, key: &'static str },
    #[error("iscsi: failed to attach lun {lun} of {iqn}: {}", join(failures))]
    Attach { lun: u8, iqn: String, failures: Vec<PortalFailure> },
    #[error("iscsi: failed to log out of {iqn} at {portal}: {source}")]
    LogOut { iqn: String, portal: String, source: Box<IscsiError> },
    #[error(transparent)]
    Iscsiadm(#[from] IscsiadmError),
    #[error(
        "{0} (the host has an existing iscsiadm node record for this target, which is used unchanged; secretRef \
         is ignored)"
    )]
    LoginWithHostRecord(#[source] IscsiadmError),
    /// Has no source, because iscsiadm may echo the value, and more people can read Events than Secrets.
    #[error("iscsiadm rejected {key} of the Secret")]
    ChapKeyRejected { key: String },
    #[error(
        "logged in, but {} has not appeared within {timeout:?}: check that the target exports that LUN to this \
         host and that udev is running",
        device.display()
    )]
    NoDevice { device: PathBuf, timeout: Duration },
}

/// The failure to attach a disk through one portal.
#[derive(Debug, thiserror::Error)]
#[error("portal {portal}: {source}")]
pub struct PortalFailure {
    pub portal: String,
    pub source: IscsiError,
}

fn join(failures: &[PortalFailure]) -> String {
    failures.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ")
}

/// Why one call of `iscsiadm` failed.
#[derive(Debug, thiserror::Error)]
pub enum IscsiadmError {
    #[error("this host has no iscsiadm, which comes with open-iscsi or iscsi-initiator-utils")]
    NotInstalled,
    #[error(transparent)]
    Run(io::Error),
    #[error("iscsiadm {verb} failed: {source}")]
    Failed { verb: String, source: CommandFailure },
}
