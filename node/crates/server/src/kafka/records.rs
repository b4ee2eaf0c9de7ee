//! Record batches, version 2: <https://kafka.apache.org/documentation/#recordbatch>.
//!
//! The decoder of `kafka-protocol` trusts counts, decompresses without a bound and merges headers
//! of the same name, so records are read and written here.

use alluvium_connectors::kafka::Record;
use alluvium_formats::rows::BATCH_BYTES_MAX;
use anyhow::{Context, ensure};
use bytes::{Buf, BufMut, Bytes};
use kafka_protocol::ResponseError as Code;
use prost::encoding::{decode_varint, encode_varint};

use super::compression::{Codec, unpack};
use super::refusal::{Refusal, Result};

/// The most records in a batch, and the most headers in all of them.
const RECORDS_MAX: usize = 100_000;
const HEADERS_MAX: usize = 500_000;

/// The positions of fields in a batch. The length and the checksum cover all that follows them.
const LENGTH_AT: usize = 8;
const MAGIC_AT: usize = 16;
const CHECKSUM_AT: usize = 17;
const HEADER_BYTES: usize = 61;

/// The parts of the attributes.
const COMPRESSION: i16 = 0x07;
const LOG_APPEND_TIME: u8 = 0x08;
const TRANSACTIONAL: i16 = 0x10;
const CONTROL: i16 = 0x20;

/// The id and epoch of an idempotent producer, and the sequence number of a batch's first record.
pub(super) type Numbering = (i64, i16, u32);

/// A batch that a producer sent.
#[derive(Debug)]
pub(super) struct Batch {
    pub producer: Option<Numbering>,
    pub is_transactional: bool,
    /// At least one record. Their offsets count from 0.
    pub records: Vec<Record>,
}

/// Decodes the one batch that a Produce request has for a partition.
pub(super) fn decode(bytes: &Bytes) -> Result<Batch> {
    if bytes.get(MAGIC_AT) != Some(&2) || bytes.len() < HEADER_BYTES {
        return Err(Refusal::new(Code::InvalidRecord, "the records are not a batch of version 2"));
    }
    let (mut header, packed) = (&bytes[LENGTH_AT..HEADER_BYTES], bytes.slice(HEADER_BYTES..));
    if header.get_u32() as usize != bytes.len() - LENGTH_AT - 4 {
        return Err(Refusal::new(Code::InvalidRecord, "a partition takes exactly one batch"));
    }
    header.advance(CHECKSUM_AT - LENGTH_AT - 4);
    if header.get_u32() != crc32c::crc32c(&bytes[CHECKSUM_AT + 4..]) {
        return Err(Refusal::new(Code::CorruptMessage, "the checksum of the batch is wrong"));
    }
    let (attributes, _last_delta) = (header.get_i16(), header.get_i32());
    let (base_time, _max_time) = (header.get_i64(), header.get_i64());
    let producer = (header.get_i64(), header.get_i16(), header.get_u32());
    let count = header.get_u32() as usize;
    if attributes & CONTROL != 0 {
        return Err(Refusal::new(Code::InvalidRecord, "a client cannot write control records"));
    }
    let invalid = |error| Refusal::new(Code::InvalidRecord, format!("invalid batch: {error}"));
    let unpacked = unpack(attributes & COMPRESSION, packed).map_err(invalid)?;
    let Some(unpacked) = unpacked.filter(|it| it.len() <= BATCH_BYTES_MAX && count <= RECORDS_MAX)
    else {
        let reason = format!("a batch has at most {RECORDS_MAX} records and 8 MiB, uncompressed");
        return Err(Refusal::new(Code::MessageTooLarge, reason));
    };
    let records = read_records(&unpacked, count, base_time).map_err(invalid)?;
    let is_transactional = attributes & TRANSACTIONAL != 0;
    Ok(Batch { producer: Some(producer).filter(|(id, ..)| 0 <= *id), is_transactional, records })
}

fn read_records(all: &Bytes, count: usize, base_time: i64) -> anyhow::Result<Vec<Record>> {
    let (mut rest, mut header_count) = (&all[..], 0);
    // The shortest record has seven bytes.
    let mut records = Vec::with_capacity(count.min(all.len() / 7));
    let owned = |bytes: Option<&[u8]>| bytes.map(|bytes| all.slice_ref(bytes));
    for offset in (0..).take(count) {
        let body = &mut sized(&mut rest)?.context("a record is null")?;
        let (_attributes, time_delta, _offset_delta) =
            (body.try_get_u8()?, varint(body)?, varint(body)?);
        let (key, value, mut headers) = (owned(sized(body)?), owned(sized(body)?), Vec::new());
        for _ in 0..varint(body)? {
            header_count += 1;
            ensure!(header_count <= HEADERS_MAX, "it has more than {HEADERS_MAX} headers");
            let name = std::str::from_utf8(sized(body)?.context("a header has no name")?)?;
            headers.push((name.to_owned(), owned(sized(body)?)));
        }
        ensure!(body.is_empty(), "a record is longer than its fields");
        let timestamp = base_time.checked_add(time_delta).filter(|time| *time != -1);
        records.push(Record { offset, timestamp, key, value, headers });
    }
    ensure!(rest.is_empty() && count != 0, "it does not have {count} records, or has none");
    Ok(records)
}

fn varint(rest: &mut &[u8]) -> anyhow::Result<i64> {
    let zigzag = decode_varint(rest)?;
    Ok((zigzag >> 1).cast_signed() ^ -(zigzag & 1).cast_signed())
}

/// Reads bytes after their length. A negative length means null.
fn sized<'a>(rest: &mut &'a [u8]) -> anyhow::Result<Option<&'a [u8]>> {
    let Ok(length) = usize::try_from(varint(rest)?) else { return Ok(None) };
    rest.split_off(..length).context("a record ends too early").map(Some)
}

/// Appends an uncompressed batch that covers the offsets `[first, end)`. A consumer goes on at
/// `end` even if some of them have no record, as it does in a compacted topic.
pub(super) fn encode(out: &mut Vec<u8>, (first, end): (i64, i64), records: &[Record]) {
    let time = |record: &Record| record.timestamp.unwrap_or(-1);
    let (start, base_time) = (out.len(), records.first().map_or(-1, time));
    out.put_i64(first);
    // The length, no leader epoch, the version, the checksum and no attributes.
    out.put_slice(&[0, 0, 0, 0, 255, 255, 255, 255, 2, 0, 0, 0, 0, 0, 0]);
    out.put_i32(i32::try_from(end - 1 - first).expect("the caller limits the range"));
    out.put_i64(base_time);
    out.put_i64(records.iter().map(time).max().unwrap_or(-1));
    // No producer id, epoch or sequence number.
    out.put_bytes(255, 14);
    out.put_u32(records.len() as u32);
    let mut body = Vec::new();
    for record in records {
        body.clear();
        body.push(0);
        put_varint(&mut body, time(record).wrapping_sub(base_time));
        put_varint(&mut body, record.offset - first);
        put_sized(&mut body, record.key.as_deref());
        put_sized(&mut body, record.value.as_deref());
        put_varint(&mut body, record.headers.len() as i64);
        for (name, value) in &record.headers {
            put_sized(&mut body, Some(name.as_bytes()));
            put_sized(&mut body, value.as_deref());
        }
        put_sized(out, Some(&body));
    }
    seal(&mut out[start..]);
}

/// Marks an encoded batch whose records all have the same time, which is that of their append.
pub(super) fn mark_append_time(batch: &mut [u8]) {
    batch[CHECKSUM_AT + 5] |= LOG_APPEND_TIME;
    seal(batch);
}

/// Compresses the records of each of these encoded batches.
pub(super) fn compress(mut batches: &[u8], codec: Codec) -> std::io::Result<Vec<u8>> {
    let mut out = Vec::new();
    while !batches.is_empty() {
        let length = LENGTH_AT + 4 + (&batches[LENGTH_AT..]).get_u32() as usize;
        let (header, records) = batches[..length].split_at(HEADER_BYTES);
        batches = &batches[length..];

        let start = out.len();
        out.extend_from_slice(header);
        // A batch that only skips offsets has no codec, as in Kafka.
        if !records.is_empty() {
            codec.pack(records, &mut out)?;
            out[start + CHECKSUM_AT + 5] |= codec.id();
            seal(&mut out[start..]);
        }
    }
    Ok(out)
}

/// Fills in the length and the checksum of a batch.
pub(super) fn seal(batch: &mut [u8]) {
    let (length, checksum) =
        (batch.len() - LENGTH_AT - 4, crc32c::crc32c(&batch[CHECKSUM_AT + 4..]));
    (&mut batch[LENGTH_AT..]).put_u32(length as u32);
    (&mut batch[CHECKSUM_AT..]).put_u32(checksum);
}

fn put_varint(out: &mut Vec<u8>, number: i64) {
    encode_varint((number << 1 ^ number >> 63).cast_unsigned(), out);
}

fn put_sized(out: &mut Vec<u8>, bytes: Option<&[u8]>) {
    put_varint(out, bytes.map_or(-1, |bytes| bytes.len() as i64));
    out.extend_from_slice(bytes.unwrap_or_default());
}
