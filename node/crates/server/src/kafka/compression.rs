//! The codecs of record batches.

use std::io::{Read, Write};

use alluvium_core::schema::topic::TopicOptions;
use alluvium_formats::rows::BATCH_BYTES_MAX;
use anyhow::{Context, bail};
use bytes::{Buf, BufMut, Bytes};
use lz4_flex::frame::{BlockSize, FrameEncoder, FrameInfo};

/// The start of Snappy in the framing of Java's library, which two version numbers follow.
const XERIAL: &[u8] = b"\x82SNAPPY\0";

/// The base-2 logarithm of the largest window of zstd, which its highest level names. The
/// decoder reserves that much memory, but touches only as much as it decodes.
const ZSTD_WINDOW_LOG_MAX: u32 = 27;

/// The size of the blocks that Java's library compresses with Snappy.
const XERIAL_BLOCK_BYTES: usize = 32 << 10;

/// The first version of Fetch whose clients know zstd.
const ZSTD_FETCH_VERSION: i16 = 10;

/// A codec with its level.
#[derive(Clone, Copy)]
pub(super) enum Codec {
    Gzip(flate2::Compression),
    Snappy,
    Lz4,
    Zstd(i32),
}

impl Codec {
    /// Returns the codec in which a Fetch of this version gets a topic, if the topic has one.
    pub fn of(topic: &TopicOptions, version: i16) -> Option<Codec> {
        match topic.settings.get("compression.type")?.as_str() {
            "gzip" => {
                let level = topic.number("compression.gzip.level");
                let level = level.map(|level| flate2::Compression::new(level.min(9) as u32));
                Some(Codec::Gzip(level.unwrap_or_default()))
            }
            "snappy" => Some(Codec::Snappy),
            "lz4" => Some(Codec::Lz4),
            "zstd" if ZSTD_FETCH_VERSION <= version => {
                let level = topic.settings.get("compression.zstd.level");
                let level = level.and_then(|level| level.parse().ok());
                Some(Codec::Zstd(level.unwrap_or(zstd::DEFAULT_COMPRESSION_LEVEL)))
            }
            _ => None,
        }
    }

    /// Returns the number that stands for the codec in the attributes of a batch.
    pub fn id(self) -> u8 {
        match self {
            Codec::Gzip(_) => 1,
            Codec::Snappy => 2,
            Codec::Lz4 => 3,
            Codec::Zstd(_) => 4,
        }
    }

    /// Appends compressed records to `out`.
    pub fn pack(self, records: &[u8], out: &mut Vec<u8>) -> std::io::Result<()> {
        match self {
            Codec::Gzip(level) => {
                let mut encoder = flate2::write::GzEncoder::new(out, level);
                encoder.write_all(records)?;
                encoder.finish()?;
            }
            Codec::Snappy => {
                out.put_slice(XERIAL);
                out.put_u32(1);
                out.put_u32(1);
                let mut encoder = snap::raw::Encoder::new();
                for block in records.chunks(XERIAL_BLOCK_BYTES) {
                    let packed = encoder.compress_vec(block)?;
                    out.put_u32(packed.len() as u32);
                    out.put_slice(&packed);
                }
            }
            Codec::Lz4 => {
                let frame = FrameInfo::new().block_size(BlockSize::Max64KB);
                let mut encoder = FrameEncoder::with_frame_info(frame, out);
                encoder.write_all(records)?;
                encoder.finish()?;
            }
            Codec::Zstd(level) => out.put_slice(&zstd::bulk::compress(records, level)?),
        }
        Ok(())
    }
}

/// Decompresses records, and stops soon after the limit of a batch. `None` is beyond it.
pub(super) fn unpack(compression: i16, packed: Bytes) -> anyhow::Result<Option<Bytes>> {
    let reader: Box<dyn Read> = match compression {
        0 => return Ok(Some(packed)),
        1 => Box::new(flate2::bufread::MultiGzDecoder::new(&packed[..])),
        2 => return unpack_snappy(&packed),
        3 => Box::new(lz4_flex::frame::FrameDecoder::new(&packed[..])),
        4 => {
            let mut decoder = zstd::Decoder::with_buffer(&packed[..])?;
            decoder.window_log_max(ZSTD_WINDOW_LOG_MAX)?;
            Box::new(decoder)
        }
        other => bail!("compression {other} is unknown"),
    };
    let mut unpacked = Vec::new();
    reader.take(BATCH_BYTES_MAX as u64 + 1).read_to_end(&mut unpacked)?;
    Ok(Some(unpacked.into()))
}

fn unpack_snappy(packed: &[u8]) -> anyhow::Result<Option<Bytes>> {
    let framed = packed.strip_prefix(XERIAL).and_then(|rest| rest.get(8..));
    let (mut rest, mut unpacked) = (framed.unwrap_or(packed), Vec::new());
    while !rest.is_empty() {
        let length = if framed.is_some() { rest.try_get_u32()? as usize } else { rest.len() };
        let block = rest.split_off(..length).context("a block ends too early")?;
        let (start, length) = (unpacked.len(), snap::raw::decompress_len(block)?);
        if BATCH_BYTES_MAX < start + length {
            return Ok(None);
        }
        unpacked.resize(start + length, 0);
        snap::raw::Decoder::new().decompress(block, &mut unpacked[start..])?;
    }
    Ok(Some(unpacked.into()))
}
