//! The records of a PAX extension header: names, owners, sizes, times and xattrs. Keys and values are any bytes.

use std::collections::BTreeMap;
use std::io;

use rustix::fs::Timespec;

use super::invalid;

pub(super) const SPARSE_MAP_KEY: &str = "GNU.sparse.map";
/// The sparse format 0.0 repeats these two keys in turn, where 0.1 has one list.
const SPARSE_PAIR_KEYS: [&[u8]; 2] = [b"GNU.sparse.offset", b"GNU.sparse.numbytes"];

#[derive(Default)]
pub(super) struct PaxRecords(BTreeMap<Vec<u8>, Vec<u8>>);

impl PaxRecords {
    pub fn parse(mut bytes: &[u8]) -> io::Result<Self> {
        let (mut records, mut sparse_map) = (BTreeMap::new(), Vec::new());
        while bytes.first().is_some_and(|it| *it != 0) {
            let (key, value) = take_record(&mut bytes)
                .ok_or_else(|| invalid("a PAX record is truncated or has a wrong length"))?;
            if !SPARSE_PAIR_KEYS.contains(&key) {
                records.insert(key.to_vec(), value.to_vec());
            } else if key == SPARSE_PAIR_KEYS[sparse_map.len() % 2] && !value.contains(&b',') {
                sparse_map.push(value);
            } else {
                return Err(invalid("invalid sparse map"));
            }
        }
        if !sparse_map.is_empty() {
            records.insert(SPARSE_MAP_KEY.into(), sparse_map.join(&b','));
        }
        Ok(Self(records))
    }

    /// An empty value counts as missing.
    pub fn get(&self, key: &str) -> Option<&[u8]> {
        self.0.get(key.as_bytes()).map(Vec::as_slice).filter(|it| !it.is_empty())
    }

    pub fn number(&self, key: &str) -> io::Result<Option<i64>> {
        self.get(key).map(parse_decimal).transpose()
    }

    /// Reads seconds with an optional fraction, which is dropped from a negative time.
    pub fn time(&self, key: &str) -> io::Result<Option<Timespec>> {
        let Some(value) = self.get(key) else { return Ok(None) };
        let (seconds, fraction) = split_once(value, b'.').unwrap_or((value, b""));
        let digits = fraction.iter().take_while(|it| it.is_ascii_digit()).chain(b"000000000");
        let nanoseconds = digits.take(9).fold(0, |sum, it| sum * 10 + i64::from(it - b'0'));
        let tv_nsec = if seconds.starts_with(b"-") { 0 } else { nanoseconds };
        Ok(Some(Timespec { tv_sec: parse_decimal(seconds)?, tv_nsec }))
    }

    pub fn xattrs(&self) -> Vec<(Vec<u8>, Vec<u8>)> {
        let name = |key: &[u8]| key.strip_prefix(b"SCHILY.xattr.").map(<[u8]>::to_vec);
        self.0.iter().filter_map(|(key, value)| Some((name(key)?, value.clone()))).collect()
    }
}

/// Takes `LENGTH KEY=VALUE` and a newline, where the length covers the whole record.
fn take_record<'a>(bytes: &mut &'a [u8]) -> Option<(&'a [u8], &'a [u8])> {
    let (digits, _) = split_once(bytes, b' ')?;
    let (record, rest) = bytes.split_at_checked(parse_decimal(digits).ok()?.try_into().ok()?)?;
    *bytes = rest;
    split_once(record.get(digits.len() + 1..)?.strip_suffix(b"\n")?, b'=')
}

fn split_once(bytes: &[u8], separator: u8) -> Option<(&[u8], &[u8])> {
    let index = bytes.iter().position(|it| *it == separator)?;
    Some((&bytes[..index], &bytes[index + 1..]))
}

pub(super) fn parse_decimal(digits: &[u8]) -> io::Result<i64> {
    let number = std::str::from_utf8(digits).ok().and_then(|it| it.parse().ok());
    number.ok_or_else(|| invalid("a PAX record or sparse map has an invalid number"))
}
