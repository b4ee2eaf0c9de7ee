//! The encoding of a stub. The object store has a copy, from which every replica makes its own.
//!
//! ```text
//! version 1 u8 | upload u64 | key text | the Parquet file's manifest row, as bytes |
//! list of the CRC32 of its blocks | CRC32 | length of all that u32 | "PAR1"
//! ```
//!
//! It ends like a Parquet file, so that the checks on the ends of a segment file apply to it.

use std::path::Path;
use std::sync::OnceLock;

use alluvium_core::codec::{Malformed, Reader, Writer};
use alluvium_core::ids::{GroupId, SegmentId};
use bytes::Bytes;

use super::blocks::{BLOCK_BYTES, BlockChecksums};
use super::tier::RemoteFile;
use super::{MAGIC, Segment, manifest};
use crate::keys::{add_checksum, strip_checksum};

const VERSION: u8 = 1;

/// A decoded stub.
pub(crate) struct Stub {
    /// The description of the Parquet file, as if it were local.
    pub(crate) content: Segment,
    pub(crate) file: RemoteFile,
    pub(crate) blocks: BlockChecksums,
}

pub(crate) fn encode(upload: u64, key: &str, content: &Segment, blocks: &BlockChecksums) -> Bytes {
    let mut writer = Writer::new();
    writer.u8(VERSION);
    writer.u64(upload);
    writer.text(key);
    writer.bytes(&manifest::encode(content));
    writer.count(blocks.len());
    blocks.iter().for_each(|checksum| writer.u32(*checksum));
    let body = add_checksum(&writer.finish());
    let length = u32::try_from(body.len()).expect("a stub is far smaller than its file");
    [&body[..], &length.to_le_bytes(), MAGIC].concat().into()
}

pub(crate) fn decode(group: GroupId, bytes: &[u8]) -> Result<Stub, Malformed> {
    let body = bytes.strip_suffix(MAGIC).and_then(|rest| rest.split_last_chunk());
    let body = body.filter(|(body, length)| body.len() == u32::from_le_bytes(**length) as usize);
    let (body, _) = body.ok_or_else(|| Malformed::inconsistent("the stub is cut short"))?;
    let mut reader = Reader::new(strip_checksum(body)?);
    reader.version(VERSION)?;
    let (upload, key) = (reader.u64()?, reader.text()?.to_owned());
    let content = manifest::decode(group, SegmentId(0), Path::new(""), reader.bytes()?)?;
    let blocks: BlockChecksums =
        (0..reader.count(4)?).map(|_| reader.u32()).collect::<Result<_, _>>()?;
    reader.end()?;
    if content.tiered.is_some()
        || content.file_bytes.div_ceil(BLOCK_BYTES as u64) != blocks.len() as u64
    {
        return Err(Malformed::inconsistent("the stub's checksums do not fit its file"));
    }
    let (file_bytes, checksums) = (content.file_bytes, content.checksums);
    Ok(Stub {
        content,
        file: RemoteFile { upload, key, file_bytes, checksums, tier: OnceLock::new() },
        blocks,
    })
}
