//! Indexes of streams, tables and views, and their encoding.
//!
//! Layout, in the notation of [`crate::codec`]:
//!
//! ```text
//! index: name text | columns: list of (name text | descending flag | nulls first flag)
//! ```

use crate::codec::{Malformed, Reader, Writer};

/// The maximum number of indexes of one table or view. Each holds a copy of all rows.
pub const INDEXES_MAX: usize = 16;

/// A further order in which the rows of a table or view are stored. For a stream, it names
/// columns that get Bloom filters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IndexDefinition {
    /// The name, which is unique in the schema of the table or view.
    pub name: String,
    /// The columns by which rows are sorted.
    pub columns: Vec<IndexColumn>,
}

/// One column of an index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IndexColumn {
    /// The name of the column.
    pub name: String,
    /// True if the largest value comes first.
    pub descending: bool,
    /// True if nulls come before all values.
    pub nulls_first: bool,
}

/// A change to the indexes of a table or view.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum IndexChange {
    /// Adds an index, in place of any that has its name.
    Create(IndexDefinition),
    /// Removes the index of this name, if there is one.
    Drop(String),
}

impl IndexChange {
    /// Applies the change. Repeating it has no further effect.
    pub fn apply_to(&self, indexes: &mut Vec<IndexDefinition>) {
        let (IndexChange::Create(IndexDefinition { name, .. }) | IndexChange::Drop(name)) = self;
        indexes.retain(|index| index.name != *name);
        if let IndexChange::Create(index) = self {
            indexes.push(index.clone());
        }
    }

    pub(crate) fn encode(&self, writer: &mut Writer) {
        writer.flag(matches!(self, IndexChange::Create(_)));
        match self {
            IndexChange::Create(index) => encode_index(writer, index),
            IndexChange::Drop(name) => writer.text(name),
        }
    }

    pub(crate) fn decode(reader: &mut Reader<'_>) -> Result<IndexChange, Malformed> {
        Ok(match reader.flag()? {
            true => IndexChange::Create(decode_index(reader)?),
            false => IndexChange::Drop(reader.text()?.to_owned()),
        })
    }
}

pub(crate) fn encode_indexes(writer: &mut Writer, indexes: &[IndexDefinition]) {
    writer.count(indexes.len());
    indexes.iter().for_each(|index| encode_index(writer, index));
}

pub(crate) fn decode_indexes(reader: &mut Reader<'_>) -> Result<Vec<IndexDefinition>, Malformed> {
    (0..reader.count(8)?).map(|_| decode_index(reader)).collect()
}

fn encode_index(writer: &mut Writer, index: &IndexDefinition) {
    writer.text(&index.name);
    writer.count(index.columns.len());
    for column in &index.columns {
        writer.text(&column.name);
        writer.flag(column.descending);
        writer.flag(column.nulls_first);
    }
}

fn decode_index(reader: &mut Reader<'_>) -> Result<IndexDefinition, Malformed> {
    let (name, mut columns) = (reader.text()?.to_owned(), Vec::new());
    for _ in 0..reader.count(6)? {
        let name = reader.text()?.to_owned();
        columns.push(IndexColumn { name, descending: reader.flag()?, nulls_first: reader.flag()? });
    }
    Ok(IndexDefinition { name, columns })
}
