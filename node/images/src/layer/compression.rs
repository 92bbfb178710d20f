//! Decompresses a layer or tarball that is uncompressed, gzip or zstd.
//!
//! Both formats may consist of several members or frames, with skippable frames in between. pigz, pzstd, eStargz and
//! zstd:chunked produce such streams.

use std::io::{self, BufReader, Read};

use ruzstd::decoding::{BlockDecodingStrategy, FrameDecoder};

use crate::error::{ImageError, IoContext};

/// Detects the format from the first four bytes.
pub fn decompress<'a>(stream: impl Read + 'a) -> Result<Box<dyn Read + 'a>, ImageError> {
    let mut stream = BufReader::with_capacity(64 * 1024, stream);
    let magic = read_up_to_4(&mut stream).io_context(|| "reading a layer".to_owned())?;
    let input = io::Cursor::new(magic.clone()).chain(stream);
    Ok(match magic.as_slice() {
        [0x1f, 0x8b, ..] => Box::new(flate2::read::MultiGzDecoder::new(input)),
        ZSTD_MAGIC | [0x50..=0x5f, 0x2a, 0x4d, 0x18] => Box::new(ZstdReader::new(input)),
        _ => Box::new(input),
    })
}

/// The magic number of a zstd frame.
const ZSTD_MAGIC: &[u8] = &[0x28, 0xb5, 0x2f, 0xfd];

fn read_up_to_4(stream: &mut impl Read) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::with_capacity(4);
    stream.take(4).read_to_end(&mut bytes).map(|_| bytes)
}

/// Decodes consecutive zstd frames.
struct ZstdReader<R> {
    source: R,
    decoder: FrameDecoder,
}

impl<R: Read> ZstdReader<R> {
    fn new(source: R) -> Self {
        Self { source, decoder: FrameDecoder::new() }
    }

    /// Starts the next frame. Returns `false` at the end of the stream.
    fn start_next_frame(&mut self) -> io::Result<bool> {
        loop {
            let magic = read_up_to_4(&mut self.source)?;
            match magic.as_slice() {
                [] => return Ok(false),
                [0x50..=0x5f, 0x2a, 0x4d, 0x18] => {
                    let mut len = [0_u8; 4];
                    self.source.read_exact(&mut len)?;
                    let len = u64::from(u32::from_le_bytes(len));
                    if io::copy(&mut (&mut self.source).take(len), &mut io::sink())? < len {
                        return Err(io::ErrorKind::UnexpectedEof.into());
                    }
                }
                _ => {
                    let frame = magic.as_slice().chain(&mut self.source);
                    self.decoder.init(frame).map_err(zstd_error)?;
                    return Ok(true);
                }
            }
        }
    }
}

fn zstd_error(error: impl std::fmt::Display) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("zstd: {error}"))
}

impl<R: Read> Read for ZstdReader<R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        if out.is_empty() {
            return Ok(0);
        }
        loop {
            if self.decoder.can_collect() > 0 {
                return self.decoder.read(out);
            }
            if !self.decoder.is_finished() {
                let one_block = BlockDecodingStrategy::UptoBlocks(1);
                self.decoder.decode_blocks(&mut self.source, one_block).map_err(zstd_error)?;
            } else if !self.start_next_frame()? {
                return Ok(0);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    fn gzip(bytes: &[u8]) -> Vec<u8> {
        let mut gz = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        gz.write_all(bytes).unwrap();
        gz.finish().unwrap()
    }

    fn zstd(bytes: &[u8]) -> Vec<u8> {
        ruzstd::encoding::compress_to_vec(bytes, ruzstd::encoding::CompressionLevel::Fastest)
    }

    #[test]
    fn concatenated_frames_form_one_stream() {
        let (one, two) = ("one ".repeat(50_000), "two".to_owned());
        let skippable = [&[0x51, 0x2a, 0x4d, 0x18, 3, 0, 0, 0][..], b"toc"].concat();
        let cases = [
            [one.as_bytes(), two.as_bytes()].concat(),
            [gzip(one.as_bytes()), gzip(two.as_bytes())].concat(),
            [zstd(one.as_bytes()), zstd(two.as_bytes())].concat(),
            [
                skippable.clone(),
                zstd(one.as_bytes()),
                skippable.clone(),
                zstd(two.as_bytes()),
                skippable,
            ]
            .concat(),
        ];
        for (index, compressed) in cases.iter().enumerate() {
            let mut decompressed = String::new();
            decompress(compressed.as_slice()).unwrap().read_to_string(&mut decompressed).unwrap();
            assert!(
                decompressed == format!("{one}{two}"),
                "case {index}: {} bytes",
                decompressed.len()
            );
        }
    }

    #[test]
    fn truncated_stream_is_an_error() {
        let complete = zstd("text ".repeat(1000).as_bytes());
        for compressed in
            [&complete[..complete.len() - 3], &[0x50, 0x2a, 0x4d, 0x18, 9, 0, 0, 0, 1]]
        {
            let read = decompress(compressed).unwrap().read_to_end(&mut Vec::new());
            assert!(read.is_err(), "{compressed:?}");
        }
        for short in [&b""[..], b"a", &[0x1f]] {
            let mut decompressed = Vec::new();
            decompress(short).unwrap().read_to_end(&mut decompressed).unwrap();
            assert_eq!(decompressed, short);
        }
    }
}
