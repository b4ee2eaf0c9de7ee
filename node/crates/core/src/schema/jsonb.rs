//! `JSONB` beside `JSON`. Below cluster version 11, both names mean `JSON`.

use super::{ColumnType, StreamSchema};

impl ColumnType {
    /// Returns true for `JSON` and `JSONB`.
    pub fn is_json(&self) -> bool {
        matches!(self, ColumnType::Json | ColumnType::Jsonb)
    }

    /// Returns true if this is `JSONB`, or a list or struct with a `JSONB` at any depth.
    pub fn has_jsonb(&self) -> bool {
        if let ColumnType::Struct(fields) = self {
            return fields.iter().any(|field| field.column_type.has_jsonb());
        }
        *self == ColumnType::Jsonb || matches!(self, ColumnType::List(item) if item.has_jsonb())
    }

    /// Replaces `JSONB` by `JSON` at any depth.
    pub fn replace_jsonb(&mut self) {
        if let ColumnType::Struct(fields) = self {
            fields.iter_mut().for_each(|field| field.column_type.replace_jsonb());
        } else if let ColumnType::List(item) = self {
            item.replace_jsonb();
        } else if *self == ColumnType::Jsonb {
            *self = ColumnType::Json;
        }
    }
}

impl StreamSchema {
    /// Replaces `JSONB` by `JSON` in all columns.
    pub fn replace_jsonb(&mut self) {
        self.columns.iter_mut().for_each(|column| column.column_type.replace_jsonb());
    }
}
