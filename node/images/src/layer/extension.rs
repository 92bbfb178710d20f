//! Tar extension headers: GNU long names, and PAX records with names, owners, sizes and xattrs.
//!
//! They are parsed here, with a size limit, because the tar crate would buffer any length and ends a record at the
//! first newline, which an xattr value may contain.

use std::io::{self, Read};

use tar::{EntryType, Header};

use super::{tar_error, zero_if_empty};
use crate::error::ImageError;

pub(super) const EXTENSION_BYTES_MAX: u64 = 64 * 1024;

/// Extension values for the next entry. They override its header.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct TarExtension {
    pub path: Option<Vec<u8>>,
    pub link_target: Option<Vec<u8>>,
    pub size: Option<u64>,
    pub uid: Option<u64>,
    pub gid: Option<u64>,
    pub mtime: Option<u64>,
    pub xattrs: Vec<(String, Vec<u8>)>,
}

#[derive(Debug, thiserror::Error)]
enum PaxError {
    #[error("a PAX record is truncated or has a wrong length")]
    Malformed,
    #[error("the PAX record {key} is not a number")]
    NotANumber { key: String },
}

pub(super) fn is_extension(kind: EntryType) -> bool {
    kind.is_pax_local_extensions() || kind.is_gnu_longname() || kind.is_gnu_longlink()
}

impl TarExtension {
    /// Reads an extension header's content. Returns `false` if the header is a regular entry.
    pub fn read(
        &mut self,
        header: &Header,
        content: &mut impl Read,
        layer: &str,
    ) -> Result<bool, ImageError> {
        let kind = header.entry_type();
        if kind.is_pax_global_extensions() {
            return Ok(true); // Git stores its commit ID here. Nothing in it affects files.
        }
        if !is_extension(kind) {
            return Ok(false);
        }
        let mut bytes = Vec::new();
        let read = content.take(EXTENSION_BYTES_MAX + 1).read_to_end(&mut bytes);
        read.map_err(|it| tar_error(layer, it))?;
        if bytes.len() as u64 > EXTENSION_BYTES_MAX {
            let name = format!("an extension header in {layer}");
            return Err(ImageError::TooLarge { name, bytes_max: EXTENSION_BYTES_MAX });
        }
        if kind.is_pax_local_extensions() {
            self.parse_pax(&bytes).map_err(|reason| ImageError::malformed(layer, reason))?;
            return Ok(true);
        }
        while bytes.last() == Some(&0) {
            bytes.pop();
        }
        match kind.is_gnu_longname() {
            true => self.path = Some(bytes),
            false => self.link_target = Some(bytes),
        }
        Ok(true)
    }

    /// Parses records of the form `LENGTH KEY=VALUE` plus a newline, where the length covers the whole record.
    fn parse_pax(&mut self, mut bytes: &[u8]) -> Result<(), PaxError> {
        while !bytes.is_empty() && bytes[0] != 0 {
            let invalid = || PaxError::Malformed;
            let space = bytes.iter().position(|it| *it == b' ').ok_or_else(invalid)?;
            let len =
                std::str::from_utf8(&bytes[..space]).ok().and_then(|it| it.parse::<usize>().ok());
            let len =
                len.filter(|it| (space + 2..=bytes.len()).contains(it)).ok_or_else(invalid)?;
            let (record, rest) = bytes.split_at(len);
            let record = record[space + 1..].strip_suffix(b"\n").ok_or_else(invalid)?;
            let equals = record.iter().position(|it| *it == b'=').ok_or_else(invalid)?;
            let key = String::from_utf8_lossy(&record[..equals]);
            self.apply_record(&key, &record[equals + 1..])?;
            bytes = rest;
        }
        Ok(())
    }

    fn apply_record(&mut self, key: &str, value: &[u8]) -> Result<(), PaxError> {
        let number = || {
            let text = std::str::from_utf8(value).unwrap_or_default();
            // Times may have a fraction. Negative times are clamped to 1970.
            let integer = text.split('.').next().unwrap_or_default();
            let integer = if key == "mtime" && integer.starts_with('-') { "0" } else { integer };
            integer
                .parse::<u64>()
                .map(Some)
                .map_err(|_| PaxError::NotANumber { key: key.to_owned() })
        };
        match key {
            "path" => self.path = Some(value.to_vec()),
            "linkpath" => self.link_target = Some(value.to_vec()),
            "size" => self.size = number()?,
            "uid" => self.uid = number()?,
            "gid" => self.gid = number()?,
            "mtime" => self.mtime = number()?,
            _ => {
                // An untrusted layer must not set overlayfs's own xattrs.
                let attribute = key.strip_prefix("SCHILY.xattr.");
                let is_allowed =
                    |it: &&str| *it == "security.capability" || it.starts_with("user.");
                if let Some(name) = attribute.filter(is_allowed) {
                    self.xattrs.push((name.to_owned(), value.to_vec()));
                }
            }
        }
        Ok(())
    }
}

/// Returns the extension's value if there is one, or else the header's numeric field.
pub(super) fn numeric_field(
    overridden: Option<u64>,
    field: &[u8],
    read: impl FnOnce() -> io::Result<u64>,
    layer: &str,
) -> Result<u64, ImageError> {
    match overridden {
        Some(it) => Ok(it),
        None => zero_if_empty(field, read()).map_err(|reason| ImageError::malformed(layer, reason)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(bytes: &[u8]) -> Result<TarExtension, PaxError> {
        let mut extension = TarExtension::default();
        extension.parse_pax(bytes).map(|()| extension)
    }

    #[test]
    fn parses_values_too_large_for_header() {
        let it = read(b"14 uid=300000\n14 gid=400000\n28 mtime=1350244992.0239601\n").unwrap();
        assert_eq!((it.uid, it.gid, it.mtime), (Some(300_000), Some(400_000), Some(1_350_244_992)));
        let it = read(b"20 size=10000000000\n12 path=a=b\n12 mtime=-1\n").unwrap();
        assert_eq!((it.size, it.mtime), (Some(10_000_000_000), Some(0)));
        assert_eq!(it.path.as_deref(), Some(&b"a=b"[..]));
    }

    #[test]
    fn keeps_newlines_in_values_and_drops_trusted_xattrs() {
        let it =
            read(b"30 SCHILY.xattr.user.a=\n\0\n=x\n\n41 SCHILY.xattr.trusted.overlay.opaque=y\n");
        assert_eq!(it.unwrap().xattrs, [("user.a".to_owned(), b"\n\0\n=x\n".to_vec())]);
    }

    #[test]
    fn rejects_malformed_records() {
        for bytes in [
            &b"9 uid=1\n"[..],
            b"8 uid=1x",
            b"uid=1\n",
            b"8 uid=x\n",
            b"5 uid\n",
            b"2 \n",
            b"99999999999999999999 a=b\n",
        ] {
            assert!(read(bytes).is_err(), "{}", String::from_utf8_lossy(bytes));
        }
        assert_eq!(read(b"").unwrap(), TarExtension::default());
    }
}
