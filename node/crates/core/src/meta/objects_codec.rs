//! The encodings of sequences, comments and their commands.
//!
//! Layout, in the notation of [`crate::codec`]:
//!
//! ```text
//! options:    type | start, increment, min, max, cache: each i64 | cycles flag
//! owner:      optional (stream u64 | column text)
//! comment:    view flag | its name text, or an id u64 | part u8 | its name text | text
//! checkpoint: list of (id u64 | name text | options | owner | last value i64 | called flag
//!             | dropped flag) | list of comment
//! command:    0 create:  name text | options | role: optional text
//!             1 change:  id u64, then 0 and count u64, 1 and value i64 and called flag,
//!                        2 and options and optional i64, 3 and owner, 4 and name text, or 5
//!             2 comment
//!             3 replace: successor u64 | former queries flag | as in `alter`
//!             4 widen:   list of view u64 | former queries flag | as in `alter`
//! ```

use std::sync::Arc;

use super::objects::{ObjectCommand, SequenceChange};
use super::schema_codec::{decode_type, encode_type, tag};
use super::{AlterStream, Meta, check_table_name};
use crate::codec::{Malformed, Reader, Writer};
use crate::comment::{COMMENT_BYTES_MAX, Commented, Part};
use crate::ids::{StreamId, ViewId};
use crate::sequence::{Sequence, SequenceOptions};

impl ObjectCommand {
    pub(super) fn encode(&self, writer: &mut Writer) {
        match self {
            ObjectCommand::CreateSequence { name, options, owner } => {
                writer.u8(0);
                writer.text(name);
                encode_options(writer, options);
                encode_optional(writer, owner.as_deref());
            }
            ObjectCommand::Sequence(id, change) => {
                writer.u8(1);
                writer.u64(*id);
                encode_change(writer, change);
            }
            ObjectCommand::Comment(object, part, text) => {
                writer.u8(2);
                encode_comment(writer, object, part, text);
            }
            ObjectCommand::Replace { rename, successor } => {
                writer.u8(3);
                writer.u64(successor.0);
                encode_alter(writer, rename);
            }
            ObjectCommand::Widen { alter, views } => {
                writer.u8(4);
                writer.count(views.len());
                views.iter().for_each(|view| writer.u64(view.0));
                encode_alter(writer, alter);
            }
        }
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<ObjectCommand, Malformed> {
        Ok(match tag(reader, 4, "kind of object command")? {
            0 => ObjectCommand::CreateSequence {
                name: decode_name(reader)?,
                options: decode_options(reader)?,
                owner: decode_optional(reader)?,
            },
            1 => ObjectCommand::Sequence(reader.u64()?, decode_change(reader)?),
            2 => {
                let (object, part, text) = decode_comment(reader)?;
                ObjectCommand::Comment(object, part, text)
            }
            3 => {
                let successor = StreamId(reader.u64()?);
                ObjectCommand::Replace { rename: decode_alter(reader)?, successor }
            }
            _ => {
                let views = (0..reader.count(8)?).map(|_| reader.u64().map(ViewId));
                let views = views.collect::<Result<_, _>>()?;
                ObjectCommand::Widen { alter: decode_alter(reader)?, views }
            }
        })
    }
}

fn encode_alter(writer: &mut Writer, alter: &AlterStream) {
    writer.flag(!alter.former_queries.is_empty());
    alter.encode(writer);
}

fn decode_alter(reader: &mut Reader<'_>) -> Result<Box<AlterStream>, Malformed> {
    let decode = if reader.flag()? { AlterStream::decode_with_former } else { AlterStream::decode };
    decode(reader).map(Box::new)
}

impl Meta {
    pub(super) fn encode_objects(&self, writer: &mut Writer) {
        writer.count(self.sequences.0.len());
        for sequence in self.sequences.0.values() {
            writer.u64(sequence.id);
            writer.text(&sequence.name);
            encode_options(writer, &sequence.options);
            encode_owner(writer, sequence.owned_by.as_ref());
            writer.i64(sequence.last_value);
            writer.flag(sequence.is_called);
            writer.flag(sequence.is_dropped);
        }
        writer.count(self.comments.len());
        for ((object, part), text) in self.comments.iter() {
            encode_comment(writer, object, part, text);
        }
    }

    pub(super) fn decode_objects(&mut self, reader: &mut Reader<'_>) -> Result<(), Malformed> {
        for _ in 0..reader.count(64)? {
            let sequence = Sequence {
                id: reader.u64()?,
                name: decode_name(reader)?,
                options: decode_options(reader)?,
                owned_by: decode_owner(reader)?,
                last_value: reader.i64()?,
                is_called: reader.flag()?,
                is_dropped: reader.flag()?,
            };
            Arc::make_mut(&mut self.sequences).0.insert(sequence.id, sequence);
        }
        for _ in 0..reader.count(14)? {
            let (object, part, text) = decode_comment(reader)?;
            Arc::make_mut(&mut self.comments).insert((object, part), text);
        }
        Ok(())
    }
}

fn encode_change(writer: &mut Writer, change: &SequenceChange) {
    match change {
        SequenceChange::Draw(count) => {
            writer.u8(0);
            writer.u64(*count);
        }
        SequenceChange::Set(value, is_called) => {
            writer.u8(1);
            writer.i64(*value);
            writer.flag(*is_called);
        }
        SequenceChange::Alter(options, restart) => {
            writer.u8(2);
            encode_options(writer, options);
            writer.flag(restart.is_some());
            restart.iter().for_each(|value| writer.i64(*value));
        }
        SequenceChange::Own(owner) => {
            writer.u8(3);
            encode_owner(writer, owner.as_ref());
        }
        SequenceChange::Rename(name) => {
            writer.u8(4);
            writer.text(name);
        }
        SequenceChange::Drop => writer.u8(5),
    }
}

fn decode_change(reader: &mut Reader<'_>) -> Result<SequenceChange, Malformed> {
    Ok(match tag(reader, 5, "change of a sequence")? {
        0 => SequenceChange::Draw(reader.u64()?),
        1 => SequenceChange::Set(reader.i64()?, reader.flag()?),
        2 => {
            let options = decode_options(reader)?;
            SequenceChange::Alter(options, reader.flag()?.then(|| reader.i64()).transpose()?)
        }
        3 => SequenceChange::Own(decode_owner(reader)?),
        4 => SequenceChange::Rename(decode_name(reader)?),
        _ => SequenceChange::Drop,
    })
}

pub(super) fn encode_options(writer: &mut Writer, options: &SequenceOptions) {
    encode_type(writer, &options.data_type);
    for number in [options.start, options.increment, options.min, options.max, options.cache] {
        writer.i64(number);
    }
    writer.flag(options.cycles);
}

pub(super) fn decode_options(reader: &mut Reader<'_>) -> Result<SequenceOptions, Malformed> {
    let options = SequenceOptions {
        data_type: decode_type(reader, 0)?,
        start: reader.i64()?,
        increment: reader.i64()?,
        min: reader.i64()?,
        max: reader.i64()?,
        cache: reader.i64()?,
        cycles: reader.flag()?,
    };
    options.check().map_err(Malformed::inconsistent)?;
    Ok(options)
}

fn encode_owner(writer: &mut Writer, owner: Option<&(StreamId, String)>) {
    writer.flag(owner.is_some());
    if let Some((table, column)) = owner {
        writer.u64(table.0);
        writer.text(column);
    }
}

fn decode_owner(reader: &mut Reader<'_>) -> Result<Option<(StreamId, String)>, Malformed> {
    reader.flag()?.then(|| Ok((StreamId(reader.u64()?), reader.text()?.to_owned()))).transpose()
}

fn encode_comment(writer: &mut Writer, object: &Commented, part: &Part, text: &str) {
    writer.flag(matches!(object, Commented::View(_)));
    match object {
        Commented::Id(id) => writer.u64(*id),
        Commented::View(name) => writer.text(name),
    }
    let (tag, name) = match part {
        Part::Whole => (0, ""),
        Part::Column(name) => (1, name.as_str()),
        Part::Index(name) => (2, name.as_str()),
        Part::Constraint(name) => (3, name.as_str()),
    };
    writer.u8(tag);
    writer.text(name);
    writer.text(text);
}

fn decode_comment(reader: &mut Reader<'_>) -> Result<(Commented, Part, String), Malformed> {
    let object = if reader.flag()? {
        Commented::View(decode_name(reader)?)
    } else {
        Commented::Id(reader.u64()?)
    };
    let part = match (tag(reader, 3, "subject of a comment")?, reader.text()?.to_owned()) {
        (0, _) => Part::Whole,
        (1, name) => Part::Column(name),
        (2, name) => Part::Index(name),
        (_, name) => Part::Constraint(name),
    };
    let text = reader.text()?;
    if COMMENT_BYTES_MAX < text.len() {
        let reason = format!("a comment can have at most {COMMENT_BYTES_MAX} bytes");
        return Err(Malformed::inconsistent(reason));
    }
    Ok((object, part, text.to_owned()))
}

pub(super) fn decode_name(reader: &mut Reader<'_>) -> Result<String, Malformed> {
    let name = reader.text()?;
    check_table_name(name).map_err(|invalid| Malformed::inconsistent(invalid.to_string()))?;
    Ok(name.to_owned())
}

pub(super) fn encode_optional(writer: &mut Writer, text: Option<&str>) {
    writer.flag(text.is_some());
    text.iter().for_each(|text| writer.text(text));
}

pub(super) fn decode_optional(reader: &mut Reader<'_>) -> Result<Option<String>, Malformed> {
    reader.flag()?.then(|| reader.text().map(str::to_owned)).transpose()
}
