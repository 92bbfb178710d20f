//! The records that describe a tree in depth-first order, and their encoding.

use std::ffi::{OsStr, OsString};
use std::io;
use std::os::unix::ffi::{OsStrExt, OsStringExt};

/// What is kept of an inode.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Attributes {
    /// With the file type.
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
    pub mtime: i64,
    pub mtime_nanos: u32,
    /// Sorted by name.
    pub xattrs: Vec<(Vec<u8>, Vec<u8>)>,
}

/// Anything but a directory.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct FileEntry {
    pub name: OsString,
    pub attributes: Attributes,
    /// The length of a regular file, or the number of a device.
    pub size: u64,
    pub symlink_target: OsString,
    /// The number by which later hard links refer to this file, or 0 if it has no other name.
    pub link_id: u64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Record {
    /// The following records are in this new directory. The root has no such record.
    Enter(OsString),
    /// Ends the current directory. Its attributes come last, so that its files neither inherit nor change them.
    Leave(Attributes),
    File(FileEntry),
    HardLink {
        name: OsString,
        link_id: u64,
    },
    /// Content of the last regular file. What no record covers is a hole.
    Data {
        offset: u64,
        bytes: Vec<u8>,
    },
}

pub(super) fn invalid(problem: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("invalid stream of files: {problem}"))
}

pub(super) fn check_name(name: &[u8]) -> io::Result<()> {
    if matches!(name, b"" | b"." | b"..") || name.contains(&b'/') {
        return Err(invalid("a name is not a single component"));
    }
    Ok(())
}

pub(super) fn put_number(out: &mut Vec<u8>, number: u64) {
    out.extend_from_slice(&number.to_le_bytes());
}

pub(super) fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_number(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

impl Attributes {
    pub fn encode(&self, out: &mut Vec<u8>) {
        for number in [self.mode, self.uid, self.gid, self.mtime_nanos] {
            put_number(out, number.into());
        }
        put_number(out, self.mtime as u64);
        put_number(out, self.xattrs.len() as u64);
        for (name, value) in &self.xattrs {
            put_bytes(out, name);
            put_bytes(out, value);
        }
    }
}

impl Record {
    pub fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Enter(name) => {
                out.push(1);
                put_bytes(out, name.as_bytes());
            }
            Self::Leave(attributes) => {
                out.push(2);
                attributes.encode(out);
            }
            Self::File(file) => {
                out.push(3);
                put_bytes(out, file.name.as_bytes());
                file.attributes.encode(out);
                put_number(out, file.size);
                put_bytes(out, file.symlink_target.as_bytes());
                put_number(out, file.link_id);
            }
            Self::HardLink { name, link_id } => {
                out.push(4);
                put_bytes(out, name.as_bytes());
                put_number(out, *link_id);
            }
            Self::Data { offset, bytes } => {
                out.push(5);
                put_number(out, *offset);
                put_bytes(out, bytes);
            }
        }
    }
}

/// Reads whole records from one part of a stream.
pub(super) struct Decoder<'a>(pub &'a [u8]);

impl<'a> Decoder<'a> {
    pub fn take(&mut self, len: u64) -> io::Result<&'a [u8]> {
        let rest: &'a [u8] = self.0;
        let parts = usize::try_from(len).ok().and_then(|it| rest.split_at_checked(it));
        let (head, rest) = parts.ok_or_else(|| invalid("a record is cut off"))?;
        self.0 = rest;
        Ok(head)
    }

    pub fn number(&mut self) -> io::Result<u64> {
        let mut bytes = [0; 8];
        bytes.copy_from_slice(self.take(8)?);
        Ok(u64::from_le_bytes(bytes))
    }

    fn small_number(&mut self) -> io::Result<u32> {
        u32::try_from(self.number()?).map_err(|_| invalid("a number is too large"))
    }

    pub fn bytes(&mut self) -> io::Result<Vec<u8>> {
        let len = self.number()?;
        Ok(self.take(len)?.to_vec())
    }

    pub fn name(&mut self) -> io::Result<OsString> {
        let name = self.bytes()?;
        check_name(&name)?;
        Ok(OsString::from_vec(name))
    }

    pub fn attributes(&mut self) -> io::Result<Attributes> {
        let mut attributes = Attributes {
            mode: self.small_number()?,
            uid: self.small_number()?,
            gid: self.small_number()?,
            mtime_nanos: self.small_number()?,
            mtime: self.number()? as i64,
            xattrs: Vec::new(),
        };
        for _ in 0..self.number()? {
            attributes.xattrs.push((self.bytes()?, self.bytes()?));
        }
        Ok(attributes)
    }

    pub fn next_record(&mut self) -> io::Result<Option<Record>> {
        if self.0.is_empty() {
            return Ok(None);
        }
        Ok(Some(match self.take(1)?[0] {
            1 => Record::Enter(self.name()?),
            2 => Record::Leave(self.attributes()?),
            3 => Record::File(FileEntry {
                name: self.name()?,
                attributes: self.attributes()?,
                size: self.number()?,
                symlink_target: OsStr::from_bytes(&self.bytes()?).to_owned(),
                link_id: self.number()?,
            }),
            4 => Record::HardLink { name: self.name()?, link_id: self.number()? },
            5 => Record::Data { offset: self.number()?, bytes: self.bytes()? },
            _ => return Err(invalid("unknown record")),
        }))
    }
}
