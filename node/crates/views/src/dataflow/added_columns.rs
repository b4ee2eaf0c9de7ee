//! Stores the columns that a table has gained, so that its stored rows need not change.
//!
//! They follow all other columns, and a row omits the last of them as far as they have their
//! *missing value*: the one that rows from before the column have. The bytes of such a row are
//! therefore the same before and after the column is added.
//!
//! ```text
//! row: other columns      or:      other columns | n added columns | n u16, big-endian | 1
//! ```
//!
//! The last of the other columns is the time of the append. That is null in a table, so it ends
//! with a zero, which tells the two forms apart. They also include the primary key, so the added
//! columns never decide the order of two rows.

use std::sync::Arc;

use arrow::array::ArrayRef;
use arrow::error::ArrowError;
use arrow::row::{RowConverter, Rows, SortField};

use super::codec::ascending;
use super::graph::{Graph, Operator};

/// The last byte of a row that has added columns.
const HAS_ADDED: u8 = 1;

/// A column that a table has gained since its rows were built.
#[derive(Clone, Debug)]
pub struct AddedColumn {
    /// Its index in the table's rows.
    pub column: usize,
    /// An array of its missing value.
    pub missing: ArrayRef,
}

/// The added columns at the end of an encoded row.
#[derive(Debug, Default)]
pub(super) struct Tail {
    converters: Vec<RowConverter>,
    /// The encoded missing value of each.
    missing: Vec<Vec<u8>>,
}

impl Graph {
    /// Makes the graph of a table's own rows store these columns as added ones.
    ///
    /// # Errors
    /// Fails if a column has a type that cannot be stored.
    pub fn store_as_added(&mut self, added: &[AddedColumn]) -> Result<(), ArrowError> {
        for node in &mut self.nodes {
            if let Operator::Upsert(upsert) = &mut node.operator {
                upsert.output.store_as_added(0, added)?;
            }
        }
        for index in &mut self.indexes {
            index.rows.codec.store_as_added(index.width, added)?;
        }
        self.output.codec.store_as_added(0, added)
    }
}

impl Tail {
    pub fn new(added: &[&AddedColumn]) -> Result<Tail, ArrowError> {
        let mut tail = Tail::default();
        for (added, (_, options)) in added.iter().zip(ascending(0..added.len())) {
            let field = SortField::new_with_options(added.missing.data_type().clone(), options);
            let converter = RowConverter::new(vec![field])?;
            let missing = converter.convert_columns(&[Arc::clone(&added.missing)])?;
            tail.missing.push(missing.row(0).data().to_vec());
            tail.converters.push(converter);
        }
        Ok(tail)
    }

    /// Returns the number of columns.
    pub fn width(&self) -> usize {
        self.missing.len()
    }

    /// Returns the most bytes that a row omits.
    pub fn omitted_bytes_max(&self) -> usize {
        self.missing.iter().map(Vec::len).sum()
    }

    /// Returns the stored form of `whole`, which is the encoding of all of `columns`.
    pub fn shorten(&self, whole: &Rows, columns: &[ArrayRef]) -> Result<Vec<Vec<u8>>, ArrowError> {
        let added = &columns[columns.len() - self.width()..];
        let mut encoded = Vec::with_capacity(added.len());
        for (converter, values) in self.converters.iter().zip(added) {
            encoded.push(converter.convert_columns(&[Arc::clone(values)])?);
        }
        let shorten = |row: usize| {
            // Keep the columns up to the last one that differs from its missing value.
            let differs =
                |column: &usize| encoded[*column].row(row).data() != self.missing[*column];
            let kept = (0..self.width()).rfind(differs).map_or(0, |last| last + 1);
            let omitted: usize = self.missing[kept..].iter().map(Vec::len).sum();
            let bytes = whole.row(row).data();
            let mut bytes = bytes[..bytes.len() - omitted].to_vec();
            if kept != 0 {
                bytes.extend((kept as u16).to_be_bytes());
                bytes.push(HAS_ADDED);
            }
            bytes
        };
        Ok((0..whole.num_rows()).map(shorten).collect())
    }

    /// Returns the encoding of all columns of a stored row.
    pub fn complete(&self, row: &[u8]) -> Result<Vec<u8>, ArrowError> {
        let (columns, kept) = match row {
            [columns @ .., high, low, HAS_ADDED] => (columns, u16::from_be_bytes([*high, *low])),
            _ => (row, 0),
        };
        let Some(omitted) = self.missing.get(usize::from(kept)..) else {
            return Err(ArrowError::ParseError("a row has more columns than its table".into()));
        };
        let mut whole = columns.to_vec();
        for missing in omitted {
            whole.extend_from_slice(missing);
        }
        Ok(whole)
    }
}
