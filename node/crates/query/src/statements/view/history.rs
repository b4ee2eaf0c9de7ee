//! Keeps `CREATE OR REPLACE` and `REBUILD VIEW` from silently discarding a view's history.
//!
//! A new generation folds the events that the stream still retains. The effect of older events
//! exists only in the current state, and is lost unless the new generation inherits that state.

use std::time::Duration;

use alluvium_core::view::{View, ViewDefinition};
use alluvium_sql::error::SqlError;
use alluvium_sql::parser::view::HistoryLoss;
use alluvium_views::fold::WindowKind;
use alluvium_views::plan::Maintained;

use super::dataflow_history;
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
    let lost = self::deleted(context, view, known).await?;
    let notice = lost.map(|lost| lost.of(view).lose(loss)).transpose()?;
    let mut notices = Vec::from_iter(notice);
    notices.extend(dataflow_history::check_readers(context, &view.definition.name, loss)?);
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
    if view.definition.options.dataflow {
        let deleted = dataflow_history::deleted(context, view);
        return Ok(deleted.map(|(stream, events)| Lost { stream, events, carries_over: false }));
    }
    let Some(part) = known.maintained.as_ref().filter(|part| outlives_events(part)) else {
        return Ok(None);
    };
    // Without a retention no event expires now, so any replica knows which ones have.
    let freshness = match part.stream.definition.retention {
        Some(_) => Freshness::Linearizable,
        None => Freshness::AtLeast(Vec::new()),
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
        let Deleted { view, stream, events, .. } = self;
        let cause = format!(
            "retention has deleted {events} of the events of \"{stream}\" that view \"{view}\" \
             includes"
        );
        match loss {
            HistoryLoss::Accepted => Ok(format!("{cause}; its new generation omits them")),
            HistoryLoss::Refused => Err(SqlError::invalid(format!(
                "{cause}, and a new generation would omit them; keep this view and create another, \
                 or add WITH (accept_history_loss = true)"
            ))),
        }
    }
}

/// Returns true if the view's groups can include events that the stream's retention has deleted.
fn outlives_events(part: &Maintained) -> bool {
    // The stream may have had a retention.
    let Some(kept) = part.stream.definition.retention else { return true };
    let options = &part.definition.options;
    let (Some(window), Some(retention)) = (part.definition.window, options.retention) else {
        return true;
    };
    let length = match window.kind {
        WindowKind::Tumble { size } | WindowKind::Zoned { size } | WindowKind::Hop { size, .. } => {
            size.unsigned_abs()
        }
        // A session has no maximum length.
        WindowKind::Session { .. } => return true,
    };
    kept < retention.saturating_add(options.lateness).saturating_add(Duration::from_micros(length))
}
