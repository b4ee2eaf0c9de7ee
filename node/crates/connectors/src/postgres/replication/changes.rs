//! Collects the changes of one table, and turns them into events.
//!
//! Two kinds of change need the local row. An update omits the large values that it has left alone,
//! and a change in a table without a key does not say which of several equal rows it means.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use alluvium_base::clock;
use pg_walstream::{ColumnInfo, TupleData};

use super::stream::malformed;
use super::{Binding, CopyColumns, RowMessage};
use crate::Result;
use crate::postgres::Row;

/// The size that an omitted value is assumed to have.
const OMITTED_BYTES: usize = 16 << 10;

/// Local rows, by the values of their identity.
pub type KnownRows = HashMap<Row, Vec<Row>>;

/// A row to write or to delete, with all local columns.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    pub(super) row: Row,
    pub(super) is_deleted: bool,
    /// The columns whose values are not known yet.
    pub(super) omitted: Vec<usize>,
}

/// An insert, update or delete. Only the identity of the old row is reliable.
#[derive(Debug)]
struct Change {
    old: Option<Row>,
    new: Option<Event>,
}

/// The changes of a table that are not events yet.
#[derive(Debug)]
pub struct Changes {
    /// The table.
    pub binding: Arc<Binding>,
    /// The server's last description of its tuples.
    sent: Arc<[ColumnInfo]>,
    /// The index in a tuple of each copied column that is not generated.
    positions: Vec<Option<usize>>,
    changes: Vec<Change>,
}

impl Changes {
    /// Starts without changes.
    #[must_use]
    pub fn new(binding: Arc<Binding>) -> Changes {
        Changes { binding, sent: Vec::new().into(), positions: Vec::new(), changes: Vec::new() }
    }

    /// Returns true if there is no change.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.changes.is_empty()
    }

    /// Discards the changes.
    pub fn clear(&mut self) {
        self.changes.clear();
    }

    /// Adds a change and returns its size. Fails if it was made under another definition.
    pub fn push(&mut self, message: &RowMessage) -> Result<usize> {
        // A partition may have come and gone between two inspections.
        let upstream = &self.binding.upstream;
        if message.described.is_some_and(|oid| upstream.members().all(|own| own != u64::from(oid)))
        {
            return Err(upstream.refusal("has had another partition"));
        }
        if !Arc::ptr_eq(&self.sent, &message.columns) {
            let positions = self.positions_in(&message.columns);
            self.positions = positions.ok_or_else(|| upstream.refusal("has had other columns"))?;
            self.sent = Arc::clone(&message.columns);
        }
        let old = message.old.as_ref();
        let change = Change {
            old: old.map(|tuple| self.event(tuple, None)).transpose()?.map(|event| event.row),
            new: message.new.as_ref().map(|tuple| self.event(tuple, old)).transpose()?,
        };

        let mut bytes = change.new.as_ref().map_or(0, |new| OMITTED_BYTES * new.omitted.len());
        for row in change.old.iter().chain(change.new.iter().map(|new| &new.row)) {
            if self.binding.columns.identity.iter().any(|at| row[*at].is_none()) {
                return Err(upstream.refusal("has had another replica identity"));
            }
            bytes += size_of_val(&row[..]) + row.iter().flatten().map(String::len).sum::<usize>();
        }
        self.changes.push(change);
        Ok(bytes + size_of::<Change>())
    }

    fn positions_in(&self, sent: &[ColumnInfo]) -> Option<Vec<Option<usize>>> {
        let Binding { columns, remote, upstream, .. } = &*self.binding;
        // The identity of a partitioned table says nothing about those of its partitions.
        let has_identity = !upstream.flag("is_partitioned");
        // The stream has no numbers of columns, and a name may have been another column's for a
        // while. But a place changes only with a drop, which the shape shows.
        let is_generated = |name: &str| {
            upstream.table.columns.iter().any(|column| column.is_generated && column.name == name)
        };
        let places = Vec::from_iter((0..sent.len()).filter(|at| !is_generated(&sent[*at].name)));
        let positions = remote.iter().zip(&columns.all).map(|(column, own)| {
            if column.is_generated {
                return Some(None);
            }
            let at = *places.get(upstream.place(&column.name))?;
            let is_same = *sent[at].name == *column.name
                && (sent[at].type_id, sent[at].type_modifier) == column.declared;
            let is_needed = has_identity && (own.options.is_key || columns.is_keyless());
            (is_same && (sent[at].is_key() || !is_needed)).then_some(Some(at))
        });
        positions.collect()
    }

    fn event(&self, tuple: &TupleData, old: Option<&TupleData>) -> Result<Event> {
        let mut row: Row = vec![None; self.positions.len()];
        let mut omitted = Vec::new();
        for (index, at) in self.positions.iter().enumerate() {
            let Some(at) = *at else { continue };
            let mut value = tuple.get_column(at).ok_or_else(|| malformed("a row is too short"))?;
            if value.is_unchanged() {
                // A large value is not null, so a null in the old tuple means that it lacks it too.
                match old.and_then(|old| old.get_column(at)).filter(|old| old.is_text()) {
                    Some(old) => value = old,
                    None => omitted.push(index),
                }
            }
            if value.is_text() {
                let text = str::from_utf8(value.as_bytes()).map_err(malformed)?;
                row[index] = Some(self.binding.remote[index].trimmed(text).to_owned());
            }
        }
        if self.binding.columns.is_keyless() {
            let hash = self.binding.row_hash(row.iter().map(Option::as_deref));
            row.push(omitted.is_empty().then_some(hash));
            row.push(Some(clock::random_id().cast_signed().to_string()));
        }
        Ok(Event { row, is_deleted: false, omitted })
    }

    /// Returns the identities of the local rows that [`Changes::take`] needs, each with the most
    /// rows that it takes.
    #[must_use]
    pub fn wanted(&self) -> BTreeMap<Row, usize> {
        let columns = &self.binding.columns;
        let mut wanted: BTreeMap<Row, usize> = BTreeMap::new();
        for identity in self.changes.iter().filter_map(|change| change.wanted(columns)) {
            *wanted.entry(identity).or_default() += 1;
        }
        wanted
    }

    /// Removes the changes, and returns their events. `known` has an entry for each wanted row.
    pub fn take(&mut self, known: KnownRows) -> Vec<Event> {
        resolve(&self.binding.columns, std::mem::take(&mut self.changes), known)
    }
}

impl Change {
    fn wanted(&self, columns: &CopyColumns) -> Option<Row> {
        if columns.is_keyless() {
            return self.old.as_ref().map(|old| identity(columns, old));
        }
        let new = self.new.as_ref().filter(|new| !new.omitted.is_empty())?;
        Some(identity(columns, self.old.as_ref().unwrap_or(&new.row)))
    }
}

fn identity(columns: &CopyColumns, row: &Row) -> Row {
    columns.identity.iter().map(|at| row[*at].clone()).collect()
}

/// Applies changes to the known rows in order, so that each finds what those before it have left.
fn resolve(columns: &CopyColumns, changes: Vec<Change>, mut known: KnownRows) -> Vec<Event> {
    let mut events = Vec::with_capacity(changes.len());
    for Change { old, mut new } in changes {
        // Take out the row that the change replaces. An insert without a key replaces none.
        let same_key = new.as_ref().map(|new| &new.row).filter(|_| !columns.is_keyless());
        let named = old.as_ref().or(same_key).filter(|_| !known.is_empty());
        let replaced = named.and_then(|row| known.get_mut(&identity(columns, row))?.pop());
        if let (Some(new), Some(replaced)) = (&mut new, &replaced) {
            for at in std::mem::take(&mut new.omitted) {
                new.row[at].clone_from(&replaced[at]);
            }
        }

        // Delete it, unless the new row has its key.
        let gone = if columns.is_keyless() { replaced } else { old };
        let is_gone = |row: &Row| {
            new.as_ref().is_none_or(|new| columns.key.iter().any(|at| new.row[*at] != row[*at]))
        };
        if let Some(row) = gone.filter(is_gone) {
            let values = row.into_iter().zip(&columns.all);
            let row = values.map(|(text, column)| text.filter(|_| column.options.is_key)).collect();
            events.push(Event { row, is_deleted: true, omitted: Vec::new() });
        }

        let Some(new) = new else { continue };
        if !known.is_empty()
            && new.omitted.is_empty()
            && let Some(rows) = known.get_mut(&identity(columns, &new.row))
        {
            rows.push(new.row.clone());
        }
        events.push(new);
    }
    events
}

#[cfg(test)]
mod tests {
    use alluvium_core::schema::{Column, ColumnType};

    use super::super::columns::{ROW_HASH, ROW_ID};
    use super::*;

    /// Returns a column `body`, and then those of a key.
    fn columns(key: &[&str]) -> CopyColumns {
        let mut all = vec![Column::new("body", ColumnType::Text, true)];
        all.extend(key.iter().map(|name| Column::new(*name, ColumnType::Text, false)));
        all[1..].iter_mut().for_each(|column| column.options.is_key = true);
        CopyColumns::new(all)
    }

    /// Reads values, of which `-` is null and `?` is omitted.
    fn row(text: &str) -> Row {
        text.split(' ').map(|word| (!"-?".contains(word)).then(|| word.to_owned())).collect()
    }

    fn event(text: &str) -> Event {
        let omitted = Vec::from_iter(text.starts_with('?').then_some(0));
        Event { row: row(text), is_deleted: text.starts_with('-'), omitted }
    }

    fn events(columns: &CopyColumns, stored: &[&str], changes: &[[&str; 2]]) -> Vec<Event> {
        let changes = Vec::from_iter(changes.iter().map(|[old, new]| Change {
            old: (!old.is_empty()).then(|| row(old)),
            new: (!new.is_empty()).then(|| event(new)),
        }));
        let mut known = KnownRows::new();
        for wanted in changes.iter().filter_map(|change| change.wanted(columns)) {
            let rows = stored.iter().copied().map(row);
            let rows = rows.filter(|row| identity(columns, row) == wanted).collect();
            known.insert(wanted, rows);
        }
        resolve(columns, changes, known)
    }

    #[test]
    fn a_large_value_follows_its_row_through_changes_of_the_key() {
        let changes = [["- 1", "? 2"], ["", "new 1"], ["- 2", "? 3"], ["", "? 1"], ["", "? 9"]];
        let expected = ["- 1", "big 2", "new 1", "- 2", "big 3", "new 1", "? 9"];
        assert_eq!(events(&columns(&["id"]), &["big 1"], &changes), expected.map(event));
    }

    #[test]
    fn each_change_takes_one_of_several_equal_rows() {
        let changes = [["", "a h 3"], ["a h 0", ""], ["a h 0", "b i 4"], ["c j 0", ""]];
        let found = events(&columns(&[ROW_HASH, ROW_ID]), &["a h 1", "a h 2"], &changes);
        assert_eq!(found, ["a h 3", "- h 3", "- h 2", "b i 4"].map(event));
    }
}
