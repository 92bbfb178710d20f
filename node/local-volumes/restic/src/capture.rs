//! Captures one volume by the quickest method that its file system allows. `instant.rs` decides on the steps.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use kactor_mounts::capture::FILE_CLOCK_TICK;
use kactor_volume_model::backup::{BackupRequest, Consistency, Phase};
use rustic_core::TreeId;

use crate::blobs::BlobStore;
use crate::content::{ContentReader, ContentSink};
use crate::error::{Error, ErrorKind};
use crate::parent::ParentBackup;
use crate::scan::{Listing, ScanChanges, Scanner};
use crate::scratch::Scratch;
use crate::status::Status;
use crate::walk::open_directory;

/// The directory that a backup began with.
pub(crate) struct VolumeRoot {
    pub path: PathBuf,
    /// Keeps the inode's number from being reused.
    handle: File,
}

impl VolumeRoot {
    pub fn open(path: &Path) -> Result<Self, Error> {
        let handle =
            open_directory(path).map_err(|it| Error::failed(&format!("open {path:?}"), &it))?;
        Ok(Self { path: path.to_owned(), handle })
    }

    /// A volume that is being deleted must not look like one whose application removes files.
    pub fn check(&self) -> Result<(), Error> {
        match (self.handle.metadata(), fs::symlink_metadata(&self.path)) {
            (Ok(a), Ok(b)) if (a.dev(), a.ino()) == (b.dev(), b.ino()) => Ok(()),
            _ => {
                let message = format!("{:?} was moved or removed during the backup", self.path);
                Err(Error::new(ErrorKind::Other, message))
            }
        }
    }
}

/// What a capture starts from.
pub(crate) struct CaptureInput {
    pub root: VolumeRoot,
    pub blobs: BlobStore,
    pub parent: Option<TreeId>,
    /// Only to show progress.
    pub expected_bytes: u64,
    pub status: Status,
}

pub(crate) struct Capture<'a> {
    pub input: &'a CaptureInput,
    pub scanner: Scanner,
    uses_reflinks: bool,
    /// The newest listing that does not depend on the spool.
    fallback: Listing,
    is_compared: bool,
    /// From the last scan that found any.
    pub changes: ScanChanges,
}

impl<'a> Capture<'a> {
    pub fn new(input: &'a CaptureInput, request: &BackupRequest) -> Self {
        let reader = ContentReader::new(Scratch::new(request), input.status.clone());
        Self {
            input,
            scanner: Scanner::new(&input.root.path, reader, input.status.clone()),
            uses_reflinks: false,
            fallback: Listing::default(),
            is_compared: false,
            changes: ScanChanges::default(),
        }
    }

    pub fn scratch(&mut self) -> &mut Scratch {
        &mut self.scanner.reader.scratch
    }

    pub fn has_overflowed(&self) -> bool {
        self.scanner.reader.scratch.has_overflowed
    }

    fn parent(&self) -> Option<ParentBackup<'a>> {
        let input = self.input;
        input.parent.map(|it| ParentBackup::new(&input.blobs, it))
    }

    fn scan(
        &mut self,
        sink: ContentSink<'_>,
        parent: Option<ParentBackup<'_>>,
    ) -> Result<ScanChanges, Error> {
        let CaptureInput { root, status, expected_bytes, .. } = self.input;
        let is_upload = matches!(sink, ContentSink::Repository(_));
        status.start(if is_upload { Phase::BackingUp } else { Phase::Capturing }, *expected_bytes);
        let changes = self.scanner.scan(sink, parent);
        root.check().inspect_err(|it| status.fail(it.clone()))?;
        if !matches!(sink, ContentSink::Spool) {
            self.fallback = self.scanner.listing.clone();
        }
        changes
    }

    /// Reads the live volume for the first time.
    pub fn begin(&mut self) {
        if self.scratch().prepare_reflinks().is_ok() {
            std::thread::sleep(FILE_CLOCK_TICK); // What a hook has just written becomes settled.
            match self.scan(ContentSink::Reflinks, self.parent()) {
                Ok(_) => self.uses_reflinks = true,
                Err(error) => {
                    self.input
                        .status
                        .warn(&format!("failed to copy the volume with reflinks: {error}"));
                }
            }
        }
        if !self.uses_reflinks {
            self.empty_spool();
        }
    }

    /// Uploads the volume as it is now, in place of what is in the scratch space.
    pub fn empty_spool(&mut self) {
        let _ = self.scratch().prepare_spool(); // Without a spool, the first changed block overflows it.
        self.upload();
    }

    /// Reads the volume straight into the repository.
    pub fn upload(&mut self) {
        let (input, parent) = (self.input, self.parent());
        // The status records a failure.
        let _ = input.blobs.upload(|put| self.scan(ContentSink::Repository(put), parent));
    }

    /// Copies what has changed into the scratch space, without the network. Returns whether anything has.
    pub fn catch_up(&mut self) -> Result<bool, Error> {
        let sink = if self.uses_reflinks { ContentSink::Reflinks } else { ContentSink::Spool };
        self.is_compared = false;
        let changes = self.scan(sink, None)?;
        self.is_compared = true;
        let has_changed = changes.count > 0;
        if has_changed {
            self.changes = changes;
        }
        Ok(has_changed)
    }

    /// Returns the best that there is if the group was not captured at one instant.
    pub fn fallback(&self) -> (Listing, Consistency) {
        let consistency = match (self.is_compared && self.changes.count == 0, self.uses_reflinks) {
            (true, _) => Consistency::Unchanged,
            (false, true) => Consistency::PerFile,
            (false, false) => Consistency::Live,
        };
        (self.fallback.clone(), consistency)
    }
}
