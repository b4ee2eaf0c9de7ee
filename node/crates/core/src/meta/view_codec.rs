//! The encoding and validation of view definitions, shared by commands and checkpoints.
//!
//! Layout, in the notation of [`crate::codec`]:
//!
//! ```text
//! definition: name text | query text | materialized flag | reads: list of text
//!             | folds: optional u64 | retention: optional u64 | lateness u64
//!             | emit_final_after: optional u64 | dataflow | layered | windows | delays | log
//!             | dialect | extends | on_error u8, 1 quarantine, 2 park
//! dataflow:   nothing, or: 4 u8, or: 5 u8 | indexes: list of index,
//!             or: 6 u8 | shards u32 | replicas u32,
//!             or: 20 u8 | shards u32 | replicas u32 | broadcast: list of u64 | indexes,
//!             or for a view that is no dataflow: 9 u8 | indexes: list of index
//! layered:    nothing, or: 10 u8
//! windows:    nothing, or if they are divided: 12 u8
//! delays:     nothing, or: 7 u8 | final_after: optional u64 | idle_after: optional u64
//! log:        nothing, or: 8 u8 | id u64 | history u64 | renewed_at i64
//! dialect:    nothing for the original one, or: 3 u8 | time_zone text
//! extends:    nothing, or: 11 u8 | view id u64
//! view:       id u64 | created_at i64 | definition
//! ```
//!
//! Durations are in microseconds.

use std::time::Duration;

use super::names::{InvalidName, check_table_name};
use crate::codec::{Malformed, Reader, Writer};
use crate::ids::{StreamId, ViewId};
use crate::index::{decode_indexes, encode_indexes};
use crate::time::Time;
use crate::view::{ChangeLog, Sharding, StageOptions};
use crate::view::{
    Dialect, OPTION_DURATION_MAX, OnError, QUERY_BYTES_MAX, View, ViewDefinition, ViewOptions,
};

/// Maximum number of streams and views that one view reads: more than any practical join, yet cheap
/// to scan on every catalog change.
pub const READS_MAX: usize = 64;

const READ_BYTES_MIN: usize = 5;
const QUARANTINE: u8 = 1;
const PARK: u8 = 2;
const POSTGRES: u8 = 3;
const DATAFLOW: u8 = 4;
const INDEXED_DATAFLOW: u8 = 5;
const SHARDED_DATAFLOW: u8 = 6;
const DELAYS: u8 = 7;
const CHANGE_LOG: u8 = 8;
const INDEXES: u8 = 9;
const LAYERED: u8 = 10;
const EXTENDS: u8 = 11;
const DIVIDED_WINDOWS: u8 = 12;
const STAGED_DATAFLOW: u8 = 20;

/// A view validation error. It is permanent: the definition must be changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidView {
    /// The name of the view or of one of its inputs is invalid.
    #[error(transparent)]
    Name(#[from] InvalidName),
    /// The query is empty.
    #[error("view \"{name}\" has no query")]
    NoQuery {
        /// The view.
        name: String,
    },
    /// The query is longer than [`QUERY_BYTES_MAX`].
    #[error("the query of view \"{name}\" has {bytes} bytes; the limit is {QUERY_BYTES_MAX}")]
    QueryTooLong {
        /// The view.
        name: String,
        /// The query's length.
        bytes: usize,
    },
    /// The view has more than [`READS_MAX`] inputs.
    #[error(
        "view \"{name}\" reads {count} streams and views; at most {READS_MAX} are allowed, so \
         combine some of them in another view"
    )]
    TooManyReads {
        /// The view.
        name: String,
        /// The number of inputs.
        count: usize,
    },
    /// The input names are unsorted or contain duplicates.
    #[error("view \"{name}\" must list its inputs in sorted order without duplicates")]
    ReadsUnordered {
        /// The view.
        name: String,
    },
    /// The view folds a stream but is not materialized.
    #[error("view \"{name}\" folds a stream but is not materialized")]
    FoldsUnmaterialized {
        /// The view.
        name: String,
    },
    /// The view folds a stream but lists no inputs.
    #[error("view \"{name}\" folds a stream but reads none")]
    FoldsWithoutInput {
        /// The view.
        name: String,
    },
    /// The view is a dataflow, but folds a stream or is not materialized.
    #[error("view \"{name}\" is a dataflow, so it must be materialized and cannot be a fold")]
    NoDataflow {
        /// The view.
        name: String,
    },
    /// The view's shards are out of range, or it has indexes too.
    #[error(
        "view \"{name}\" must be a dataflow without indexes to have shards, and can have 1 to 64"
    )]
    Shards {
        /// The view.
        name: String,
    },
    /// An option exceeds [`OPTION_DURATION_MAX`].
    #[error("{option} of view \"{name}\" is longer than a thousand years")]
    TooLong {
        /// The view.
        name: String,
        /// The option's name.
        option: &'static str,
    },
}

/// Validates a view definition.
pub fn check_view(definition: &ViewDefinition) -> Result<(), InvalidView> {
    let ViewDefinition { name, query, materialized, reads, folds, options, dialect: _ } =
        definition;
    check_table_name(name)?;
    let named = || name.clone();
    if query.is_empty() {
        return Err(InvalidView::NoQuery { name: named() });
    }
    if QUERY_BYTES_MAX < query.len() {
        return Err(InvalidView::QueryTooLong { name: named(), bytes: query.len() });
    }
    if READS_MAX < reads.len() {
        return Err(InvalidView::TooManyReads { name: named(), count: reads.len() });
    }
    reads.iter().try_for_each(|read| check_table_name(read))?;
    if !reads.is_sorted_by(|before, after| before < after) {
        return Err(InvalidView::ReadsUnordered { name: named() });
    }
    if folds.is_some() && !materialized {
        return Err(InvalidView::FoldsUnmaterialized { name: named() });
    }
    if folds.is_some() && reads.is_empty() {
        return Err(InvalidView::FoldsWithoutInput { name: named() });
    }
    if options.dataflow && (folds.is_some() || !materialized) {
        return Err(InvalidView::NoDataflow { name: named() });
    }
    if let Some(Sharding { shards, replicas }) = options.sharding {
        let is_in_range = (1..=Sharding::SHARDS_MAX).contains(&shards) && replicas != 0;
        let has_unusable_index = !options.has_stages() && !options.indexes.is_empty();
        if !is_in_range || !options.dataflow || has_unusable_index {
            return Err(InvalidView::Shards { name: named() });
        }
    }
    let durations = [
        ("retention", options.retention),
        ("lateness", Some(options.lateness)),
        ("emit_final_after", options.emit_final_after),
        ("final_after", options.final_after),
        ("idle_after", options.idle_after),
        ("history", options.change_log.map(|log| log.history)),
    ];
    let too_long = |&(_, duration): &(_, Option<Duration>)| {
        duration.is_some_and(|duration| OPTION_DURATION_MAX < duration)
    };
    match durations.into_iter().find(too_long) {
        Some((option, _)) => Err(InvalidView::TooLong { name: named(), option }),
        None => Ok(()),
    }
}

/// Writes a definition.
pub fn encode_view_definition(writer: &mut Writer, definition: &ViewDefinition) {
    writer.text(&definition.name);
    writer.text(&definition.query);
    writer.flag(definition.materialized);
    writer.count(definition.reads.len());
    for read in &definition.reads {
        writer.text(read);
    }
    encode_optional(writer, definition.folds.map(|stream| stream.0));
    let options = &definition.options;
    encode_optional(writer, options.retention.map(micros));
    writer.u64(micros(options.lateness));
    encode_optional(writer, options.emit_final_after.map(micros));
    if let Some(Sharding { shards, replicas }) = options.sharding {
        writer.u8(if options.has_stages() { STAGED_DATAFLOW } else { SHARDED_DATAFLOW });
        writer.u32(shards);
        writer.u32(replicas);
        if let Some(StageOptions { broadcast }) = &options.stages {
            writer.count(broadcast.len());
            broadcast.iter().for_each(|table| writer.u64(table.0));
            encode_indexes(writer, &options.indexes);
        }
    } else if !options.indexes.is_empty() {
        writer.u8(if options.dataflow { INDEXED_DATAFLOW } else { INDEXES });
        encode_indexes(writer, &options.indexes);
    } else if options.dataflow {
        writer.u8(DATAFLOW);
    }
    if options.layered {
        writer.u8(LAYERED);
    }
    if options.divides_windows {
        writer.u8(DIVIDED_WINDOWS);
    }
    if options.final_after.is_some() || options.idle_after.is_some() {
        writer.u8(DELAYS);
        encode_optional(writer, options.final_after.map(micros));
        encode_optional(writer, options.idle_after.map(micros));
    }
    if let Some(log) = options.change_log {
        writer.u8(CHANGE_LOG);
        encode_change_log(writer, log);
    }
    if let Dialect::Postgres { time_zone } = &definition.dialect {
        writer.u8(POSTGRES);
        writer.text(time_zone);
    }
    if let Some(former) = options.extends {
        writer.u8(EXTENDS);
        writer.u64(former.0);
    }
    writer.u8(match options.on_error {
        OnError::Quarantine => QUARANTINE,
        OnError::Park => PARK,
    });
}

/// Reads a definition and checks it.
pub fn decode_view_definition(reader: &mut Reader<'_>) -> Result<ViewDefinition, Malformed> {
    let name = reader.text()?.to_owned();
    let query = reader.text()?.to_owned();
    let materialized = reader.flag()?;
    let mut reads = Vec::new();
    for _ in 0..reader.count(READ_BYTES_MIN)? {
        reads.push(reader.text()?.to_owned());
    }
    let folds = decode_optional(reader)?.map(StreamId);
    let retention = decode_optional(reader)?.map(Duration::from_micros);
    let lateness = Duration::from_micros(reader.u64()?);
    let emit_final_after = decode_optional(reader)?.map(Duration::from_micros);
    let (mut at, mut tag) = (reader.position(), reader.u8()?);
    let dataflow = matches!(tag, DATAFLOW | INDEXED_DATAFLOW | SHARDED_DATAFLOW | STAGED_DATAFLOW);
    let sharding = match tag {
        SHARDED_DATAFLOW | STAGED_DATAFLOW => {
            Some(Sharding { shards: reader.u32()?, replicas: reader.u32()? })
        }
        _ => None,
    };
    let stages = (tag == STAGED_DATAFLOW).then(|| decode_stages(reader)).transpose()?;
    let has_indexes = matches!(tag, INDEXED_DATAFLOW | INDEXES | STAGED_DATAFLOW);
    let indexes = if has_indexes { decode_indexes(reader)? } else { Vec::new() };
    if tag == INDEXES && indexes.is_empty() {
        return Err(Malformed::inconsistent("the indexes of a view are empty"));
    }
    if dataflow || has_indexes {
        (at, tag) = (reader.position(), reader.u8()?);
    }
    let layered = tag == LAYERED;
    if layered {
        (at, tag) = (reader.position(), reader.u8()?);
    }
    let divides_windows = tag == DIVIDED_WINDOWS;
    if divides_windows {
        (at, tag) = (reader.position(), reader.u8()?);
    }
    let mut final_after = None;
    let mut idle_after = None;
    if tag == DELAYS {
        final_after = decode_optional(reader)?.map(Duration::from_micros);
        idle_after = decode_optional(reader)?.map(Duration::from_micros);
        if final_after.is_none() && idle_after.is_none() {
            return Err(Malformed::inconsistent("the delays of a view are empty"));
        }
        (at, tag) = (reader.position(), reader.u8()?);
    }
    let mut change_log = None;
    if tag == CHANGE_LOG {
        change_log = Some(decode_change_log(reader)?);
        (at, tag) = (reader.position(), reader.u8()?);
    }
    let mut dialect = Dialect::Original;
    if tag == POSTGRES {
        dialect = Dialect::Postgres { time_zone: reader.text()?.to_owned() };
        (at, tag) = (reader.position(), reader.u8()?);
    }
    let mut extends = None;
    if tag == EXTENDS {
        extends = Some(ViewId(reader.u64()?));
        (at, tag) = (reader.position(), reader.u8()?);
    }
    let on_error = match tag {
        QUARANTINE => OnError::Quarantine,
        PARK => OnError::Park,
        found => {
            let what = "error policy";
            return Err(Malformed::Unknown { what, found: u64::from(found), at });
        }
    };
    let options = ViewOptions {
        retention,
        lateness,
        emit_final_after,
        on_error,
        extends,
        dataflow,
        layered,
        divides_windows,
        indexes,
        sharding,
        stages,
        final_after,
        idle_after,
        change_log,
    };
    let definition = ViewDefinition { name, query, materialized, reads, folds, options, dialect };
    check_view(&definition).map_err(|invalid| Malformed::inconsistent(invalid.to_string()))?;
    Ok(definition)
}

fn decode_stages(reader: &mut Reader<'_>) -> Result<StageOptions, Malformed> {
    let tables = (0..reader.count(8)?).map(|_| reader.u64().map(StreamId));
    Ok(StageOptions { broadcast: tables.collect::<Result<_, _>>()? })
}

/// Writes one generation of a view.
pub fn encode_view(writer: &mut Writer, view: &View) {
    writer.u64(view.id.0);
    writer.i64(view.created_at.0);
    encode_view_definition(writer, &view.definition);
}

/// Reads one generation of a view.
pub fn decode_view(reader: &mut Reader<'_>) -> Result<View, Malformed> {
    let id = ViewId(reader.u64()?);
    let created_at = Time(reader.i64()?);
    Ok(View {
        id,
        created_at,
        definition: decode_view_definition(reader)?,
        lineage: None,
        plan: None,
        alias: None,
    })
}

pub(super) fn encode_change_log(writer: &mut Writer, log: ChangeLog) {
    writer.u64(log.id);
    writer.u64(micros(log.history));
    writer.i64(log.renewed_at.0);
}

pub(super) fn decode_change_log(reader: &mut Reader<'_>) -> Result<ChangeLog, Malformed> {
    Ok(ChangeLog {
        id: reader.u64()?,
        history: Duration::from_micros(reader.u64()?),
        renewed_at: Time(reader.i64()?),
    })
}

/// Writes a flag, and the number if there is one.
pub fn encode_optional(writer: &mut Writer, value: Option<u64>) {
    writer.flag(value.is_some());
    if let Some(value) = value {
        writer.u64(value);
    }
}

/// Reads the output of [`encode_optional`].
pub fn decode_optional(reader: &mut Reader<'_>) -> Result<Option<u64>, Malformed> {
    match reader.flag()? {
        true => Ok(Some(reader.u64()?)),
        false => Ok(None),
    }
}

/// Saturates, so that an overlong duration is encoded and then refused by [`check_view`].
fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::index::{IndexColumn, IndexDefinition};

    #[test]
    fn the_options_of_a_view_keep_their_stored_form() {
        let options = ViewOptions {
            dataflow: true,
            final_after: Some(Duration::from_micros(9)),
            ..ViewOptions::default()
        };
        let mut definition = ViewDefinition {
            name: "v".into(),
            query: "q".into(),
            materialized: true,
            reads: Vec::new(),
            folds: None,
            options,
            dialect: Dialect::Original,
        };
        let mut writer = Writer::new();
        encode_view_definition(&mut writer, &definition);
        let bytes = writer.finish();
        assert!(bytes.ends_with(&[4, 7, 1, 9, 0, 0, 0, 0, 0, 0, 0, 0, 1]));
        assert_eq!(decode_view_definition(&mut Reader::new(&bytes)).as_ref(), Ok(&definition));

        definition.options.change_log =
            Some(ChangeLog { id: 2, history: Duration::from_micros(3), renewed_at: Time(4) });
        let mut writer = Writer::new();
        encode_view_definition(&mut writer, &definition);
        let bytes = writer.finish();
        let log = [8, 2, 0, 0, 0, 0, 0, 0, 0, 3, 0, 0, 0, 0, 0, 0, 0, 4, 0, 0, 0, 0, 0, 0, 0, 1];
        assert!(bytes.ends_with(&log));
        assert_eq!(decode_view_definition(&mut Reader::new(&bytes)).as_ref(), Ok(&definition));

        // A layered dataflow, an extension, and a view with an index that is no dataflow.
        let column = IndexColumn { name: "n".into(), descending: true, nulls_first: false };
        let indexes = vec![IndexDefinition { name: "i".into(), columns: vec![column] }];
        let mut writer = Writer::new();
        encode_indexes(&mut writer, &indexes);
        let indexed = [&[9], &writer.finish()[..], &[1]].concat();
        let none = ViewOptions::default;
        let layered = ViewOptions { dataflow: true, layered: true, ..none() };
        let extension = ViewOptions { extends: Some(ViewId(7)), ..none() };
        let sharding = Some(Sharding { shards: 3, replicas: 2 });
        let stages = Some(StageOptions { broadcast: vec![StreamId(6)] });
        let staged = ViewOptions { dataflow: true, sharding, stages, ..none() };
        let shards = [vec![20], [3_u32, 2, 1, 6, 0, 0].map(u32::to_le_bytes).concat(), vec![1]];
        for (options, end) in [
            (ViewOptions { divides_windows: true, ..layered.clone() }, vec![4, 10, 12, 1]),
            (layered, vec![4, 10, 1]),
            (staged, shards.concat()),
            (extension, vec![11, 7, 0, 0, 0, 0, 0, 0, 0, 1]),
            (ViewOptions { indexes, ..none() }, indexed),
        ] {
            definition.options = options;
            let mut writer = Writer::new();
            encode_view_definition(&mut writer, &definition);
            let bytes = writer.finish();
            assert!(bytes.ends_with(&end));
            assert_eq!(decode_view_definition(&mut Reader::new(&bytes)).as_ref(), Ok(&definition));
        }
    }
}
