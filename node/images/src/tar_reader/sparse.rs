//! Reads the map of a sparse file, which is a list of offsets and lengths.
//!
//! GNU tar has four formats. The map is in the header and the blocks after it (old GNU), in PAX records (0.0 and 0.1),
//! or at the start of the content (1.0).

use std::io::{self, Read};

use tar::EntryType;

use super::header::{HeaderBlock, parse_number};
use super::pax::{PaxRecords, SPARSE_MAP_KEY, parse_decimal};
use super::{BLOCK_BYTES, TarContent, TarEntry, check_extension_size, invalid, non_negative};

const GNU_NUMBER_BYTES: usize = 12;

/// Opens a file in the old GNU format, and corrects the entry's size.
pub(super) fn open_gnu<'a>(
    entry: &mut TarEntry,
    header: &HeaderBlock,
    stream: &'a mut dyn Read,
) -> io::Result<TarContent<'a>> {
    let (size, mut part) = header.gnu_sparse()?;
    let (mut map, mut block) = (Vec::new(), [0; BLOCK_BYTES]);
    for n_blocks in 1.. {
        let (pairs, rest) = part.as_chunks::<{ 2 * GNU_NUMBER_BYTES }>();
        let pairs = pairs.iter().take_while(|it| it[0] != 0);
        for field in pairs.flat_map(|it| it.chunks(GNU_NUMBER_BYTES)) {
            map.push(parse_number(field)?);
        }
        let is_continued = rest[0] != 0;
        if !is_continued {
            break;
        }
        check_extension_size(n_blocks * BLOCK_BYTES as u64)?;
        stream.read_exact(&mut block)?;
        part = &block;
    }
    TarContent::new(stream, std::mem::replace(&mut entry.size, size)).into_sparse(&map, size)
}

/// Opens any other entry. If its records describe a sparse file, corrects the entry's path and size.
pub(super) fn open_pax<'a>(
    entry: &mut TarEntry,
    pax: &PaxRecords,
    stream: &'a mut dyn Read,
) -> io::Result<TarContent<'a>> {
    let mut content = TarContent::new(stream, entry.size);
    let map = match (pax.get("GNU.sparse.major"), pax.get("GNU.sparse.minor")) {
        (Some(b"1"), Some(b"0")) => read_map_from_content(&mut content)?,
        (Some(b"0"), Some(b"0" | b"1")) => read_map_from_records(pax)?,
        (None, None) if pax.get(SPARSE_MAP_KEY).is_some() => read_map_from_records(pax)?,
        _ => return Ok(content),
    };
    if entry.kind != EntryType::Regular {
        return Err(invalid("an entry that is not a file has a sparse map"));
    }
    if let Some(path) = pax.get("GNU.sparse.name") {
        entry.path = path.to_vec();
    }
    if let Some(size) = pax.get("GNU.sparse.size").or(pax.get("GNU.sparse.realsize")) {
        entry.size = non_negative(parse_decimal(size)?)?;
    }
    content.into_sparse(&map, entry.size)
}

fn read_map_from_records(pax: &PaxRecords) -> io::Result<Vec<i64>> {
    let numbers = pax.get(SPARSE_MAP_KEY).into_iter().flat_map(|it| it.split(|it| *it == b','));
    let map = numbers.map(parse_decimal).collect::<io::Result<Vec<_>>>()?;
    let n_expected = pax.number("GNU.sparse.numblocks")?.and_then(|it| it.checked_mul(2));
    if n_expected == Some(map.len() as i64) { Ok(map) } else { Err(invalid("invalid sparse map")) }
}

/// Reads the number of pairs and then the pairs, one number per line, in whole blocks.
fn read_map_from_content(content: &mut TarContent<'_>) -> io::Result<Vec<i64>> {
    let (mut block, mut n_bytes) = ([0; BLOCK_BYTES], 0);
    let mut read_number = || {
        let mut digits = Vec::new();
        loop {
            let index = n_bytes % BLOCK_BYTES;
            n_bytes += 1;
            if index == 0 {
                check_extension_size(n_bytes as u64)?;
                content.read_exact(&mut block)?;
            }
            match block[index] {
                b'\n' => return parse_decimal(&digits),
                digit => digits.push(digit),
            }
        }
    };
    let mut map = Vec::new();
    for _ in 0..non_negative(read_number()?)? {
        map.extend([read_number()?, read_number()?]);
    }
    Ok(map)
}
