//! Column type information for JDBC and ODBC. Lists and structs have no XDBC type code.

use std::sync::LazyLock;

use alluvium_core::schema::ColumnType;
use arrow_flight::sql::metadata::{XdbcTypeInfo, XdbcTypeInfoData, XdbcTypeInfoDataBuilder};
use arrow_flight::sql::{Nullable, Searchable, XdbcDataType};

/// The maximum precision of a `NUMERIC`.
const DIGITS_MAX: i32 = 38;

pub(super) static TYPE_INFO: LazyLock<XdbcTypeInfoData> = LazyLock::new(|| {
    let mut types = XdbcTypeInfoDataBuilder::new();
    for (column_type, data_type) in [
        (ColumnType::Boolean, XdbcDataType::XdbcBit),
        (ColumnType::SmallInt, XdbcDataType::XdbcSmallint),
        (ColumnType::Integer, XdbcDataType::XdbcInteger),
        (ColumnType::BigInt, XdbcDataType::XdbcBigint),
        (ColumnType::Real, XdbcDataType::XdbcReal),
        (ColumnType::Double, XdbcDataType::XdbcDouble),
        (ColumnType::Bytes, XdbcDataType::XdbcVarbinary),
    ] {
        types.append(plain(column_type.to_string(), data_type));
    }
    for (column_type, data_type) in [
        (ColumnType::Date, XdbcDataType::XdbcDate),
        (ColumnType::Time, XdbcDataType::XdbcTime),
        (ColumnType::Timestamp, XdbcDataType::XdbcTimestamp),
        (ColumnType::TimestampTz, XdbcDataType::XdbcTimestamp),
        (ColumnType::Interval, XdbcDataType::XdbcInterval),
    ] {
        types.append(quoted(&format!("{column_type} '"), &column_type, data_type));
    }
    for (column_type, data_type) in [
        (ColumnType::Text, XdbcDataType::XdbcVarchar),
        (ColumnType::Json, XdbcDataType::XdbcLongvarchar),
        (ColumnType::Uuid, XdbcDataType::XdbcChar),
    ] {
        let text = quoted("'", &column_type, data_type);
        types.append(XdbcTypeInfo { case_sensitive: true, searchable: Searchable::Full, ..text });
    }
    types.append(XdbcTypeInfo {
        column_size: Some(DIGITS_MAX),
        create_params: Some(vec!["precision".into(), "scale".into()]),
        minimum_scale: Some(0),
        maximum_scale: Some(DIGITS_MAX),
        num_prec_radix: Some(10),
        ..plain("NUMERIC".into(), XdbcDataType::XdbcNumeric)
    });
    types.build().expect("each value has the type of its column")
});

/// Describes a type whose literals are written between `prefix` and a closing quote.
fn quoted(prefix: &str, column_type: &ColumnType, data_type: XdbcDataType) -> XdbcTypeInfo {
    let (literal_prefix, literal_suffix) = (Some(prefix.into()), Some("'".into()));
    XdbcTypeInfo { literal_prefix, literal_suffix, ..plain(column_type.to_string(), data_type) }
}

fn plain(type_name: String, data_type: XdbcDataType) -> XdbcTypeInfo {
    XdbcTypeInfo {
        type_name,
        data_type,
        sql_data_type: data_type,
        nullable: Nullable::NullabilityNullable,
        searchable: Searchable::Basic,
        ..XdbcTypeInfo::default()
    }
}
