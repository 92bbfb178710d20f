//! A node's persistent state about its plugins: read at startup, and rewritten in full on each change.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use kactor_runtime::damage::is_disk_damage;
use kactor_runtime::env::Env;
use kactor_runtime::env::durable::{self, FileAccess};
use parking_lot::{Mutex, MutexGuard};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::versioned;

/// In-memory state and the file that persists it.
pub struct Checkpoint<L> {
    env: Env,
    file: PathBuf,
    state: Mutex<L>,
    /// Held from a change until it has been written, so that writes stay in order.
    write_lock: Arc<tokio::sync::Mutex<()>>,
}

impl<L: Default + Serialize + DeserializeOwned> Checkpoint<L> {
    /// A missing file yields the default state.
    pub fn open(env: Env, file: PathBuf) -> io::Result<Self> {
        let state = Mutex::new(read(&file)?);
        Ok(Self { env, file, state, write_lock: Arc::default() })
    }

    fn state(&self) -> MutexGuard<'_, L> {
        self.state.lock()
    }

    pub fn inspect<T>(&self, inspect: impl FnOnce(&L) -> T) -> T {
        inspect(&self.state())
    }

    /// Changes the state in memory only. The next `update` writes it.
    pub fn update_in_memory<T>(&self, change: impl FnOnce(&mut L) -> T) -> T {
        change(&mut self.state())
    }

    /// Changes the state and returns once it is on disk.
    pub async fn update<T>(&self, update: impl FnOnce(&mut L) -> T) -> io::Result<T> {
        let guard = self.write_lock.clone().lock_owned().await;
        let (result, text) = {
            let mut state = self.state();
            let result = update(&mut state);
            (result, versioned::serialize(&*state)?)
        };
        let file = self.file.clone();
        let work = move || {
            let _guard = guard; // Held until the write finishes, even if the caller is canceled.
            write(&file, &text)
        };
        blocking(&self.env, work).await?;
        Ok(result)
    }
}

/// Runs `work` on the blocking executor.
pub async fn blocking<T: Send + 'static>(
    env: &Env,
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let result = env.blocking(async move { work() }).await;
    result.ok_or_else(|| io::Error::other("kactor is stopping"))?
}

/// Reads the state from a file.
pub fn read<L: Default + DeserializeOwned>(file: &Path) -> io::Result<L> {
    match fs::read(file) {
        Ok(text) => versioned::parse(file, &text).map_err(add_remedy),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(L::default()),
        Err(error) => Err(read_error(file, &error)),
    }
}

/// Adds the path. A file that the disk cannot read counts as damaged.
fn read_error(file: &Path, error: &io::Error) -> io::Error {
    let kind = if is_disk_damage(error) { io::ErrorKind::InvalidData } else { error.kind() };
    add_remedy(io::Error::new(kind, format!("{}: {error}", file.display())))
}

/// A damaged file is not discarded, because running pods may still use the mounts and devices that it recorded.
fn add_remedy(error: io::Error) -> io::Error {
    if error.kind() != io::ErrorKind::InvalidData {
        return error;
    }
    let message = format!(
        "{error}; move the file away and reboot the machine, so that its pods are set up again"
    );
    io::Error::new(io::ErrorKind::InvalidData, message)
}

fn write(file: &Path, text: &[u8]) -> io::Result<()> {
    file.parent()
        .map_or(Ok(()), durable::create_dir_all)
        .and_then(|()| durable::replace(file, text, FileAccess::Everyone))
        .map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", file.display())))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::process::Command;

    use futures::FutureExt;
    use kactor_runtime::env::HostRuntime;

    use super::*;

    #[test]
    fn error_names_the_remedy_only_for_a_damaged_file() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("state.json");
        for (text, is_damaged) in [("", true), (r#"{"n":"#, true), (r#"{"version":2}"#, false)] {
            fs::write(&file, text).unwrap();
            let error = read::<BTreeMap<String, u32>>(&file).unwrap_err().to_string();
            assert_eq!(error.contains("move the file away"), is_damaged, "{error}");
        }
    }

    #[test]
    fn read_error_names_the_file_and_for_lost_contents_the_remedy() {
        let (eio, emfile) = (5, 24);
        for (code, is_damaged) in [(eio, true), (emfile, false)] {
            let error = read_error(Path::new("/d/state.json"), &io::Error::from_raw_os_error(code))
                .to_string();
            assert!(error.starts_with("/d/state.json: "), "{error}");
            assert_eq!(error.contains("move the file away"), is_damaged, "{error}");
        }
    }

    #[test]
    fn update_waits_for_canceled_previous_write() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("state.json");
        // Writing to this FIFO blocks until it is read.
        let fifo = file.with_extension("json.new");
        assert!(Command::new("mkfifo").arg(&fifo).status().unwrap().success());
        let runtime = HostRuntime::start();
        let checkpoint: Checkpoint<BTreeMap<String, u32>> =
            Checkpoint::open(runtime.env().clone(), file).unwrap();
        let changes = async {
            assert!(checkpoint.update(|it| it.insert("n".to_owned(), 1)).now_or_never().is_none());
            assert!(checkpoint.update(|it| it.insert("n".to_owned(), 2)).now_or_never().is_none());
            let (in_memory, written) = (checkpoint.inspect(|it| it["n"]), fs::read(fifo).unwrap());
            assert_eq!((in_memory, written.as_slice()), (1, &br#"{"version":1,"n":1}"#[..]));
        };
        runtime.block_on(changes).unwrap();
        runtime.stop();
    }
}
