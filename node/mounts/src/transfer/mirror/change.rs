//! The changes that a pass finds, and their encoding. Each has its whole path, so a part needs no earlier one.

use std::io;

use crate::transfer::record::{Attributes, Decoder, invalid, put_bytes, put_number};

#[derive(Debug)]
pub(super) enum Change<'a> {
    /// With all that is below it.
    Remove,
    Directory,
    /// Comes after the directory's entries, so that they neither inherit nor change its attributes.
    FinishDirectory(Attributes),
    /// This and the next two create a regular file if the path is missing.
    Data {
        offset: u64,
        bytes: &'a [u8],
    },
    Hole {
        offset: u64,
        len: u64,
    },
    FinishFile {
        attributes: Attributes,
        size: u64,
    },
    /// A symlink, device, socket or FIFO. It follows a removal, as does a hard link.
    Special {
        attributes: Attributes,
        device: u64,
        target: &'a [u8],
    },
    HardLink {
        target: &'a [u8],
    },
    /// Gives a file of the same directory this name, if it still has the old one.
    Rename {
        old_name: &'a [u8],
    },
}

impl<'a> Change<'a> {
    /// `path` is relative to the volume, whose own is empty.
    pub fn encode(&self, path: &[u8], out: &mut Vec<u8>) {
        put_bytes(out, path);
        match self {
            Self::Remove => out.push(1),
            Self::Directory => out.push(2),
            Self::FinishDirectory(attributes) => {
                out.push(3);
                attributes.encode(out);
            }
            Self::Data { offset, bytes } => {
                out.push(4);
                put_number(out, *offset);
                put_bytes(out, bytes);
            }
            Self::Hole { offset, len } => {
                out.push(5);
                put_number(out, *offset);
                put_number(out, *len);
            }
            Self::FinishFile { attributes, size } => {
                out.push(6);
                attributes.encode(out);
                put_number(out, *size);
            }
            Self::Special { attributes, device, target } => {
                out.push(7);
                attributes.encode(out);
                put_number(out, *device);
                put_bytes(out, target);
            }
            Self::HardLink { target } => {
                out.push(8);
                put_bytes(out, target);
            }
            Self::Rename { old_name } => {
                out.push(9);
                put_bytes(out, old_name);
            }
        }
    }

    /// Returns the path too.
    pub fn decode(input: &mut Decoder<'a>) -> io::Result<(&'a [u8], Self)> {
        let path = slice(input)?;
        let change = match input.take(1)?[0] {
            1 => Self::Remove,
            2 => Self::Directory,
            3 => Self::FinishDirectory(input.attributes()?),
            4 => Self::Data { offset: input.number()?, bytes: slice(input)? },
            5 => Self::Hole { offset: input.number()?, len: input.number()? },
            6 => Self::FinishFile { attributes: input.attributes()?, size: input.number()? },
            7 => Self::Special {
                attributes: input.attributes()?,
                device: input.number()?,
                target: slice(input)?,
            },
            8 => Self::HardLink { target: slice(input)? },
            9 => Self::Rename { old_name: slice(input)? },
            _ => return Err(invalid("unknown change")),
        };
        Ok((path, change))
    }
}

pub(super) fn slice<'a>(input: &mut Decoder<'a>) -> io::Result<&'a [u8]> {
    let len = input.number()?;
    input.take(len)
}
