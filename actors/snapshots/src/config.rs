//! The settings of scheduled snapshots.

use std::path::PathBuf;

use crate::age::AgeRecipient;
use crate::s3::S3Config;
use crate::schedule::SnapshotSchedule;

#[derive(Clone)]
pub struct SnapshotConfig {
    pub schedule: SnapshotSchedule,
    /// The number of snapshots that are kept in `dir`; at least 1.
    pub retention: usize,
    /// `None` selects the default directory.
    pub dir: Option<PathBuf>,
    /// If empty, snapshots are not encrypted.
    pub recipients: Vec<AgeRecipient>,
    pub s3: Option<S3Config>,
    /// The number of snapshots that are kept in the bucket; at least 1.
    pub s3_retention: usize,
}
