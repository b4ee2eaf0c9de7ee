//! Divides the parts that a partition has refused after its split between it and its children.

use std::sync::Arc;

use alluvium_core::ids::PartitionNumber;
use alluvium_core::partition::ProducerSequence;
use alluvium_core::schema::table::{NO_VERSION, REPLACES};
use alluvium_core::stream::StreamDefinition;
use alluvium_formats::rows;
use arrow::array::{AsArray, RecordBatch};
use arrow::datatypes::Int64Type;

use super::parts::turn;
use super::streams::ServedStream;

/// Parts of a batch, each with its partition.
pub(super) type Parts = Vec<(PartitionNumber, Option<RecordBatch>)>;

/// The rule by which the rows of a batch have got their partitions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Placement {
    /// The stream's, with the number that stands for a key, if any. It is applied again after a
    /// split.
    Routed(Option<u32>),
    /// A Kafka producer's choice, which stays.
    Chosen,
    /// The SQL engine's, for a table. The batch fails after a split.
    Fixed,
}

/// Returns the parts that replace refused ones. `encoded` has the columns of their rows.
pub(super) fn divide(
    refused: Parts,
    stamp: Option<&ProducerSequence>,
    number: Option<u32>,
    encoded: &StreamDefinition,
    former: &ServedStream,
    present: &ServedStream,
) -> Parts {
    let definition = encoded.partitioned_like(&present.stream.definition);
    let former_count = former.stream.definition.routed_partitions();
    let origin_of = |partition: PartitionNumber| {
        let ancestors = definition.ancestors(partition).map(|(ancestor, _)| ancestor);
        [partition].into_iter().chain(ancestors).find(|number| number.0 < former_count)
    };

    let mut parts = Parts::new();
    for (parent, events) in refused {
        let turn = match (number, stamp) {
            (Some(number), _) => definition.partition_of_turn(number.into()).0,
            (None, Some(_)) => turn(present, stamp),
            (None, None) => parent.0,
        };
        let events = events.map(|events| voided(&definition, events));
        let shares = events.map(|events| rows::split(&definition, &events, turn));
        let mut shares = shares.into_iter().flatten().peekable();

        // A producer's batch reaches the whole family, so that its sequence stays dense.
        let all = (0..definition.routed_partitions()).map(PartitionNumber);
        for number in all.filter(|number| origin_of(*number) == Some(parent)) {
            let share = shares.next_if(|(next, _)| *next == number).map(|(_, share)| share);
            if share.is_some() || stamp.is_some() {
                parts.push((number, share));
            }
        }
        assert!(shares.next().is_none(), "keys move only from a parent to its children");
    }
    parts
}

/// Takes the effect from the conditional events of a table, because a version means nothing in
/// another partition. Their writer checks and writes them again.
fn voided(definition: &StreamDefinition, events: RecordBatch) -> RecordBatch {
    let index = events.schema_ref().index_of(REPLACES).ok();
    let Some(index) = index.filter(|_| definition.schema.is_table()) else { return events };
    let mut columns = events.columns().to_vec();
    let versions = columns[index].as_primitive::<Int64Type>();
    columns[index] = Arc::new(versions.unary::<_, Int64Type>(|_| NO_VERSION));
    RecordBatch::try_new(events.schema(), columns).expect("the column keeps its type and length")
}
