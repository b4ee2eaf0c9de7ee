//! Lets a view use the rows of a table's own copy instead of storing them (ADR 0026).
//!
//! A view stores the rows of a table only to retract them. Once it has caught up, it *borrows* the
//! rows that events replace from the table's copy, and deletes its own. If that copy cannot supply
//! them, the view replays the table's log to store them again. Neither changes its result.
//!
//! It also stores them while an erasure or an heir reads them, and for good after a
//! [recovery](crate::recovery) that has taken events from the table.

use std::sync::Arc;
use std::time::Duration;

use alluvium_core::ids::{Offset, ViewId};
use alluvium_core::meta::version::SHARED_STATE;
use alluvium_core::stream::{Frontier, Stream};
use alluvium_core::view::View;
use alluvium_sql::error::SqlError;
use alluvium_views::dataflow::{Progress, Writes};

use crate::advance::{Stepper, WriteGuard};
use crate::copies::blocking;
use crate::lender::{Lender, TableNode, has_replaced};
use crate::maintainer::{Maintainer, changed};
use crate::permits::StepKind;
use crate::pins::PartitionPin;
use crate::ranges::{Pins, Ranges};
use crate::step_size::StepSize;

/// The time without a step after which a view stops waiting for its table.
const STALL_TOLERATED: Duration = Duration::from_secs(5);

/// The longest wait for the lock of a table when a view asks to borrow. It asks again later.
const LOCK_WAIT_MAX: Duration = Duration::from_millis(100);

impl Stepper<'_> {
    /// Advances the tables from which an open state borrows over `pins`, and returns them. A node
    /// whose table cannot lend stores its rows again.
    pub(crate) async fn lenders(
        &self,
        mut state: WriteGuard,
        pins: &Pins,
    ) -> Result<(WriteGuard, Vec<Lender>), SqlError> {
        let mut lenders = Vec::new();
        for to in Vec::from_iter(self.plan.table_nodes()) {
            let Some(unread) = unread_by(&to, &state, pins) else { continue };
            if !state.is_fork() && !self.host.holds_table(&to.table) {
                state = self.store_again(state, &to, pins).await?;
                continue;
            }
            if unread.iter().all(|pin| pin.end <= pin.start) {
                continue;
            }
            // A view loads a snapshot only into its own rows, so that the log can always tell them.
            let mut starts = unread.iter().zip(&pins[&to.table.id].1);
            let must_load = starts.any(|(unread, whole)| unread.start < whole.start);
            let lender = if must_load { None } else { self.lender(&to, &unread, pins).await? };
            match lender {
                Some(lender) => lenders.push(lender),
                None if state.is_fork() => return Err(changed(self.view)),
                None => state = self.store_again(state, &to, pins).await?,
            }
        }
        Ok((state, lenders))
    }

    /// Makes an open state store the rows of all its tables, until it is next maintained.
    pub(crate) async fn stop_borrowing(
        &self,
        mut state: WriteGuard,
        pins: &Pins,
    ) -> Result<WriteGuard, SqlError> {
        for to in Vec::from_iter(self.plan.table_nodes()) {
            state = self.store_again(state, &to, pins).await?;
        }
        Ok(state)
    }

    async fn lender(
        &self,
        to: &TableNode,
        unread: &[PartitionPin],
        pins: &Pins,
    ) -> Result<Option<Lender>, SqlError> {
        let view = View::of_table(&to.table);
        let plan = self.host.plan_of(&view)?;
        let present = &plan.streams[0].definition.schema;
        let planned = &to.table.definition.schema;
        if present.columns() != planned.columns()
            || present.stored_columns() != planned.stored_columns()
        {
            return Err(changed(self.view));
        }
        let copy = self.dataflows.copy(view.id, 0);
        let maintainer = Maintainer { host: self.host, time: None, closed: None };
        let mut reach = maintainer.reach_boxed(&view, &plan, pins);
        let position = || copy.status.lock().progress.frontiers.clone();
        let held = loop {
            let before = position();
            match tokio::time::timeout(STALL_TOLERATED, &mut reach).await {
                Ok(reached) => break reached.ok(),
                Err(_) if before == position() => break None,
                Err(_) => {}
            }
        };
        drop(reach);
        let can_lend = |held: &_| has_replaced(held, unread);
        let held = held.filter(|held| held.progress.as_ref().is_some_and(can_lend));
        let clear_count = held.map(|held| held.status().clear_count);
        Ok(clear_count.map(|clear_count| Lender { to: to.clone(), plan, copy, clear_count }))
    }

    /// Stores the rows that a table had at the frontier of a node, if that borrows them.
    pub(crate) async fn store_again(
        &self,
        mut state: WriteGuard,
        to: &TableNode,
        pins: &Pins,
    ) -> Result<WriteGuard, SqlError> {
        let Some(unread) = unread_by(to, &state, pins) else { return Ok(state) };
        let TableNode { node, scan, ref table } = *to;
        state = blocking(move || state.delete_entries(node, usize::MAX).map(|()| state)).await??;
        let (stream, whole) = &pins[&table.id];
        let mut position = Progress::default();
        let mut size = StepSize::new(self.dataflows.step_events_max);
        loop {
            // The events of a snapshot can lie among the unread ones.
            let mut read = whole.clone();
            for (pin, unread) in read.iter_mut().zip(&unread) {
                // The view has had nothing of a partition whose snapshot it has yet to load.
                pin.start = pin.start.min(unread.start);
                let needs_snapshot = position.next(table.id, pin.partition) < pin.start
                    || position.loading.contains_key(&(table.id, pin.partition));
                if !needs_snapshot {
                    pin.end = unread.start;
                }
            }
            let mut next = position.clone();
            let read = Pins::from([(table.id, (Arc::clone(stream), read))]);
            let mut ranges = Ranges::next(&mut next, read, size.events_max)?;
            ranges.scans = Some(vec![scan]);
            if ranges.count == 0 {
                break;
            }

            let kind = if size.is_smallest { StepKind::Oversized } else { StepKind::View };
            let permit = self.dataflows.steps.acquire(kind).await?;
            let mut bytes_left = if size.is_smallest { usize::MAX } else { permit.bytes / 2 };
            let Some(events) = self.events(&ranges, &mut next, &mut bytes_left).await? else {
                size.shrink(ranges.count, false);
                continue;
            };
            let limits = self.limits(&state, size, ranges.count, usize::MAX);
            let plan = Arc::clone(self.plan);
            let store = move || {
                state.amend(|stored, progress| {
                    let usage = &mut progress.usage[usize::from(node)];
                    plan.upsert_at(node).store_again(&events[scan], stored, node, usage, &limits)
                })?;
                drop(permit);
                Ok::<_, SqlError>(state)
            };
            state = blocking(store).await??;
            size.grow();
            position = next;
        }
        set_borrowing(state, node, false).await
    }

    /// Lets the nodes of a view that has caught up borrow, and deletes a slice of their own rows.
    pub(crate) async fn begin_borrowing(
        &self,
        mut state: WriteGuard,
    ) -> Result<WriteGuard, SqlError> {
        if self.plan.is_table || self.host.cluster_version() < SHARED_STATE {
            return Ok(state);
        }
        for TableNode { node, table, .. } in Vec::from_iter(self.plan.table_nodes()) {
            let progress = state.progress.as_ref().ok_or_else(|| changed(self.view))?;
            if progress.diverged.contains_key(&table.id) {
                continue;
            }
            if !self.host.holds_table(&table) {
                state.status().tables.remove(&node);
                continue;
            }
            state.status().tables.insert(node, table.id);
            let has_rows = progress.usage[usize::from(node)].entries != 0;
            if !progress.links.borrowing.contains(&node) {
                let Some(from) = self.ask_to_lend(&table).await? else { continue };
                let is_passed =
                    |(partition, from): (&_, &Offset)| *from <= progress.next(table.id, *partition);
                if !from.0.iter().all(is_passed) {
                    continue;
                }
                state = set_borrowing(state, node, true).await?;
            }
            if has_rows {
                state = blocking(move || state.delete_entries(node, 1).map(|()| state)).await??;
            }
        }
        Ok(state)
    }

    /// Makes a table keep its replaced rows, and returns the offsets from which it has them.
    async fn ask_to_lend(&self, table: &Stream) -> Result<Option<Frontier>, SqlError> {
        let Some(copy) = self.dataflows.existing_copy(ViewId::of_table(table.id)) else {
            return Ok(None);
        };
        let locked = tokio::time::timeout(LOCK_WAIT_MAX, Arc::clone(&copy.state).write_owned());
        let Some(mut state) = locked.await.ok().filter(|state| state.is_readable) else {
            return Ok(None);
        };
        let id = table.id;
        let ask = move || {
            state.amend(|_, progress| {
                let present = progress.frontiers.get(&id).cloned();
                progress.links.replaced_from = progress.links.replaced_from.take().or(present);
                Ok(Writes::default())
            })?;
            Ok(state.progress.as_ref().and_then(|it| it.links.replaced_from.clone()))
        };
        blocking(ask).await?
    }
}

/// Returns the events of `pins` that a node has yet to get, if it borrows.
fn unread_by(to: &TableNode, state: &WriteGuard, pins: &Pins) -> Option<Vec<PartitionPin>> {
    let progress = state.progress.as_ref().filter(|it| it.links.borrowing.contains(&to.node))?;
    let mut unread = pins[&to.table.id].1.clone();
    for pin in &mut unread {
        pin.start = progress.next(to.table.id, pin.partition);
    }
    Some(unread)
}

pub(crate) async fn set_borrowing(
    mut state: WriteGuard,
    node: u16,
    borrows: bool,
) -> Result<WriteGuard, SqlError> {
    let set = move || {
        state.cache = None;
        state.amend(|_, progress| {
            progress.links.borrowing.remove(&node);
            progress.links.borrowing.extend(borrows.then_some(node));
            Ok(Writes::default())
        })?;
        Ok(state)
    };
    blocking(set).await?
}
