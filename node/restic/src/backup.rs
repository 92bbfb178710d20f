//! Makes a backup. Its snapshot file is written last, and only if every file was read and all data is stored.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use kactor_runtime::env::tree;
use kactor_volume_model::backup::{BackupReport, BackupRequest, Event, Phase};
use rustic_core::repofile::SnapshotFile;
use rustic_core::{
    BackupOptions, ParentOptions, ReadSource, ReadSourceEntry, RusticResult, TreeId,
};

use crate::backend::Backend;
use crate::capture::{Capture, Method, PreviousBackup, Scratch};
use crate::content::FileContent;
use crate::error::{Error, ErrorKind, from_rustic};
use crate::lock::Lock;
use crate::repository::{
    CONSISTENCY_TAG, IndexedRepository, OpenRepository, describe, read_snapshots,
};
use crate::status::Status;
use crate::walk::{ROOT_NAME, open_directory};

/// The path of the volume in a backup, which is the same on every host.
fn root_path() -> PathBuf {
    Path::new("/").join(ROOT_NAME)
}

struct Source {
    capture: Capture,
    /// The expected total size; 0 if it has to be measured.
    bytes: u64,
    /// The number of entries other than directories that rustic was given.
    n_files: Arc<AtomicU64>,
    status: Status,
}

type SourceEntry = RusticResult<ReadSourceEntry<FileContent>>;

impl ReadSource for Source {
    type Open = FileContent;
    type Iter = Box<dyn Iterator<Item = SourceEntry> + Send>;

    fn size(&self) -> RusticResult<Option<u64>> {
        let mut bytes = self.bytes;
        if bytes == 0 {
            // The size only serves to show progress.
            let _ = tree::walk(&self.capture.dir, |_, entry| {
                let file = entry.metadata().ok().filter(|it| it.is_file());
                bytes = bytes.saturating_add(file.map_or(0, |it| it.len()));
            });
        }
        Ok(Some(bytes))
    }

    fn entries(&self) -> Self::Iter {
        let (status, n_files, root) = (self.status.clone(), self.n_files.clone(), root_path());
        Box::new(self.capture.entries().map_while(move |entry| -> Option<SourceEntry> {
            let entry = status.check().and(entry).map_err(|it| status.fail_lastingly(it)).ok()?;
            n_files.fetch_add(u64::from(!entry.node.is_dir()), Ordering::SeqCst);
            let is_root = entry.path.as_os_str().is_empty();
            let path = if is_root { root.clone() } else { root.join(&entry.path) };
            Some(Ok(ReadSourceEntry { path, node: entry.node, open: entry.content }))
        }))
    }
}

pub(crate) fn back_up(
    repository: OpenRepository,
    request: &BackupRequest,
    backend: &Backend,
    lock: &Lock<'_>,
    status: &Status,
    on_event: &(dyn Fn(Event) + Sync),
) -> Result<BackupReport, Error> {
    let volume = request.source.as_path();
    open_directory(volume).map_err(|it| Error::failed(&format!("open {volume:?}"), &it))?;
    let scratch = request.scratch.as_deref().map(|it| Scratch::new(it, volume)).transpose()?;
    let mut snapshots = read_snapshots(&repository, status)?;
    snapshots.retain(|it| it.paths.contains(&root_path().to_string_lossy()));
    let parent = snapshots.pop();
    let mut repository = repository.to_indexed().map_err(from_rustic)?;

    let mut bytes = parent.as_ref().and_then(|it| describe(it).bytes).unwrap_or(0);
    status.start(Phase::Capturing, bytes);
    let previous = PreviousBackup::new(&repository, parent.as_ref().map(|it| it.tree));
    let template = new_snapshot(request);
    let capture = Capture::take(volume, scratch.as_ref(), previous, status);
    if capture.method == Method::Reflinks {
        bytes = status.progress().done_bytes;
    }
    if capture.method != Method::Live {
        on_event(Event::Captured);
    }

    let parents: Vec<String> = parent.iter().map(|it| it.id.to_hex().as_str().to_owned()).collect();
    let parent_options = ParentOptions::default().force(parents.is_empty()).parents(parents);
    let options = BackupOptions::default().parent_opts(parent_options);
    let source = Source { capture, bytes, n_files: Arc::default(), status: status.clone() };
    let mut added_bytes = 0;
    // rustic stores only one of a file and a directory that have the same bytes. A second pass adds the other.
    for _ in 0..2 {
        status.start(Phase::BackingUp, bytes);
        let mut snapshot = repository
            .archive(&options, &source, template.clone(), &[root_path()])
            .map_err(from_rustic)?;
        status.check()?;
        let summary = snapshot.summary.clone().unwrap_or_default();
        if summary.total_files_processed != source.n_files.swap(0, Ordering::SeqCst) {
            break;
        }
        added_bytes += summary.data_added_packed;
        if summary.files_new + summary.files_changed > 0 {
            repository = repository.drop_index().to_indexed().map_err(from_rustic)?;
            if !is_complete(&repository, snapshot.tree)? {
                continue;
            }
        }
        if source.capture.method == Method::Live {
            on_event(Event::Captured);
        }
        let findings = status.take_findings();
        let consistency = source.capture.consistency(findings.n_changed);
        snapshot.tags.add(format!("{CONSISTENCY_TAG}{}", consistency.name()));
        // If the lock was removed, a prune may have taken data that this backup refers to.
        lock.refresh()?;
        backend.accepts_snapshots.store(true, Ordering::SeqCst);
        repository.save_snapshots(vec![snapshot.clone()]).map_err(from_rustic)?;
        let Some(id) = *backend.saved_snapshot.lock() else { break };
        snapshot.id = id.into();
        return Ok(BackupReport {
            backup: describe(&snapshot),
            consistency,
            added_bytes,
            n_changed: findings.n_changed,
            changed: findings.changed,
            warnings: findings.warnings,
        });
    }
    Err(Error::new(ErrorKind::Other, "the backup is incomplete and was discarded"))
}

fn new_snapshot(request: &BackupRequest) -> SnapshotFile {
    let mut snapshot = SnapshotFile {
        program_version: concat!("kactor ", env!("CARGO_PKG_VERSION")).to_owned(),
        hostname: request.hostname.clone(),
        description: request.description.clone(),
        ..SnapshotFile::default()
    };
    for tag in request.tags.iter().filter(|it| !it.starts_with(CONSISTENCY_TAG)) {
        snapshot.tags.add(tag.clone());
    }
    snapshot
}

/// Whether the stored index has every directory and every piece of data below `root`.
fn is_complete(repository: &IndexedRepository, root: TreeId) -> Result<bool, Error> {
    let mut pending = vec![root];
    while let Some(id) = pending.pop() {
        if repository.get_index_entry(&id).is_err() {
            return Ok(false);
        }
        for node in repository.get_tree(&id).map_err(from_rustic)?.nodes {
            if node.content.iter().flatten().any(|it| repository.get_index_entry(it).is_err()) {
                return Ok(false);
            }
            pending.extend(node.subtree);
        }
    }
    Ok(true)
}
