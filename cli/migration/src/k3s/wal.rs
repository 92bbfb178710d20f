//! Checks SQLite's write-ahead log (<https://sqlite.org/walformat.html>).
//!
//! SQLite silently ignores a log from its first bad frame on, which would import an earlier state of the cluster.

use std::fs::File;
use std::io::{self, BufReader, Read};
use std::path::Path;

use anyhow::ensure;

/// The lowest bit is set if the checksums read big-endian words.
const MAGIC: u32 = 0x377f_0682;
const HEADER_BYTES: usize = 32;
const FRAME_HEADER_BYTES: usize = 24;
/// Two copies of the index's header, and the number of frames that are already in the database.
const INDEX_HEADER_BYTES: usize = 100;
const ADVICE: &str =
    "if the machine lost power, or to do without these writes, start and stop k3s once";

/// What SQLite will read of a log.
struct ValidFrames {
    /// Changes whenever the log starts over, and is repeated in its frames and its index.
    salt: Vec<u8>,
    count: u32,
}

/// Returns whether the log has content. Fails if it or its index, the `-shm` file, shows that writes are lost.
pub(super) fn check(log: &Path, index: &Path) -> anyhow::Result<bool> {
    let frames = read_frames(log)?;
    let (_, header) = open(index, INDEX_HEADER_BYTES)?;
    if header.len() == INDEX_HEADER_BYTES {
        // The index is in the machine's byte order.
        let number = |offset| u32::from_ne_bytes(word(&header, offset).to_be_bytes());
        let (n_written, n_checkpointed) = (number(16), number(96));
        let is_complete =
            frames.as_ref().is_some_and(|it| it.salt != header[32..40] || it.count >= n_written);
        ensure!(
            is_complete || n_checkpointed >= n_written,
            "its write-ahead log {} is missing or lacks the newest writes; if this is a copy, copy all files of the \
             stopped server; {ADVICE}",
            log.display()
        );
    }
    Ok(frames.is_some())
}

/// Returns the file after its first bytes, and those bytes. A missing file has none.
fn open(path: &Path, len: usize) -> io::Result<(Option<File>, Vec<u8>)> {
    let mut start = Vec::new();
    let file = match File::open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok((None, start)),
        file => file?,
    };
    (&file).take(len as u64).read_to_end(&mut start)?;
    Ok((Some(file), start))
}

fn word(bytes: &[u8], offset: usize) -> u32 {
    u32::from_be_bytes([bytes[offset], bytes[offset + 1], bytes[offset + 2], bytes[offset + 3]])
}

fn add_to_checksum(sum: &mut [u32; 2], bytes: &[u8], is_big_endian: bool) {
    for offset in (0..bytes.len()).step_by(4) {
        let value =
            if is_big_endian { word(bytes, offset) } else { word(bytes, offset).swap_bytes() };
        *sum = [sum[1], sum[0].wrapping_add(value).wrapping_add(sum[1])];
    }
}

fn read_frames(path: &Path) -> anyhow::Result<Option<ValidFrames>> {
    let (file, header) = open(path, HEADER_BYTES)?;
    let Some(file) = file.filter(|_| !header.is_empty()) else { return Ok(None) };
    let invalid = format!("the header of its write-ahead log {} is invalid", path.display());
    ensure!(header.len() == HEADER_BYTES && word(&header, 0) & !1 == MAGIC, "{invalid}");
    let (is_big_endian, page_bytes) = (word(&header, 0) != MAGIC, word(&header, 8) as usize);
    let mut sum = [0; 2];
    add_to_checksum(&mut sum, &header[..24], is_big_endian);
    let is_page_size = page_bytes.is_power_of_two() && (512..=65536).contains(&page_bytes);
    ensure!(is_page_size && sum == [word(&header, 24), word(&header, 28)], "{invalid}");

    let mut frames = ValidFrames { salt: header[16..24].to_vec(), count: 0 };
    let (mut reader, mut frame) = (BufReader::new(file), vec![0; FRAME_HEADER_BYTES + page_bytes]);
    let mut has_ended = false;
    loop {
        match reader.read_exact(&mut frame) {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(Some(frames)),
            result => result?,
        }
        let is_current = frame[8..16] == frames.salt;
        if has_ended {
            // Frames of an earlier log or of an unfinished transaction may follow, but no commit.
            ensure!(
                !is_current || word(&frame, 4) == 0,
                "its write-ahead log {} has a bad frame, so the writes after it are lost; {ADVICE}",
                path.display()
            );
            continue;
        }
        add_to_checksum(&mut sum, &frame[..8], is_big_endian);
        add_to_checksum(&mut sum, &frame[FRAME_HEADER_BYTES..], is_big_endian);
        has_ended = !is_current || sum != [word(&frame, 16), word(&frame, 20)];
        frames.count += u32::from(!has_ended);
    }
}
