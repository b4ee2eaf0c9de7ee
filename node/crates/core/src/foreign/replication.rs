//! What the catalog knows of the tables that a source replicates from PostgreSQL (ADR 0017).
//!
//! ```text
//! replication: attempt u64 | statuses | count u32 | each repair: table text | count u64
//! statuses:    count u32 | each: table text | state u8 | reason text | copies u64 | gate
//! gate:        closed flag | id u64 if closed | count u32 | each: partition u32 | offset u64
//! ```

use std::collections::BTreeMap;
use std::time::Duration;

use super::{Definition, ForeignCatalog, ForeignObject, Link, Remote};
use crate::codec::{Malformed, Reader, Writer};
use crate::ids::{Offset, PartitionNumber};
use crate::stream::Frontier;
use crate::time::Time;

/// The lag from which reads get a notice.
const LAG_NOTICED: Duration = Duration::from_secs(60);

/// A table of PostgreSQL and its copy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SourceTable {
    /// The schema on the server.
    pub schema: String,
    /// The name on the server.
    pub table: String,
    /// The name of the copy.
    pub local: String,
}

/// The state of a source's tables. It is empty below cluster version 11.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Replication {
    /// The number of the newest attempt to run the source. Older ones can change nothing.
    pub attempt: u64,
    /// The last report on each table.
    pub tables: Statuses,
    /// The number of comparisons that were requested for each table.
    pub repairs: BTreeMap<String, u64>,
}

/// Reports on tables, by their local names.
pub type Statuses = BTreeMap<String, TableStatus>;

/// A report on one table.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TableStatus {
    /// The state.
    pub state: TableState,
    /// The cause of the state, or a remark on a running table. It may be empty.
    pub reason: String,
    /// The number of completed copies.
    pub copies: u64,
    /// The offsets at which the table may be read.
    pub gate: Gate,
}

/// The state of a copy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TableState {
    /// The table is being copied or compared.
    #[default]
    Copying,
    /// It follows the server.
    Running,
    /// It gets no changes at present.
    Stale,
    /// It cannot be copied until someone removes the cause.
    Failing,
}

/// Hides the parts of a change that is too large for one transaction.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Gate {
    /// No read may end before this frontier, since it could be inside an earlier change.
    pub frontier: Frontier,
    /// The id of an unfinished change. While there is one, all reads end at the frontier.
    pub closed_for: Option<u64>,
}

/// The answer of a [`Gate`] to a read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Admission {
    /// The read may go on.
    Granted,
    /// It must end at this earlier frontier.
    Limited(Frontier),
    /// It must take another cut, which includes this frontier.
    Behind(Frontier),
}

impl Gate {
    /// Decides on a read. The gate must be from a catalog that is newer than the read's events.
    #[must_use]
    pub fn admit(&self, read: &Frontier) -> Admission {
        let mut needed = read.clone();
        needed.merge(&self.frontier);
        if needed != *read {
            Admission::Behind(needed)
        } else if self.closed_for.is_some() && *read != self.frontier {
            Admission::Limited(self.frontier.clone())
        } else {
            Admission::Granted
        }
    }
}

impl TableState {
    /// All states, in the order of their tags.
    const ALL: [TableState; 4] =
        [TableState::Copying, TableState::Running, TableState::Stale, TableState::Failing];

    /// Returns the name in the system table.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            TableState::Copying => "copying",
            TableState::Running => "running",
            TableState::Stale => "stale",
            TableState::Failing => "failing",
        }
    }
}

impl ForeignObject {
    /// Returns the ends of a source that uses logical replication.
    #[must_use]
    pub fn replication_link(&self) -> Option<&Link> {
        let Definition::Source(link) = &self.definition else { return None };
        let is_postgres = matches!(link.remote, Remote::Table { .. } | Remote::Schema { .. });
        let polls = link.options.get("mode").is_some_and(|mode| mode == "poll");
        (is_postgres && !polls).then_some(link)
    }

    /// Returns the tables that a source replicates.
    #[must_use]
    pub fn source_tables(&self) -> Vec<SourceTable> {
        let Some(link) = self.replication_link() else { return Vec::new() };
        match link.remote.clone() {
            Remote::Schema { tables, .. } => tables,
            Remote::Table { schema, table, .. } => {
                vec![SourceTable { schema, table, local: link.local.clone() }]
            }
            Remote::Files { .. } | Remote::Topic { .. } => Vec::new(),
        }
    }

    /// Returns true if this is a source that mirrors a topic into a local stream.
    #[must_use]
    pub fn mirrors(&self, stream: &str) -> bool {
        let Definition::Source(link) = &self.definition else { return false };
        link.local == stream && link.options.get("mode").is_some_and(|mode| mode == "mirror")
    }

    /// Returns true if this source replicates into a local table.
    #[must_use]
    pub fn replicates(&self, table: &str) -> bool {
        self.replication_link().is_some_and(|link| link.locals().any(|local| local == table))
    }

    /// Returns the status of a table, in the light of the status of the whole source.
    #[must_use]
    pub fn table_status(&self, table: &str) -> TableStatus {
        let tables = &self.replication.tables;
        let mut status = tables.get(table).cloned().unwrap_or_default();
        // Below cluster version 11, the source's status is that of its only table.
        if self.replication.attempt == 0 && self.status.is_following {
            status.state = TableState::Running;
        }
        if self.is_halted() {
            status.state = TableState::Stale;
            status.reason = format!("the source is {}", self.state());
        }
        status
    }

    /// Returns true if no table gets changes. A source whose error is that of one table goes on
    /// with the others.
    fn is_halted(&self) -> bool {
        let error = self.status.last_error.as_ref().map(|(_, error)| error);
        let is_cause = |table: &TableStatus| Some(&table.reason) == error;
        self.is_paused
            || (self.status.is_failing && !self.replication.tables.values().any(is_cause))
    }

    fn notice(&self, table: &str, now: Time) -> Option<String> {
        let lag = self.status.lag(now);
        let problem = match self.table_status(table).state {
            _ if self.is_halted() => format!("is {}", self.state()),
            TableState::Running if lag < LAG_NOTICED => return None,
            TableState::Running => format!("is {} s behind", lag.as_secs()),
            TableState::Copying | TableState::Stale => format!("is copying \"{table}\""),
            TableState::Failing => format!("cannot copy \"{table}\""),
        };
        Some(format!(
            "source \"{}\" {problem}, so the result may differ from PostgreSQL's; see \
             system.sources and system.source_tables",
            self.name
        ))
    }
}

/// Returns the warnings for a read of some streams and tables, at most one for each source.
#[must_use]
pub fn notices(catalog: &ForeignCatalog, read: &[&str], now: Time) -> Vec<String> {
    let notices = catalog.values().filter_map(|source| {
        let mut own = read.iter().filter(|table| source.replicates(table));
        own.find_map(|table| source.notice(table, now))
    });
    notices.collect()
}

impl Replication {
    /// Returns the tables whose gates are closed, each with the id of its change.
    pub fn closed_gates(&self) -> impl Iterator<Item = (&String, u64)> {
        self.tables.iter().filter_map(|(name, status)| Some((name, status.gate.closed_for?)))
    }

    pub(crate) fn request_repair(&mut self, table: String) {
        let count = self.repairs.entry(table).or_default();
        *count = count.wrapping_add(1);
    }

    /// Forgets the gates, whose offsets a restored table may lack, and has each table compared.
    pub(crate) fn restore(&mut self) {
        for table in std::mem::take(&mut self.tables).into_keys() {
            self.request_repair(table);
        }
    }

    pub(crate) fn encode(&self, writer: &mut Writer) {
        writer.u64(self.attempt);
        encode_statuses(writer, &self.tables);
        writer.count(self.repairs.len());
        for (table, count) in &self.repairs {
            writer.text(table);
            writer.u64(*count);
        }
    }

    pub(crate) fn decode(reader: &mut Reader<'_>) -> Result<Replication, Malformed> {
        let attempt = reader.u64()?;
        let tables = decode_statuses(reader)?;
        let mut repairs = BTreeMap::new();
        for _ in 0..reader.count(12)? {
            repairs.insert(reader.text()?.to_owned(), reader.u64()?);
        }
        Ok(Replication { attempt, tables, repairs })
    }
}

pub(crate) fn encode_statuses(writer: &mut Writer, statuses: &Statuses) {
    writer.count(statuses.len());
    for (table, TableStatus { state, reason, copies, gate }) in statuses {
        writer.text(table);
        writer.u8(*state as u8);
        writer.text(reason);
        writer.u64(*copies);
        writer.flag(gate.closed_for.is_some());
        if let Some(id) = gate.closed_for {
            writer.u64(id);
        }
        writer.count(gate.frontier.0.len());
        for (partition, offset) in &gate.frontier.0 {
            writer.u32(partition.0);
            writer.u64(offset.0);
        }
    }
}

pub(crate) fn decode_statuses(reader: &mut Reader<'_>) -> Result<Statuses, Malformed> {
    let mut statuses = Statuses::new();
    for _ in 0..reader.count(22)? {
        let table = reader.text()?.to_owned();
        let state = TableState::ALL.get(usize::from(reader.u8()?)).copied();
        let state = state.ok_or_else(|| Malformed::inconsistent("unknown state of a table"))?;
        let reason = reader.text()?.to_owned();
        let copies = reader.u64()?;
        let closed_for = reader.flag()?.then(|| reader.u64()).transpose()?;
        let mut frontier = Frontier::default();
        for _ in 0..reader.count(12)? {
            frontier.0.insert(PartitionNumber(reader.u32()?), Offset(reader.u64()?));
        }
        let gate = Gate { frontier, closed_for };
        statuses.insert(table, TableStatus { state, reason, copies, gate });
    }
    Ok(statuses)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(offsets: [u64; 2]) -> Frontier {
        Frontier((0..).map(PartitionNumber).zip(offsets.map(Offset)).collect())
    }

    #[test]
    fn no_read_ends_inside_a_hidden_change() {
        assert_eq!(Gate::default().admit(&at([1, 2])), Admission::Granted);
        let closed = Gate { frontier: at([5, 5]), closed_for: Some(1) };
        assert_eq!(closed.admit(&at([5, 5])), Admission::Granted);
        assert_eq!(closed.admit(&at([7, 5])), Admission::Limited(at([5, 5])));
        assert_eq!(closed.admit(&at([7, 4])), Admission::Behind(at([7, 5])));
        let open = Gate { frontier: at([9, 9]), closed_for: None };
        assert_eq!(open.admit(&at([7, 9])), Admission::Behind(at([9, 9])));
        assert_eq!(open.admit(&at([12, 9])), Admission::Granted);
    }
}
