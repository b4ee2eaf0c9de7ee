//! Warns of a view that will refuse a `DELETE`, while it can still be changed without a loss.
//!
//! Nothing says which columns identify a person, so an erasure is planned for each text and
//! integer, and for each field of JSON that the view reads.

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

/// Returns the warnings about a view, one for each stream with a retention.
pub(super) fn of_view(name: &str, compiled: &CompiledView) -> Vec<String> {
    let mut streams = streams_of(compiled);
    streams.retain(|stream| stream.definition.expires());
    streams.into_iter().filter_map(|stream| warning(name, compiled, stream)).collect()
}

/// Returns the warnings about the views of a stream that has just got a retention.
pub(crate) fn of_stream(context: &Context, stream: &Stream) -> Vec<String> {
    let (streams, views) = context.host.catalogs();
    let mut warnings = Vec::new();
    for (name, entry) in views.iter().filter(|(_, entry)| entry.current.definition.materialized) {
        let Ok(compiled) = context.compiler.compiled(&entry.current, &streams, &views) else {
            continue;
        };
        if streams_of(&compiled).iter().any(|read| read.id == stream.id) {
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

fn warning(name: &str, compiled: &CompiledView, stream: &Stream) -> Option<String> {
    let is_refused = |part: &KeyPart, data_type: &DataType| {
        let keys = NamedKeys::from([(part.clone(), new_empty_array(data_type))]);
        match (&compiled.maintained, &compiled.dataflow) {
            (Some(own), _) => {
                Planner { name, fold: &own.definition, condition: None, keys: Some(&keys) }
                    .is_unsearchable()
            }
            (None, Some(plan)) => dataflow_erasure::is_unsearchable(plan, stream.id, &keys),
            (None, None) => false,
        }
    };
    let paths = paths_of(compiled);
    let schema = scan_schema(&stream.definition.schema);
    let mut columns = Vec::new();
    for field in schema.fields().iter().filter(|field| !field.name().starts_with('_')) {
        let data_type = field.data_type();
        if !data_type.is_string() && !data_type.is_integer() {
            continue;
        }
        if !is_refused(&KeyPart::Column(field.name().clone()), data_type) {
            continue;
        }

        // If a field that the view does not read can be erased, it takes the documents apart.
        let at = |path: Vec<String>| KeyPart::Field(field.name().clone(), path);
        let hides = |part: &KeyPart| is_refused(part, &DataType::Utf8);
        if paths.is_empty() || data_type.is_integer() || hides(&at(vec![String::new()])) {
            columns.push(field.name().clone());
        } else {
            columns.extend(paths.iter().cloned().map(at).filter(hides).map(|it| it.to_string()));
        }
    }
    (!columns.is_empty()).then(|| {
        format!(
            "view \"{name}\" cannot tell which of its values stem from one {}, so it will refuse a \
             DELETE on \"{}\" by such a column once retention has deleted events; if the column \
             identifies a person, select it unchanged, add it to each GROUP BY and PARTITION BY, \
             and give each input of a UNION ALL a constant column with a value of its own",
            columns.join(" or "),
            stream.definition.name
        )
    })
}
