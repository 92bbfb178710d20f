//! Reads a volume again and again, each time only the files that may have changed.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use kactor_mounts::capture::{self, FILE_CLOCK_TICK};
use kactor_runtime::env::durable;
use rustic_core::jiff::Timestamp;
use rustix::fs::{Mode, OFlags, SeekFrom};
use rustix::io::Errno;

use crate::clock;
use crate::content::{Content, ContentReader, ContentSink};
use crate::error::Error;
use crate::node::{NodeDetails, Stamp, XATTR_BYTES_MAX, path_of};
use crate::parent::ParentBackup;
use crate::status::{Status, add_example};
use crate::walk::{Entry, Walk};

/// A file as one scan has read it.
pub(crate) struct FileState {
    pub stamp: Stamp,
    pub details: Option<Box<NodeDetails>>,
    pub content: Content,
    /// Of the content, which is shorter than the stamp says if the file was truncated meanwhile.
    pub size: u64,
    pub allocated_bytes: u64,
    pub is_settled: bool,
    scan: u32,
}

pub(crate) struct ListedFile {
    pub depth: usize,
    pub name: Box<OsStr>,
    pub state: Rc<FileState>,
}

impl ListedFile {
    fn matches(&self, entry: &Entry) -> bool {
        self.depth == entry.depth
            && *self.name == *entry.name
            && self.state.stamp == Stamp::of(&entry.stat)
    }
}

/// A volume, in the order of a walk.
pub(crate) type Listing = Rc<Vec<ListedFile>>;

/// How a scan differs from the one before it.
#[derive(Default)]
pub(crate) struct ScanChanges {
    pub count: u64,
    pub examples: Vec<String>,
}

impl ScanChanges {
    fn add(&mut self, path: &Path) {
        self.count += 1;
        let path = if path.as_os_str().is_empty() { Path::new(".") } else { path };
        add_example(&mut self.examples, &path.to_string_lossy());
    }
}

pub(crate) struct Scanner {
    /// The volume, or its place in a snapshot.
    pub dir: PathBuf,
    pub reader: ContentReader,
    /// From the last scan that was completed.
    pub listing: Listing,
    /// The newest state by device and inode, so that a file keeps its blocks under any name.
    files: BTreeMap<(u64, u64), Rc<FileState>>,
    n_scans: u32,
    synced_at: Option<Timestamp>,
    needs_sync: bool,
    buffer: Vec<u8>,
    status: Status,
}

impl Scanner {
    pub fn new(dir: &Path, reader: ContentReader, status: Status) -> Self {
        Self {
            dir: dir.to_owned(),
            reader,
            listing: Listing::default(),
            files: BTreeMap::new(),
            n_scans: 0,
            synced_at: None,
            needs_sync: true,
            buffer: vec![0; XATTR_BYTES_MAX],
            status,
        }
    }

    /// Lets the next scan find files settled. A write through a memory map updates the times only if the page is clean.
    pub fn sync(&mut self) {
        if !std::mem::take(&mut self.needs_sync) || !capture::is_on_disk(&self.dir) {
            return;
        }
        let time = clock::now();
        match durable::sync_file_system(&self.dir) {
            Ok(()) => self.synced_at = Some(time),
            Err(error) => {
                self.status.warn(&format!("failed to sync the volume's file system: {error}"));
            }
        }
    }

    /// If nothing has changed, the listing shows the volume as it was between this scan and the last.
    pub fn scan(
        &mut self,
        sink: ContentSink<'_>,
        mut parent: Option<ParentBackup<'_>>,
    ) -> Result<ScanChanges, Error> {
        self.n_scans += 1;
        let mut listing: Vec<ListedFile> = Vec::with_capacity(self.listing.len());
        let (mut changes, mut is_same) = (ScanChanges::default(), true);
        for entry in Walk::new(&self.dir, self.status.clone()) {
            let entry = entry?;
            let state = self.visit(&entry, sink, parent.as_mut(), &mut changes);
            let state =
                state.map_err(|it| Error::failed(&format!("read {:?}", entry.path), &it))?;
            is_same &= self.listing.get(listing.len()).is_some_and(|it| it.matches(&entry));
            listing.push(ListedFile { depth: entry.depth, name: entry.name.into(), state });
        }
        is_same &= listing.len() == self.listing.len();
        if !is_same && changes.count == 0 {
            changes.add(Path::new(""));
        }
        self.listing = Rc::new(listing);
        if matches!(sink, ContentSink::Repository(_)) {
            // Nothing refers to the scratch space any more.
            self.files.retain(|_, it| it.content.is_uploaded());
        }
        Ok(changes)
    }

    /// Whether all names and stamps are as in the listing. Reads no content.
    pub fn is_listing_current(&self) -> Result<bool, Error> {
        let mut listed = self.listing.iter();
        for entry in Walk::new(&self.dir, self.status.clone()) {
            let entry = entry?;
            self.reader.check().map_err(|it| Error::failed("check the volume", &it))?;
            if listed.next().is_none_or(|it| !it.matches(&entry)) {
                return Ok(false);
            }
        }
        Ok(listed.next().is_none())
    }

    fn visit(
        &mut self,
        entry: &Entry,
        sink: ContentSink<'_>,
        parent: Option<&mut ParentBackup<'_>>,
        changes: &mut ScanChanges,
    ) -> io::Result<Rc<FileState>> {
        self.reader.check()?;
        let stamp = Stamp::of(&entry.stat);
        let inherited = parent.and_then(|it| it.visit(entry.depth, &entry.name, &stamp));
        let earlier = self.files.get(&(stamp.device, stamp.inode)).cloned();
        if let Some(state) = earlier.as_ref().filter(|it| it.stamp == stamp) {
            let is_hard_link = state.scan == self.n_scans;
            let needs_upload =
                matches!(sink, ContentSink::Repository(_)) && !state.content.is_uploaded();
            if is_hard_link || (state.is_settled && !needs_upload) {
                self.status.advance(state.size);
                return Ok(state.clone());
            }
        }
        let earlier_content = earlier.as_ref().map(|it| &it.content);
        let state = Rc::new(self.read(entry, sink, inherited, earlier_content)?);
        let is_same = earlier.is_some_and(|it| {
            it.stamp == stamp
                && it.details == state.details
                && it.content.is_same_as(&state.content)
        });
        if !is_same {
            changes.add(&entry.path);
        }
        self.files.insert((stamp.device, stamp.inode), state.clone());
        Ok(state)
    }

    fn read(
        &mut self,
        entry: &Entry,
        sink: ContentSink<'_>,
        inherited: Option<Content>,
        earlier: Option<&Content>,
    ) -> io::Result<FileState> {
        let (stamp, now) = (Stamp::of(&entry.stat), clock::now());
        let changed_at = stamp.change_time();
        let mut is_settled = capture::is_settled(
            changed_at.as_nanosecond(),
            self.synced_at.map(Timestamp::as_nanosecond),
            now.as_nanosecond(),
        );
        let details = NodeDetails::read(entry, &mut self.buffer, &self.status)?;
        let (content, size) = match inherited {
            _ if stamp.size == 0 => (Content::of_blobs(&[]), 0),
            Some(content) if is_settled => {
                self.status.advance(stamp.size);
                (content, stamp.size)
            }
            _ => {
                let file = open(&entry.handle)?;
                if matches!(sink, ContentSink::Reflinks) {
                    // Making a reflink waits for all writes, and cleans the pages.
                    is_settled |= changed_at < now - FILE_CLOCK_TICK;
                } else if is_settled {
                    // A write sets the time before it copies its data. This takes the lock that such a write holds.
                    let _ = rustix::fs::seek(&file, SeekFrom::Data(0));
                }
                self.needs_sync |= !is_settled;
                self.reader.read(&file, stamp.size, earlier, sink)?
            }
        };
        let (allocated_bytes, scan) = (entry.stat.blocks().saturating_mul(512), self.n_scans);
        Ok(FileState { stamp, details, content, size, allocated_bytes, is_settled, scan })
    }
}

/// Opens the regular file behind an `O_PATH` handle.
fn open(handle: &File) -> io::Result<File> {
    let (path, flags) = (path_of(handle), OFlags::RDONLY | OFlags::CLOEXEC | OFlags::NOATIME);
    match rustix::fs::open(&path, flags, Mode::empty()) {
        Err(Errno::PERM) => File::open(&path),
        opened => Ok(File::from(opened?)),
    }
}
