//! Finds and heals the views that an `ALTER` of an older release has bound to another column.
//!
//! Releases up to cluster version 10 left a view's query alone when one statement gave the name of
//! a column to another column. From then on, the query named the wrong one. The catalog shows which
//! columns have taken over a name, but not whether a view is older than that. Its state does:
//!
//! 1. A view is suspect if it reads a column that got its name after another one was renamed,
//!    unless it was created at cluster version 11 or later.
//! 2. Each view with state that depends on a suspect one is audited. State that differs from the
//!    query was computed from another column, so the view is older than the change.
//! 3. Ids rise with time, so the views with smaller ids are older too. All are replaced by a query
//!    that reads the column which had the name.
//!
//! State can differ for other reasons, so step 2 disregards state that fails its digest, and a view
//! that the log shows to be newer than the column. That view is rebuilt, so that it at least equals
//! its query, and so is one whose column cannot be told. The catalog has no time for a change, so
//! no verdict is certain, and all these views are reported for an operator to review.
//!
//! A dataflow whose table got a wider key is healed when it is opened.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use alluvium_core::ids::{StreamId, ViewId};
use alluvium_core::schema::StreamSchema;
use alluvium_core::stream::{Stream, StreamCatalog};
use alluvium_core::time::Time;
use alluvium_core::view::{View, ViewCatalog, ViewDefinition};
use alluvium_formats::columns::{APPENDED_AT, scan_schema};
use alluvium_sql::error::{ErrorKind, SqlError};
use alluvium_sql::parser::view::HistoryLoss;
use arrow::array::{Array, ArrayRef, AsArray, BooleanArray, make_comparator};
use arrow::compute::{SortOptions, filter};
use arrow::datatypes::{Int64Type, TimestampMicrosecondType};
use futures::future::BoxFuture;
use futures::{FutureExt, TryStreamExt};

use super::audit::WRONG_DIGEST;
use super::binding::Binder;
use crate::catalog::table_names::ident;
use crate::context::Context;
use crate::host::{Freshness, ViewChange, guard};
use crate::statements::view::audit;
use crate::statements::view::dataflow_audit;
use crate::statements::view::history;

/// A column that may have taken over the name of another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Reuse {
    stream: StreamId,
    /// The index of the column.
    column: usize,
    /// The index of the column that had the name, if that can be told.
    former: Option<usize>,
    /// True if the column was added after the stream was created.
    is_added: bool,
}

/// The suspect columns that each generation reads itself.
type Suspects = BTreeMap<ViewId, Vec<Reuse>>;

/// The part of the engine's interface that heals views.
pub(crate) trait HealViews {
    fn heal_views<'a>(
        &'a self,
        unreadable: &'a BTreeSet<ViewId>,
        to_review: &'a mut BTreeSet<ViewId>,
    ) -> BoxFuture<'a, Result<(), SqlError>>;
}

impl HealViews for Context {
    fn heal_views<'a>(
        &'a self,
        unreadable: &'a BTreeSet<ViewId>,
        to_review: &'a mut BTreeSet<ViewId>,
    ) -> BoxFuture<'a, Result<(), SqlError>> {
        heal_all(self, unreadable, to_review).boxed()
    }
}

async fn heal_all(
    context: &Context,
    unreadable: &BTreeSet<ViewId>,
    to_review: &mut BTreeSet<ViewId>,
) -> Result<(), SqlError> {
    context.host.catch_up().await?;
    let (streams, views) = context.host.catalogs();
    let binder = Binder::new(&context.compiler, Arc::clone(&streams), Arc::clone(&views));
    // A view that is being replaced needs no healing.
    let settled = views.values().filter(|entry| entry.next.is_none());
    let mut settled: Vec<&View> = settled.map(|entry| entry.current.as_ref()).collect();
    let mut unbound = settled.clone();
    unbound.retain(|view| context.host.may_be_unbound(view));
    let suspects = suspects(&binder, &streams, &unbound)?;

    // The newest view comes first, because its evidence covers the older ones.
    settled.sort_by_key(|view| std::cmp::Reverse(view.id));
    let mut proven: BTreeSet<Reuse> = BTreeSet::new();
    let mut outcome = Ok(());
    let mut wrong: Vec<(&View, Vec<Reuse>)> = Vec::new();
    for view in settled {
        let reached = reached(view, &views, &suspects);
        if reached.is_empty() {
            continue;
        }
        let differs = match self::differs(context, view, unreadable).await {
            Ok(differs) => differs,
            Err(error) => {
                outcome = outcome.and(report(view, error));
                false
            }
        };
        let mut certain = certain(&reached);
        if differs {
            if is_newer(context, view, &streams, &certain).boxed().await? {
                certain.clear();
            }
            proven.extend(&certain);
        }
        let own = suspects.get(&view.id).into_iter().flatten();
        let misread: Vec<Reuse> =
            own.clone().filter(|reuse| proven.contains(reuse)).copied().collect();
        let has_former = own.clone().any(|reuse| reuse.former.is_some());
        if !misread.is_empty() || differs && certain.is_empty() {
            wrong.push((view, misread));
        } else if has_former {
            to_review.insert(view.id);
            tracing::warn!(
                view = view.definition.name,
                "the view reads a column that took over the name of another; if the view is \
                 older than that change, replace it with a query that names the right column"
            );
        }
    }

    // Healing a view rebuilds the dataflows above it, so it waits until all are audited.
    for (view, misread) in wrong.into_iter().rev() {
        let attempt = || heal(context, &binder, &streams, view, &misread).boxed();
        if let Err(error) = guard::run(context.host.as_ref(), attempt).await {
            outcome = outcome.and(report(view, error));
        }
        to_review.insert(view.id);
        if let Some(entry) = context.host.views().get(&view.definition.name) {
            to_review.insert(entry.next.as_ref().unwrap_or(&entry.current).id);
        }
    }
    outcome
}

/// Returns true if the log shows that one of the columns was added before the view was created.
async fn is_newer(
    context: &Context,
    view: &View,
    streams: &StreamCatalog,
    columns: &[Reuse],
) -> Result<bool, SqlError> {
    for reuse in columns.iter().filter(|reuse| reuse.is_added) {
        let stream = streams.values().find(|stream| stream.id == reuse.stream);
        if let Some(stream) = stream
            && was_written_by(context, stream, reuse.column, view.created_at).await?
        {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns true if an event from no later than `time` has its own value in an added column.
async fn was_written_by(
    context: &Context,
    stream: &Arc<Stream>,
    column: usize,
    time: Time,
) -> Result<bool, SqlError> {
    let schema = &stream.definition.schema;
    let has_default = schema.stored_columns()[column].missing_value.is_some();
    let columns = [column, scan_schema(schema).index_of(APPENDED_AT)?];
    let pins = context.host.pin(stream, &Freshness::Linearizable).await?;
    let mut batches = context.log().read(stream, &pins[..], &columns).await?;
    let mut first = None;
    while let Some(batch) = batches.try_next().await? {
        let times = batch.column(1).as_primitive::<TimestampMicrosecondType>();
        let is_early = BooleanArray::from_unary(times, |appended| appended <= time.0);
        let values = filter(batch.column(0), &is_early)?;
        if values.is_empty() {
            continue;
        }
        // The events from before the column all have the same value: its default, or null.
        let first: &ArrayRef = first.get_or_insert_with(|| values.slice(0, 1));
        let compare = make_comparator(&values, first, SortOptions::default())?;
        let has_several = (0..values.len()).any(|row| compare(row, 0).is_ne());
        if has_several || !has_default && first.is_valid(0) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns true if a view may need healing, for which its present state is the evidence.
pub(super) fn is_suspect(context: &Context, view: &View) -> Result<bool, SqlError> {
    let (streams, views) = context.host.catalogs();
    let binder = Binder::new(&context.compiler, Arc::clone(&streams), Arc::clone(&views));
    let mut unbound = Vec::from_iter(views.values().map(|entry| entry.current.as_ref()));
    unbound.retain(|view| context.host.may_be_unbound(view));
    Ok(!reached(view, &views, &suspects(&binder, &streams, &unbound)?).is_empty())
}

/// Returns true if the state of a view is intact, and known to differ from its query.
async fn differs(
    context: &Context,
    view: &View,
    unreadable: &BTreeSet<ViewId>,
) -> Result<bool, SqlError> {
    if unreadable.contains(&view.id) {
        return Ok(true);
    }
    if !view.definition.has_state() {
        return Ok(false);
    }
    // Only a second copy tells a dataflow's stale state from a faulty operator.
    let name = &view.definition.name;
    let audit = match context.compiled_view(name)?.dataflow.clone() {
        Some(plan) if context.holds_whole(view) => context.audit_copy(view, &plan).boxed().await?,
        Some(plan) => {
            dataflow_audit::audit_shards(context, &Arc::new(view.clone()), &plan).boxed().await?
        }
        None => audit::audit(context, name).boxed().await?,
    };
    for rows in audit.collect().await? {
        // The verdict on a damaged fold is "differs" too, but no group of it differs.
        let differing = rows.column(rows.schema_ref().index_of("differing")?);
        let counts = differing.as_primitive::<Int64Type>();
        for (count, detail) in counts.iter().zip(rows["detail"].as_string::<i32>()) {
            let is_damaged = detail.is_some_and(|detail| detail.starts_with(WRONG_DIGEST));
            if Some(0) < count && !is_damaged {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

/// Makes a view read the columns that had the names of `misread`. Without any, rebuilds it.
async fn heal(
    context: &Context,
    binder: &Binder,
    streams: &StreamCatalog,
    view: &View,
    misread: &[Reuse],
) -> Result<(), SqlError> {
    let name = &view.definition.name;
    // The audits took time, in which another node or the view's owner may have acted.
    context.host.catch_up().await?;
    let (streams_now, views_now) = context.host.catalogs();
    if views_now.get(name).is_none_or(|entry| entry.next.is_some() || entry.current.id != view.id) {
        return Ok(());
    }
    let is_altered = |table: &String| {
        let version = |all: &StreamCatalog| Some(all.get(table)?.definition.schema.version());
        version(streams) != version(&streams_now)
    };
    if view.definition.reads.iter().any(is_altered) {
        return Err(SqlError::unavailable("its stream has just changed"));
    }
    if misread.is_empty() {
        let known = context.compiled_view(name)?;
        history::check_rebuild(context, view, &known, HistoryLoss::Refused).await?;
        context.host.change_view(name, ViewChange::Rebuild).await?;
        tracing::error!(
            view = name,
            "rebuilding a view that differs from its query; check that the query names the \
             right columns, because some have taken over the names of others"
        );
        return Ok(());
    }
    let mut rebound = view.clone();
    for stream in view.definition.reads.iter().filter_map(|table| streams.get(table)) {
        let of_stream = misread.iter().filter(|reuse| reuse.stream == stream.id);
        let instead: BTreeMap<usize, usize> =
            of_stream.filter_map(|reuse| Some((reuse.column, reuse.former?))).collect();
        if !instead.is_empty() {
            rebound.definition.query = binder.reading_instead(&rebound, stream, &instead)?;
        }
    }
    let mut definition: ViewDefinition = rebound.definition;
    // The replacement inherits them.
    definition.options.indexes.clear();
    let query = definition.query.clone();
    Box::pin(super::create_view(
        context,
        definition,
        Vec::new(),
        false,
        true,
        HistoryLoss::Refused,
    ))
    .await?;
    tracing::warn!(
        view = name,
        query,
        former_query = view.definition.query,
        "replacing a view that ALTER bound to another column"
    );
    Ok(())
}

/// Returns an error that may pass, and logs any other.
fn report(view: &View, error: SqlError) -> Result<(), SqlError> {
    if matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::ResourceExhausted) {
        return Err(error);
    }
    tracing::error!(
        view = view.definition.name,
        error = error.outline(),
        "cannot check or heal a view that ALTER may have bound to another column"
    );
    Ok(())
}

fn suspects(
    binder: &Binder,
    streams: &StreamCatalog,
    views: &[&View],
) -> Result<Suspects, SqlError> {
    let mut suspects = Suspects::new();
    for view in views {
        for stream in view.definition.reads.iter().filter_map(|table| streams.get(table)) {
            let schema = &stream.definition.schema;
            for column in 0..schema.own_columns().len() {
                if let Some(reuse) = reuse(stream.id, schema, column)
                    && !reads_by_first_name(view, schema, reuse)
                    && binder.reads_column(view, stream, column)?
                {
                    suspects.entry(view.id).or_default().push(reuse);
                }
            }
        }
    }
    Ok(suspects)
}

/// Returns the name with which a column was created.
fn first_name(schema: &StreamSchema, column: usize) -> &str {
    let stored = &schema.stored_columns()[column].name;
    match stored.rsplit_once('#') {
        Some((name, version)) if version.parse::<u32>().is_ok() => name,
        Some(_) | None => stored,
    }
}

/// Returns a column if it was added or renamed, and another column was renamed.
fn reuse(stream: StreamId, schema: &StreamSchema, column: usize) -> Option<Reuse> {
    let columns = schema.own_columns();
    let own = &columns[column];
    let stored = &schema.stored_columns()[column].name;
    if *stored == own.name && own.options.former_names.is_empty() {
        return None;
    }
    let is_renamed = |other: &usize| {
        first_name(schema, *other) != columns[*other].name
            || !columns[*other].options.former_names.is_empty()
    };
    let renamed: Vec<usize> =
        (0..columns.len()).filter(|other| *other != column).filter(is_renamed).collect();
    if renamed.is_empty() {
        return None;
    }
    // Of the names that a column has lost to another, the catalog keeps only the first.
    let had_name = |other: &usize| {
        let first = first_name(schema, *other);
        first == own.name || own.options.former_names.iter().any(|name| name == first)
    };
    let former = match renamed.into_iter().filter(had_name).collect::<Vec<_>>()[..] {
        [only] => Some(only),
        _ => None,
    };
    Some(Reuse { stream, column, former, is_added: first_name(schema, column) != stored })
}

/// Returns true if the query was edited to follow the column to the name that it took over.
fn reads_by_first_name(view: &View, schema: &StreamSchema, reuse: Reuse) -> bool {
    let Some(former) = reuse.former else { return false };
    let taken = ident(first_name(schema, former));
    let own = ident(first_name(schema, reuse.column));
    taken != own && view.definition.query.contains(&format!("{taken} AS {own}"))
}

/// Returns the suspect columns on which a view's own state or query depends.
fn reached(view: &View, views: &ViewCatalog, suspects: &Suspects) -> BTreeSet<Reuse> {
    let mut reached = BTreeSet::new();
    let mut seen = BTreeSet::new();
    let mut left = vec![view];
    while let Some(next) = left.pop() {
        reached.extend(suspects.get(&next.id).into_iter().flatten());
        // Only a dataflow contains the views that it reads.
        if view.definition.options.dataflow && seen.insert(next.id) {
            let below = next.definition.reads.iter().filter_map(|table| views.get(table));
            left.extend(below.map(|entry| entry.current.as_ref()));
        }
    }
    reached
}

/// Returns the columns that explain why a view differs from its query. If several were added, the
/// view may be older than only some of them.
fn certain(reached: &BTreeSet<Reuse>) -> Vec<Reuse> {
    let known: Vec<Reuse> =
        reached.iter().filter(|reuse| reuse.former.is_some()).copied().collect();
    if 1 < known.iter().filter(|reuse| reuse.is_added).count() { Vec::new() } else { known }
}
