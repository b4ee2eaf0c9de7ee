//! Decodes Avro's binary encoding. The value of a union is that of its branch.
//!
//! [`super::avro_schema`] says why no library does this.

use std::sync::Arc;

use alluvium_formats::rows::Datum;
use bytes::{Buf as _, Bytes};

use super::avro_schema::{AvroSchema, Type};
use super::budget::Budget;

/// The deepest nesting of types in a value, which bounds the stack.
const DEPTH_MAX: usize = 200;

const TOO_SHORT: &str = "it ends too early";

struct Decoder<'a> {
    schema: &'a AvroSchema,
    rest: Bytes,
    budget: Budget,
}

/// Decodes one value, which must take all bytes.
pub(super) fn decode(schema: &AvroSchema, bytes: Bytes) -> Result<Datum, String> {
    let mut decoder = Decoder { schema, budget: Budget::of(&bytes), rest: bytes };
    let datum = decoder.value(&schema.root, 0)?;
    if decoder.rest.is_empty() { Ok(datum) } else { Err("it is longer than its fields".into()) }
}

/// Reads a number in zigzag encoding with a variable length.
pub(super) fn long(rest: &mut Bytes) -> Result<i64, String> {
    let mut zigzag = 0;
    for shift in (0..64).step_by(7) {
        let byte = rest.try_get_u8().map_err(|_| TOO_SHORT)?;
        zigzag |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 && (shift < 63 || byte <= 1) {
            return Ok((zigzag >> 1).cast_signed() ^ -(zigzag & 1).cast_signed());
        }
    }
    Err("a number has more than 64 bits".into())
}

impl Decoder<'_> {
    fn value(&mut self, of: &Type, depth: usize) -> Result<Datum, String> {
        if DEPTH_MAX < depth {
            return Err("it is nested too deeply".into());
        }
        let depth = depth + 1;
        Ok(match of {
            Type::Null => Datum::Null,
            Type::Boolean => Datum::Boolean(self.take(1)?[0] != 0),
            Type::Long => Datum::Integer(long(&mut self.rest)?),
            Type::Float => Datum::Real(self.take(4)?.get_f32_le()),
            Type::Double => Datum::Double(self.take(8)?.get_f64_le()),
            Type::Bytes => Datum::Bytes(self.bytes()?),
            Type::String => Datum::Text(self.text()?),
            Type::Fixed(size) => Datum::Bytes(self.take(*size)?),
            Type::Enum(symbols) => Datum::Text(Arc::clone(self.one_of(symbols)?)),
            Type::Array(item) => Datum::List(self.blocks(|decoder| decoder.value(item, depth))?),
            Type::Map(value) => Datum::Record(
                self.blocks(|decoder| Ok((decoder.text()?, decoder.value(value, depth)?)))?,
            ),
            Type::Union(branches) => {
                let branch = self.one_of(branches)?;
                self.value(branch, depth)?
            }
            Type::Record(fields) => {
                let mut members = Vec::new();
                for (name, field) in fields {
                    self.budget.spend(name)?;
                    members.push((Arc::clone(name), self.value(field, depth)?));
                }
                Datum::Record(members)
            }
            Type::Named(index) => self.value(&self.schema.named[*index], depth)?,
            Type::Logical(logical, plain) => logical.apply(self.value(plain, depth)?),
        })
    }

    /// Reads the items of an array or a map.
    fn blocks<T>(
        &mut self,
        item: impl Fn(&mut Self) -> Result<T, String>,
    ) -> Result<Vec<T>, String> {
        let mut items = Vec::new();
        loop {
            let count = long(&mut self.rest)?;
            if count == 0 {
                return Ok(items);
            }
            // The size of the block follows a negative count.
            if count < 0 {
                long(&mut self.rest)?;
            }
            for _ in 0..count.unsigned_abs() {
                self.budget.spend("")?;
                items.push(item(self)?);
            }
        }
    }

    fn one_of<'t, T>(&mut self, choices: &'t [T]) -> Result<&'t T, String> {
        let index = long(&mut self.rest)?;
        let choice = usize::try_from(index).ok().and_then(|index| choices.get(index));
        choice.ok_or_else(|| format!("a union or enum has no alternative {index}"))
    }

    fn text(&mut self) -> Result<Arc<str>, String> {
        Ok(std::str::from_utf8(&self.bytes()?).map_err(|_| "a string is not UTF-8")?.into())
    }

    fn bytes(&mut self) -> Result<Bytes, String> {
        let length = long(&mut self.rest)?;
        self.take(length.try_into().map_err(|_| "a length is negative")?)
    }

    fn take(&mut self, length: usize) -> Result<Bytes, String> {
        if self.rest.len() < length {
            Err(TOO_SHORT.into())
        } else {
            Ok(self.rest.split_to(length))
        }
    }
}
