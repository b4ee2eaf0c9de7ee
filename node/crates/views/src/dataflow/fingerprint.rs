//! Describes a graph for its fingerprint, and stores that beside the state. See
//! [`crate::fingerprint`].
//!
//! The description has the operators, their connections and the types of their columns, but no
//! names. The planner adds the expressions and the columns of the streams.
//!
//! Layout of the entry, in the notation of [`alluvium_core::codec`]:
//!
//! ```text
//! version u8 = 1 | fingerprint u64
//! ```

use super::codec::SortKey;
use super::graph::{Graph, Operator};
use super::output::OUTPUT_NODE;
use super::state::{StorageError, Stored, Writes, prefix_of};
use super::unnest::{EmptyLists, Unnest};
use crate::fingerprint::{list, row_format, type_text};

/// The version of the stored state. Increment it whenever an operator stores or computes something
/// else, so that existing copies are built again.
const STATE_VERSION: u32 = 1;

/// The node under which the fingerprint is stored. A graph has fewer nodes than this.
const FINGERPRINT_NODE: u16 = OUTPUT_NODE - 1;
const ENTRY_VERSION: u8 = 1;

/// The result of comparing a fingerprint with the stored one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoredFingerprint {
    /// The state has this fingerprint.
    Equal,
    /// The state has another fingerprint.
    Different,
    /// The state is empty, or was written by a release that did not store the entry.
    Absent,
}

impl StoredFingerprint {
    /// Compares `fingerprint` with that of the state.
    ///
    /// # Errors
    /// Fails if the state cannot be read.
    pub fn compare(stored: &dyn Stored, fingerprint: u64) -> Result<Self, StorageError> {
        let (key, value) = entry(fingerprint);
        Ok(match stored.get(&[&key])?.pop().flatten() {
            Some(found) if found == value => StoredFingerprint::Equal,
            Some(_) => StoredFingerprint::Different,
            None => StoredFingerprint::Absent,
        })
    }
}

impl Writes {
    /// Adds the write that gives the state a fingerprint.
    pub fn put_fingerprint(&mut self, fingerprint: u64) {
        self.puts.extend([entry(fingerprint)]);
    }
}

fn entry(fingerprint: u64) -> (Vec<u8>, Vec<u8>) {
    let value = [&[ENTRY_VERSION][..], &fingerprint.to_le_bytes()].concat();
    (prefix_of(FINGERPRINT_NODE, 0), value)
}

impl Graph {
    /// Describes what determines the state, except for expressions and the columns of sources.
    /// Indexes are left out too, because they are added and removed one by one.
    #[must_use]
    pub fn description(&self) -> String {
        let mut text = format!("{STATE_VERSION}|{:x}", row_format());
        for node in &self.nodes {
            text += &format!("|{}", operator_text(&node.operator));
            if !matches!(node.operator, Operator::Source(_)) {
                let types = node.schema.fields().iter().map(|field| type_text(field.data_type()));
                text += &format!(" of {} gives {}", list(&node.inputs), list(types));
            }
        }
        text + "|" + &keys_text(self.output.order()) + &self.expiry.description()
    }
}

fn operator_text(operator: &Operator) -> String {
    match operator {
        Operator::Source(input) => format!("source {input}"),
        Operator::Input => "input".into(),
        Operator::Mirror(_) => "mirror".into(),
        Operator::Fold(fold) => fold.description(),
        Operator::Gate(gate) => gate.description(),
        Operator::Upsert(upsert) => upsert.description(),
        Operator::Constant(_) => "constant".into(),
        Operator::Filter(_) => "filter".into(),
        Operator::Project(_) => "project".into(),
        Operator::Union => "union".into(),
        Operator::Unnest(Unnest { columns, empty }) => {
            let columns = columns.iter().map(|(input, is_list)| format!("{input} {is_list}"));
            let empty = match empty {
                EmptyLists::Dropped => "dropped",
                EmptyLists::NullKept => "null kept",
                EmptyLists::Kept => "kept",
            };
            format!("unnest {} {empty}", list(columns))
        }
        Operator::Join(join) => join.description(),
        Operator::TemporalJoin(join) => join.description(),
        Operator::Group(group) => group.description(),
        Operator::Window(window) => window.description(),
        Operator::Timer(timer) => timer.description(),
    }
}

pub(super) fn keys_text(keys: &[SortKey]) -> String {
    list(keys.iter().map(|(column, options)| {
        format!("{column} {} {}", options.descending, options.nulls_first)
    }))
}

pub(super) fn column_text(column: Option<usize>) -> String {
    column.map_or_else(|| "none".to_owned(), |column| column.to_string())
}
