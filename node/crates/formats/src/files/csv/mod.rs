//! Reads tables of delimited text.
//!
//! [`records`] splits the text, [`layout`] finds the delimiter and the header, and [`table`] holds
//! the cells of a chunk. [`decoder`] converts them in the [`style`] of the file, and [`cells`]
//! returns them as text.

mod cells;
mod decoder;
mod layout;
mod records;
mod style;
mod table;

use alluvium_core::schema::StreamSchema;

use self::cells::CellReader;
use self::decoder::CsvDecoder;
use self::table::Table;
use super::error::FileError;
use super::input::Input;
use super::options::ReadOptions;
use super::text::Text;

pub use self::cells::Cells;
pub(super) use self::layout::Layout;
pub use self::table::is_null_word;

/// Opens a table for a load into a stream.
pub(super) fn decoder(
    input: Input,
    schema: &StreamSchema,
    options: &ReadOptions,
) -> Result<CsvDecoder, FileError> {
    CsvDecoder::new(open(input, Some(schema), options)?, schema)
}

/// Opens a table for inference.
pub(super) fn cells(input: Input, options: &ReadOptions) -> Result<CellReader, FileError> {
    open(input, None, options).map(CellReader::new)
}

fn open(
    input: Input,
    schema: Option<&StreamSchema>,
    options: &ReadOptions,
) -> Result<Table, FileError> {
    let source = input.repeatable.clone();
    let mut text = Text::open(input, options)?;
    let layout = Layout::detect(&mut text, schema, options)?;
    Table::new(text, layout, source, options)
}
