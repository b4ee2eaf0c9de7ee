//! The encoding of a schema's declarations.
//!
//! Layout, in the notation of [`crate::codec`]:
//!
//! ```text
//! for each column: declared type u8, 0 for none | its number u32 | identity u8, 0 for none
//! | key name: optional text | enforced from u32 | list of constraint
//! | list of (name text | column text | options, as in `objects_codec`) | list of index
//! constraint: name text | columns: list of text | validated flag, then
//!             0 unique:      index flag | nulls distinct flag | predicate: optional text
//!             1 check:       text
//!             2 foreign key: table text | columns: list of text | on update u8 | on delete u8
//!                            | deferrable flag | deferred flag
//! ```

use super::objects_codec::{
    decode_name, decode_optional, decode_options, encode_optional, encode_options,
};
use super::schema_codec::{decode_names, encode_names, tag};
use crate::codec::{Malformed, Reader, Writer};
use crate::index::{decode_indexes, encode_indexes};
use crate::schema::constraint::{
    CONSTRAINTS_MAX, Constraint, ConstraintKind, Declarations, ForeignKey, ReferentialAction,
    Unique,
};
use crate::schema::{Column, DeclaredType, Identity, StreamSchema};
use crate::sequence::NewSequence;

pub(super) fn encode_declarations(writer: &mut Writer, schema: &StreamSchema) {
    for column in schema.columns() {
        let (tag, number) = match column.options.declared {
            None => (0, 0),
            Some(DeclaredType::Varchar(length)) => (1, length.unwrap_or(0)),
            Some(DeclaredType::Char(length)) => (2, length),
            Some(DeclaredType::Precision(digits)) => (3, digits),
            Some(DeclaredType::Numeric) => (4, 0),
        };
        writer.u8(tag);
        writer.u32(number);
        writer.u8(match column.options.identity {
            None => 0,
            Some(Identity::Always) => 1,
            Some(Identity::ByDefault) => 2,
        });
    }
    let Declarations { key_name, constraints, enforced_from, new_sequences, indexes } =
        schema.declarations();
    encode_optional(writer, key_name.as_deref());
    writer.u32(*enforced_from);
    writer.count(constraints.len());
    constraints.iter().for_each(|constraint| encode_constraint(writer, constraint));
    writer.count(new_sequences.len());
    for sequence in new_sequences {
        writer.text(&sequence.name);
        writer.text(&sequence.column);
        encode_options(writer, &sequence.options);
    }
    encode_indexes(writer, indexes);
}

pub(super) fn decode_declarations(
    reader: &mut Reader<'_>,
    columns: &mut [Column],
) -> Result<Declarations, Malformed> {
    for column in columns.iter_mut() {
        column.options.declared = match (tag(reader, 4, "declared type")?, reader.u32()?) {
            (0, _) => None,
            (1, length) => Some(DeclaredType::Varchar((length != 0).then_some(length))),
            (2, length) => Some(DeclaredType::Char(length)),
            (3, digits) => Some(DeclaredType::Precision(digits)),
            _ => Some(DeclaredType::Numeric),
        };
        let kinds = [None, Some(Identity::Always), Some(Identity::ByDefault)];
        column.options.identity = kinds[usize::from(tag(reader, 2, "kind of identity")?)];
    }
    let key_name = decode_optional(reader)?;
    let enforced_from = reader.u32()?;
    let constraints = (0..reader.count(13)?).map(|_| decode_constraint(reader));
    let constraints = constraints.collect::<Result<Vec<_>, _>>()?;
    let is_known = |name: &String| columns.iter().any(|column| column.name == *name);
    if CONSTRAINTS_MAX < constraints.len()
        || !constraints.iter().flat_map(|constraint| &constraint.columns).all(is_known)
    {
        return Err(Malformed::inconsistent(format!(
            "a table can have at most {CONSTRAINTS_MAX} constraints, on columns that it has"
        )));
    }
    let mut new_sequences = Vec::new();
    for _ in 0..reader.count(50)? {
        let name = decode_name(reader)?;
        let column = reader.text()?.to_owned();
        new_sequences.push(NewSequence { name, column, options: decode_options(reader)? });
    }
    let indexes = decode_indexes(reader)?;
    Ok(Declarations { key_name, constraints, enforced_from, new_sequences, indexes })
}

fn encode_constraint(writer: &mut Writer, constraint: &Constraint) {
    writer.text(&constraint.name);
    encode_names(writer, &constraint.columns);
    writer.flag(constraint.is_validated);
    match &constraint.kind {
        ConstraintKind::Unique(unique) => {
            writer.u8(0);
            writer.flag(unique.is_index);
            writer.flag(unique.nulls_distinct);
            encode_optional(writer, unique.predicate.as_deref());
        }
        ConstraintKind::Check(condition) => {
            writer.u8(1);
            writer.text(condition);
        }
        ConstraintKind::ForeignKey(key) => {
            writer.u8(2);
            writer.text(&key.table);
            encode_names(writer, &key.columns);
            writer.raw(&[key.on_update as u8, key.on_delete as u8]);
            writer.flag(key.is_deferrable);
            writer.flag(key.is_deferred);
        }
    }
}

fn decode_constraint(reader: &mut Reader<'_>) -> Result<Constraint, Malformed> {
    let name = reader.text()?.to_owned();
    let columns = decode_names(reader)?;
    let is_validated = reader.flag()?;
    let kind = match tag(reader, 2, "kind of constraint")? {
        0 => ConstraintKind::Unique(Unique {
            is_index: reader.flag()?,
            nulls_distinct: reader.flag()?,
            predicate: decode_optional(reader)?,
        }),
        1 => ConstraintKind::Check(reader.text()?.to_owned()),
        _ => ConstraintKind::ForeignKey(ForeignKey {
            table: decode_name(reader)?,
            columns: decode_names(reader)?,
            on_update: ReferentialAction::ALL[usize::from(tag(reader, 4, "action")?)],
            on_delete: ReferentialAction::ALL[usize::from(tag(reader, 4, "action")?)],
            is_deferrable: reader.flag()?,
            is_deferred: reader.flag()?,
            asks_enforcement: false,
        }),
    };
    Ok(Constraint { name, columns, is_validated, kind })
}
