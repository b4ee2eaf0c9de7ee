//! Makes the Parquet reader return decimals in the 64 bits in which a segment stores them.
//!
//! The reader takes the types of a file's columns from the Arrow schema in its footer, so a scan
//! that wants narrow decimals gets a footer with another schema.

use std::sync::Arc;

use arrow::datatypes::{DECIMAL64_MAX_PRECISION, DataType, FieldRef, Schema};
use parquet::arrow::{ARROW_SCHEMA_META_KEY, encode_arrow_schema, parquet_to_arrow_schema};
use parquet::errors::Result;
use parquet::file::metadata::{FileMetaData, KeyValue, ParquetMetaData, ParquetMetaDataBuilder};

/// The width in which a scan reads the decimals of up to 18 digits. A planned file carries it as an
/// extension.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) enum Decimals {
    #[default]
    Wide,
    Narrow,
}

/// Returns the 64-bit form of a decimal type, if it has one.
pub(crate) fn narrow_type(wide: &DataType) -> Option<DataType> {
    match *wide {
        DataType::Decimal128(precision @ ..=DECIMAL64_MAX_PRECISION, scale) => {
            Some(DataType::Decimal64(precision, scale))
        }
        _ => None,
    }
}

/// Returns a footer whose columns have their narrow types. Decimals within lists and structs stay.
pub(super) fn narrowed(footer: &ParquetMetaData) -> Result<ParquetMetaData> {
    let file = footer.file_metadata();
    let wide = parquet_to_arrow_schema(file.schema_descr(), file.key_value_metadata())?;
    let narrow = |field: &FieldRef| match narrow_type(field.data_type()) {
        Some(narrow) => Arc::new(field.as_ref().clone().with_data_type(narrow)),
        None => Arc::clone(field),
    };
    let fields = Vec::from_iter(wide.fields().iter().map(narrow));
    let schema = Schema::new_with_metadata(fields, wide.metadata().clone());

    let mut entries = file.key_value_metadata().cloned().unwrap_or_default();
    entries.retain(|entry| entry.key != ARROW_SCHEMA_META_KEY);
    entries.push(KeyValue::new(ARROW_SCHEMA_META_KEY.to_owned(), encode_arrow_schema(&schema)));
    let file = FileMetaData::new(
        file.version(),
        file.num_rows(),
        file.created_by().map(str::to_owned),
        Some(entries),
        file.schema_descr_ptr(),
        file.column_orders().cloned(),
    );
    Ok(ParquetMetaDataBuilder::new(file)
        .set_row_groups(footer.row_groups().to_vec())
        .set_column_index(footer.column_index().cloned())
        .set_offset_index(footer.offset_index().cloned())
        .build())
}
