//! Maps between column types and PostgreSQL's type OIDs and names.

use alluvium_core::schema::{Column, ColumnType, DeclaredType};
use arrow::datatypes::{DataType, Field};

use crate::columns;

/// A type as described by PostgreSQL's protocol and catalog.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PgType {
    /// The type OID.
    pub oid: u32,
    /// The size of a value in bytes, or -1 for variable-length types.
    pub size: i16,
    /// The type modifier (`atttypmod`), or -1 if there is none.
    pub modifier: i32,
}

/// A row of `pg_type`.
#[derive(Clone, Copy, Debug)]
pub struct PgTypeRow {
    /// The type's OID.
    pub oid: u32,
    /// The name in `pg_type`, such as `int8`.
    pub name: &'static str,
    /// The SQL name of the type.
    pub shown: &'static str,
    /// The size in bytes, or -1 if it varies.
    pub size: i16,
    /// The value of `typcategory`.
    pub category: &'static str,
    /// The OID of the array type, or 0 if there is none.
    pub array: u32,
}

const fn known(
    oid: u32,
    name: &'static str,
    shown: &'static str,
    size: i16,
    category: &'static str,
    array: u32,
) -> PgTypeRow {
    PgTypeRow { oid, name, shown, size, category, array }
}

/// The OID of `text`, the fallback for all other types.
const TEXT: u32 = 25;
/// The OID of `uuid`.
pub const UUID: u32 = 2950;
/// The OID of `jsonb`.
pub const JSONB: u32 = 3802;

/// The key in the metadata of a list of texts that is sent as `name[]`.
pub const NAME_LIST_KEY: &str = "alluvium.name_list";

/// The supported types, excluding array types.
pub const PG_TYPES: [PgTypeRow; 26] = [
    known(16, "bool", "boolean", 1, "B", 1000),
    known(17, "bytea", "bytea", -1, "U", 1001),
    known(18, "char", "\"char\"", 1, "Z", 1002),
    known(19, "name", "name", 64, "S", 1003),
    known(20, "int8", "bigint", 8, "N", 1016),
    known(21, "int2", "smallint", 2, "N", 1005),
    known(23, "int4", "integer", 4, "N", 1007),
    known(24, "regproc", "regproc", 4, "N", 1008),
    known(TEXT, "text", "text", -1, "S", 1009),
    known(26, "oid", "oid", 4, "N", 1028),
    known(114, "json", "json", -1, "U", 199),
    known(700, "float4", "real", 4, "N", 1021),
    known(701, "float8", "double precision", 8, "N", 1022),
    known(705, "unknown", "unknown", -2, "X", 0),
    known(1042, "bpchar", "character", -1, "S", 1014),
    known(1043, "varchar", "character varying", -1, "S", 1015),
    known(1082, "date", "date", 4, "D", 1182),
    known(1083, "time", "time without time zone", 8, "D", 1183),
    known(1114, "timestamp", "timestamp without time zone", 8, "D", 1115),
    known(1184, "timestamptz", "timestamp with time zone", 8, "D", 1185),
    known(1186, "interval", "interval", 16, "T", 1187),
    known(1700, "numeric", "numeric", -1, "N", 1231),
    known(2205, "regclass", "regclass", 4, "N", 2210),
    known(2206, "regtype", "regtype", 4, "N", 2211),
    known(UUID, "uuid", "uuid", 16, "U", 2951),
    known(JSONB, "jsonb", "jsonb", -1, "U", 3807),
];

/// Returns the type of a result or table column. Types without a PostgreSQL equivalent map to
/// `text`.
pub fn pg_type(field: &Field) -> PgType {
    let own =
        columns::column_type_of_field(field).map_or(plain(TEXT), |column_type| of(&column_type));
    if own.oid == 1009 && field.metadata().contains_key(NAME_LIST_KEY) { plain(1003) } else { own }
}

/// Returns the PostgreSQL type that represents a column type.
pub fn of(column_type: &ColumnType) -> PgType {
    let oid = match column_type {
        ColumnType::Boolean => 16,
        ColumnType::SmallInt => 21,
        ColumnType::Integer => 23,
        ColumnType::BigInt => 20,
        ColumnType::Real => 700,
        ColumnType::Double => 701,
        ColumnType::Numeric { precision, scale } => {
            let modifier = (i32::from(*precision) << 16 | i32::from(*scale)) + 4;
            return PgType { modifier, ..plain(1700) };
        }
        ColumnType::Text => TEXT,
        ColumnType::Bytes => 17,
        ColumnType::Uuid => UUID,
        ColumnType::Jsonb => JSONB,
        ColumnType::Date => 1082,
        ColumnType::Time => 1083,
        ColumnType::Timestamp => 1114,
        ColumnType::TimestampTz => 1184,
        ColumnType::Interval => 1186,
        ColumnType::Json | ColumnType::Struct(_) => 114,
        // A list of lists or structs is sent as one JSON value.
        ColumnType::List(item) if matches!(**item, ColumnType::List(_) | ColumnType::Struct(_)) => {
            114
        }
        ColumnType::List(item) => match by_oid(of(item).oid) {
            Some(item) => return PgType { oid: item.array, size: -1, modifier: -1 },
            None => 114,
        },
    };
    plain(oid)
}

/// Returns the type of a column as its table declares it.
pub fn declared(column: &Column) -> PgType {
    let stored = of(&column.column_type);
    let modifier = |number: u32| i32::try_from(number).unwrap_or(-1);
    let length = |length: u32| modifier(length.saturating_add(4));
    match column.options.declared.filter(|_| by_oid(stored.oid).is_some()) {
        None => stored,
        Some(DeclaredType::Varchar(most)) => {
            PgType { modifier: most.map_or(-1, length), ..plain(1043) }
        }
        Some(DeclaredType::Char(exact)) => PgType { modifier: length(exact), ..plain(1042) },
        Some(DeclaredType::Precision(digits)) => PgType { modifier: modifier(digits), ..stored },
        Some(DeclaredType::Numeric) => PgType { modifier: -1, ..stored },
    }
}

/// Returns the name of a type in `pg_type`.
pub fn catalog_name(oid: u32) -> Option<String> {
    let known = PG_TYPES.iter().find(|known| known.oid == oid || known.array == oid)?;
    Some(format!("{}{}", if known.oid == oid { "" } else { "_" }, known.name))
}

/// Returns the OID of a column type.
pub fn oid_of(column_type: &ColumnType) -> u32 {
    of(column_type).oid
}

fn plain(oid: u32) -> PgType {
    let size = by_oid(oid).map_or(-1, |known| known.size);
    PgType { oid, size, modifier: -1 }
}

/// Returns the type with this OID, if it is known.
pub fn by_oid(oid: u32) -> Option<&'static PgTypeRow> {
    PG_TYPES.iter().find(|known| known.oid == oid)
}

/// Returns the column type for an OID, or `None` if it is unsupported or unspecified (0 or
/// `unknown`).
pub fn column_type_of(oid: u32) -> Option<ColumnType> {
    let column_type = match oid {
        16 => ColumnType::Boolean,
        17 => ColumnType::Bytes,
        20 => ColumnType::BigInt,
        21 => ColumnType::SmallInt,
        23 | 26 => ColumnType::Integer,
        18 | 19 | TEXT | 1042 | 1043 => ColumnType::Text,
        // Copies of remote tables keep the text that their server sends.
        114 | JSONB => ColumnType::Json,
        UUID => ColumnType::Uuid,
        700 => ColumnType::Real,
        701 => ColumnType::Double,
        1082 => ColumnType::Date,
        1083 => ColumnType::Time,
        1114 => ColumnType::Timestamp,
        1184 => ColumnType::TimestampTz,
        1186 => ColumnType::Interval,
        1700 => ColumnType::Numeric { precision: 38, scale: 10 },
        0 => return None,
        array => {
            let item = PG_TYPES.iter().find(|known| known.array == array)?;
            ColumnType::List(Box::new(column_type_of(item.oid)?))
        }
    };
    Some(column_type)
}

/// Returns the OID for any of a type's names.
pub fn by_name(name: &str) -> Option<u32> {
    let mut name = name.trim().to_lowercase().replace('"', "");
    if let Some((start, rest)) = name.split_once('(') {
        name = format!("{}{}", start.trim_end(), rest.split_once(')')?.1);
    }
    let name = name.strip_prefix("pg_catalog.").unwrap_or(&name);
    let (name, is_array) = match name.strip_suffix("[]").or(name.strip_prefix('_')) {
        Some(item) => (item, true),
        None => (name, false),
    };
    let name = match name {
        "int" => "int4",
        "timestamp" => "timestamp",
        "decimal" => "numeric",
        other => other,
    };
    let known = PG_TYPES.iter().find(|known| known.name == name || known.shown == name)?;
    Some(if is_array { known.array } else { known.oid })
}

/// Returns the SQL name of a type, like PostgreSQL's `format_type`.
pub fn shown(oid: u32, modifier: Option<i32>) -> Option<String> {
    if let Some(array) = PG_TYPES.iter().find(|known| known.array == oid && oid != 0) {
        return Some(format!("{}[]", array.shown));
    }
    let known = by_oid(oid)?;
    match modifier {
        Some(modifier) if oid == 1700 && 4 <= modifier => {
            let (precision, scale) = ((modifier - 4) >> 16, (modifier - 4) & 0xffff);
            Some(format!("numeric({precision},{scale})"))
        }
        Some(modifier) if [1042, 1043].contains(&oid) && 4 <= modifier => {
            Some(format!("{}({})", known.shown, modifier - 4))
        }
        Some(precision @ 0..) if [1083, 1114, 1184].contains(&oid) => {
            Some(known.shown.replacen(' ', &format!("({precision}) "), 1))
        }
        Some(_) | None => Some(known.shown.into()),
    }
}

/// The Arrow type of type and table OIDs.
pub const OID: DataType = DataType::Int32;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn types_round_trip() {
        for known in PG_TYPES.iter().filter(|known| column_type_of(known.oid).is_some()) {
            let ours = column_type_of(known.oid).unwrap();
            let theirs = of(&ours).oid;
            assert_eq!(column_type_of(theirs), Some(ours), "{}", known.name);
        }
    }

    #[test]
    fn types_are_found_by_their_names() {
        assert_eq!(by_name("integer[]"), Some(1007));
        assert_eq!(by_name("hstore"), None);
        assert_eq!(shown(1700, Some((10 << 16 | 2) + 4)).as_deref(), Some("numeric(10,2)"));
        assert_eq!(shown(1009, None).as_deref(), Some("text[]"));
    }
}
