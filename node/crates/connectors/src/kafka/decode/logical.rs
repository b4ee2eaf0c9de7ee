//! The logical types of Avro, Kafka Connect and Debezium, which give numbers and bytes a meaning.

use alluvium_core::schema::EpochUnit::{self, Microseconds, Milliseconds, Nanoseconds};
use alluvium_formats::rows::Datum;
use arrow::datatypes::i256;
use bytes::Buf as _;

use super::json::{base64, member, parsed};

/// The largest scale for which a decimal is written without an exponent.
const PLAIN_SCALE_MAX: usize = 76;

/// A logical type.
#[derive(Clone, Copy, Debug)]
pub(super) enum Logical {
    Date,
    Time(EpochUnit),
    Timestamp(EpochUnit),
    TimestampTz(EpochUnit),
    Duration(EpochUnit),
    /// Months, days and milliseconds.
    Interval,
    Uuid,
    Decimal {
        scale: i64,
    },
    /// A record with the fields `scale` and `value`.
    VariableDecimal,
}

impl Logical {
    /// Looks up a `logicalType` of Avro.
    pub fn of_avro(name: &str, scale: i64) -> Option<Logical> {
        Some(match name {
            "date" => Logical::Date,
            "time-millis" => Logical::Time(Milliseconds),
            "time-micros" => Logical::Time(Microseconds),
            "timestamp-millis" => Logical::TimestampTz(Milliseconds),
            "timestamp-micros" => Logical::TimestampTz(Microseconds),
            "timestamp-nanos" => Logical::TimestampTz(Nanoseconds),
            "local-timestamp-millis" => Logical::Timestamp(Milliseconds),
            "local-timestamp-micros" => Logical::Timestamp(Microseconds),
            "local-timestamp-nanos" => Logical::Timestamp(Nanoseconds),
            "duration" => Logical::Interval,
            "uuid" => Logical::Uuid,
            "decimal" => Logical::Decimal { scale },
            _ => return None,
        })
    }

    /// Looks up the name of a schema of Kafka Connect, which has these parameters.
    pub fn of_connect(name: &str, parameters: &serde_json::Value) -> Option<Logical> {
        let packages = ["org.apache.kafka.connect.data.", "io.debezium.time.", "io.debezium.data."];
        Some(match packages.iter().find_map(|package| name.strip_prefix(package))? {
            "Date" => Logical::Date,
            "Time" => Logical::Time(Milliseconds),
            "MicroTime" => Logical::Time(Microseconds),
            "NanoTime" => Logical::Time(Nanoseconds),
            "Timestamp" => Logical::TimestampTz(Milliseconds),
            "MicroTimestamp" => Logical::TimestampTz(Microseconds),
            "NanoTimestamp" => Logical::TimestampTz(Nanoseconds),
            "MicroDuration" => Logical::Duration(Microseconds),
            "NanoDuration" => Logical::Duration(Nanoseconds),
            "Decimal" => Logical::Decimal { scale: parameters["scale"].as_str()?.parse().ok()? },
            "VariableScaleDecimal" => Logical::VariableDecimal,
            _ => return None,
        })
    }

    /// Interprets a value. One that does not fit the logical type stays as it is, as Avro requires.
    pub fn apply(self, datum: Datum) -> Datum {
        self.interpret(&datum).unwrap_or(datum)
    }

    fn interpret(self, datum: &Datum) -> Option<Datum> {
        Some(match (self, datum) {
            (Logical::Date, Datum::Integer(days)) => Datum::Date(*days),
            (Logical::Time(unit), Datum::Integer(count)) => Datum::Time(*count, unit),
            (Logical::Timestamp(unit), Datum::Integer(count)) => Datum::Timestamp(*count, unit),
            (Logical::TimestampTz(unit), Datum::Integer(count)) => Datum::TimestampTz(*count, unit),
            (Logical::Duration(unit), Datum::Integer(count)) => Datum::Duration(*count, unit),
            (Logical::Interval, Datum::Bytes(bytes)) if bytes.len() == 12 => {
                let [months, days, ms] = [0, 4, 8].map(|at| (&bytes[at..]).get_u32_le());
                Datum::Text(format!("{months} mons {days} days {ms} milliseconds").into())
            }
            (Logical::Uuid, Datum::Bytes(bytes)) if bytes.len() == 16 => {
                let mut text = format!("{:032x}", (&bytes[..]).get_u128());
                [20, 16, 12, 8].into_iter().for_each(|at| text.insert(at, '-'));
                Datum::Text(text.into())
            }
            (Logical::Decimal { scale }, Datum::Bytes(digits)) => decimal(digits, scale)?,
            (Logical::Decimal { scale }, Datum::Text(text)) => decimal(&base64(text)?, scale)?,
            (Logical::VariableDecimal, Datum::Record(fields)) => {
                let field = |name| member(fields, name).cloned().map(parsed);
                Logical::Decimal { scale: field("scale")?.count()? }.interpret(&field("value")?)?
            }
            _ => return None,
        })
    }
}

/// Returns the number whose digits are a big-endian integer in two's complement.
fn decimal(bytes: &[u8], scale: i64) -> Option<Datum> {
    let is_negative = bytes.first()?.cast_signed() < 0;
    let mut wide = [if is_negative { 0xff } else { 0 }; 32];
    wide[32_usize.checked_sub(bytes.len())?..].copy_from_slice(bytes);
    let unscaled = i256::from_be_bytes(wide).to_string();
    let text = match usize::try_from(scale) {
        Ok(0) => unscaled,
        Ok(places @ ..=PLAIN_SCALE_MAX) => {
            let (sign, digits) = unscaled.split_at(is_negative.into());
            let mut text = format!("{sign}{digits:0>width$}", width = places + 1);
            text.insert(text.len() - places, '.');
            text
        }
        _ => format!("{unscaled}e{}", scale.checked_neg()?),
    };
    Some(Datum::Json(text.into()))
}
