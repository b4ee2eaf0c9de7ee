//! Cursors: `DECLARE`, `FETCH` and `MOVE`.
//!
//! A cursor is a portal whose query is running. It reads the snapshot at its `DECLARE`, computes
//! rows as they are fetched, and keeps none of them, so it moves only forward. The node's time
//! limit applies to its whole life, and the session's to each `FETCH`.

use alluvium_base::clock::Stopwatch;

use super::commands::Bound;
use super::portals::Portal;
use super::transaction::needs_block;
use super::{Session, SessionError, protocol_violation};
use crate::pgwire::command::{Declare, Distance, Fetch};
use crate::pgwire::message::Fault;
use crate::pgwire::values::Columns;

/// The maximum number of cursors in a session. Each counts as a running statement of the node.
const CURSORS_MAX: usize = 64;

/// What distinguishes a declared cursor from other portals.
#[derive(Clone, Copy, Debug)]
pub(super) struct Cursor {
    /// The number of cursors that the session had declared before this one.
    pub(super) number: u64,
    /// True if the cursor outlives a transaction that commits.
    pub(super) is_held: bool,
}

impl Session {
    pub(super) async fn declare(
        &mut self,
        declare: &Declare,
        bound: Bound<'_>,
    ) -> Result<(), SessionError> {
        let Declare { name, is_binary, is_held, query_start } = declare;
        if !is_held && !self.transaction.is_block() {
            return Err(needs_block("DECLARE CURSOR").into());
        }
        if self.portals.contains_key(name) {
            return Err(Fault::error("42P03", format!("cursor \"{name}\" already exists")).into());
        }
        if CURSORS_MAX <= self.portals.values().filter(|portal| portal.cursor.is_some()).count() {
            let message = format!("a session may have at most {CURSORS_MAX} open cursors");
            return Err(Fault::error("53400", message).into());
        }
        let (head, query) = bound.sql.split_at(*query_start);
        let mut request = self.request(query);
        (request.parameters, request.timeout) = (bound.parameters.to_vec(), None);
        let open = self.open(request).await.map_err(|error| error.behind(head))?;
        let cursor = Cursor { number: self.cursor_count, is_held: *is_held };
        self.cursor_count += 1;
        self.portals.insert(name.clone(), Portal::declared(cursor, open, *is_binary));
        Ok(())
    }

    pub(super) fn take_cursor(&mut self, name: &str) -> Result<Portal, Fault> {
        let found = self.portals.remove(name);
        found.ok_or_else(|| Fault::error("34000", format!("cursor \"{name}\" does not exist")))
    }

    /// Runs a `FETCH` or `MOVE`. If it stops because it has sent `max_rows`, returns the distance
    /// that remains instead of writing the command tag.
    pub(super) async fn fetch(
        &mut self,
        fetch: &Fetch,
        formats: &[i16],
        max_rows: u64,
    ) -> Result<Option<Distance>, SessionError> {
        let mut portal = self.take_cursor(&fetch.cursor)?;
        let fetched = self.fetch_from(&mut portal, fetch, formats, max_rows).await;
        // A cursor whose query has failed is closed, so that its result cannot seem complete.
        if portal.open.as_ref().is_none_or(|open| !open.has_failed) {
            self.portals.insert(fetch.cursor.clone(), portal);
        }
        fetched.map_err(SessionError::without_place)
    }

    async fn fetch_from(
        &mut self,
        portal: &mut Portal,
        fetch: &Fetch,
        formats: &[i16],
        max_rows: u64,
    ) -> Result<Option<Distance>, SessionError> {
        let Some(schema) = portal.schema() else {
            let message = format!("portal \"{}\" is not a query", fetch.cursor);
            return Err(Fault::error("55000", message).into());
        };
        let columns = Columns::new(&schema, formats).map_err(protocol_violation)?;
        let open = self.started(portal).await?;
        let (skipped, wanted) = span(fetch, open.row_count).ok_or_else(|| {
            Fault::error("55000", "cursor can only scan forward; declare it again to start over")
        })?;
        let timeout = self.settings.current.statement_timeout;
        open.deadline = timeout.map(|timeout| (Stopwatch::start(), timeout));
        self.rows(open, None, skipped).await?;
        let columns = fetch.returns_rows.then_some(&columns);
        let max_rows = if fetch.returns_rows { wanted.min(max_rows) } else { wanted };
        let count = self.rows(open, columns, max_rows).await?;
        open.deadline = None;
        if count == max_rows && count < wanted {
            return Ok(Some(Distance::Forward(wanted - count)));
        }
        let command = if fetch.returns_rows { "FETCH" } else { "MOVE" };
        self.wire.out.complete(&format!("{command} {count}"));
        Ok(None)
    }
}

/// Returns how many rows to skip and how many to take after `position` rows, or `None` if that
/// needs a row which the cursor has passed.
fn span(fetch: &Fetch, position: u64) -> Option<(u64, u64)> {
    let stays = (position == 0 || !fetch.returns_rows).then_some((0, 0));
    match fetch.distance {
        Distance::Forward(0) | Distance::Relative(0) => stays,
        Distance::Absolute(number) if number == position => stays,
        Distance::Forward(count) => Some((0, count)),
        Distance::Relative(ahead) => Some((ahead - 1, 1)),
        Distance::Absolute(number) => Some((number.checked_sub(position)? - 1, 1)),
        Distance::Backward => None,
    }
}
