//! Keeps statements from discarding the state of dataflows whose events retention has deleted.
//!
//! A dataflow may contain views that it reads, and its state belongs to one plan. A change below
//! it can therefore discard that state, as a change of the view itself does ([`super::history`]).
//!
//! These checks concern only the dataflows that have lost events. If another one loses its first
//! meanwhile, the catalog refuses the change, and the statement runs again
//! ([`crate::host::guard`]).

use std::collections::BTreeMap;
use std::sync::Arc;

use alluvium_core::ids::StreamId;
use alluvium_core::meta::holds::Inputs;
use alluvium_core::meta::layers::Layering;
use alluvium_core::meta::{AlterStream, RenameView};
use alluvium_core::stream::{Stream, StreamCatalog};
use alluvium_core::view::{View, ViewCatalog, ViewDefinition, ViewEntry};
use alluvium_sql::error::SqlError;
use alluvium_sql::parser::view::HistoryLoss;

use crate::context::Context;
use crate::host::Freshness;
use crate::views::CompiledView;

/// Returns the name of a stream of which a dataflow includes deleted events, and their number.
pub(super) fn deleted(context: &Context, view: &View) -> Option<(String, u64)> {
    let (id, events) = context.host.view_holds()?.lost(view.id)?;
    let streams = context.host.catalog();
    let stream = streams.values().find(|stream| stream.id == id)?;
    Some((stream.definition.name.clone(), events))
}

/// Returns a notice for each stream of a new dataflow that has lost events.
pub(super) async fn start_notices(
    context: &Context,
    name: &str,
    compiled: &CompiledView,
) -> Vec<String> {
    let mut notices = Vec::new();
    let Some(plan) = compiled.dataflow.as_ref().filter(|plan| !plan.is_derived()) else {
        return notices;
    };
    let Some(holds) = context.host.view_holds() else { return notices };
    let freshness = Freshness::AtLeast(Vec::new());
    for stream in plan.streams.iter().filter(|stream| plan.scans_events_of(stream.id)) {
        let expires = super::history::may_have_expired(stream) || holds.has_released(stream.id);
        if !expires || stream.definition.schema.is_table() {
            continue;
        }
        // A stream that cannot be read at present does not keep the view from being created.
        let Ok(pins) = context.host.pin(stream, &freshness).await else { continue };
        let events: u64 = pins.iter().map(|pin| pin.start.0).sum();
        if events != 0 {
            notices.push(format!(
                "retention has deleted {events} of the events of \"{}\"; view \"{name}\" starts at \
                 those that remain",
                stream.definition.name
            ));
        }
    }
    let (streams, views) = context.host.catalogs();
    let below = Inputs::of(&compiled.reads, &streams, &views).views;
    let has_state = below.iter().any(|entry| entry.current.definition.has_state());
    if has_state && !plan.is_layered() && !notices.is_empty() {
        notices.push(format!(
            "view \"{name}\" computes the views below it again from those events, without their \
             history; see docs/VIEWS.md, \"Views over views\""
        ));
    }
    notices
}

/// Returns the names of the dataflows with deleted events that contain the view `name`.
pub(super) fn readers_with_history(context: &Context, name: &str) -> Vec<String> {
    let (streams, views) = context.host.catalogs();
    let mut readers = irreplaceable_readers(context, name, &streams, &views);
    readers.retain(|view| {
        let contained = Inputs::of_state(&view.definition, &streams, &views).views;
        contained.iter().any(|entry| entry.current.definition.name == name)
    });
    let mut names = Vec::from_iter(readers.iter().map(|view| view.definition.name.clone()));
    names.dedup();
    names
}

/// Checks that a view may get a new generation. Unless that only adds columns, the dataflows that
/// contain it start over. Returns a notice for each that loses events.
pub(super) fn check_readers(
    context: &Context,
    definition: &ViewDefinition,
    loss: HistoryLoss,
) -> Result<Vec<String>, SqlError> {
    let name = &definition.name;
    let mut notices = Vec::new();
    if definition.options.extends.is_some() {
        return Ok(notices);
    }
    for reader in readers_with_history(context, name) {
        if loss == HistoryLoss::Refused {
            return Err(SqlError::invalid(format!(
                "a new generation of \"{name}\" builds view \"{reader}\" again, which would lose \
                 the events that retention has deleted; keep this view and create another, or add \
                 WITH (accept_history_loss = true)"
            )));
        }
        context.check_owned(&reader)?;
        notices.push(format!(
            "view \"{reader}\" is built again, and omits the events that retention has deleted"
        ));
    }
    Ok(notices)
}

/// Checks that the dataflows with deleted events can still mirror their inputs once a materialized
/// view has this definition. They cannot if it brings shards.
pub(super) fn check_mirrors(
    context: &Context,
    definition: &ViewDefinition,
) -> Result<(), SqlError> {
    let name = &definition.name;
    let (streams, views) = context.host.catalogs();
    let mut replaced = BTreeMap::clone(&views);
    if let Some(entry) = replaced.get_mut(name).filter(|_| definition.materialized) {
        Arc::make_mut(&mut entry.current).definition.clone_from(definition);
    }
    for view in irreplaceable_readers(context, name, &streams, &views) {
        let [before, after] =
            [&*views, &replaced].map(|views| Layering::of(&view.definition, &streams, views));
        if before == Layering::Mirrored && after != before {
            return Err(refusal(&format!("this replacement of \"{name}\""), view));
        }
    }
    Ok(())
}

/// Checks that every dataflow over a stream can be built again, as `DELETE` requires in a
/// transaction.
pub(crate) fn check_delete(context: &Context, stream: StreamId) -> Result<(), SqlError> {
    let (_, views) = context.host.catalogs();
    let Some(holds) = context.host.view_holds() else { return Ok(()) };
    let Some(view) = holds.irreplaceable_over(stream, &views).pop() else { return Ok(()) };
    Err(refusal("DELETE in a transaction", view))
}

/// Checks that the dataflows with deleted events keep their plans through a change of a stream.
pub(crate) fn check_alter(
    context: &Context,
    stream: &Stream,
    alter: &AlterStream,
) -> Result<(), SqlError> {
    let name = &stream.definition.name;
    let edit_streams = |streams: &mut BTreeMap<String, Arc<Stream>>| {
        let altered = Stream { definition: alter.definition.clone(), ..stream.clone() };
        streams.remove(name);
        streams.insert(altered.definition.name.clone(), Arc::new(altered));
    };
    let edit_view = |view: &mut View| {
        if alter.readers.contains_key(&view.id) {
            alter.apply_to(view, name);
        }
    };
    check_plans(context, name, &edit_streams, &edit_view)
}

/// Checks that the dataflows with deleted events keep their plans when a view gets another name.
pub(crate) fn check_rename(context: &Context, rename: &RenameView) -> Result<(), SqlError> {
    let edit_view = |view: &mut View| {
        if rename.concerns(view) {
            rename.apply_to(view);
        }
    };
    check_plans(context, &rename.name, &|_| {}, &edit_view)
}

type Streams = BTreeMap<String, Arc<Stream>>;

/// Applies a change of the stream or view `name` to a copy of the catalog, and compares the plans
/// of the dataflows with deleted events that read it.
fn check_plans(
    context: &Context,
    name: &str,
    edit_streams: &dyn Fn(&mut Streams),
    edit_view: &dyn Fn(&mut View),
) -> Result<(), SqlError> {
    let (streams, views) = context.host.catalogs();
    let readers = irreplaceable_readers(context, name, &streams, &views);
    if readers.is_empty() {
        return Ok(());
    }

    // Apply the change.
    let mut new_streams = Arc::clone(&streams);
    edit_streams(Arc::make_mut(&mut new_streams));
    let edited = |view: &View| {
        let mut view = view.clone();
        edit_view(&mut view);
        view
    };
    let mut new_views = BTreeMap::new();
    for entry in views.values() {
        let current = Arc::new(edited(&entry.current));
        new_views.insert(current.definition.name.clone(), ViewEntry { current, ..entry.clone() });
    }
    let new_views = Arc::new(new_views);

    // Compare the plans.
    let compiler = context.compiler.for_trial();
    for view in readers {
        let old = fingerprint(context.compiler.compiled(view, &streams, &views));
        let new = fingerprint(compiler.compiled(&edited(view), &new_streams, &new_views));
        if old != new {
            return Err(refusal(&format!("this change of \"{name}\""), view));
        }
    }
    Ok(())
}

/// Returns the dataflows with deleted events that read a stream or view, directly or not.
fn irreplaceable_readers<'a>(
    context: &Context,
    name: &str,
    streams: &StreamCatalog,
    views: &'a ViewCatalog,
) -> Vec<&'a View> {
    let Some(holds) = context.host.view_holds() else { return Vec::new() };
    let mut readers = holds.irreplaceable(views);
    readers.retain(|view| {
        let inputs = Inputs::of(&view.definition.reads, streams, views);
        inputs.streams.iter().any(|stream| stream.definition.name == name)
            || inputs.views.iter().any(|entry| entry.current.definition.name == name)
    });
    readers
}

pub(super) fn fingerprint(compiled: Result<Arc<CompiledView>, SqlError>) -> Option<u64> {
    let compiled = compiled.ok()?;
    compiled.dataflow.as_ref().map(|plan| plan.fingerprint)
}

fn refusal(cause: &str, view: &View) -> SqlError {
    SqlError::invalid(format!(
        "{cause} builds view \"{0}\" again, which would lose the events that retention has \
         deleted; to accept that, first run REBUILD VIEW {0} WITH (accept_history_loss = true)",
        view.definition.name
    ))
}
