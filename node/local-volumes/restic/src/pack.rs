//! restic's pack files: encrypted blobs, then an encrypted header that lists them, then the header's length.

use rustic_core::Id;
use rustic_core::repofile::BlobType;
use serde::Serialize;

use crate::cipher::{Cipher, hash};
use crate::error::Error;

/// The bits of the first byte of an entry in the header.
const TREE: u8 = 1;
const COMPRESSED: u8 = 2;

/// An entry of a header or an index.
#[derive(Clone, Copy, Serialize)]
pub(crate) struct PackedBlob {
    pub id: Id,
    #[serde(rename = "type")]
    pub kind: BlobType,
    pub offset: u32,
    pub length: u32,
    /// `None` if it is not compressed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub uncompressed_length: Option<u32>,
}

impl PackedBlob {
    pub fn end(&self) -> u64 {
        u64::from(self.offset) + u64::from(self.length)
    }

    /// Takes the blob's bytes in the pack. Returns `None` if they are damaged.
    pub fn unpack(&self, cipher: &Cipher, packed: &[u8]) -> Option<Vec<u8>> {
        let mut data = cipher.decrypt_bytes(packed)?;
        if let Some(len) = self.uncompressed_length {
            data = zstd::bulk::decompress(&data, len as usize).ok()?;
        }
        (hash(&data) == self.id).then_some(data)
    }
}

/// A pack as an index describes it.
#[derive(Serialize)]
pub(crate) struct PackContents {
    pub id: Id,
    pub blobs: Vec<PackedBlob>,
}

#[derive(Default)]
pub(crate) struct PackBuilder {
    pub data: Vec<u8>,
    pub blobs: Vec<PackedBlob>,
}

impl PackBuilder {
    pub fn add(&mut self, kind: BlobType, id: Id, packed: &[u8], uncompressed_length: Option<u32>) {
        let (offset, length) = (self.data.len() as u32, packed.len() as u32);
        self.blobs.push(PackedBlob { id, kind, offset, length, uncompressed_length });
        self.data.extend_from_slice(packed);
        assert!(u32::try_from(self.data.len()).is_ok(), "a directory has too many entries");
    }

    /// Returns the file and its blobs.
    pub fn finish(mut self, cipher: &Cipher) -> Result<(Vec<u8>, Vec<PackedBlob>), Error> {
        let mut header: Vec<u8> = Vec::new();
        for blob in &self.blobs {
            let kind = if blob.kind == BlobType::Tree { TREE } else { 0 };
            header.push(kind | blob.uncompressed_length.map_or(0, |_| COMPRESSED));
            header.extend(blob.length.to_le_bytes());
            header.extend(blob.uncompressed_length.into_iter().flat_map(u32::to_le_bytes));
            header.extend(hex::decode(blob.id.to_hex().as_str()).expect("these are hex digits"));
        }
        let header = cipher.encrypt(&header)?;
        self.data.extend_from_slice(&header);
        self.data.extend((header.len() as u32).to_le_bytes());
        Ok((self.data, self.blobs))
    }
}

/// Takes the end of a pack, and returns how much of that [`parse_header`] needs.
pub(crate) fn trailer_bytes(tail: &[u8]) -> Option<u64> {
    Some(u64::from(u32::from_le_bytes(*tail.last_chunk::<4>()?)) + 4)
}

/// Takes the end of a pack and its size. Returns `None` for a damaged pack.
pub(crate) fn parse_header(cipher: &Cipher, tail: &[u8], size: u64) -> Option<Vec<PackedBlob>> {
    let trailer = trailer_bytes(tail)?;
    let start = tail.len().checked_sub(usize::try_from(trailer).ok()?)?;
    let header = cipher.decrypt_bytes(&tail[start..tail.len() - 4])?;
    let (mut rest, mut blobs, mut offset) = (header.as_slice(), Vec::new(), 0_u32);
    while let Some([bits]) = take::<1>(&mut rest) {
        let kind = if bits & TREE == 0 { BlobType::Data } else { BlobType::Tree };
        let length = u32::from_le_bytes(take(&mut rest)?);
        let uncompressed_length =
            if bits & COMPRESSED == 0 { None } else { Some(u32::from_le_bytes(take(&mut rest)?)) };
        let id = Id::new(take(&mut rest)?);
        blobs.push(PackedBlob { id, kind, offset, length, uncompressed_length });
        offset = offset.checked_add(length)?;
    }
    (u64::from(offset) + trailer == size).then_some(blobs)
}

fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    let (first, rest) = bytes.split_first_chunk::<N>()?;
    *bytes = rest;
    Some(*first)
}
