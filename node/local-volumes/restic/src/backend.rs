//! Presents a [`Store`] to rustic, and decides which of rustic's writes take place.

use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use rustic_core::{BytesList, FileType, Id, ReadBackend, RusticError, RusticResult, WriteBackend};

use crate::cipher::hash;
use crate::error::{Error, from_rustic, from_store};
use crate::status::Status;
use crate::store::Store;

pub(crate) const CONFIG_FILE: &str = "config";
/// Small files and directories lie next to each other in a pack, so one request fetches this much around them.
const WINDOW_BYTES: u64 = 1 << 20;
const WINDOWS_MAX: usize = 16;

/// A part of a pack file.
struct Window {
    pack: Id,
    start: u64,
    data: Bytes,
}

impl Window {
    fn get(&self, pack: &Id, start: u64, end: u64) -> Option<Bytes> {
        let is_inside = self.start <= start && end <= self.start + self.data.len() as u64;
        (self.pack == *pack && is_inside)
            .then(|| self.data.slice((start - self.start) as usize..(end - self.start) as usize))
    }
}

pub(crate) struct Backend {
    pub store: Arc<dyn Store>,
    pub status: Status,
    /// Packs that are kept even if rustic removes them.
    pub protected_packs: Mutex<BTreeSet<Id>>,
    windows: Mutex<VecDeque<Window>>,
}

impl Backend {
    pub fn new(store: Arc<dyn Store>, status: Status) -> Self {
        Self { store, status, protected_packs: Mutex::default(), windows: Mutex::default() }
    }

    /// Stores an encrypted file, and returns its name.
    pub fn save(&self, kind: FileType, file: Vec<u8>) -> Result<Id, Error> {
        let id = hash(&file);
        self.write_bytes(kind, &id, false, file.into()).map(|()| id).map_err(from_rustic)
    }

    pub fn clear_windows(&self) {
        self.windows.lock().clear();
    }

    /// Ends the operation with this error, whatever rustic does with it.
    fn fail(&self, error: Error) -> Box<RusticError> {
        self.status.fail(error.clone());
        to_rustic(&error)
    }

    pub fn read(&self, path: &str, range: Option<std::ops::Range<u64>>) -> RusticResult<Bytes> {
        self.store.read(path, range).map(Bytes::from).map_err(|cause| {
            let error = from_store(&format!("read {path} in the repository"), &cause);
            // A missing file is damage, which the caller may be able to handle.
            if cause.kind() == io::ErrorKind::NotFound {
                to_rustic(&error)
            } else {
                self.fail(error)
            }
        })
    }
}

fn to_rustic(error: &Error) -> Box<RusticError> {
    RusticError::new(rustic_core::ErrorKind::Backend, error.message.as_str())
}

pub(crate) fn path_of(file_type: FileType, id: &Id) -> String {
    let hex = id.to_hex();
    let name = hex.as_str();
    match file_type {
        FileType::Config => CONFIG_FILE.to_owned(),
        FileType::Pack => format!("data/{}/{name}", &name[..2]),
        _ => format!("{}/{name}", file_type.dirname()),
    }
}

impl ReadBackend for Backend {
    fn location(&self) -> String {
        "the repository".to_owned()
    }

    fn list_with_size(&self, tpe: FileType) -> RusticResult<Vec<(Id, u32)>> {
        let size = |bytes: u64| u32::try_from(bytes).unwrap_or(u32::MAX);
        let listing = match tpe {
            FileType::Config => match self.store.read(CONFIG_FILE, None) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
                config => config.map(|it| vec![(Id::default(), size(it.len() as u64))]),
            },
            _ => self.store.list(tpe.dirname()).map(|files| {
                let files = files.into_iter();
                files.filter_map(|it| Some((it.name.parse::<Id>().ok()?, size(it.bytes)))).collect()
            }),
        };
        let action = format!("read {} in the repository", tpe.dirname());
        listing.map_err(|it| self.fail(from_store(&action, &it)))
    }

    fn read_full(&self, tpe: FileType, id: &Id) -> RusticResult<Bytes> {
        self.read(&path_of(tpe, id), None)
    }

    fn read_partial(
        &self,
        tpe: FileType,
        id: &Id,
        _cacheable: bool,
        offset: u32,
        length: u32,
    ) -> RusticResult<Bytes> {
        let (start, end) = (u64::from(offset), u64::from(offset) + u64::from(length));
        if let Some(data) = self.windows.lock().iter().find_map(|it| it.get(id, start, end)) {
            return Ok(data);
        }
        let is_small = end - start < WINDOW_BYTES / 4;
        let aligned = start - start % WINDOW_BYTES;
        let range = if is_small { aligned..end.max(aligned + WINDOW_BYTES) } else { start..end };
        let path = path_of(tpe, id);
        let window = Window { pack: *id, start: range.start, data: self.read(&path, Some(range))? };
        let data = window.get(id, start, end);
        if is_small {
            let mut windows = self.windows.lock();
            windows.truncate(WINDOWS_MAX - 1);
            windows.push_front(window);
        }
        data.ok_or_else(|| to_rustic(&Error::failed(&format!("read {path}"), &"it is truncated")))
    }

    fn warmup_path(&self, tpe: FileType, id: &Id) -> String {
        path_of(tpe, id)
    }
}

impl WriteBackend for Backend {
    fn write_bytes(
        &self,
        tpe: FileType,
        id: &Id,
        _cacheable: bool,
        content: BytesList,
    ) -> RusticResult<()> {
        let _writing = self.status.begin_write().map_err(|it| self.fail(it))?;
        let path = path_of(tpe, id);
        let failed = |it: io::Error| from_store(&format!("write {path} in the repository"), &it);
        match tpe {
            // If another host has created the repository first, the operation continues with that one.
            FileType::Config => {
                self.store.write_new(&path, content.slice()).map_err(|it| to_rustic(&failed(it)))
            }
            _ => {
                if let Err(error) = self.store.write(&path, content.slice()) {
                    let is_full = error.kind() == io::ErrorKind::StorageFull;
                    let error = failed(error);
                    if is_full {
                        self.status.fail_lastingly(error.clone());
                    }
                    return Err(self.fail(error));
                }
                Ok(())
            }
        }
    }

    fn remove(&self, tpe: FileType, id: &Id, _cacheable: bool) -> RusticResult<()> {
        let _writing = self.status.begin_write().map_err(|it| self.fail(it))?;
        if tpe == FileType::Pack && self.protected_packs.lock().contains(id) {
            return Ok(());
        }
        let path = path_of(tpe, id);
        self.store
            .remove(&path)
            .map_err(|it| self.fail(from_store(&format!("remove {path} in the repository"), &it)))
    }
}
