//! Reads the checkpoint that a kactor up to 0.3 has left in a generation's sled database: one row for each object
//! version, and one that commits them. kactor 0.1 wrote nothing else.
//!
//! sled changes its files when it opens them, and can panic or hang if they are damaged. So it opens a copy, on a
//! thread of its own, and the generation stays as it was whatever happens.

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel};
use std::time::Duration;

use kactor_protocol::codec;
use kactor_state::{ClusterState, RangeChecksum};

use super::row_filter::RowClassifier;
use super::version_file::{VersionFile, VersionLocation};
use super::{CheckpointMeta, CheckpointRecord, STATE_DB_FORMAT, StateDbError, io_error};

/// The first format whose rows refer to the version file, instead of containing the versions.
const FORMAT_VERSION_FILE: u32 = 3;
/// The tree name and key of the checkpoint record.
pub(super) const CHECKPOINT_KEY: &[u8] = b"checkpoint";
/// sled cannot open its files with another size than they were written with.
const SEGMENT_BYTES: usize = 256 << 10;
const CACHE_BYTES: u64 = 256 << 10;
/// The key of the metadata row in format 1, stored among the versions.
const META_ROW: &[u8] = b"meta";
/// sled is considered hung if it yields no row for this long, plus the time to read its files very slowly.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
const BYTES_PER_SECOND_MIN: u64 = 1 << 20;
const QUEUE_LEN: usize = 16;

pub(super) struct ImportedCheckpoint {
    pub meta: CheckpointMeta,
    pub state: ClusterState,
    /// Where the state's versions are, in the order of `version_records`. `None` if the rows contained the versions.
    pub locations: Option<Vec<VersionLocation>>,
}

/// What the thread that runs sled sends: the checkpoint if there is one, then its rows, then `End`.
enum SledItem {
    Checkpoint(Box<CheckpointMeta>, Option<RangeChecksum>),
    Row(Vec<u8>),
    End,
}

type ItemSender = SyncSender<Result<SledItem, StateDbError>>;

/// Reads the database in `dir` through a copy in `scratch_dir`, which the caller must remove.
pub(super) fn import(
    dir: &Path,
    scratch_dir: &Path,
    versions: &VersionFile,
) -> Result<Option<ImportedCheckpoint>, StateDbError> {
    if !dir.join("db").exists() {
        return Ok(None);
    }
    // The page table only summarizes sled's log, so a damaged one may not matter.
    read_copy(dir, &scratch_dir.join("all"), versions, true).or_else(|error| {
        let retry = || read_copy(dir, &scratch_dir.join("log"), versions, false).ok().flatten();
        error.is_corruption().then(retry).flatten().map(Some).ok_or(error)
    })
}

fn read_copy(
    dir: &Path,
    scratch_dir: &Path,
    versions: &VersionFile,
    has_page_table: bool,
) -> Result<Option<ImportedCheckpoint>, StateDbError> {
    let n_bytes = copy_files(dir, scratch_dir, has_page_table).map_err(io_error("copying", dir))?;
    let timeout = STALL_TIMEOUT + Duration::from_secs(n_bytes / BYTES_PER_SECOND_MIN);
    let (copy, original) = (scratch_dir.to_owned(), dir.to_owned());
    let next_item = isolate(dir, timeout, move |items| send_rows(&copy, &original, items))?;
    let SledItem::Checkpoint(meta, checksum) = next_item()? else { return Ok(None) };
    if meta.format > STATE_DB_FORMAT {
        return Err(StateDbError::UnsupportedFormat { found: meta.format });
    }
    let mut classifier = RowClassifier::new(&meta.state);
    while let SledItem::Row(row) = next_item()? {
        if meta.format < FORMAT_VERSION_FILE {
            classifier.push(codec::decode(&row).map_err(codec_error(dir))?, None);
        } else {
            let location = codec::decode(&row).map_err(codec_error(dir))?;
            let record = versions.read(location).map_err(io_error("reading", dir))?;
            classifier.push(record, Some(location));
        }
    }
    let (records, locations): (Vec<_>, Vec<_>) = classifier.finish().into_iter().unzip();
    let state = ClusterState::from_records(meta.state.clone(), records)?;
    if let Some(expected) = checksum {
        super::verify_checksum(dir, &state, expected)?;
    }
    Ok(Some(ImportedCheckpoint { meta: *meta, state, locations: locations.into_iter().collect() }))
}

/// Runs `read` on a new thread. Returns a function that yields its items, and fails if it panics or hangs.
fn isolate(
    dir: &Path,
    timeout: Duration,
    read: impl FnOnce(&ItemSender) -> Result<(), StateDbError> + Send + 'static,
) -> Result<impl Fn() -> Result<SledItem, StateDbError>, StateDbError> {
    let (sender, items) = sync_channel(QUEUE_LEN);
    let run = move || drop(sender.send(read(&sender).map(|()| SledItem::End)));
    let thread = std::thread::Builder::new().name("sled-import".into());
    thread.spawn(run).map_err(io_error("reading", dir))?;
    Ok(move || {
        let reason = match items.recv_timeout(timeout) {
            Ok(item) => return item.map_err(blame_files),
            Err(RecvTimeoutError::Timeout) => "sled hangs on its files",
            Err(RecvTimeoutError::Disconnected) => "sled panicked on its files",
        };
        Err(io_error("reading", dir)(io::Error::new(io::ErrorKind::InvalidData, reason)))
    })
}

/// sled reports damaged files with all kinds of I/O errors. Other causes come from the operating system.
fn blame_files(mut error: StateDbError) -> StateDbError {
    if let StateDbError::Io { source, .. } = &mut error
        && matches!(source.raw_os_error(), None | Some(libc::ENOENT | libc::EINVAL))
        && source.kind() != io::ErrorKind::StorageFull
    {
        *source = io::Error::new(io::ErrorKind::InvalidData, source.to_string());
    }
    error
}

/// Errors name `original`, because the copy is gone when someone reads them.
fn send_rows(copy: &Path, original: &Path, items: &ItemSender) -> Result<(), StateDbError> {
    let name_original = |error| match error {
        StateDbError::Io { operation, source, .. } => io_error(operation, original)(source),
        other => other,
    };
    let (rows, checkpoint_tree) = open_sled(copy).map_err(name_original)?;
    let (read_error, decode_error) = (sled_error("reading", original), codec_error(original));
    let checkpoint = if let Some(row) = checkpoint_tree.get(CHECKPOINT_KEY).map_err(&read_error)? {
        let CheckpointRecord { meta, n_objects, hash_sum } =
            codec::decode(&row).map_err(decode_error)?;
        SledItem::Checkpoint(Box::new(meta), Some(RangeChecksum { n_objects, hash_sum }))
    } else if let Some(row) = rows.get(META_ROW).map_err(&read_error)? {
        SledItem::Checkpoint(codec::decode(&row).map_err(decode_error)?, None)
    } else {
        return Ok(());
    };
    let send = |item| items.send(Ok(item)).map_err(|_| StateDbError::ShuttingDown);
    send(checkpoint)?;
    rows.scan_prefix(b"/")
        .try_for_each(|row| send(SledItem::Row(row.map_err(&read_error)?.1.to_vec())))
}

pub(super) fn open_sled(path: &Path) -> Result<(sled::Db, sled::Tree), StateDbError> {
    let config = sled::Config::new()
        .path(path)
        .mode(sled::Mode::LowSpace)
        .cache_capacity(CACHE_BYTES)
        .segment_size(SEGMENT_BYTES)
        .flush_every_ms(None);
    let rows = config.open().map_err(sled_error("opening", path))?;
    let checkpoint_tree = rows.open_tree(CHECKPOINT_KEY).map_err(sled_error("opening", path))?;
    Ok((rows, checkpoint_tree))
}

fn codec_error(path: &Path) -> impl Fn(codec::CodecError) -> StateDbError {
    move |source| StateDbError::Codec { path: path.to_owned(), source }
}

/// Converts a sled error, preserving the I/O error kind to distinguish a full disk from a broken one.
fn sled_error(operation: &'static str, path: &Path) -> impl Fn(sled::Error) -> StateDbError {
    let wrap = io_error(operation, path);
    move |error| match error {
        sled::Error::Io(source) => wrap(source),
        sled::Error::Corruption { .. } => {
            wrap(io::Error::new(io::ErrorKind::InvalidData, "the database file is corrupt"))
        }
        // sled uses these errors when the files violate its invariants.
        sled::Error::ReportableBug(_) | sled::Error::CollectionNotFound(_) => {
            wrap(io::Error::new(io::ErrorKind::InvalidData, error))
        }
        other => wrap(io::Error::other(other)),
    }
}

/// Copies sled's log and its large pages, and its page table unless that is only partly written. The settings file is
/// left out, because it never changes and sled writes it again. Returns the number of bytes.
fn copy_files(from: &Path, to: &Path, has_page_table: bool) -> io::Result<u64> {
    let is_needed = |name: &str| {
        name == "db"
            || (has_page_table && name.starts_with("snap.") && !name.ends_with(".generating"))
    };
    let n_bytes = copy_matching(from, to, &is_needed)?;
    Ok(n_bytes + copy_matching(&from.join("blobs"), &to.join("blobs"), &|_| true)?)
}

fn copy_matching(from: &Path, to: &Path, is_needed: &dyn Fn(&str) -> bool) -> io::Result<u64> {
    fs::create_dir_all(to)?;
    if !from.is_dir() {
        return Ok(0);
    }
    let mut n_bytes = 0;
    for entry in fs::read_dir(from)? {
        let name = entry?.file_name();
        if name.to_str().is_some_and(is_needed) {
            n_bytes +=
                io::copy(&mut File::open(from.join(&name))?, &mut File::create(to.join(&name))?)?;
        }
    }
    Ok(n_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn panic_and_hang_count_as_corruption() {
        let dir = Path::new("/data");
        let panicking =
            isolate(dir, Duration::from_secs(600), |_| panic!("a damaged page")).unwrap();
        assert!(panicking().is_err_and(|it| it.is_corruption()));
        let (_release, blocked) = sync_channel::<()>(0);
        let hang = move |_: &ItemSender| blocked.recv().map_err(|_| StateDbError::ShuttingDown);
        let hanging = isolate(dir, Duration::from_millis(1), hang).unwrap();
        assert!(hanging().is_err_and(|it| it.is_corruption()));
    }
}
