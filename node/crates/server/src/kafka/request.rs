//! The supported requests, and their decoding.
//!
//! `kafka-protocol` reserves memory for as many elements as an array claims to have. A request is
//! therefore first walked by its shape, which proves that the elements are there.

use std::ops::RangeInclusive;

use anyhow::{Context, Result, bail, ensure};
use bytes::{Buf, Bytes};
use kafka_protocol::messages::{self as m, ApiKey, RequestHeader};
use kafka_protocol::protocol::Decodable;
use prost::encoding::decode_varint;

use self::Field::{Array, Blob, Fixed, Since, Text, Until, Values};

/// The most elements in all arrays of a request. Each takes about 100 bytes once decoded.
const ELEMENTS_MAX: usize = 100_000;

/// A part of a request. A shape ends with the last array of its request.
#[derive(Clone, Copy)]
enum Field {
    /// Numbers with this many bytes in all.
    Fixed(usize),
    Text,
    Blob,
    /// An array of structures. In a flexible version, each ends with tagged fields.
    Array(&'static [Field]),
    /// An array of numbers or strings.
    Values(&'static Field),
    /// A field from this version on.
    Since(i16, &'static Field),
    /// A field up to this version.
    Until(i16, &'static Field),
}

const TEXTS: Field = Values(&Text);
const NUMBERS: Field = Values(&Fixed(4));
const PARTITIONS: Field = Array(&[Text, NUMBERS]);
const NAMED_BLOBS: Field = Array(&[Text, Blob]);
const FETCHED: Field =
    Array(&[Fixed(16), Since(5, &Fixed(8)), Since(9, &Fixed(4)), Since(12, &Fixed(4))]);
const COMMITTED: Field = Array(&[Fixed(12), Since(6, &Fixed(4)), Text]);

/// Defines the list of requests, each with its type, its versions and its shape.
macro_rules! requests {
    ($($name:ident($body:ident, $versions:expr) = $shape:expr;)*) => {
        /// The body of a request.
        #[derive(Debug)]
        pub(super) enum Request {
            $($name(m::$body),)*
        }

        /// The supported requests and their versions.
        pub(super) const SUPPORTED: &[(ApiKey, RangeInclusive<i16>)] =
            &[$((ApiKey::$name, $versions),)*];

        fn decode_body(key: ApiKey, version: i16, body: &mut Bytes) -> Result<Request> {
            match key {
                $(ApiKey::$name => {
                    const SHAPE: &[Field] = &$shape;
                    let is_flexible = 2 <= key.request_header_version(version);
                    Walk { version, is_flexible, rest: &body[..], elements: 0 }.fields(SHAPE)?;
                    Ok(Request::$name(m::$body::decode(body, version)?))
                })*
                _ => bail!("{key:?} is not supported"),
            }
        }
    };
}

requests! {
    ApiVersions(ApiVersionsRequest, 0..=4) = [];
    SaslHandshake(SaslHandshakeRequest, 0..=1) = [];
    SaslAuthenticate(SaslAuthenticateRequest, 0..=2) = [];
    Metadata(MetadataRequest, 0..=12) = [Array(&[Since(10, &Fixed(16)), Text])];
    DescribeCluster(DescribeClusterRequest, 0..=1) = [];
    DescribeLogDirs(DescribeLogDirsRequest, 1..=4) = [PARTITIONS];
    CreateTopics(CreateTopicsRequest, 2..=7) =
        [Array(&[Text, Fixed(6), Array(&[Fixed(4), NUMBERS]), Array(&[Text, Text])])];
    CreatePartitions(CreatePartitionsRequest, 0..=3) =
        [Array(&[Text, Fixed(4), Array(&[NUMBERS])])];
    DeleteTopics(DeleteTopicsRequest, 1..=6) =
        [Until(5, &TEXTS), Since(6, &Array(&[Text, Fixed(16)]))];
    DescribeConfigs(DescribeConfigsRequest, 1..=4) = [Array(&[Fixed(1), Text, TEXTS])];
    DeleteRecords(DeleteRecordsRequest, 0..=2) = [Array(&[Text, Array(&[Fixed(12)])])];
    AlterConfigs(AlterConfigsRequest, 0..=2) = [Array(&[Fixed(1), Text, Array(&[Text, Text])])];
    IncrementalAlterConfigs(IncrementalAlterConfigsRequest, 0..=1) =
        [Array(&[Fixed(1), Text, Array(&[Text, Fixed(1), Text])])];
    InitProducerId(InitProducerIdRequest, 0..=5) = [];
    AddPartitionsToTxn(AddPartitionsToTxnRequest, 0..=3) = [Text, Fixed(10), PARTITIONS];
    AddOffsetsToTxn(AddOffsetsToTxnRequest, 0..=4) = [];
    TxnOffsetCommit(TxnOffsetCommitRequest, 0..=4) = [
        Text, Text, Fixed(10), Since(3, &Fixed(4)), Since(3, &Text), Since(3, &Text),
        Array(&[Text, Array(&[Fixed(12), Since(2, &Fixed(4)), Text])]),
    ];
    EndTxn(EndTxnRequest, 0..=4) = [];
    // Versions 0 to 2 fail to decode. An older librdkafka compresses only if they are listed.
    Produce(ProduceRequest, 0..=11) = [Text, Fixed(6), Array(&[Text, Array(&[Fixed(4), Blob])])];
    // Later versions name a topic by its id alone, which the names of an older stream share.
    Fetch(FetchRequest, 4..=12) =
        [Fixed(17), Since(7, &Fixed(8)), Array(&[Text, FETCHED]), Since(7, &PARTITIONS)];
    ListOffsets(ListOffsetsRequest, 1..=9) =
        [Fixed(4), Since(2, &Fixed(1)), Array(&[Text, Array(&[Fixed(12), Since(4, &Fixed(4))])])];
    FindCoordinator(FindCoordinatorRequest, 0..=6) = [Since(4, &Fixed(1)), Since(4, &TEXTS)];
    JoinGroup(JoinGroupRequest, 0..=9) =
        [Text, Fixed(4), Since(1, &Fixed(4)), Text, Since(5, &Text), Text, NAMED_BLOBS];
    SyncGroup(SyncGroupRequest, 0..=5) =
        [Text, Fixed(4), Text, Since(3, &Text), Since(5, &Text), Since(5, &Text), NAMED_BLOBS];
    Heartbeat(HeartbeatRequest, 0..=4) = [];
    LeaveGroup(LeaveGroupRequest, 0..=5) = [Text, Since(3, &Array(&[Text, Text, Since(5, &Text)]))];
    DescribeGroups(DescribeGroupsRequest, 0..=5) = [TEXTS];
    OffsetCommit(OffsetCommitRequest, 2..=9) =
        [Text, Fixed(4), Text, Since(7, &Text), Until(4, &Fixed(8)), Array(&[Text, COMMITTED])];
    OffsetFetch(OffsetFetchRequest, 1..=9) = [
        Until(7, &Text),
        Until(7, &PARTITIONS),
        Since(8, &Array(&[Text, Since(9, &Text), Since(9, &Fixed(4)), PARTITIONS])),
    ];
    OffsetDelete(OffsetDeleteRequest, 0..=0) = [Text, PARTITIONS];
    ListGroups(ListGroupsRequest, 0..=5) = [Since(4, &TEXTS), Since(5, &TEXTS)];
    DeleteGroups(DeleteGroupsRequest, 0..=2) = [TEXTS];
}

/// Decodes a request. ApiVersions in an unknown version has no body; the client is told so.
pub(super) fn decode(mut frame: Bytes) -> Result<(RequestHeader, Option<Request>)> {
    let mut start = &frame[..];
    let (number, version) = (start.try_get_i16()?, start.try_get_i16()?);
    let supported = SUPPORTED.iter().find(|(key, _)| *key as i16 == number);
    let (key, versions) =
        supported.with_context(|| format!("request {number} is not supported"))?;
    if *key == ApiKey::ApiVersions && !versions.contains(&version) {
        return Ok((RequestHeader::decode(&mut frame, 1)?.with_request_api_version(0), None));
    }
    ensure!(versions.contains(&version), "version {version} of {key:?} is not supported");
    let header = RequestHeader::decode(&mut frame, key.request_header_version(version))?;
    Ok((header, Some(decode_body(*key, version, &mut frame)?)))
}

/// A pass over the body of a request, which counts the elements of its arrays.
struct Walk<'a> {
    version: i16,
    /// True if lengths are varints.
    is_flexible: bool,
    rest: &'a [u8],
    elements: usize,
}

impl Walk<'_> {
    fn fields(&mut self, shape: &[Field]) -> Result<()> {
        shape.iter().try_for_each(|field| match *field {
            Fixed(byte_count) => self.skip(byte_count),
            Text => self.length(2).and_then(|length| self.skip(length)),
            Blob => self.length(4).and_then(|length| self.skip(length)),
            Array(element) => {
                let count = self.length(4)?;
                self.repeat(count, |walk| walk.fields(element).and_then(|()| walk.tags()))
            }
            Values(value) => {
                let count = self.length(4)?;
                self.repeat(count, |walk| walk.fields(&[*value]))
            }
            Since(first, _) if self.version < first => Ok(()),
            Until(last, _) if last < self.version => Ok(()),
            Since(_, field) | Until(_, field) => self.fields(&[*field]),
        })
    }

    fn tags(&mut self) -> Result<()> {
        let count = if self.is_flexible { self.varint()? } else { 0 };
        self.repeat(count, |walk| {
            let _tag = walk.varint()?;
            walk.varint().and_then(|length| walk.skip(length))
        })
    }

    fn repeat(&mut self, count: usize, element: impl Fn(&mut Self) -> Result<()>) -> Result<()> {
        self.elements += count;
        ensure!(self.elements <= ELEMENTS_MAX, "more than {ELEMENTS_MAX} elements");
        (0..count).try_for_each(|_| element(self))
    }

    /// Reads a length, which has `width` bytes unless the version is flexible. Null counts as 0.
    fn length(&mut self, width: usize) -> Result<usize> {
        if self.is_flexible {
            return Ok(self.varint()?.saturating_sub(1));
        }
        let length =
            if width == 2 { self.rest.try_get_i16()?.into() } else { self.rest.try_get_i32()? };
        Ok(usize::try_from(length).unwrap_or(0))
    }

    /// Reads a varint. The decoder would stop within one of more than five bytes.
    fn varint(&mut self) -> Result<usize> {
        let before = self.rest.len();
        let number = u32::try_from(decode_varint(&mut self.rest)?)?;
        ensure!(before - self.rest.len() <= 5, "a number is too long");
        Ok(number as usize)
    }

    fn skip(&mut self, byte_count: usize) -> Result<()> {
        self.rest.split_off(..byte_count).map(drop).context("the request ends too early")
    }
}
