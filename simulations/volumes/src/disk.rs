//! The owner's disk. Each call is durable, and kactor can be killed before any change or within a removal.

use std::io;
use std::path::{Path, PathBuf};

use kactor_disk_budget::{FileSystem, Space};
use kactor_mounts::transfer::Progress;
use kactor_volume_owner::ports::{PassKind, TransferPass, VolumeDisk};
use parking_lot::MutexGuard;

use crate::file_tree::{Directory, Entry, N_FILES, Row, budget_bytes, device_of, split};
use crate::model::HostPorts;
use crate::truth::Truth;

pub(crate) fn text(path: &Path) -> &str {
    path.to_str().expect("paths are UTF-8")
}

impl HostPorts {
    /// A killed process has no effect on anything, although its tasks run until the next tick.
    pub(crate) fn begin_read(&self) -> io::Result<MutexGuard<'_, Truth>> {
        let truth = self.model.truth();
        if truth.machines[self.host].is_running {
            Ok(truth)
        } else {
            Err(io::Error::other("killed"))
        }
    }

    pub(crate) fn begin_change(&self) -> io::Result<MutexGuard<'_, Truth>> {
        let mut truth = self.begin_read()?;
        let machine = truth.machine(self.host);
        if machine.changes_until_kill == Some(0) {
            (machine.is_running, machine.is_synced) = (false, false);
            truth.cover("kill between disk calls");
            truth.log(format_args!("{} dies before a change of its disk", self.host));
            return Err(io::Error::other("killed"));
        }
        machine.changes_until_kill = machine.changes_until_kill.map(|it| it - 1);
        Ok(truth)
    }

    fn check_device(&self, path: &Path) -> io::Result<()> {
        const EIO: i32 = 5;
        match self.begin_read()?.machines[self.host].has_failed_disk && device_of(text(path)) == 1 {
            true => Err(io::Error::from_raw_os_error(EIO)),
            false => Ok(()),
        }
    }

    pub(crate) fn directory(&self, dir: &Path) -> io::Result<Directory> {
        self.begin_read()?.directory(self.host, text(dir))
    }

    /// Writes one file of an operation's copy.
    pub(crate) fn copy_file(&self, dir: &Path, index: usize, row: Row) -> io::Result<()> {
        let mut directory = self.directory(dir)?;
        directory.files.0[index] = row;
        let mut truth = self.begin_change()?;
        truth.machine(self.host).tree.put(text(dir), Entry::Directory(directory))?;
        truth.check_budget(self.host, text(dir), directory);
        Ok(())
    }

    /// A step that moves data moves one file.
    fn step_pass(
        &self,
        kind: &PassKind,
        dir: &Path,
        index: usize,
        input: &[u8],
    ) -> io::Result<Progress> {
        let (mut output, mut is_done) = (Vec::new(), index + 1 >= N_FILES);
        match kind {
            PassKind::Measure | PassKind::Digest | PassKind::Verify => is_done = true,
            _ if index >= N_FILES => {}
            PassKind::Read => output.extend(self.directory(dir)?.files.0[index].to_le_bytes()),
            PassKind::Write => {
                let row = Row::from_le_bytes(input.try_into().map_err(io::Error::other)?);
                self.copy_file(dir, index, row)?;
            }
            PassKind::CopyFrom(source) => {
                self.copy_file(dir, index, self.directory(source)?.files.0[index])?
            }
        }
        let Directory { inode, files, .. } = self.directory(dir)?;
        let digest = format!("{files:?} {}", if *kind == PassKind::Measure { inode } else { 0 });
        Ok(Progress { is_done, bytes: files.bytes(), files: N_FILES as u64, digest, output })
    }
}

impl VolumeDisk for HostPorts {
    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.check_device(dir)?;
        let dir = text(dir);
        let paths = self.begin_read()?.machines[self.host].tree.walk(dir);
        Ok(paths
            .iter()
            .map(|it| split(it))
            .filter(|it| it.0 == dir)
            .map(|it| it.1.to_owned())
            .collect())
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        Ok(self.begin_read()?.machines[self.host].tree.get(text(path)).is_some())
    }

    fn inode(&self, dir: &Path) -> io::Result<Option<u64>> {
        Ok(self.begin_read()?.directory(self.host, text(dir)).ok().map(|it| it.inode))
    }

    fn is_mount_point(&self, _: &Path) -> io::Result<bool> {
        Ok(false)
    }

    fn resolve(&self, dir: &Path) -> io::Result<PathBuf> {
        self.directory(dir).map(|_| dir.to_owned())
    }

    fn read(&self, file: &Path) -> io::Result<Option<Vec<u8>>> {
        self.check_device(file)?;
        match self.begin_read()?.machines[self.host].tree.get(text(file)) {
            Some(Entry::File(contents)) => Ok(Some(contents.clone())),
            Some(Entry::Directory(_)) => Err(io::ErrorKind::IsADirectory.into()),
            None => Ok(None),
        }
    }

    fn write(&self, file: &Path, contents: &[u8]) -> io::Result<()> {
        self.check_device(file)?;
        self.begin_change()?.machine(self.host).tree.put(text(file), Entry::File(contents.to_vec()))
    }

    fn remove_file(&self, file: &Path) -> io::Result<()> {
        if self.exists(file)? {
            self.begin_change()?.machine(self.host).tree.remove(text(file));
        }
        Ok(())
    }

    fn create_private_dir(&self, dir: &Path) -> io::Result<()> {
        if self.exists(dir)? {
            Ok(())
        } else {
            self.begin_change()?.create_dirs(self.host, text(dir))
        }
    }

    fn create_volume_dir(&self, dir: &Path, _: u64) -> io::Result<()> {
        self.create_private_dir(dir)
    }

    fn rename_synced(&self, from: &Path, to: &Path) -> io::Result<()> {
        let (mut truth, from, to) = (self.begin_change()?, text(from), text(to));
        truth.log(format_args!("{} renames {from} to {to}", self.host));
        truth.check_unused(self.host, from);
        if from.contains("/.standby/") && !to.contains("/.") {
            truth.failed_over.insert(crate::file_tree::split(to).1.to_owned());
        }
        let now = truth.now;
        truth.machine(self.host).tree.move_tree(from, to, now)
    }

    fn remove_tree(&self, dir: &Path) -> io::Result<()> {
        let paths = self.begin_read()?.machines[self.host].tree.walk(text(dir));
        for path in paths.iter().rev() {
            if let Ok(mut rest) = self.directory(Path::new(path)) {
                let mut truth = self.begin_change()?;
                truth.check_removal(self.host, path);
                rest.files.0[0] = 0;
                truth.machine(self.host).tree.put(path, Entry::Directory(rest))?;
            }
            self.remove_file(Path::new(path))?;
        }
        Ok(())
    }

    fn sync(&self, dir: &Path) -> io::Result<()> {
        self.directory(dir).map(|_| ())
    }

    fn measure(&self, dir: &Path) -> io::Result<FileSystem> {
        self.directory(dir)?;
        let (mut truth, dir) = (self.begin_read()?, text(dir));
        let machine = truth.machine(self.host);
        let (device, free) = (device_of(dir), machine.tree.free_bytes(dir));
        machine.was_ever_short |= free < budget_bytes(dir);
        Ok(FileSystem {
            device: device as u64,
            capacity: Space::from_bytes(machine.tree.capacity_bytes()),
            free: Space::from_bytes(free),
            holds_pods: device == 0,
            holds_store: device == 0,
        })
    }

    fn used_bytes(&self, dir: &Path) -> io::Result<u64> {
        let truth = self.begin_read()?;
        let tree = &truth.machines[self.host].tree;
        Ok(tree.walk(text(dir)).iter().map(|it| tree.entries[it].bytes()).sum())
    }

    fn open_pass(&self, kind: &PassKind, dir: &Path) -> io::Result<TransferPass> {
        self.directory(dir)?;
        let (ports, kind, dir, mut n_steps) = (self.clone(), kind.clone(), dir.to_owned(), 0_usize);
        Ok(Box::new(move |input: &[u8]| {
            n_steps += 1;
            ports.step_pass(&kind, &dir, n_steps - 1, input)
        }))
    }
}
