//! Warns of a view that will refuse a `DELETE`, while it can still be changed without a loss.
//!
//! Nothing says which columns identify a person, so an erasure is planned for each text and
//! integer, for each field of JSON that the view reads, and for pairs of those.

use std::collections::BTreeSet;

use alluvium_core::stream::Stream;
use alluvium_formats::columns::scan_schema;
use alluvium_views::dataflow::Operator;
use arrow::array::new_empty_array;
use arrow::datatypes::DataType;

use super::dataflow_erasure;
use super::fold_erasure::Planner;
use super::named_keys::{KeyPart, NamedKeys};
use crate::context::Context;
use crate::views::CompiledView;

/// The most columns and fields whose pairs are checked.
const PAIRED_MAX: usize = 16;

/// The most pairs that a warning names.
const NAMED_PAIRS_MAX: usize = 3;

/// A possible part of a key, and its type.
type Candidate = (KeyPart, DataType);

/// Returns the warnings about a view, for each stream with a retention.
pub(super) fn of_view(name: &str, compiled: &CompiledView) -> Vec<String> {
    let mut streams = streams_of(compiled);
    streams.retain(|stream| stream.definition.expires());
    streams.into_iter().flat_map(|stream| warnings_over(name, compiled, stream)).collect()
}

/// Returns the warnings about the views of a stream that has just got a retention.
pub(crate) fn of_stream(context: &Context, stream: &Stream) -> Vec<String> {
    of_readers(context, stream, |_| true)
}

/// Returns the warnings after a column has got another name. An erasure matches the columns of
/// two streams by their names, so only the views of several streams are affected.
pub(crate) fn of_renaming(context: &Context, stream: &Stream) -> Vec<String> {
    of_readers(context, stream, |read| 1 < read.len())
}

/// Returns the warnings about the views of a stream, if the streams that they read pass a test.
fn of_readers(context: &Context, stream: &Stream, test: fn(&[&Stream]) -> bool) -> Vec<String> {
    let (streams, views) = context.host.catalogs();
    let mut warnings = Vec::new();
    for (name, entry) in views.iter().filter(|(_, entry)| entry.current.definition.materialized) {
        let Ok(compiled) = context.compiler.compiled(&entry.current, &streams, &views) else {
            continue;
        };
        let read = streams_of(&compiled);
        if read.iter().any(|it| it.id == stream.id) && test(&read) {
            warnings.extend(of_view(name, &compiled));
        }
    }
    warnings
}

/// Returns the streams whose events a view reads itself.
fn streams_of(compiled: &CompiledView) -> Vec<&Stream> {
    let folded = compiled.maintained.iter().map(|part| &*part.stream);
    let dataflow = compiled.dataflow.iter().filter(|plan| !plan.is_derived());
    let scanned = dataflow
        .flat_map(|plan| plan.streams.iter().filter(|stream| plan.scans_events_of(stream.id)));
    folded.chain(scanned.map(|stream| &**stream)).collect()
}

/// Returns the paths at which a view reads JSON, in whichever column.
fn paths_of(compiled: &CompiledView) -> BTreeSet<Vec<String>> {
    let mut paths = BTreeSet::new();
    if let Some(part) = &compiled.maintained {
        let keys = part.definition.groups.iter().map(|key| &key.expression);
        let arguments = part.definition.aggregates.iter().flat_map(|column| &column.arguments);
        paths.extend(keys.chain(arguments).flat_map(|value| value.field_paths()));
    }
    for node in compiled.dataflow.iter().flat_map(|plan| &plan.graph.nodes) {
        if let Operator::Project(values) = &node.operator {
            paths.extend(values.iter().flat_map(|value| value.field_paths()));
        }
    }
    paths
}

/// Returns true if a view reads a column with this name, of whichever stream.
fn reads(compiled: &CompiledView, column: &str) -> bool {
    let nodes = compiled.dataflow.iter().flat_map(|plan| &plan.graph.nodes);
    let mut sources = nodes.filter(|node| matches!(node.operator, Operator::Source(_)));
    sources.any(|source| source.schema.index_of(column).is_ok())
        || compiled
            .maintained
            .as_ref()
            .is_some_and(|it| it.definition.input.index_of(column).is_ok())
}

/// Returns true if a view would refuse to erase a key with these parts.
fn refuses(name: &str, compiled: &CompiledView, stream: &Stream, parts: &[&Candidate]) -> bool {
    let keys = NamedKeys::from_iter(parts.iter().map(|it| (it.0.clone(), new_empty_array(&it.1))));
    match (&compiled.maintained, &compiled.dataflow) {
        (Some(own), _) => {
            Planner { name, fold: &own.definition, condition: None, keys: Some(&keys) }
                .is_unsearchable()
        }
        (None, Some(plan)) => dataflow_erasure::is_unsearchable(plan, stream.id, &keys),
        (None, None) => false,
    }
}

fn warnings_over(name: &str, compiled: &CompiledView, stream: &Stream) -> Vec<String> {
    let hides = |part: &Candidate| refuses(name, compiled, stream, &[part]);
    let paths = paths_of(compiled);
    let schema = scan_schema(&stream.definition.schema);
    let mut columns = Vec::new();
    let mut accepted: Vec<Candidate> = Vec::new();
    for field in schema.fields().iter().filter(|field| !field.name().starts_with('_')) {
        let data_type = field.data_type();
        if !data_type.is_string() && !data_type.is_integer() {
            continue;
        }
        let whole = (KeyPart::Column(field.name().clone()), data_type.clone());
        if !hides(&whole) {
            accepted.extend(reads(compiled, field.name()).then_some(whole));
            continue;
        }

        // If a field that the view does not read can be erased, it takes the documents apart.
        let at = |path: Vec<String>| (KeyPart::Field(field.name().clone(), path), DataType::Utf8);
        if paths.is_empty() || data_type.is_integer() || hides(&at(vec![String::new()])) {
            columns.push(field.name().clone());
        } else {
            let (hidden, found): (Vec<Candidate>, Vec<Candidate>) =
                paths.iter().cloned().map(at).partition(hides);
            columns.extend(hidden.iter().map(|(part, _)| part.to_string()));
            accepted.extend(found);
        }
    }
    let single = (!columns.is_empty()).then(|| {
        format!(
            "view \"{name}\" cannot tell which of its values stem from one {}, so it will refuse a \
             DELETE on \"{}\" by such a column once retention has deleted events; if the column \
             identifies a person, select it unchanged, add it to each GROUP BY and PARTITION BY, \
             and give each input of a UNION ALL a constant column with a value of its own",
            columns.join(" or "),
            stream.definition.name
        )
    });
    accepted.truncate(PAIRED_MAX);
    single.into_iter().chain(pair_warning(name, compiled, stream, &accepted)).collect()
}

/// Returns the warning about keys of two parts, each of which is `accepted` alone.
fn pair_warning(
    name: &str,
    compiled: &CompiledView,
    stream: &Stream,
    accepted: &[Candidate],
) -> Option<String> {
    let mut pairs = Vec::new();
    for (index, one) in accepted.iter().enumerate() {
        for other in &accepted[index + 1..] {
            if refuses(name, compiled, stream, &[one, other]) {
                pairs.push(format!("({}, {})", one.0, other.0));
            }
        }
    }
    if NAMED_PAIRS_MAX < pairs.len() {
        pairs.truncate(NAMED_PAIRS_MAX);
        pairs.push("some other pairs".to_owned());
    }
    (!pairs.is_empty()).then(|| {
        format!(
            "view \"{name}\" will refuse a DELETE on \"{}\" by both columns of {} once retention \
             has deleted events; if such a pair identifies a person, as a tenant and a customer \
             do, select and group by both unchanged, and change them in a plain view over this one",
            stream.definition.name,
            pairs.join(" or ")
        )
    })
}
