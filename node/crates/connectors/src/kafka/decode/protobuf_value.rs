//! Decodes Protobuf messages in the framing of a schema registry.
//!
//! A field that is not set is null if it tracks its presence, and otherwise has its default.

use alluvium_core::schema::EpochUnit::Microseconds;
use alluvium_formats::rows::{Datum, Members};
use bytes::Bytes;
use prost_reflect::{
    DynamicMessage, FileDescriptor, Kind, MessageDescriptor, ReflectMessage as _, Value,
};

use super::avro_value::long;
use super::budget::Budget;
use super::json::member;
use super::logical::Logical;

/// Decodes the path to a message type in a file, and a message of that type.
pub(super) fn decode(file: &FileDescriptor, mut bytes: Bytes) -> Result<Datum, String> {
    let mut budget = Budget::of(&bytes);
    let descriptor = message_type(file, &mut bytes).ok_or("it names no message of the schema")?;
    let message = DynamicMessage::decode(descriptor, bytes).map_err(|error| error.to_string())?;
    record(&message, &mut budget)
}

/// Reads a list of indexes, one for each level of nesting. An empty list means the first message.
fn message_type(file: &FileDescriptor, rest: &mut Bytes) -> Option<MessageDescriptor> {
    let mut next = || usize::try_from(long(rest).ok()?).ok();
    let count = next()?;
    let outermost = file.messages().nth(if count == 0 { 0 } else { next()? })?;
    (1..count).try_fold(outermost, |outer, _| outer.child_messages().nth(next()?))
}

fn record(message: &DynamicMessage, budget: &mut Budget) -> Result<Datum, String> {
    let descriptor = message.descriptor();
    let mut members = Members::new();
    for field in descriptor.fields() {
        let value = if field.supports_presence() && !message.has_field(&field) {
            Datum::Null
        } else {
            datum(&message.get_field(&field), &field.kind(), budget)?
        };
        budget.spend(field.name())?;
        members.push((field.name().into(), value));
    }
    Ok(well_known(&descriptor, &members).unwrap_or(Datum::Record(members)))
}

fn datum(value: &Value, kind: &Kind, budget: &mut Budget) -> Result<Datum, String> {
    budget.spend("")?;
    Ok(match value {
        Value::Bool(value) => Datum::Boolean(*value),
        Value::I32(value) => Datum::Integer((*value).into()),
        Value::U32(value) => Datum::Integer((*value).into()),
        Value::I64(value) => Datum::Integer(*value),
        Value::U64(value) => i64::try_from(*value)
            .map_or_else(|_| Datum::Json(value.to_string().into()), Datum::Integer),
        Value::F32(value) => Datum::Real(*value),
        Value::F64(value) => Datum::Double(*value),
        Value::String(text) => Datum::Text(text.as_str().into()),
        Value::Bytes(bytes) => Datum::Bytes(bytes.clone()),
        Value::EnumNumber(number) => {
            let known = kind.as_enum().and_then(|values| values.get_value(*number));
            let name = known.map_or_else(|| number.to_string(), |known| known.name().to_owned());
            budget.spend(&name)?;
            Datum::Text(name.into())
        }
        Value::Message(message) => record(message, budget)?,
        Value::List(items) => Datum::List(
            items.iter().map(|item| datum(item, kind, budget)).collect::<Result<_, _>>()?,
        ),
        Value::Map(entries) => {
            let kind = kind.as_message().ok_or("a map has no type")?.map_entry_value_field().kind();
            let mut members = Members::new();
            for (key, value) in std::collections::BTreeMap::from_iter(entries) {
                let name = match datum(&key.clone().into(), &kind, budget)? {
                    Datum::Text(text) => text,
                    other => other.to_string().into(),
                };
                members.push((name, datum(value, &kind, budget)?));
            }
            Datum::Record(members)
        }
    })
}

/// Returns the single value that a message of a common type stands for.
fn well_known(descriptor: &MessageDescriptor, members: &Members) -> Option<Datum> {
    let number = |name| member(members, name)?.count();
    let micros =
        || number("seconds")?.checked_mul(1_000_000)?.checked_add(number("nanos")? / 1_000);
    Some(match descriptor.full_name() {
        "google.protobuf.Timestamp" => Datum::TimestampTz(micros()?, Microseconds),
        "google.protobuf.Duration" => Datum::Duration(micros()?, Microseconds),
        "google.type.Date" => {
            let [year, month, day] = ["year", "month", "day"].map(number);
            Datum::Text(format!("{:04}-{:02}-{:02}", year?, month?, day?).into())
        }
        "google.type.TimeOfDay" => {
            let minutes = number("hours")? * 60 + number("minutes")?;
            Datum::Time(minutes.checked_mul(60_000_000)?.checked_add(micros()?)?, Microseconds)
        }
        "confluent.type.Decimal" => Logical::VariableDecimal.apply(Datum::Record(members.clone())),
        // The wrappers of scalars and of JSON have at most one field that is set.
        name if name == "google.protobuf.Struct"
            || name.starts_with("google.protobuf.") && name.ends_with("Value") =>
        {
            let mut values = members.iter().filter(|(field, _)| **field != *"null_value");
            let set = values.find(|(_, value)| *value != Datum::Null);
            set.map_or(Datum::Null, |(_, value)| value.clone())
        }
        _ => return None,
    })
}
