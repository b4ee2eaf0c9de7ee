//! Tests how the results of parts combine into a batch's result, and how retries are routed.

use std::assert_matches;

use alluvium_core::ids::{Epoch, ProducerId, Sequence, StreamId};
use alluvium_core::schema::{Column, ColumnType, StreamSchema};
use alluvium_core::stream::{Stream, StreamDefinition};
use alluvium_core::time::Time;
use arrow::array::TimestampMicrosecondArray;

use super::*;

const BUSY: AppendError = AppendError::Busy { reason: "it is" };

/// Returns a stream with two partitions and no key.
fn keyless_stream() -> ServedStream {
    let column = Column::new("n", ColumnType::BigInt, true);
    let definition = StreamDefinition {
        name: "events".into(),
        schema: StreamSchema::new(vec![column]).unwrap(),
        partition_by: Vec::new(),
        event_time: None,
        partitions: 2,
        retention: None,
        local_retention: None,
        replicas: 1,
        survive: alluvium_core::stream::Survive::Node,
        locality: Vec::new(),
    };
    let stream = Stream { id: StreamId(1), definition, groups: Vec::new(), created_at: Time(0) };
    ServedStream::new(Arc::new(stream), Vec::new())
}

/// Returns the result of a batch whose parts have these results.
async fn answered(
    stamp: Option<ProducerSequence>,
    answers: Vec<Result<PartOutcome, AppendError>>,
) -> Result<AppendAck, AppendError> {
    let stream = keyless_stream();
    let parts = (0..).zip(answers).map(|(number, answer)| {
        let (reply, received) = oneshot::channel();
        reply.send(answer).unwrap();
        PendingPart { partition: PartitionNumber(number), rows: None, answer: received }
    });
    let permit = Arc::new(Semaphore::new(1)).try_acquire_owned().unwrap();
    let pending = PendingAppend {
        ticket: stream.ticket(),
        placement: Placement::Routed(None),
        stream: Arc::new(stream),
        stamp,
        event_count: 2,
        notice: None,
        parts: parts.collect(),
        permit: Arc::new(permit),
    };
    pending.acknowledged(None).await
}

#[tokio::test]
async fn a_partial_append_is_retryable_only_with_a_sequence() {
    let done = || Ok(PartOutcome::Appended { first: Offset(0), end: Offset(1) });
    let stamp = ProducerSequence {
        producer: ProducerId(1),
        epoch: Epoch(1),
        sequence: Sequence(0),
        position: 0,
    };
    for answers in [vec![done(), Err(BUSY)], vec![Err(BUSY), done()]] {
        let plain = answered(None, answers.clone()).await;
        assert_matches!(plain, Err(AppendError::InDoubt));
        let stamped = answered(Some(stamp), answers).await;
        assert_matches!(stamped, Err(AppendError::Busy { .. }));
    }
    // A part with an unknown outcome may have been appended, regardless of the other part.
    for answers in [vec![Err(AppendError::Lost)], vec![Err(BUSY), Err(AppendError::Lost)]] {
        let plain = answered(None, answers.clone()).await;
        assert_matches!(plain, Err(AppendError::InDoubt));
        let stamped = answered(Some(stamp), answers).await;
        assert_matches!(stamped, Err(AppendError::Lost | AppendError::Busy { .. }));
    }
    let nothing = answered(None, vec![Err(BUSY), Err(BUSY)]).await;
    assert_matches!(nothing, Err(AppendError::Busy { .. }));
    assert_eq!(answered(None, vec![done(), done()]).await.unwrap().partitions.len(), 2);
}

#[test]
fn only_events_past_the_retention_cause_a_notice() {
    let column = Column::new("at", ColumnType::TimestampTz, true);
    let mut stream = Stream::clone(&keyless_stream().stream);
    stream.definition.schema = StreamSchema::new(vec![column]).unwrap();
    let log = alluvium_formats::columns::log_schema(&stream.definition.schema);
    let mut notice = |event_time, retention: Option<u64>, times: &[Option<i64>]| {
        stream.definition.event_time = event_time;
        stream.definition.retention = retention.map(Duration::from_micros);
        let times = TimestampMicrosecondArray::from(times.to_vec());
        let times = times.with_data_type(log.field(0).data_type().clone());
        let rows = RecordBatch::try_new(log.clone(), vec![Arc::new(times)]).unwrap();
        expired_notice(&stream, &rows, Time(1_000))
    };
    let text = notice(Some(0), Some(100), &[Some(1_000), None, Some(899)]).unwrap();
    assert!(text.contains("stream \"events\"") && text.contains("column \"at\""), "{text}");
    assert_eq!(notice(Some(0), Some(100), &[Some(900), None, Some(i64::MAX)]), None);
    assert_eq!(notice(Some(0), Some(100), &[None]), None);
    assert_eq!(notice(Some(0), None, &[Some(0)]), None);
    assert_eq!(notice(None, Some(100), &[Some(0)]), None);
}

#[test]
fn a_retry_goes_to_the_same_partition() {
    let stream = keyless_stream();
    let stamp = |sequence| ProducerSequence {
        producer: ProducerId(7),
        epoch: Epoch(1),
        sequence: Sequence(sequence),
        position: 0,
    };
    let turns = [0, 1, 1, 0, 2].map(|sequence| turn(&stream, Some(&stamp(sequence))));
    assert_eq!(turns, [1, 0, 0, 1, 1], "new sequences go round-robin");
    assert_eq!(turn(&stream, None) + 1, turn(&stream, None));
}
