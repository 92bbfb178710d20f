//! Why a host does not let a pod mount a local volume. `kactor why` recognizes these texts in Events.

pub const DISK_MISSING_TEXT: &str = "the volume's disk is not mounted";
pub const DISK_FAILED_TEXT: &str = "the disk for volumes has failed";
pub const WRONG_COPY_TEXT: &str = "is not the volume's current copy";
/// Only a host of 0.3 keeps pods away for this.
pub const ROLLED_BACK_TEXT: &str = "the volume is older than its last backup";

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MountRefusal {
    /// The volume's disk is not mounted. `advice` tells the user what to do.
    #[error("{text}: {advice}", text = DISK_MISSING_TEXT)]
    DiskMissing { advice: String },
    #[error(
        "{text} ({dir}: {cause}); see `dmesg` on that host, and repair the disk, or fail over to backups on another \
         host with `kactor volume restore --lost --host NAME`",
        text = DISK_FAILED_TEXT
    )]
    DiskFailed { dir: String, cause: String },
    #[error(
        "the volume's directory {dir} does not exist on this node; it is not created again, because it may have \
         held data"
    )]
    DirectoryMissing { dir: String },
    #[error("{dir} {text}; see `kactor volume list`, and choose with `kactor volume use`", text = WRONG_COPY_TEXT)]
    WrongCopy { dir: String },
    #[error(
        "the claim was deleted before one of its copies was chosen, so perhaps the deleted data {text}; see `kactor \
         volume list`, and choose with `kactor volume use`",
        text = WRONG_COPY_TEXT
    )]
    Undecided,
    /// Such as "being restored".
    #[error("the volume is {0}")]
    Busy(String),
}
