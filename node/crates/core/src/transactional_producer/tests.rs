//! Tests of fencing, sequence numbers, timeouts and the stored forms.

use super::ProducerError::{Fenced, NotOpen, OutOfSequence, TooLarge, Unknown};
use super::*;
use crate::codec::Writer;

pub(super) const STORED_PRODUCER: &[u8] = b"\
    \x01\x01\0\0\0c\x01\x07\0\0\0\0\0\0\0\0\0\0\xe8\x03\0\0\0\0\0\0\0\0\0\0\x01\0\0\0\x01\
    \0\0\0t\0\0\0\0\x03\0\0\0\x03\0\0\0\x03\x01\0\0\0\x09\0\0\0\0\0\0\0\x01\
    \0\0\0\x01\0\0\0o\x01\0\0\0g\x04\0\0\0\0\0\0\0\0\0\0\0\x05\0\0\0\0\
    \0\0\0\x01\0\0\0m";
pub(super) const STORED_BATCH: &[u8] = b"\
    \x01\x04\0\0\0\0\0\0\0\0\0\0\0\x04\0\0\0rows";

const SECOND: Duration = Duration::from_secs(1);
const FIRST: Identity = Identity { id: 7, epoch: 0 };
const PARTITION: PartitionNumber = PartitionNumber(0);

fn initialize(
    producer: &mut Producer,
    former: Option<Identity>,
) -> Result<Identity, ProducerError> {
    producer.initialize("c", former, SECOND, 7, Time(0))
}

fn add(producer: &mut Producer, first: u32, count: u32) -> Result<Placement, ProducerError> {
    producer.add_batch(FIRST, "t", PARTITION, first, count)
}

fn opened() -> Producer {
    let mut producer = Producer::default();
    assert_eq!(initialize(&mut producer, None), Ok(FIRST));
    producer.begin(FIRST, Time(0)).unwrap();
    producer
}

#[test]
fn batches_count_once_and_in_order_across_transactions() {
    let producer = &mut opened();
    assert_eq!(add(producer, 3, 2), Err(OutOfSequence));
    assert_eq!(add(producer, 0, 3), Ok(Placement::New(0)));
    assert_eq!(add(producer, 3, 2), Ok(Placement::New(3)));
    assert_eq!(add(producer, 3, 2), Ok(Placement::Duplicate(3)));
    assert_eq!(add(producer, 3, 3), Err(OutOfSequence));
    producer.end(FIRST, Outcome::Abort).unwrap();
    assert_eq!(add(producer, 5, 1), Err(NotOpen));
    producer.begin(FIRST, Time(0)).unwrap();
    assert_eq!(add(producer, 3, 2), Err(OutOfSequence));
    assert_eq!(add(producer, 5, NUMBERS), Ok(Placement::New(0)));
    assert_eq!(add(producer, 4, 1), Ok(Placement::New(NUMBERS)), "the numbers wrap");
}

#[test]
fn an_end_can_be_repeated_but_not_changed() {
    let producer = &mut opened();
    assert_eq!(producer.end(FIRST, Outcome::Commit), Ok(()));
    assert_eq!(producer.end(FIRST, Outcome::Commit), Ok(()));
    assert_eq!(producer.end(FIRST, Outcome::Abort), Err(NotOpen));
}

#[test]
fn a_new_producer_fences_the_old_one_for_good() {
    let producer = &mut opened();
    for _ in 0..70_000 {
        assert!(0 <= initialize(producer, None).unwrap().epoch);
        assert_eq!(producer.open(), None);
        assert_eq!(producer.end(FIRST, Outcome::Commit), Err(Fenced));
        assert_eq!(initialize(producer, Some(FIRST)), Err(Fenced));
    }
}

#[test]
fn a_producer_recovers_from_a_timeout_and_an_unused_id_is_forgotten() {
    let producer = &mut opened();
    producer.expire(Time(0).after(SECOND));
    assert!(producer.open().is_some());
    producer.expire(Time(0).after(2 * SECOND));
    assert_eq!(producer.begin(FIRST, Time(0)), Err(Fenced));
    let second = initialize(producer, Some(FIRST)).unwrap();
    assert_eq!(initialize(producer, Some(FIRST)), Ok(second));
    producer.expire(Time(0).after(2 * IDLE_MAX));
    assert_eq!(producer.begin(second, Time(0)), Err(Unknown));
}

#[test]
fn a_restored_cluster_commits_no_earlier_transaction() {
    assert_eq!(opened().in_cluster("c").end(FIRST, Outcome::Commit), Ok(()));
    assert_eq!(opened().in_cluster("d").end(FIRST, Outcome::Commit), Err(Unknown));
}

#[test]
fn a_transaction_has_a_limit_of_size() {
    let producer = &mut opened();
    producer.add_chunk(256 << 20).unwrap();
    assert_eq!(producer.check_size(), Ok(()));
    producer.add_chunk(1).unwrap();
    assert_eq!(producer.check_size(), Err(TooLarge));
}

#[test]
fn the_stored_forms_stay_readable() {
    let mut producer = opened();
    add(&mut producer, 0, 3).unwrap();
    producer.add_chunk(9).unwrap();
    let stream = StreamId(4);
    let place = GroupPartition { group: ["o".into(), "g".into()], stream, partition: PARTITION };
    producer.add_offsets(FIRST, [(place, (Offset(5), "m".into()))]).unwrap();
    assert_eq!(producer.encode(), STORED_PRODUCER);
    assert_eq!(Producer::decode(STORED_PRODUCER), Ok(producer));

    let batch = StagedBatch { stream, partition: PARTITION, payload: "rows".into() };
    let mut writer = Writer::new();
    batch.encode(&mut writer);
    assert_eq!(writer.finish(), STORED_BATCH);
    assert_eq!(StagedBatch::decode_all(&STORED_BATCH.repeat(2).into()), Ok(vec![batch; 2]));
}
