//! Lets views follow a column whose type becomes wider.
//!
//! Their queries stay, and are compiled against the new type. Their state has the old one, so the
//! command that changes the stream also starts them over.

use std::collections::BTreeMap;
use std::sync::Arc;

use alluvium_core::meta::holds::Inputs;
use alluvium_core::meta::version::CONSTRAINTS;
use alluvium_core::schema::{SchemaChange, StreamSchema};
use alluvium_core::stream::Stream;
use alluvium_core::view::View;
use alluvium_sql::error::SqlError;

use super::binding::{Binder, names, position_in};
use super::history;
use crate::context::Context;
use crate::statements::access::policies;

/// The catalog with the wider types of a change, and without its other actions.
pub(crate) struct Widening {
    pub stream: Stream,
    pub binder: Binder,
    /// The views that read a widened column, and all views above those.
    pub views: Vec<Arc<View>>,
}

impl Widening {
    /// Checks that the views of `stream` can follow the types in `schema`. Returns `None` if none
    /// reads a widened column, or if the cluster version cannot start them over.
    pub async fn of(
        context: &Context,
        stream: &Stream,
        schema: &StreamSchema,
        binder: &Binder,
    ) -> Result<Option<Widening>, SqlError> {
        // Find the views that read a widened column.
        let name = &stream.definition.name;
        let old = &stream.definition.schema;
        let mut widened = stream.clone();
        let mut readers = Vec::new();
        for (index, column) in old.columns().iter().enumerate() {
            let kept =
                position_in(schema, old, index).map(|kept| &schema.columns()[kept].column_type);
            let Some(wider) = kept.filter(|kept| **kept != column.column_type) else { continue };
            let change = SchemaChange::WidenColumn(index, wider.clone());
            // Two actions can reach a type that one cannot.
            let Ok(schema) = widened.definition.schema.altered(change) else { continue };
            widened.definition.schema = schema;
            for view in binder.readers(name) {
                if binder.reads_column(view, stream, index)? {
                    readers.push(&view.definition.name);
                }
            }
        }
        if readers.is_empty() || context.host.cluster_version() < CONSTRAINTS {
            return Ok(None);
        }

        // Add the views above them. Their stored plans have the old types.
        let is_affected = |view: &Arc<View>| {
            let below = Inputs::of(&view.definition.reads, &binder.streams, &binder.views).views;
            let mut all = below.iter().map(|entry| &entry.current).chain([view]);
            all.any(|view| readers.contains(&&view.definition.name))
        };
        let mut views = Vec::new();
        let mut unplanned = BTreeMap::clone(&binder.views);
        for (name, entry) in &mut unplanned {
            if !entry.next.iter().chain([&entry.current]).any(is_affected) {
                continue;
            }
            context.check_owned(name)?;
            if entry.next.is_some() {
                return Err(SqlError::invalid(format!(
                    "view \"{name}\" is being replaced; wait for that, or run CANCEL VIEW {name}"
                )));
            }
            views.push(Arc::clone(&entry.current));
            Arc::make_mut(&mut entry.current).plan = None;
        }

        let mut streams = Arc::clone(&binder.streams);
        Arc::make_mut(&mut streams).insert(name.clone(), Arc::new(widened.clone()));
        let after = Binder::new(&context.compiler, streams, Arc::new(unplanned));
        for view in &views {
            check(context, view, binder, &after).await?;
        }
        Ok(Some(Widening { stream: widened, binder: after, views }))
    }

    /// Returns a notice for each view that is built again.
    pub fn notices(&self) -> impl Iterator<Item = String> {
        let definitions = self.views.iter().map(|view| &view.definition);
        definitions.filter(|view| view.has_state()).map(|view| {
            format!("view \"{}\" is built again with the new type, and its reads wait", view.name)
        })
    }
}

/// Checks that a view keeps the names of its columns, its kind of state and its events.
async fn check(
    context: &Context,
    view: &View,
    before: &Binder,
    after: &Binder,
) -> Result<(), SqlError> {
    let name = &view.definition.name;
    let refusal = |cause: &str| {
        SqlError::invalid(format!(
            "view \"{name}\" cannot follow the new type ({cause}); drop it first"
        ))
    };
    let old = context.compiler.compiled(view, &before.streams, &before.views)?;
    let new = after.compile(&view.definition).map_err(|error| refusal(&error.to_string()))?;
    if names(&old) != names(&new)
        || old.maintained.is_some() != new.maintained.is_some()
        || old.dataflow.is_some() != new.dataflow.is_some()
    {
        return Err(refusal("its columns or its kind of state would change"));
    }
    if !history::has_all_events(context, view, &old).await? {
        return Err(refusal("it includes events that retention has deleted"));
    }
    policies::check_policies_allow_replacement(context, name, &old.schema, &new.schema)
}
