//! The fields of a tar header block.

use std::io::{self, Read};
use std::ops::Range;

use rustix::fs::Timespec;

use super::pax::PaxRecords;
use super::{BLOCK_BYTES, EntryMetadata, invalid, non_negative};

const NAME: Range<usize> = 0..100;
const MODE: Range<usize> = 100..108;
const UID: Range<usize> = 108..116;
const GID: Range<usize> = 116..124;
const SIZE: Range<usize> = 124..136;
const MTIME: Range<usize> = 136..148;
const CHECKSUM: Range<usize> = 148..156;
const TYPE_FLAG: usize = 156;
const LINK_NAME: Range<usize> = 157..257;
const MAGIC_AND_VERSION: Range<usize> = 257..265;
const USTAR_PREFIX: Range<usize> = 345..500;
const STAR_PREFIX: Range<usize> = 345..476;
const GNU_TIMES: [Range<usize>; 2] = [345..357, 357..369];
const GNU_SPARSE_MAP: Range<usize> = 386..483;
const GNU_REAL_SIZE: Range<usize> = 483..495;

/// containerd replaces a time that is negative or overflows 64 bits of nanoseconds with 1970.
const VALID_SECONDS: Range<i64> = 0..i64::MAX / 1_000_000_000;

/// A whole block with a valid checksum.
pub(super) struct HeaderBlock(Vec<u8>);

impl HeaderBlock {
    /// Returns `None` at a zero block or the end of the stream.
    pub fn read(stream: &mut dyn Read) -> io::Result<Option<Self>> {
        let mut block = Vec::with_capacity(BLOCK_BYTES);
        stream.take(BLOCK_BYTES as u64).read_to_end(&mut block)?;
        if block.iter().all(|it| *it == 0) {
            return Ok(None);
        }
        if block.len() != BLOCK_BYTES {
            return Err(invalid("truncated tar header"));
        }
        let expected = parse_number(&block[CHECKSUM]).ok();
        block[CHECKSUM].fill(b' '); // The field itself counts as spaces.
        // Some old programs add up the bytes as signed numbers.
        let is_valid = expected == Some(block.iter().map(|it| i64::from(*it)).sum())
            || expected == Some(block.iter().map(|it| i64::from(*it as i8)).sum());
        if is_valid { Ok(Some(Self(block))) } else { Err(invalid("invalid tar header checksum")) }
    }

    pub fn type_flag(&self) -> u8 {
        self.0[TYPE_FLAG]
    }

    pub fn size(&self) -> io::Result<u64> {
        non_negative(self.number(SIZE)?)
    }

    pub fn path(&self) -> Vec<u8> {
        match self.prefix() {
            [] => self.text(NAME).to_vec(),
            prefix => [prefix, b"/", self.text(NAME)].concat(),
        }
    }

    pub fn link_target(&self) -> Vec<u8> {
        self.text(LINK_NAME).to_vec()
    }

    /// PAX records override the header's fields.
    pub fn metadata(&self, pax: &PaxRecords) -> io::Result<EntryMetadata> {
        let id = |key, field| pax.number(key)?.map_or_else(|| self.number(field), Ok);
        let mtime = match pax.time("mtime")? {
            Some(time) => time,
            None => Timespec { tv_sec: self.number(MTIME)?, tv_nsec: 0 },
        };
        Ok(EntryMetadata {
            uid: id("uid", UID)? as u32,
            gid: id("gid", GID)? as u32,
            mode: self.number(MODE)? as u32 & 0o7777,
            mtime: if VALID_SECONDS.contains(&mtime.tv_sec) { mtime } else { Timespec::default() },
            xattrs: pax.xattrs(),
        })
    }

    /// Returns a GNU sparse file's size, and the first part of its map.
    pub fn gnu_sparse(&self) -> io::Result<(u64, &[u8])> {
        if !self.is_gnu() {
            return Err(invalid("a sparse file's header is not in the GNU format"));
        }
        Ok((non_negative(self.number(GNU_REAL_SIZE)?)?, &self.0[GNU_SPARSE_MAP]))
    }

    fn prefix(&self) -> &[u8] {
        if self.0[MAGIC_AND_VERSION].starts_with(b"ustar\0") {
            return self.text(if self.0.ends_with(b"tar\0") { STAR_PREFIX } else { USTAR_PREFIX });
        }
        // Go 1.7 and older wrote a prefix where the GNU format has two times.
        let is_time = |it: Range<usize>| self.0[it.start] == 0 || self.number(it).is_ok();
        let prefix = self.text(USTAR_PREFIX);
        let has_prefix = self.is_gnu() && prefix.is_ascii() && !GNU_TIMES.into_iter().all(is_time);
        if has_prefix { prefix } else { &[] }
    }

    fn is_gnu(&self) -> bool {
        &self.0[MAGIC_AND_VERSION] == b"ustar  \0"
    }

    fn text(&self, field: Range<usize>) -> &[u8] {
        until_nul(&self.0[field])
    }

    fn number(&self, field: Range<usize>) -> io::Result<i64> {
        parse_number(&self.0[field])
    }
}

pub(super) fn until_nul(bytes: &[u8]) -> &[u8] {
    bytes.split(|it| *it == 0).next().unwrap_or_default()
}

/// Parses a field of at most 12 bytes. It is binary two's complement after a set first bit, and otherwise octal with
/// any padding. An empty field is zero, since some tools omit owners and times.
pub(super) fn parse_number(field: &[u8]) -> io::Result<i64> {
    let number = match field {
        [first @ 0x80..=0xff, rest @ ..] => {
            let top = i128::from((first << 1) as i8 >> 1);
            rest.iter().fold(top, |sum, it| (sum << 8) | i128::from(*it)).try_into().ok()
        }
        _ => {
            let n_padding = field.iter().take_while(|it| matches!(it, 0 | b' ')).count();
            until_nul(&field[n_padding..])
                .trim_ascii()
                .iter()
                .try_fold(0, |sum: i64, it| Some(sum * 8 + i64::from(char::from(*it).to_digit(8)?)))
        }
    };
    number.ok_or_else(|| invalid("a tar header has an invalid number"))
}
