//! The part of `ALTER … SET (partitions = n)` that goes beyond the definition (ADR 0032).

use std::time::Duration;

use alluvium_core::ids::StreamId;
use alluvium_core::stream::{Stream, StreamCatalog};
use alluvium_core::view::{ChangeLog, ViewDefinition};
use alluvium_sql::error::SqlError;

use crate::context::Context;

/// The checks of the catalog for the end of a growth, and the pause between two.
const CHECKS_MAX: u32 = 1_000;
const PAUSE: Duration = Duration::from_millis(20);

/// Refuses the growth of a stream whose writer or views depend on its partitions.
pub(super) fn check(context: &Context, stream: &Stream) -> Result<(), SqlError> {
    let name = &stream.definition.name;
    let takes_dead_letters =
        |other: &Stream| other.definition.schema.input().dead_letters.as_ref() == Some(name);
    if ChangeLog::id_of(name).is_some()
        || context.host.catalog().values().any(|it| takes_dead_letters(it))
    {
        return Err(SqlError::invalid(format!(
            "the node writes \"{name}\" as one partition, so it cannot grow"
        )));
    }
    // Rows could not move while the source hides a change that it writes in parts.
    if context.host.foreign().values().any(|source| source.replicates(name)) {
        return Err(SqlError::invalid(format!(
            "a source copies \"{name}\" from PostgreSQL; drop the source before you add partitions"
        )));
    }
    // A raw topic has Kafka's rules, and a mirror must follow the partitions of its topic.
    if stream.definition.schema.is_raw() {
        return Ok(());
    }
    let views = context.host.views();
    let mut readers = views.values().map(|entry| &entry.current.definition);
    if let Some(view) = readers.find(|view| view.reads.contains(name) && reads_offset_alone(view)) {
        return Err(SqlError::invalid(offset_warning(view, name)));
    }
    Ok(())
}

/// Returns a warning for a new view that may order the events of a grown stream wrongly.
pub(crate) fn offset_notice(view: &ViewDefinition, streams: &StreamCatalog) -> Option<String> {
    let has_grown = |name: &&String| streams.get(*name).is_some_and(|it| it.definition.has_grown());
    let grown = view.reads.iter().find(has_grown)?;
    reads_offset_alone(view).then(|| offset_warning(view, grown))
}

fn reads_offset_alone(view: &ViewDefinition) -> bool {
    let names = |column: &str| {
        let mut words = view.query.split(|it: char| it != '_' && !it.is_alphanumeric());
        words.any(|word| word.eq_ignore_ascii_case(column))
    };
    names("_offset") && !names("_partition")
}

fn offset_warning(view: &ViewDefinition, stream: &str) -> String {
    format!(
        "view \"{}\" reads _offset without _partition, but a key of \"{stream}\" starts again at \
         lower offsets when it moves to a new partition; replace the view with one that orders by \
         _partition before _offset",
        view.name
    )
}

/// Waits until the new partitions take events. Returns a notice if they do not yet.
pub(super) async fn wait(context: &Context, id: StreamId) -> Option<String> {
    for _ in 0..CHECKS_MAX {
        let (streams, _) = context.host.catalogs();
        streams.values().find(|stream| stream.id == id && stream.definition.is_growing())?;
        tokio::time::sleep(PAUSE).await;
    }
    Some("the new partitions take events once all partitions have owners and no COPY runs".into())
}
