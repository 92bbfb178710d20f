//! Compresses a watch list as a sequence of gzip members (RFC 1952), so that an idle watch holds no compressor.
//!
//! Each member has a sync marker after its data. Without it, Go's reader would withhold the data until the next member
//! arrives.

use std::io::Write;

use bytes::Bytes;
use flate2::write::GzEncoder;
use flate2::{Compression, Crc};
use futures::{FutureExt, Stream, StreamExt, stream};

/// Frames that are ready go into one member until it holds this much.
const BATCH_BYTES: usize = 64 << 10;
/// Smaller batches are stored uncompressed. They are single changes, and every watcher would compress each one anew.
const COMPRESSED_BYTES_MIN: u16 = 16 << 10;
/// Deflate, without flags or a time, from an unknown system.
const HEADER: [u8; 10] = [0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 0, 0xff];
/// Two empty stored blocks: the sync marker and the final block.
const END_BLOCKS: [u8; 10] = [0, 0, 0, 0xff, 0xff, 1, 0, 0, 0xff, 0xff];

pub(super) fn compress(
    frames: impl Stream<Item = Bytes> + Send + 'static,
) -> impl Stream<Item = Bytes> + Send {
    stream::unfold(frames.fuse().boxed(), |mut frames| async move {
        let mut batch = frames.next().await?.to_vec();
        while batch.len() < BATCH_BYTES
            && let Some(Some(frame)) = frames.next().now_or_never()
        {
            batch.extend_from_slice(&frame);
        }
        // Without spare capacity, which the user's memory limit would not count.
        Some((Bytes::from(member(&batch).into_boxed_slice()), frames))
    })
}

fn member(data: &[u8]) -> Vec<u8> {
    match u16::try_from(data.len()) {
        Ok(len) if len < COMPRESSED_BYTES_MIN => stored_member(data, len),
        _ => compressed_member(data).expect("writing into memory does not fail"),
    }
}

/// Written directly, because creating a compressor costs more than sending an event.
fn stored_member(data: &[u8], len: u16) -> Vec<u8> {
    let mut crc = Crc::new();
    crc.update(data);
    let parts: [&[u8]; 8] = [
        &HEADER,
        &[0],
        &len.to_le_bytes(),
        &(!len).to_le_bytes(),
        data,
        &END_BLOCKS,
        &crc.sum().to_le_bytes(),
        &u32::from(len).to_le_bytes(),
    ];
    parts.concat()
}

fn compressed_member(data: &[u8]) -> std::io::Result<Vec<u8>> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(data)?;
    // The first flush omits the sync marker if the remaining data fills the encoder's buffer.
    encoder.flush()?;
    encoder.flush()?;
    encoder.finish()
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use flate2::read::GzDecoder;
    use futures::executor::block_on;

    use super::*;

    fn decompress(member: &[u8]) -> Vec<u8> {
        let mut plain = Vec::new();
        GzDecoder::new(member).read_to_end(&mut plain).unwrap();
        plain
    }

    #[test]
    fn members_round_trip_and_have_a_sync_marker() {
        let limit = usize::from(COMPRESSED_BYTES_MIN);
        for len in [1, limit - 1, limit, 300_000] {
            let data: Vec<u8> = (0..len).map(|it| (it % 251) as u8).collect();
            let member = member(&data);
            assert_eq!(decompress(&member), data, "{len}");
            assert_eq!(member.len() < len, len >= limit, "{len}");
            let end = &member[member.len() - 24..];
            assert!(end.windows(4).any(|it| it == [0, 0, 0xff, 0xff]), "{len}");
        }
    }

    #[test]
    fn ready_frames_are_batched_without_waiting_for_more() {
        let frames = stream::iter(vec![Bytes::from(vec![b'x'; BATCH_BYTES / 4]); 5]);
        let members = compress(frames.chain(stream::pending())).take(2);
        let lengths: Vec<usize> = block_on(members.map(|it| decompress(&it).len()).collect());
        assert_eq!(lengths, [BATCH_BYTES, BATCH_BYTES / 4]);
    }
}
