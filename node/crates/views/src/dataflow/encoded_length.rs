//! Finds the end of a join key in an entry of a [band](super::band) join, where a span follows it.
//! Arrow's row format can decode only whole rows.

use arrow::datatypes::DataType;

use super::join::JoinInput;

/// The first byte of a text or binary value that is neither null nor empty.
const HAS_BLOCKS: u8 = 2;

/// The byte after a block that is not the last of its value.
const CONTINUES: u8 = 0xff;

/// The lengths of the first blocks of a value, and that of all further ones.
const FIRST_BLOCKS: [usize; 4] = [8; 4];
const BLOCK_BYTES: usize = 32;

/// The encoding of the values of a type, after a first byte.
#[derive(Clone, Debug)]
pub(super) enum Encoding {
    Fixed(usize),
    Blocks,
}

impl JoinInput {
    /// Returns true if [`JoinInput::key_bytes`] knows the types of the join key.
    pub(super) fn has_plain_key(&self) -> bool {
        self.key_encodings().all(|encoding| encoding.is_some())
    }

    /// Returns the length of the join key with which an entry begins.
    pub(super) fn key_bytes(&self, entry: &[u8]) -> Option<usize> {
        let mut length = 0;
        for encoding in self.key_encodings() {
            length += encoding?.length(entry.get(length..)?)?;
        }
        Some(length)
    }

    fn key_encodings(&self) -> impl Iterator<Item = Option<Encoding>> {
        let columns = self.key_columns().into_iter();
        columns.map(|column| Encoding::of(self.rows.schema.field(column).data_type()))
    }
}

impl Encoding {
    pub fn of(data_type: &DataType) -> Option<Encoding> {
        use DataType::{Binary, BinaryView, LargeBinary, LargeUtf8, Utf8, Utf8View};
        match data_type {
            Utf8 | LargeUtf8 | Utf8View | Binary | LargeBinary | BinaryView => {
                Some(Encoding::Blocks)
            }
            DataType::Boolean => Some(Encoding::Fixed(1)),
            DataType::FixedSizeBinary(width) => usize::try_from(*width).ok().map(Encoding::Fixed),
            other => other.primitive_width().map(Encoding::Fixed),
        }
    }

    /// Returns the length of the ascending value with which `bytes` begin.
    pub fn length(&self, bytes: &[u8]) -> Option<usize> {
        if let Encoding::Fixed(width) = self {
            return Some(1 + width);
        }
        let mut length = 1;
        let mut has_block = *bytes.first()? == HAS_BLOCKS;
        let mut first_blocks = FIRST_BLOCKS.into_iter();
        while has_block {
            length += first_blocks.next().unwrap_or(BLOCK_BYTES) + 1;
            has_block = *bytes.get(length - 1)? == CONTINUES;
        }
        Some(length)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use arrow::array::{ArrayRef, Int32Array, RecordBatch, StringArray};

    use super::*;
    use crate::dataflow::UnpairedRows;
    use crate::dataflow::codec::{KeyCodec, ascending};

    #[test]
    fn the_length_of_a_key_is_that_of_its_encoding() {
        let texts = StringArray::from_iter((0..100).map(|n| (n != 99).then(|| "x".repeat(n))));
        let texts: ArrayRef = Arc::new(texts);
        let numbers: ArrayRef = Arc::new(Int32Array::from_iter_values(0..100));
        let rows = RecordBatch::try_from_iter([("text", texts), ("number", numbers)]).unwrap();
        let input = JoinInput::new(rows.schema_ref(), 2, vec![0, 1], UnpairedRows::Never).unwrap();
        let codec = KeyCodec::new(rows.schema_ref(), ascending(0..2)).unwrap();
        let keys = codec.encode(&rows).unwrap();
        for row in 0..100 {
            let entry = [keys.get(row), &[CONTINUES; 40][..]].concat();
            assert_eq!(input.key_bytes(&entry), Some(keys.get(row).len()));
        }
    }
}
