//! Checks that the replacement of a view keeps the meaning of the views that read it.
//!
//! Readers are stored as text. Like PostgreSQL, a replacement may add columns after the present
//! ones, but only if no reader would pick them up, as `*` or a `NATURAL JOIN` does.

use std::collections::BTreeMap;
use std::sync::Arc;

use alluvium_core::meta::holds::Inputs;
use alluvium_core::meta::layers::Layering;
use alluvium_core::meta::version::SHARED_STATE;
use alluvium_core::view::{View, ViewCatalog, ViewDefinition};
use alluvium_sql::error::SqlError;

use super::dataflow_history::fingerprint;
use super::dataflow_measures::differs_only_in_query;
use crate::context::Context;
use crate::views::CompiledView;
use crate::views::dataflow::extension::extends;

/// Checks the columns of `definition`, which compiles to `compiled` and replaces `known`.
pub(super) fn check_columns(
    context: &Context,
    definition: &ViewDefinition,
    compiled: &CompiledView,
    known: &CompiledView,
    views: &ViewCatalog,
) -> Result<(), SqlError> {
    let columns = |view: &CompiledView| -> Vec<_> {
        let fields = view.schema.fields().iter();
        fields.map(|field| (field.name().clone(), field.data_type().clone())).collect()
    };
    let name = &definition.name;
    let generations = views.values().flat_map(|entry| entry.next.iter().chain([&entry.current]));
    let readers = Vec::from_iter(generations.filter(|view| view.definition.reads.contains(name)));
    if readers.is_empty() || columns(compiled) == columns(known) {
        return Ok(());
    }
    if !columns(compiled).starts_with(&columns(known)) {
        let mut names = Vec::from_iter(readers.iter().map(|view| view.definition.name.as_str()));
        names.dedup();
        return Err(SqlError::invalid(format!(
            "the columns of \"{name}\" would change, and {} reads them; drop or replace the views that \
             read it first",
            names.join(", ")
        )));
    }

    // Plan each reader with and without the new columns. A plan names every column that it uses.
    let mut trial = BTreeMap::clone(views);
    if let Some(entry) = trial.get_mut(name) {
        let definition = definition.clone();
        entry.current = Arc::new(View { definition, plan: None, ..View::clone(&entry.current) });
    }
    let trial = Arc::new(trial);
    let streams = context.host.catalog();
    for reader in readers {
        let plan = |views| {
            let compiled =
                context.compiler.for_trial().compile(&reader.definition, &streams, views);
            compiled.map(|view| view.plan.query().display_indent().to_string()).ok()
        };
        if plan(views) != plan(&trial) {
            return Err(SqlError::invalid(format!(
                "the new columns of \"{name}\" would change the meaning of view \"{}\"; first \
                 replace that with a query that names its columns, and qualifies them",
                reader.definition.name
            )));
        }
    }
    Ok(())
}

/// Returns true if dataflows contain `view`, which compiles to `known`, and all keep their plans
/// because its replacement only adds columns.
pub(super) fn keep_their_plans(
    context: &Context,
    (view, known): (&View, &CompiledView),
    (definition, compiled): (&ViewDefinition, &CompiledView),
) -> bool {
    if context.host.cluster_version() < SHARED_STATE
        || known.reads != compiled.reads
        || !differs_only_in_query(&view.definition, definition)
        || !extends(compiled.plan.query(), known.plan.query())
    {
        return false;
    }

    // Make the catalog that follows the switch.
    let (streams, views) = context.host.catalogs();
    let mut trial = BTreeMap::clone(&views);
    let Some(entry) = trial.get_mut(&definition.name) else { return false };
    entry.current = Arc::new(View { definition: definition.clone(), plan: None, ..view.clone() });
    let trial = Arc::new(trial);

    // A reader without a stored plan may get other operators.
    let generations = views.values().flat_map(|entry| entry.next.iter().chain([&entry.current]));
    let readers = Vec::from_iter(generations.filter(|reader| {
        let own = &reader.definition;
        own.options.dataflow
            && Layering::of(own, &streams, &views) != Layering::Derived
            && Inputs::of_state(own, &streams, &views)
                .views
                .iter()
                .any(|it| it.current.id == view.id)
    }));
    let compiler = context.compiler.for_trial();
    !readers.is_empty()
        && readers.iter().all(|reader| {
            let present = fingerprint(context.compiler.compiled(reader, &streams, &views));
            present.is_some() && present == fingerprint(compiler.compiled(reader, &streams, &trial))
        })
}
