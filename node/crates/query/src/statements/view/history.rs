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

/// Checks that a view may be rebuilt, and returns the notice of an accepted loss.
pub(crate) async fn check_rebuild(
    context: &Context,
    view: &View,
    known: &CompiledView,
    loss: HistoryLoss,
) -> Result<Option<String>, SqlError> {
    self::deleted(context, view, known).await?.map(|deleted| deleted.lose(loss)).transpose()
}

/// Returns true if the stream still has every event that the view includes.
pub(crate) async fn has_all_events(
    context: &Context,
    view: &View,
    known: &CompiledView,
) -> Result<bool, SqlError> {
    Ok(self::deleted(context, view, known).await?.is_none())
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
    let Some(deleted) = self::deleted(context, view, known).await? else {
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
    deleted.replace(likeness, loss)
}

/// Returns the history that only the view's state holds, if there is any.
async fn deleted<'a>(
    context: &Context,
    view: &'a View,
    known: &'a CompiledView,
) -> Result<Option<Deleted<'a>>, SqlError> {
    let Some(part) = known.maintained.as_ref().filter(|part| outlives_events(part)) else {
        return Ok(None);
    };
    let pins = context.host.pin(&part.stream, &Freshness::Linearizable).await?;
    let history = context.host.view_history(view).await?;
    let events = pins.iter().map(|pin| {
        let start = history.starts.0.get(&pin.partition).copied().unwrap_or_default();
        pin.start.0.saturating_sub(start.0)
    });
    let deleted = Deleted {
        view: &view.definition.name,
        stream: &part.stream.definition.name,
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
    let Some(kept) = part.stream.definition.retention else { return false };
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
