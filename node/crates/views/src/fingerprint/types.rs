//! Writes Arrow's types, in the two notations that stored fingerprints contain.

use std::collections::{BTreeMap, HashMap};

use arrow::datatypes::{DataType, Field, IntervalUnit, TimeUnit, UnionMode};

use super::{list, quoted};

/// The name of a list's item, which both notations omit.
const ITEM: &str = "item";

/// Returns a type in the short notation, such as `Timestamp(µs, "UTC")`.
#[must_use]
pub fn type_text(data_type: &DataType) -> String {
    let arguments = match data_type {
        DataType::Timestamp(unit, Some(zone)) => format!("{}, {}", symbol(*unit), quoted(zone)),
        DataType::Timestamp(unit, None)
        | DataType::Time32(unit)
        | DataType::Time64(unit)
        | DataType::Duration(unit) => symbol(*unit).to_owned(),
        DataType::List(item)
        | DataType::LargeList(item)
        | DataType::ListView(item)
        | DataType::LargeListView(item) => item_text(item),
        DataType::FixedSizeList(item, size) => format!("{size} x {}", item_text(item)),
        DataType::Struct(fields) => {
            let fields: Vec<String> = fields.iter().map(|field| field_text(field)).collect();
            fields.join(", ")
        }
        DataType::Union(fields, mode) => {
            let mut arguments = mode_name(*mode).to_owned();
            for (id, field) in fields.iter() {
                arguments += &format!(", {id}: ({})", field_text(field));
            }
            arguments
        }
        DataType::Dictionary(key, value) => format!("{}, {}", type_text(key), type_text(value)),
        DataType::Map(entries, is_sorted) => {
            format!("{}, {}", field_text(entries), if *is_sorted { "sorted" } else { "unsorted" })
        }
        DataType::RunEndEncoded(ends, values) => {
            format!("{}, {}", field_text(ends), field_text(values))
        }
        // The two notations agree on all other types.
        _ => return long_type_text(data_type),
    };
    format!("{}({arguments})", name(data_type))
}

/// Returns a type in the long notation, such as `Timestamp(Microsecond, Some("UTC"))`.
pub(super) fn long_type_text(data_type: &DataType) -> String {
    let arguments = match data_type {
        DataType::Timestamp(unit, Some(zone)) => {
            format!("{}, Some({})", unit_name(*unit), quoted(zone))
        }
        DataType::Timestamp(unit, None) => format!("{}, None", unit_name(*unit)),
        DataType::Time32(unit) | DataType::Time64(unit) | DataType::Duration(unit) => {
            unit_name(*unit).to_owned()
        }
        DataType::Interval(IntervalUnit::YearMonth) => "YearMonth".to_owned(),
        DataType::Interval(IntervalUnit::DayTime) => "DayTime".to_owned(),
        DataType::Interval(IntervalUnit::MonthDayNano) => "MonthDayNano".to_owned(),
        DataType::FixedSizeBinary(size) => size.to_string(),
        DataType::Decimal32(precision, scale)
        | DataType::Decimal64(precision, scale)
        | DataType::Decimal128(precision, scale)
        | DataType::Decimal256(precision, scale) => format!("{precision}, {scale}"),
        DataType::List(item)
        | DataType::LargeList(item)
        | DataType::ListView(item)
        | DataType::LargeListView(item) => long_field_text(item),
        DataType::FixedSizeList(item, size) => format!("{}, {size}", long_field_text(item)),
        DataType::Struct(fields) => list(fields.iter().map(|field| long_field_text(field))),
        DataType::Union(fields, mode) => {
            let fields =
                fields.iter().map(|(id, field)| format!("({id}, {})", long_field_text(field)));
            format!("{}, {}", list(fields), mode_name(*mode))
        }
        DataType::Dictionary(key, value) => {
            format!("{}, {}", long_type_text(key), long_type_text(value))
        }
        DataType::Map(entries, is_sorted) => format!("{}, {is_sorted}", long_field_text(entries)),
        DataType::RunEndEncoded(ends, values) => {
            format!("{}, {}", long_field_text(ends), long_field_text(values))
        }
        _ => return name(data_type).to_owned(),
    };
    format!("{}({arguments})", name(data_type))
}

fn name(data_type: &DataType) -> &'static str {
    match data_type {
        DataType::Null => "Null",
        DataType::Boolean => "Boolean",
        DataType::Int8 => "Int8",
        DataType::Int16 => "Int16",
        DataType::Int32 => "Int32",
        DataType::Int64 => "Int64",
        DataType::UInt8 => "UInt8",
        DataType::UInt16 => "UInt16",
        DataType::UInt32 => "UInt32",
        DataType::UInt64 => "UInt64",
        DataType::Float16 => "Float16",
        DataType::Float32 => "Float32",
        DataType::Float64 => "Float64",
        DataType::Timestamp(..) => "Timestamp",
        DataType::Date32 => "Date32",
        DataType::Date64 => "Date64",
        DataType::Time32(_) => "Time32",
        DataType::Time64(_) => "Time64",
        DataType::Duration(_) => "Duration",
        DataType::Interval(_) => "Interval",
        DataType::Binary => "Binary",
        DataType::FixedSizeBinary(_) => "FixedSizeBinary",
        DataType::LargeBinary => "LargeBinary",
        DataType::BinaryView => "BinaryView",
        DataType::Utf8 => "Utf8",
        DataType::LargeUtf8 => "LargeUtf8",
        DataType::Utf8View => "Utf8View",
        DataType::List(_) => "List",
        DataType::ListView(_) => "ListView",
        DataType::FixedSizeList(..) => "FixedSizeList",
        DataType::LargeList(_) => "LargeList",
        DataType::LargeListView(_) => "LargeListView",
        DataType::Struct(_) => "Struct",
        DataType::Union(..) => "Union",
        DataType::Dictionary(..) => "Dictionary",
        DataType::Decimal32(..) => "Decimal32",
        DataType::Decimal64(..) => "Decimal64",
        DataType::Decimal128(..) => "Decimal128",
        DataType::Decimal256(..) => "Decimal256",
        DataType::Map(..) => "Map",
        DataType::RunEndEncoded(..) => "RunEndEncoded",
    }
}

fn symbol(unit: TimeUnit) -> &'static str {
    match unit {
        TimeUnit::Second => "s",
        TimeUnit::Millisecond => "ms",
        TimeUnit::Microsecond => "\u{b5}s",
        TimeUnit::Nanosecond => "ns",
    }
}

fn unit_name(unit: TimeUnit) -> &'static str {
    match unit {
        TimeUnit::Second => "Second",
        TimeUnit::Millisecond => "Millisecond",
        TimeUnit::Microsecond => "Microsecond",
        TimeUnit::Nanosecond => "Nanosecond",
    }
}

fn mode_name(mode: UnionMode) -> &'static str {
    match mode {
        UnionMode::Sparse => "Sparse",
        UnionMode::Dense => "Dense",
    }
}

fn field_text(field: &Field) -> String {
    format!("{}: {}{}", quoted(field.name()), value_type(field), metadata_text(field.metadata()))
}

fn item_text(item: &Field) -> String {
    let mut text = value_type(item);
    if item.name() != ITEM {
        text += &format!(", field: '{}'", item.name());
    }
    text + &metadata_text(item.metadata())
}

fn value_type(field: &Field) -> String {
    let prefix = if field.is_nullable() { "" } else { "non-null " };
    format!("{prefix}{}", type_text(field.data_type()))
}

fn long_field_text(field: &Field) -> String {
    let mut text = String::from("Field { ");
    if field.name() != ITEM {
        text += &format!("name: {}, ", quoted(field.name()));
    }
    text += &format!("data_type: {}", long_type_text(field.data_type()));
    if field.is_nullable() {
        text += ", nullable: true";
    }
    if field.dict_is_ordered() == Some(true) {
        text += ", dict_is_ordered: true";
    }
    text + &metadata_text(field.metadata()) + " }"
}

fn metadata_text(metadata: &HashMap<String, String>) -> String {
    if metadata.is_empty() {
        return String::new();
    }
    let sorted: BTreeMap<&String, &String> = metadata.iter().collect();
    let entries = sorted.iter().map(|(key, value)| format!("{}: {}", quoted(key), quoted(value)));
    format!(", metadata: {{{}}}", entries.collect::<Vec<_>>().join(", "))
}
