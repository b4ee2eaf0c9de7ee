//! Fuzz targets for the requests and the record batches of Kafka clients.

use std::ops::RangeInclusive;

use alluvium_connectors::kafka::Record;
use bytes::Bytes;
use cluster_fuzz::Target;
use kafka_protocol::ResponseError as Code;
use kafka_protocol::messages::{self as m, ApiKey, RequestHeader};
use kafka_protocol::protocol::Encodable;

use super::records;
use super::request::{SUPPORTED, decode};

/// Encodes a request in each supported version.
fn frames(key: ApiKey, body: &impl Encodable) -> Vec<Vec<u8>> {
    frames_in(0..=i16::MAX, key, body)
}

/// Like [`frames`], for a request whose fields only some versions have.
fn frames_in(range: RangeInclusive<i16>, key: ApiKey, body: &impl Encodable) -> Vec<Vec<u8>> {
    let (_, versions) = SUPPORTED.iter().find(|(known, _)| *known == key).unwrap();
    let versions = versions.clone().filter(|version| key != ApiKey::Produce || 3 <= *version);
    let frame = |version| {
        let header = RequestHeader::default().with_request_api_key(key as i16);
        let (header, mut frame) = (header.with_request_api_version(version), Vec::new());
        header.encode(&mut frame, key.request_header_version(version)).unwrap();
        body.encode(&mut frame, version).unwrap();
        frame
    };
    versions.filter(|version| range.contains(version)).map(frame).collect()
}

fn two<T: Clone + Default>() -> Vec<T> {
    vec![T::default(); 2]
}

/// Returns the requests that have arrays, with elements in all of them.
fn requests() -> Vec<Vec<u8>> {
    let assignment =
        m::create_topics_request::CreatableReplicaAssignment::default().with_broker_ids(two());
    let created = m::create_topics_request::CreatableTopic::default().with_configs(two());
    let created = vec![created.with_assignments(vec![assignment]); 2];
    let described = m::describe_configs_request::DescribeConfigsResource::default();
    let described = vec![described.with_configuration_keys(Some(two())); 2];
    let produced =
        vec![m::produce_request::TopicProduceData::default().with_partition_data(two()); 2];
    let fetched = vec![m::fetch_request::FetchTopic::default().with_partitions(two()); 2];
    let listed =
        vec![m::list_offsets_request::ListOffsetsTopic::default().with_partitions(two()); 2];
    let committed =
        m::offset_commit_request::OffsetCommitRequestTopic::default().with_partitions(two());
    let asked =
        m::offset_fetch_request::OffsetFetchRequestTopic::default().with_partition_indexes(two());
    let altered = m::incremental_alter_configs_request::AlterConfigsResource::default();
    let altered =
        m::IncrementalAlterConfigsRequest::default().with_resources(vec![
            altered
                .with_configs(two());
            2
        ]);
    let deleted =
        m::offset_delete_request::OffsetDeleteRequestTopic::default().with_partitions(two());
    let sized =
        m::describe_log_dirs_request::DescribableLogDirTopic::default().with_partitions(two());
    let trimmed = m::delete_records_request::DeleteRecordsTopic::default().with_partitions(two());
    let replaced = m::alter_configs_request::AlterConfigsResource::default().with_configs(two());
    let all = [
        frames(
            ApiKey::DeleteRecords,
            &m::DeleteRecordsRequest::default().with_topics(vec![trimmed; 2]),
        ),
        frames(
            ApiKey::AlterConfigs,
            &m::AlterConfigsRequest::default().with_resources(vec![replaced; 2]),
        ),
        frames(ApiKey::IncrementalAlterConfigs, &altered),
        frames(
            ApiKey::OffsetDelete,
            &m::OffsetDeleteRequest::default().with_topics(vec![deleted; 2]),
        ),
        frames(
            ApiKey::DescribeLogDirs,
            &m::DescribeLogDirsRequest::default().with_topics(Some(vec![sized; 2])),
        ),
        frames(ApiKey::LeaveGroup, &m::LeaveGroupRequest::default()),
        frames(ApiKey::ListGroups, &m::ListGroupsRequest::default()),
        frames(ApiKey::ApiVersions, &m::ApiVersionsRequest::default()),
        frames(ApiKey::SaslAuthenticate, &m::SaslAuthenticateRequest::default()),
        frames(ApiKey::Metadata, &m::MetadataRequest::default().with_topics(Some(two()))),
        frames(ApiKey::CreateTopics, &m::CreateTopicsRequest::default().with_topics(created)),
        frames(ApiKey::CreatePartitions, &m::CreatePartitionsRequest::default().with_topics(two())),
        frames(ApiKey::DeleteTopics, &m::DeleteTopicsRequest::default().with_topic_names(two())),
        frames(
            ApiKey::DescribeConfigs,
            &m::DescribeConfigsRequest::default().with_resources(described),
        ),
        frames(ApiKey::Produce, &m::ProduceRequest::default().with_topic_data(produced)),
        frames(ApiKey::Fetch, &m::FetchRequest::default().with_topics(fetched)),
        frames(ApiKey::ListOffsets, &m::ListOffsetsRequest::default().with_topics(listed)),
        frames(ApiKey::JoinGroup, &m::JoinGroupRequest::default().with_protocols(two())),
        frames(ApiKey::SyncGroup, &m::SyncGroupRequest::default().with_assignments(two())),
        frames(ApiKey::DescribeGroups, &m::DescribeGroupsRequest::default().with_groups(two())),
        frames(
            ApiKey::OffsetCommit,
            &m::OffsetCommitRequest::default().with_topics(vec![committed; 2]),
        ),
        frames_in(
            1..=7,
            ApiKey::OffsetFetch,
            &m::OffsetFetchRequest::default().with_topics(Some(vec![asked; 2])),
        ),
        frames(ApiKey::DeleteGroups, &m::DeleteGroupsRequest::default().with_groups_names(two())),
    ];
    all.concat()
}

/// Returns the requests of transactions, and those whose later versions have other arrays.
fn later_requests() -> Vec<Vec<u8>> {
    let added = m::add_partitions_to_txn_request::AddPartitionsToTxnTopic::default();
    let added = vec![added.with_partitions(two()); 2];
    let added = m::AddPartitionsToTxnRequest::default().with_v3_and_below_topics(added);
    let committed = m::txn_offset_commit_request::TxnOffsetCommitRequestTopic::default();
    let committed = vec![committed.with_partitions(two()); 2];
    let committed = m::TxnOffsetCommitRequest::default().with_topics(committed);
    let asked = m::offset_fetch_request::OffsetFetchRequestTopics::default();
    let asked = Some(vec![asked.with_partition_indexes(two()); 2]);
    let asked = m::offset_fetch_request::OffsetFetchRequestGroup::default().with_topics(asked);
    let asked = m::OffsetFetchRequest::default().with_groups(vec![asked; 2]);
    let found = m::FindCoordinatorRequest::default().with_coordinator_keys(two());
    let listed = m::ListGroupsRequest::default().with_states_filter(two()).with_types_filter(two());
    let all = [
        frames(ApiKey::AddPartitionsToTxn, &added),
        frames(ApiKey::TxnOffsetCommit, &committed),
        frames(ApiKey::EndTxn, &m::EndTxnRequest::default()),
        frames_in(8..=9, ApiKey::OffsetFetch, &asked),
        frames_in(4..=6, ApiKey::FindCoordinator, &found),
        frames_in(5..=5, ApiKey::ListGroups, &listed),
        frames_in(3..=5, ApiKey::LeaveGroup, &m::LeaveGroupRequest::default().with_members(two())),
        frames_in(
            6..=6,
            ApiKey::DeleteTopics,
            &m::DeleteTopicsRequest::default().with_topics(two()),
        ),
    ];
    all.concat()
}

#[test]
fn kafka_request() {
    let mut seeds = [requests(), later_requests()].concat();
    for frame in seeds.clone() {
        decode(frame.clone().into()).unwrap_or_else(|error| panic!("{frame:?}: {error}"));
        // Each position in turn claims two billion elements.
        seeds.extend(
            (0..frame.len() - 4)
                .map(|at| [&frame[..at], &i32::MAX.to_be_bytes(), &frame[at + 4..]].concat()),
        );
        let varint = [0xff, 0xff, 0xff, 0xff, 0x07];
        seeds.extend((0..frame.len()).map(|at| [&frame[..at], &varint, &frame[at + 1..]].concat()));
    }
    let target = Target::new("kafka_request", env!("CARGO_MANIFEST_DIR")).heap(128, 64 << 10);
    target.run(seeds, |input| drop(decode(Bytes::copy_from_slice(input))));
}

/// Returns a batch of these records whose attributes name a compression.
fn batch(records: &[Record], compression: u8, pack: impl Fn(&[u8]) -> Vec<u8>) -> Vec<u8> {
    let mut plain = Vec::new();
    records::encode(&mut plain, (0, records.len() as i64), records);
    let mut batch = [&plain[..61], &pack(&plain[61..])].concat();
    batch[22] = compression;
    records::seal(&mut batch);
    batch
}

fn in_every_compression(records: &[Record]) -> Vec<Vec<u8>> {
    use std::io::Write;
    let gzip = |plain: &[u8]| {
        let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        encoder.write_all(plain).and_then(|()| encoder.finish()).unwrap()
    };
    let lz4 = |plain: &[u8]| {
        let mut encoder = lz4_flex::frame::FrameEncoder::new(Vec::new());
        encoder.write_all(plain).map(|()| encoder.finish().unwrap()).unwrap()
    };
    vec![
        batch(records, 0, <[u8]>::to_vec),
        batch(records, 1, gzip),
        batch(records, 2, |plain| snap::raw::Encoder::new().compress_vec(plain).unwrap()),
        batch(records, 3, lz4),
        batch(records, 4, |plain| zstd::encode_all(plain, 1).unwrap()),
    ]
}

#[test]
fn kafka_records() {
    let large = Record { value: Some(vec![0; 9 << 20].into()), ..Record::default() };
    for batch in in_every_compression(&[large]) {
        assert_eq!(records::decode(&batch.into()).unwrap_err().code, Code::MessageTooLarge);
    }
    let headers = vec![("a".into(), Some("1".into())), ("a".into(), None)];
    let first = Record { timestamp: Some(7), key: Some("".into()), headers, ..Record::default() };
    let records = [first, Record { offset: 1, value: Some("{}".into()), ..Record::default() }];
    let seeds = in_every_compression(&records);
    for seed in &seeds {
        assert_eq!(records::decode(&seed.clone().into()).unwrap().records, records);
    }
    // The allowance is for the limits of a batch, of its headers and of a window of zstd.
    let target = Target::new("kafka_records", env!("CARGO_MANIFEST_DIR")).heap(64, 160 << 20);
    target.run(seeds, |input| {
        let mut input = input.to_vec();
        if 61 <= input.len() {
            records::seal(&mut input);
        }
        drop(records::decode(&input.into()));
    });
}
