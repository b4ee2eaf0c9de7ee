//! Replans a query once if a node fails before the first row has left.
//!
//! The client may already have received the schema and the frontier. The second plan therefore
//! reads as of that frontier. If its schema or frontier differs, the original error is returned.
//! If the result has no frontier, the second plan may read at any.

use alluvium_core::stream::Frontier;
use alluvium_formats::rows::own_bytes;
use alluvium_query::{CommandTag, ErrorKind, QueryResult, SqlError};
use arrow::record_batch::RecordBatch;
use futures::{Stream, StreamExt, stream};

/// The size up to which the first rows of a query can be held back.
pub(super) const HELD_BYTES: usize = 16 << 10;

/// Returns the rows of a result. If a query becomes unavailable before it has produced more than
/// `held_bytes`, returns the rows that `plan` produces as of the same frontier instead.
pub(super) fn rows<Planned: Future<Output = Result<QueryResult, SqlError>>>(
    answer: QueryResult,
    held_bytes: usize,
    plan: impl FnOnce(&[(String, Frontier)]) -> Planned,
) -> impl Stream<Item = Result<RecordBatch, SqlError>> {
    let begun = async move {
        let QueryResult { schema, batches, as_of, tag, .. } = answer;
        let mut batches = batches.fuse();
        // A statement with side effects must not run twice.
        if tag != CommandTag::Select {
            return batches.boxed();
        }
        let mut first = Vec::new();
        let mut room = held_bytes;
        while let Some(item) = batches.next().await {
            room = match &item {
                Ok(rows) if room != 0 => room.saturating_sub(own_bytes(rows).max(1)),
                Ok(_) | Err(_) => 0,
            };
            first.push(item);
            if room == 0 {
                break;
            }
        }
        if !matches!(first.last(), Some(Err(error)) if error.kind() == ErrorKind::Unavailable) {
            return stream::iter(first).chain(batches).boxed();
        }
        // Release the first attempt's memory and cancel its remote fragments.
        drop(batches);
        match plan(&as_of).await {
            Ok(again) if again.schema == schema && (as_of.is_empty() || again.as_of == as_of) => {
                again.batches
            }
            Ok(_) | Err(_) => stream::iter(first).boxed(),
        }
    };
    stream::once(begun).flatten()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use alluvium_core::ids::{Offset, PartitionNumber};
    use arrow::datatypes::Schema;

    use super::*;

    /// Builds a result as of offset `end`. In `parts`, `r` is a batch, `l` a lost node and `e` any
    /// other error.
    fn answer(tag: CommandTag, end: u64, parts: &str) -> QueryResult {
        let schema = Arc::new(Schema::empty());
        let part = |letter: char| match letter {
            'r' => Ok(RecordBatch::new_empty(schema.clone())),
            'l' => Err(SqlError::unavailable("l")),
            _ => Err(SqlError::new(ErrorKind::InvalidArgument, "e")),
        };
        let batches = stream::iter(parts.chars().map(part).collect::<Vec<_>>()).boxed();
        let as_of = vec![("s".into(), Frontier([(PartitionNumber(0), Offset(end))].into()))];
        QueryResult { schema, batches, values: None, as_of, tag, notices: Vec::new() }
    }

    #[tokio::test]
    async fn a_query_is_planned_once_more_until_rows_have_left() {
        for (tag, first, (end, second), expected) in [
            (CommandTag::Select, "l", (7, "rr"), "rr"),
            (CommandTag::Select, "l", (7, "l"), "l"),
            (CommandTag::Select, "l", (8, "rr"), "l"),
            (CommandTag::Select, "rl", (7, "rr"), "rl"),
            (CommandTag::Select, "e", (7, "rr"), "e"),
            (CommandTag::Select, "", (7, "rr"), ""),
            (CommandTag::Insert(1), "l", (7, "rr"), "l"),
        ] {
            let parts = rows(answer(tag, 7, first), 0, |_| async { Ok(answer(tag, end, second)) });
            let letters = parts.map(|part| part.map_or_else(|e| e.to_string(), |_| "r".into()));
            let found: String = letters.collect().await;
            assert_eq!(found, expected, "{tag}: {first}, then {second} as of {end}");
        }
    }

    #[tokio::test]
    async fn rows_that_are_held_back_give_way_to_the_second_plan() {
        // Each of these batches counts as one byte.
        for (first, expected) in [("rrl", "r"), ("rrrl", "rrrl"), ("rre", "rre"), ("rr", "rr")] {
            let second = |_: &[_]| async { Ok(answer(CommandTag::Select, 7, "r")) };
            let parts = rows(answer(CommandTag::Select, 7, first), 3, second);
            let letters = parts.map(|part| part.map_or_else(|e| e.to_string(), |_| "r".into()));
            assert_eq!(letters.collect::<String>().await, expected, "{first}");
        }
    }

    #[tokio::test]
    async fn a_result_without_a_frontier_continues_at_any() {
        let first = QueryResult { as_of: Vec::new(), ..answer(CommandTag::Select, 7, "l") };
        let parts = rows(first, 0, |_| async { Ok(answer(CommandTag::Select, 8, "r")) });
        assert_eq!(parts.map(|part| part.is_ok()).collect::<Vec<_>>().await, [true]);
    }
}
