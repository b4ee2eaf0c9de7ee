//! Gives a view its own rows of a table whose log has lost events that the view has had.
//!
//! A view with a history keeps its state in a recovery. Its operators then hold rows that neither
//! the log nor the rebuilt table has, and only those rows can be retracted. The recovery therefore
//! [saves](Rescued) them from the table's former copy. The view stores them before its next step,
//! and never borrows from that table again.

use std::sync::Arc;

use alluvium_core::ids::StreamId;
use alluvium_core::stream::Frontier;
use alluvium_core::view::View;
use alluvium_formats::columns::PARTITION;
use alluvium_sql::error::SqlError;
use alluvium_views::dataflow::{Progress, Rescued, StorageError, Writes};

use crate::advance::{Stepper, WriteGuard};
use crate::borrowing::set_borrowing;
use crate::copies::{State, StateStore, blocking};
use crate::lender::TableNode;
use crate::maintainer::changed;
use crate::ranges::Pins;
use crate::request::Frontiers;

/// Sets the stored state of a view back to `frontiers`, while its node is stopped. `tables` has the
/// copies of the tables that may have lost some of its events.
///
/// # Errors
/// Fails if the state of the view cannot be read or written.
pub fn set_back(
    view: &dyn StateStore,
    frontiers: &Frontiers,
    tables: &[(StreamId, Arc<dyn StateStore>)],
) -> Result<(), StorageError> {
    let mut progress = progress_in(view)?;
    let unchanged = progress.encode();
    for (table, copy) in tables {
        // An earlier recovery has saved the rows, and the view may not have run since.
        if progress.diverged.contains_key(table) {
            continue;
        }
        let frontier = progress.frontiers.get(table).cloned().unwrap_or_default();
        progress.diverged.insert(*table, frontier.clone());
        if progress.links.borrowing.is_empty() {
            continue;
        }
        let write = |writes: &Writes| view.write(writes, &unchanged);
        let save = |own| Rescued::new(*table, frontier).save(&**copy, &own, &write);
        if let Err(error) = progress_in(&**copy).and_then(save) {
            // The view reports it if it needs the rows.
            tracing::debug!(%error, "cannot save the rows of a table for a view");
        }
    }
    progress.frontiers.clone_from(frontiers);
    view.write(&Writes::default(), &progress.encode())
}

fn progress_in(store: &dyn StateStore) -> Result<Progress, StorageError> {
    Progress::decode(&store.progress()?.unwrap_or_default())
        .map_err(|error| StorageError(format!("the progress of a copy: {error}")))
}

impl Stepper<'_> {
    /// Makes an open state store the rows that a recovery has saved for it.
    pub(crate) async fn finish_recovery(
        &self,
        mut state: WriteGuard,
        pins: &Pins,
    ) -> Result<WriteGuard, SqlError> {
        let is_unfinished = |progress: &&Progress| {
            progress.diverged.values().any(|frontier| !frontier.0.is_empty())
        };
        let Some(progress) = state.progress.as_ref().filter(is_unfinished).cloned() else {
            return Ok(state);
        };
        if state.is_fork() {
            return Err(changed(self.view));
        }

        for to in Vec::from_iter(self.plan.table_nodes()) {
            let borrows = progress.links.borrowing.contains(&to.node);
            let Some(former) = progress.diverged.get(&to.table.id).filter(|_| borrows) else {
                continue;
            };
            let is_stored;
            (state, is_stored) = self.store_rescued(state, &to, former).await?;
            if is_stored {
                state = set_borrowing(state, to.node, false).await?;
            } else if progress.frontiers.get(&to.table.id) == Some(former) {
                state = self.store_again(state, &to, pins).await?;
            } else {
                let name = &self.view.definition.name;
                let reason = format!(
                    "view \"{name}\" has stopped: it has rows of \"{}\" that were lost before a \
                     recovery; restore a backup, or give up its history with REBUILD VIEW {name} \
                     WITH (accept_history_loss = true)",
                    to.table.definition.name
                );
                state.status().error = Some(reason.clone());
                return Err(SqlError::unavailable(reason));
            }
            state.status().tables.remove(&to.node);
        }
        blocking(move || delete_rescued(&mut state, progress.diverged).map(|()| state)).await?
    }

    /// Gives a node the rows that its table had at `frontier`. Returns false if none were saved.
    async fn store_rescued(
        &self,
        mut state: WriteGuard,
        to: &TableNode,
        frontier: &Frontier,
    ) -> Result<(WriteGuard, bool), SqlError> {
        let rescued = Rescued::new(to.table.id, frontier.clone());
        let table_plan = self.host.plan_of(&View::of_table(&to.table))?;
        let table_node = table_plan.table_nodes().next().ok_or_else(|| changed(self.view))?.node;
        let plan = Arc::clone(self.plan);
        let node = to.node;
        let store = move || {
            let mut fingerprints = vec![table_plan.text_fingerprint];
            fingerprints.extend(table_plan.narrower.keys());
            if !rescued.is_from(&*state.store, &fingerprints).map_err(SqlError::unavailable)? {
                return Ok((state, false));
            }

            state.delete_entries(node, usize::MAX)?;
            let table = table_plan.upsert_at(table_node);
            let mut slices = rescued.entries();
            while let Some(entries) = slices.read(&*state.store).map_err(SqlError::unavailable)? {
                state.amend(|stored, progress| {
                    let rows = rescued.select(entries, table, PARTITION)?;
                    let usage = &mut progress.usage[usize::from(node)];
                    plan.upsert_at(node).store_rescued(table, rows, stored, node, usage)
                })?;
            }
            Ok((state, true))
        };
        blocking(store).await?
    }
}

/// Deletes the saved rows of some tables. Blocks.
fn delete_rescued(state: &mut State, tables: Frontiers) -> Result<(), SqlError> {
    for (table, frontier) in tables {
        let mut slices = Rescued::new(table, frontier).entries();
        while let Some(entries) = slices.read(&*state.store).map_err(SqlError::unavailable)? {
            let deletes = entries.into_iter().map(|(key, _)| key).collect();
            state.amend(|_, _| Ok(Writes { deletes, ..Writes::default() }))?;
        }
        state.amend(|_, progress| {
            progress.diverged.insert(table, Frontier::default());
            Ok(Writes::default())
        })?;
    }
    state.status().has_leftovers = true;
    Ok(())
}
