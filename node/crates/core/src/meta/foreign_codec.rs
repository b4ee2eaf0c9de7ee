//! The encoding of [foreign objects](crate::foreign), in the notation of [`crate::codec`].
//!
//! ```text
//! command:    name text | change u8 | kind u8 |
//!             0, create, and 1, replace: definition
//!             2, drop: nothing
//!             3, pause: time, absent to resume
//!             4, report: id u64 | status
//!             5, report tables: id u64 | attempt u64 | statuses
//!             6, repair: table text
//!             7, stand-in: node
//! objects:    count u32 | each: id u64 | name text | kind u8 | definition | flags u8 | status |
//!             replication, if the flags have 2 | stand-in: node | count u64, if they have 4;
//!             1 means paused
//! definition: secret: bytes
//!             server: wrapper u8 | options | secrets as options
//!             table:  remote | columns, as a stream's schema | options
//!             source, sink: local text | remote | files table text, or empty | options |
//!                           created_at i64
//!             function: count u32 | each: statement text
//! remote:     kind u8 | server text, empty for none |
//!             0, table: schema text | table text
//!             1, files: url text
//!             2, topic: topic text, from cluster version 10 on
//!             3, schema: schema text | count u32 | each: schema text | table text | local text
//! options:    count u32 | each: name text | value text
//! status:     following flag | position text | behind: time | failing flag | error: time | text
//! time:       present flag | i64 if present
//! node:       present flag | u64 if present
//! ```
//!
//! Changes 5 to 7, flags 2 and 4, remote 3 and functions need cluster version 11.
//! [`crate::foreign::replication`] encodes `statuses` and `replication`.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::foreign::{ForeignChange, ForeignCommand};
use super::names::{check_name, check_table_name};
use super::schema_codec::{decode_schema, encode_columns, tag};
use crate::codec::{Malformed, Reader, Writer};
use crate::foreign::replication::{Replication, SourceTable, decode_statuses, encode_statuses};
use crate::foreign::{
    Definition, ForeignCatalog, ForeignKind, ForeignObject, ForeignTable, Link, Options, Remote,
    Server, StandIn, Status, Wrapper,
};
use crate::ids::NodeId;
use crate::time::Time;

const CREATE: u8 = 0;
const REPLACE: u8 = 1;
const DROP: u8 = 2;
const PAUSE: u8 = 3;
const REPORT: u8 = 4;
const REPORT_TABLES: u8 = 5;
const REPAIR: u8 = 6;
const STAND_IN: u8 = 7;

const PAUSED: u8 = 1;
const HAS_REPLICATION: u8 = 2;
const HAS_STAND_IN: u8 = 4;

const TABLE: u8 = 0;
const FILES: u8 = 1;
const TOPIC: u8 = 2;
const SCHEMA: u8 = 3;

/// Maximum length of a secret, a URL or the value of an option.
const VALUE_BYTES_MAX: usize = 16 << 10;

impl ForeignCommand {
    pub(super) fn encode(&self, writer: &mut Writer) {
        writer.text(&self.name);
        writer.u8(match self.change {
            ForeignChange::Create(_) => CREATE,
            ForeignChange::Replace(_) => REPLACE,
            ForeignChange::Drop(_) => DROP,
            ForeignChange::Pause(..) => PAUSE,
            ForeignChange::Report(..) => REPORT,
            ForeignChange::ReportTables { .. } => REPORT_TABLES,
            ForeignChange::Repair(_) => REPAIR,
            ForeignChange::StandIn(..) => STAND_IN,
        });
        writer.u8(self.change.kind() as u8);
        match &self.change {
            ForeignChange::Create(it) | ForeignChange::Replace(it) => encode_definition(writer, it),
            ForeignChange::Drop(_) => {}
            ForeignChange::Pause(_, at) => encode_time(writer, *at),
            ForeignChange::Report(_, id, status) => {
                writer.u64(*id);
                encode_status(writer, status);
            }
            ForeignChange::ReportTables { id, attempt, tables } => {
                writer.u64(*id);
                writer.u64(*attempt);
                encode_statuses(writer, tables);
            }
            ForeignChange::Repair(table) => writer.text(table),
            ForeignChange::StandIn(_, node) => encode_node(writer, *node),
        }
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<ForeignCommand, Malformed> {
        let name = reader.text()?.to_owned();
        let change = tag(reader, STAND_IN, "change to a foreign object")?;
        let kind = decode_kind(reader, &name)?;
        let change = match change {
            CREATE => ForeignChange::Create(decode_definition(reader, kind, &name)?),
            REPLACE => ForeignChange::Replace(decode_definition(reader, kind, &name)?),
            DROP => ForeignChange::Drop(kind),
            PAUSE => ForeignChange::Pause(kind, decode_time(reader)?),
            REPORT => ForeignChange::Report(kind, reader.u64()?, decode_status(reader)?),
            STAND_IN => ForeignChange::StandIn(kind, decode_node(reader)?),
            _ if kind != ForeignKind::Source => {
                return Err(Malformed::inconsistent("only a source has tables"));
            }
            REPORT_TABLES => ForeignChange::ReportTables {
                id: reader.u64()?,
                attempt: reader.u64()?,
                tables: decode_statuses(reader)?,
            },
            _ => ForeignChange::Repair(value(reader)?),
        };
        Ok(ForeignCommand { name, change })
    }
}

pub(super) fn encode_objects(writer: &mut Writer, objects: &ForeignCatalog) {
    writer.count(objects.len());
    for object in objects.values() {
        writer.u64(object.id);
        writer.text(&object.name);
        writer.u8(object.definition.kind() as u8);
        encode_definition(writer, &object.definition);
        let has_replication = object.replication != Replication::default();
        let has_stand_in = object.stand_in != StandIn::default();
        let mut flags = u8::from(object.is_paused);
        flags |= if has_replication { HAS_REPLICATION } else { 0 };
        flags |= if has_stand_in { HAS_STAND_IN } else { 0 };
        writer.u8(flags);
        encode_status(writer, &object.status);
        if has_replication {
            object.replication.encode(writer);
        }
        if has_stand_in {
            encode_node(writer, object.stand_in.node);
            writer.u64(object.stand_in.count);
        }
    }
}

pub(super) fn decode_objects(reader: &mut Reader<'_>) -> Result<ForeignCatalog, Malformed> {
    let mut objects = BTreeMap::new();
    for _ in 0..reader.count(24)? {
        let (id, name) = (reader.u64()?, reader.text()?.to_owned());
        let kind = decode_kind(reader, &name)?;
        let definition = decode_definition(reader, kind, &name)?;
        let flags =
            tag(reader, PAUSED | HAS_REPLICATION | HAS_STAND_IN, "flags of a foreign object")?;
        let is_paused = flags & PAUSED != 0;
        let status = decode_status(reader)?;
        let replication = if flags & HAS_REPLICATION == 0 {
            Replication::default()
        } else {
            Replication::decode(reader)?
        };
        let stand_in = if flags & HAS_STAND_IN == 0 {
            StandIn::default()
        } else {
            StandIn { node: decode_node(reader)?, count: reader.u64()? }
        };
        let object =
            ForeignObject { id, name, definition, is_paused, status, replication, stand_in };
        objects.insert(object.key(), Arc::new(object));
    }
    Ok(Arc::new(objects))
}

/// Reads the kind of an object, and checks that its name suits that kind.
fn decode_kind(reader: &mut Reader<'_>, name: &str) -> Result<ForeignKind, Malformed> {
    let kind = tag(reader, ForeignKind::Function as u8, "kind of foreign object")?;
    let kind = ForeignKind::ALL[usize::from(kind)];
    let checked = if matches!(kind, ForeignKind::Table | ForeignKind::Function) {
        check_table_name(name)
    } else {
        check_name(name)
    };
    checked.map(|()| kind).map_err(|invalid| Malformed::inconsistent(invalid.to_string()))
}

fn encode_definition(writer: &mut Writer, definition: &Definition) {
    match definition {
        Definition::Secret(sealed) => writer.bytes(sealed),
        Definition::Function(statements) => {
            writer.count(statements.len());
            statements.iter().for_each(|statement| writer.text(statement));
        }
        Definition::Server(server) => {
            writer.u8(server.wrapper as u8);
            encode_options(writer, &server.options);
            encode_options(writer, &server.secrets);
        }
        Definition::Table(table) => {
            encode_remote(writer, &table.remote);
            encode_columns(writer, &table.columns);
            encode_options(writer, &table.options);
        }
        Definition::Source(link) | Definition::Sink(link) => {
            writer.text(&link.local);
            encode_remote(writer, &link.remote);
            writer.text(link.files_table.as_deref().unwrap_or_default());
            encode_options(writer, &link.options);
            writer.i64(link.created_at.0);
        }
    }
}

fn decode_definition(
    reader: &mut Reader<'_>,
    kind: ForeignKind,
    name: &str,
) -> Result<Definition, Malformed> {
    Ok(match kind {
        ForeignKind::Secret => Definition::Secret(limited(reader.bytes()?)?.to_vec()),
        ForeignKind::Server => Definition::Server(Server {
            wrapper: Wrapper::ALL[usize::from(tag(reader, Wrapper::Kafka as u8, "wrapper")?)],
            options: decode_options(reader)?,
            secrets: decode_options(reader)?,
        }),
        ForeignKind::Table => Definition::Table(ForeignTable {
            remote: decode_remote(reader)?,
            columns: decode_schema(reader, name)?.columns().to_vec(),
            options: decode_options(reader)?,
        }),
        ForeignKind::Source => Definition::Source(decode_link(reader)?),
        ForeignKind::Sink => Definition::Sink(decode_link(reader)?),
        ForeignKind::Function => Definition::Function(
            (0..reader.count(4)?).map(|_| value(reader)).collect::<Result<_, _>>()?,
        ),
    })
}

fn decode_link(reader: &mut Reader<'_>) -> Result<Link, Malformed> {
    Ok(Link {
        local: value(reader)?,
        remote: decode_remote(reader)?,
        files_table: Some(value(reader)?).filter(|name| !name.is_empty()),
        options: decode_options(reader)?,
        created_at: Time(reader.i64()?),
    })
}

fn encode_remote(writer: &mut Writer, remote: &Remote) {
    writer.u8(match remote {
        Remote::Table { .. } => TABLE,
        Remote::Files { .. } => FILES,
        Remote::Topic { .. } => TOPIC,
        Remote::Schema { .. } => SCHEMA,
    });
    writer.text(remote.server().unwrap_or_default());
    match remote {
        Remote::Files { url: name, .. } | Remote::Topic { topic: name, .. } => writer.text(name),
        Remote::Table { schema, table, .. } => {
            writer.text(schema);
            writer.text(table);
        }
        Remote::Schema { schema, tables, .. } => {
            writer.text(schema);
            writer.count(tables.len());
            for SourceTable { schema, table, local } in tables {
                writer.text(schema);
                writer.text(table);
                writer.text(local);
            }
        }
    }
}

fn decode_remote(reader: &mut Reader<'_>) -> Result<Remote, Malformed> {
    let (kind, server) = (tag(reader, SCHEMA, "kind of foreign data")?, value(reader)?);
    Ok(match kind {
        TABLE => Remote::Table { server, schema: value(reader)?, table: value(reader)? },
        FILES => {
            Remote::Files { server: Some(server).filter(|it| !it.is_empty()), url: value(reader)? }
        }
        TOPIC => Remote::Topic { server, topic: value(reader)? },
        _ => {
            let schema = value(reader)?;
            let mut tables = Vec::new();
            for _ in 0..reader.count(12)? {
                tables.push(SourceTable {
                    schema: value(reader)?,
                    table: value(reader)?,
                    local: value(reader)?,
                });
            }
            Remote::Schema { server, schema, tables }
        }
    })
}

fn encode_options(writer: &mut Writer, options: &Options) {
    writer.count(options.len());
    for (name, value) in options {
        writer.text(name);
        writer.text(value);
    }
}

fn decode_options(reader: &mut Reader<'_>) -> Result<Options, Malformed> {
    (0..reader.count(8)?).map(|_| Ok((value(reader)?, value(reader)?))).collect()
}

fn encode_status(writer: &mut Writer, status: &Status) {
    writer.flag(status.is_following);
    writer.text(&status.position);
    encode_time(writer, status.behind_since);
    writer.flag(status.is_failing);
    encode_time(writer, status.last_error.as_ref().map(|(at, _)| *at));
    writer.text(status.last_error.as_ref().map_or("", |(_, error)| error));
}

fn decode_status(reader: &mut Reader<'_>) -> Result<Status, Malformed> {
    Ok(Status {
        is_following: reader.flag()?,
        position: reader.text()?.to_owned(),
        behind_since: decode_time(reader)?,
        is_failing: reader.flag()?,
        last_error: decode_time(reader)?.zip(Some(reader.text()?.to_owned())),
    })
}

fn encode_time(writer: &mut Writer, time: Option<Time>) {
    writer.flag(time.is_some());
    if let Some(time) = time {
        writer.i64(time.0);
    }
}

fn decode_time(reader: &mut Reader<'_>) -> Result<Option<Time>, Malformed> {
    reader.flag()?.then(|| reader.i64().map(Time)).transpose()
}

fn encode_node(writer: &mut Writer, node: Option<NodeId>) {
    writer.flag(node.is_some());
    if let Some(node) = node {
        writer.u64(node.0);
    }
}

fn decode_node(reader: &mut Reader<'_>) -> Result<Option<NodeId>, Malformed> {
    reader.flag()?.then(|| reader.u64().map(NodeId)).transpose()
}

fn value(reader: &mut Reader<'_>) -> Result<String, Malformed> {
    Ok(limited(reader.text()?)?.to_owned())
}

fn limited<T: AsRef<[u8]> + ?Sized>(value: &T) -> Result<&T, Malformed> {
    if VALUE_BYTES_MAX < value.as_ref().len() {
        let reason = format!("a secret, URL or option may have at most {VALUE_BYTES_MAX} bytes");
        return Err(Malformed::inconsistent(reason));
    }
    Ok(value)
}
