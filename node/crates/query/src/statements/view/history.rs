//! Keeps `CREATE OR REPLACE` and `REBUILD VIEW` from silently discarding a view's history.
//!
//! A new generation folds the events that the stream still retains. The effect of older events
//! exists only in the current state, and is lost unless the new generation inherits that state.
//!
//! The settings do not tell whether a window still has its events: a retention may have been
//! shorter, and a quiet stream expires while its views' windows stay. So those are compared.

use alluvium_core::stream::Stream;
use alluvium_core::view::{View, ViewDefinition};
use alluvium_sql::error::SqlError;
use alluvium_sql::parser::view::HistoryLoss;
use alluvium_views::fold::WindowKind;
use alluvium_views::plan::Maintained;

use super::{audit, dataflow_history};
use crate::context::Context;
use crate::host::Freshness;
use crate::views::CompiledView;

/// The effect of a permitted `CREATE OR REPLACE`.
#[derive(Debug, PartialEq, Eq)]
pub enum Succession {
    /// A new generation is built. The notice states what it loses.
    Build {
        /// A notice for the user.
        notice: Option<String>,
    },
    /// The current generation already has this definition, and stays.
    Keep,
}

/// The events that a view includes and its stream no longer has.
#[derive(Clone, Copy, Debug)]
pub struct Deleted<'a> {
    /// The name of the view.
    pub view: &'a str,
    /// The name of the stream.
    pub stream: &'a str,
    /// The number of deleted events.
    pub events: u64,
    /// True if a replacement that maintains the same state inherits it.
    pub carries_over: bool,
}

/// How a new definition relates to the current one.
#[derive(Clone, Copy, Debug)]
pub enum Likeness {
    /// Nothing differs.
    Identical,
    /// Only the part that is computed at read time differs.
    SameState,
    /// The stored state differs.
    Different,
}

/// Checks that a view may be rebuilt, and returns the notices of an accepted loss.
pub(crate) async fn check_rebuild(
    context: &Context,
    view: &View,
    known: &CompiledView,
    loss: HistoryLoss,
) -> Result<Vec<String>, SqlError> {
    let lost = match loss {
        HistoryLoss::Refused => self::deleted(context, view, known).await?,
        // With consent, a rebuild does not wait for the view or its events to be read.
        HistoryLoss::Accepted => expired(context, view, known).await?,
    };
    let notice = lost.map(|lost| lost.of(view).lose(loss)).transpose()?;
    let mut notices = Vec::from_iter(notice);
    notices.extend(dataflow_history::check_readers(context, &view.definition, loss)?);
    Ok(notices)
}

/// Returns true if the stream still has every event that the view includes.
pub(crate) async fn has_all_events(
    context: &Context,
    view: &View,
    known: &CompiledView,
) -> Result<bool, SqlError> {
    Ok(self::deleted(context, view, known).await?.is_none())
}

/// Returns true if the view has read an event that retention has deleted.
pub(super) async fn has_expired_events(context: &Context, view: &View) -> Result<bool, SqlError> {
    let (streams, views) = context.host.catalogs();
    let known = context.compiler.compiled(view, &streams, &views)?;
    Ok(expired(context, view, &known).await?.is_some())
}

/// Checks that `view`, which compiles to `known`, may be replaced by `definition`.
pub(crate) async fn check_replacement(
    context: &Context,
    view: &View,
    known: &CompiledView,
    definition: &ViewDefinition,
    compiled: &CompiledView,
    loss: HistoryLoss,
) -> Result<Succession, SqlError> {
    let Some(lost) = self::deleted(context, view, known).await? else {
        // Dataflows that contain the view may have a history, which a script must not fail on.
        let name = &view.definition.name;
        if view.definition == *definition
            && loss == HistoryLoss::Refused
            && !dataflow_history::readers_with_history(context, name).is_empty()
        {
            return Ok(Succession::Keep);
        }
        return Ok(Succession::Build { notice: None });
    };
    let likeness = if view.definition == *definition {
        Likeness::Identical
    } else if known.state() == compiled.state() {
        Likeness::SameState
    } else if view.definition.upgraded().as_ref() == Some(definition) {
        // A script that creates its views again must not fail on one with its old meaning.
        Likeness::Identical
    } else {
        Likeness::Different
    };
    let is_changed = !matches!(likeness, Likeness::Identical);
    if view.definition.options.dataflow && is_changed && loss == HistoryLoss::Refused {
        return Err(lost.of(view).dataflow_refusal());
    }
    let is_different = matches!(likeness, Likeness::Different);
    if definition.options.dataflow && is_different && loss == HistoryLoss::Refused {
        return Err(lost.of(view).fold_refusal());
    }
    lost.of(view).replace(likeness, loss)
}

/// The parts of [`Deleted`] that the view does not have.
struct Lost {
    stream: String,
    events: u64,
    carries_over: bool,
}

impl Lost {
    fn of<'a>(&'a self, view: &'a View) -> Deleted<'a> {
        let Lost { stream, events, carries_over } = self;
        Deleted {
            view: &view.definition.name,
            stream,
            events: *events,
            carries_over: *carries_over,
        }
    }
}

/// Returns the history that only the view's state holds, if there is any.
async fn deleted(
    context: &Context,
    view: &View,
    known: &CompiledView,
) -> Result<Option<Lost>, SqlError> {
    let Some(lost) = expired(context, view, known).await? else { return Ok(None) };
    let Some(part) = known.maintained.as_ref().filter(|part| drops_windows(part)) else {
        return Ok(Some(lost));
    };
    // A view that cannot be compared must remain replaceable, with consent.
    let is_covered = Box::pin(audit::is_reproducible(context, view, known, part)).await;
    Ok((!is_covered.unwrap_or(false)).then_some(lost))
}

/// Returns the events that the view has read and retention has deleted, if there are any.
async fn expired(
    context: &Context,
    view: &View,
    known: &CompiledView,
) -> Result<Option<Lost>, SqlError> {
    if view.definition.options.dataflow {
        let deleted = dataflow_history::deleted(context, view);
        return Ok(deleted.map(|(stream, events)| Lost { stream, events, carries_over: false }));
    }
    let Some(part) = &known.maintained else { return Ok(None) };
    // A replica that lags may not know yet which events have expired.
    let freshness = if may_have_expired(&part.stream) {
        Freshness::Linearizable
    } else {
        Freshness::AtLeast(Vec::new())
    };
    let pins = context.host.pin(&part.stream, &freshness).await?;
    if pins.iter().all(|pin| pin.start.0 == 0) {
        return Ok(None);
    }
    let history = context.host.view_history(view).await?;
    let events = pins.iter().map(|pin| {
        let start = history.starts.0.get(&pin.partition).copied().unwrap_or_default();
        pin.start.0.saturating_sub(start.0)
    });
    let deleted = Lost {
        stream: part.stream.definition.name.clone(),
        events: events.sum(),
        carries_over: history.carries_over,
    };
    Ok((deleted.events != 0).then_some(deleted))
}

impl Deleted<'_> {
    /// Decides the effect of a replacement, or refuses it.
    pub fn replace(self, likeness: Likeness, loss: HistoryLoss) -> Result<Succession, SqlError> {
        match likeness {
            Likeness::Identical if loss == HistoryLoss::Refused => Ok(Succession::Keep),
            Likeness::SameState if self.carries_over => Ok(Succession::Build { notice: None }),
            Likeness::Identical | Likeness::SameState | Likeness::Different => {
                Ok(Succession::Build { notice: Some(self.lose(loss)?) })
            }
        }
    }

    /// Returns the notice that states the loss, or the refusal.
    fn lose(self, loss: HistoryLoss) -> Result<String, SqlError> {
        let cause = self.cause();
        match loss {
            HistoryLoss::Accepted => Ok(format!("{cause}; its new generation omits them")),
            HistoryLoss::Refused => Err(SqlError::invalid(format!(
                "{cause}, and a new generation would omit them; keep this view and create another, \
                 or add WITH (accept_history_loss = true)"
            ))),
        }
    }

    /// Returns the refusal of a replacement that cannot inherit the state of a dataflow.
    fn dataflow_refusal(self) -> SqlError {
        SqlError::invalid(format!(
            "{}, and a new generation would omit them. A replacement can keep them only if it \
             keeps the options, FROM, WHERE, GROUP BY and every aggregate: start from the query in \
             SHOW VIEWS, which a rename may have rewritten. It can add or shorten idle_after, \
             with the very same query. \
             If a horizon frees its groups, the view must also have selected all \
             their keys, and grouping() of those that are rolled up and can be null. Without GROUP \
             BY, a new column can use only the selected ones, and no window function if the view \
             has a retention. Otherwise keep this view and create another, or add WITH \
             (accept_history_loss = true)",
            self.cause()
        ))
    }

    /// Returns the refusal of a dataflow in the place of a fold.
    fn fold_refusal(self) -> SqlError {
        SqlError::invalid(format!(
            "{}, and a new generation would omit them: the new query needs a dataflow, which \
             cannot take over the state of a fold. A replacement can keep them only if it keeps \
             the options, FROM, WHERE, GROUP BY and every aggregate. Otherwise keep this view and \
             create another, which can read it, or add WITH (accept_history_loss = true)",
            self.cause()
        ))
    }

    fn cause(self) -> String {
        let Deleted { view, stream, events, .. } = self;
        format!(
            "retention has deleted {events} of the events of \"{stream}\" that view \"{view}\" \
             includes"
        )
    }
}

/// Returns true if events of the stream may have expired. Any `ALTER` may have removed a retention.
pub(super) fn may_have_expired(stream: &Stream) -> bool {
    stream.definition.expires() || stream.definition.schema.version() != 0
}

/// Returns true if a fold drops its old windows, and so may have dropped all with deleted events.
fn drops_windows(part: &Maintained) -> bool {
    let kind = part.definition.window.map(|window| window.kind);
    // The events do not tell which sessions have been dropped.
    let has_length = kind.is_some_and(|kind| !matches!(kind, WindowKind::Session { .. }));
    has_length && part.definition.options.retention.is_some()
}
