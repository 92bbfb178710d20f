//! The passes of a standby copy. A step compares one file, so a pod can write between two of them.

use std::io;
use std::path::{Path, PathBuf};

use kactor_protocol::Timestamp;
use kactor_volume_owner::ports::{Inventory, MirrorDisk, MirrorPart, MirrorSource, VolumeDisk};

use crate::disk::text;
use crate::file_tree::{Entry, Files, N_FILES, Row};
use crate::model::HostPorts;

/// The number of a file, and its last row.
const CHANGE_BYTES: usize = 1 + size_of::<Row>();

fn encode(index: usize, row: Row) -> Vec<u8> {
    std::iter::once(index as u8).chain(row.to_le_bytes()).collect()
}

fn decode(part: &[u8]) -> impl Iterator<Item = (usize, Row)> {
    let (changes, _) = part.as_chunks::<CHANGE_BYTES>();
    changes.iter().map(|[index, row @ ..]| (usize::from(*index), Row::from_le_bytes(*row)))
}

struct Source {
    ports: HostPorts,
    dir: PathBuf,
    known: Files,
    next: usize,
}

impl MirrorSource for Source {
    fn learn(&mut self, part: &[u8]) -> io::Result<()> {
        decode(part).for_each(|(index, row)| self.known.0[index] = row);
        Ok(())
    }

    fn begin_pass(&mut self, _: Timestamp, _: bool) -> io::Result<()> {
        self.next = 0;
        Ok(())
    }

    fn step(&mut self) -> io::Result<MirrorPart> {
        self.ports.list(&self.dir)?; // It fails with the disk.
        // A pass takes no virtual time, so this is where a busy pod gets between its steps.
        self.ports.let_busy_pods_write(&self.dir);
        let (index, files) = (self.next, self.ports.directory(&self.dir)?.files);
        self.next += 1;
        let row = files.0[index];
        let has_changed = std::mem::replace(&mut self.known.0[index], row) != row;
        Ok(MirrorPart {
            data: if has_changed { encode(index, row) } else { Vec::new() },
            is_last: self.next == N_FILES,
        })
    }

    fn is_current(&mut self) -> io::Result<bool> {
        Ok(self.ports.directory(&self.dir)?.files == self.known)
    }
}

impl HostPorts {
    fn let_busy_pods_write(&self, dir: &Path) {
        if self.model.has_fault(crate::truth::Fault::BusyPods) && self.model.rng.percent_chance(60)
        {
            let mut truth = self.model.truth();
            let writers =
                truth.writers.iter().filter(|(_, it)| it.host == self.host && it.path == text(dir));
            for uid in Vec::from_iter(writers.map(|(uid, _)| uid.clone())) {
                truth.write_row(&uid);
            }
        }
    }
}

impl MirrorDisk for HostPorts {
    fn open_source(&self, dir: &Path, _: [u8; 16]) -> io::Result<Box<dyn MirrorSource>> {
        Ok(Box::new(Source {
            ports: self.clone(),
            dir: dir.to_owned(),
            known: Files::default(),
            next: 0,
        }))
    }

    fn open_inventory(&self, dir: &Path, _: [u8; 16]) -> io::Result<Inventory> {
        let files = self.directory(dir)?.files;
        let data = Vec::from_iter(
            files.0.into_iter().enumerate().flat_map(|(index, row)| encode(index, row)),
        );
        Ok(Box::new(move || Ok(MirrorPart { data: data.clone(), is_last: true })))
    }

    fn compress(&self, part: Vec<u8>) -> io::Result<Vec<u8>> {
        Ok(part)
    }

    fn expanded_len(&self, part: &[u8]) -> io::Result<usize> {
        Ok(part.len())
    }

    fn apply(&self, dir: &Path, part: &[u8]) -> io::Result<()> {
        decode(part).try_for_each(|(index, row)| self.copy_file(dir, index, row))
    }

    fn append_part(&self, file: &Path, part: &[u8]) -> io::Result<()> {
        let contents = [self.read(file)?.unwrap_or_default(), part.to_vec()].concat();
        self.begin_change()?.machine(self.host).tree.put(text(file), Entry::File(contents))
    }

    fn read_part(&self, file: &Path, offset: &mut u64) -> io::Result<Option<Vec<u8>>> {
        let (contents, start) =
            (self.read(file)?.ok_or(io::ErrorKind::NotFound)?, *offset as usize);
        *offset += CHANGE_BYTES as u64;
        Ok(contents.get(start..start + CHANGE_BYTES).map(<[u8]>::to_vec))
    }
}
