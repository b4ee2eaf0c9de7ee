//! Warns of a view that will refuse a `DELETE`, while it can still be changed without a loss.
//!
//! Nothing says which columns identify a person, so an erasure is planned for each text and
//! integer.

use alluvium_core::stream::Stream;
use alluvium_formats::columns::scan_schema;
use arrow::array::new_empty_array;

use super::dataflow_erasure;
use super::erasure::NamedKeys;
use super::fold_erasure::Planner;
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

fn warning(name: &str, compiled: &CompiledView, stream: &Stream) -> Option<String> {
    let schema = scan_schema(&stream.definition.schema);
    let mut columns = Vec::new();
    for field in schema.fields().iter().filter(|field| !field.name().starts_with('_')) {
        let data_type = field.data_type();
        if !data_type.is_string() && !data_type.is_integer() {
            continue;
        }
        let keys = NamedKeys::from([(field.name().clone(), new_empty_array(data_type))]);
        let is_refused = match &compiled.maintained {
            Some(part) => {
                Planner { name, fold: &part.definition, condition: None, keys: Some(&keys) }
                    .is_unsearchable()
            }
            None => {
                dataflow_erasure::is_unsearchable(compiled.dataflow.as_ref()?, stream.id, &keys)
            }
        };
        columns.extend(is_refused.then_some(field.name().as_str()));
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
