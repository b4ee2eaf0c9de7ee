//! The extended query protocol: `Parse`, `Bind`, `Describe` and `Execute`.

use std::sync::Arc;

use alluvium_core::schema::ColumnType;
use alluvium_formats::postgres::binary::text_of;
use alluvium_formats::postgres::types::{column_type_of, oid_of};
use alluvium_formats::sql::script::split_statements;
use alluvium_formats::sql::subscribe::Subscribe;
use alluvium_query::{Parameter, PreparedPlan, ResultShape, StatementDescription};
use alluvium_service::statement::{self, StatementError};
use arrow::datatypes::SchemaRef;
use bytes::Bytes;

use super::commands::Bound;
use super::cursors::Cursor;
use super::results::OpenResult;
use super::{Session, SessionError, fault, protocol_violation, type_lookup};
use crate::pgwire::command::{self, Distance, Fetch, SessionCommand};
use crate::pgwire::message::Fault;
use crate::pgwire::values::Columns;

/// The maximum prepared statements, and the maximum portals, per connection.
const PREPARED_MAX: usize = 1_000;

/// The OIDs with which a client leaves a parameter's type open: none and `unknown`.
const UNDECLARED: [u32; 2] = [0, 705];

/// A prepared statement.
pub(super) struct Prepared {
    sql: String,
    /// The type of each parameter, and the OID under which the client knows it.
    pub(super) parameters: Vec<(ColumnType, u32)>,
    kind: StatementKind,
    plan: Arc<PreparedPlan>,
}

enum StatementKind {
    Empty,
    Command(SessionCommand),
    TypeLookup,
    Engine(ResultShape),
}

/// A prepared statement with bound parameters, or a cursor.
pub(super) struct Portal {
    prepared: Arc<Prepared>,
    parameters: Vec<Parameter>,
    pub(super) formats: Vec<i16>,
    /// The result, once the engine has begun to run the statement.
    pub(super) open: Option<OpenResult>,
    /// The rest of a `FETCH` that a row limit has suspended.
    unfetched: Option<Distance>,
    pub(super) cursor: Option<Cursor>,
}

impl Portal {
    pub(super) fn new(
        prepared: Arc<Prepared>,
        parameters: Vec<Parameter>,
        formats: Vec<i16>,
    ) -> Portal {
        Portal { prepared, parameters, formats, open: None, unfetched: None, cursor: None }
    }

    /// Returns the portal of a cursor whose query is running.
    pub(super) fn declared(cursor: Cursor, open: OpenResult, is_binary: bool) -> Portal {
        let kind = StatementKind::Engine(ResultShape::Some);
        let prepared = Arc::new(Prepared {
            sql: String::new(),
            parameters: Vec::new(),
            kind,
            plan: Arc::default(),
        });
        let portal = Portal::new(prepared, Vec::new(), vec![is_binary.into()]);
        Portal { open: Some(open), cursor: Some(cursor), ..portal }
    }

    /// Returns the columns that the engine returns, if there are any and they are known.
    pub(super) fn schema(&self) -> Option<SchemaRef> {
        match (&self.open, &self.prepared.kind) {
            (Some(open), _) => open.schema(),
            (None, StatementKind::Engine(ResultShape::Of(schema))) => Some(schema.clone()),
            (None, _) => None,
        }
    }
}

impl Session {
    pub(super) async fn prepare(
        &mut self,
        name: String,
        sql: String,
        oids: &[u32],
    ) -> Result<(), SessionError> {
        let statements = split_statements(&sql).map_err(|error| StatementError::Sql(error.into()));
        let count = statements.map_err(|error| fault(&sql, &error))?.len();
        if 1 < count {
            let message = "several statements cannot be prepared as one";
            return Err(Fault::error("42601", message).into());
        }
        if PREPARED_MAX <= self.statements.len() && !self.statements.contains_key(&name) {
            let message = format!("a session may have at most {PREPARED_MAX} prepared statements");
            return Err(Fault::error("53400", message).into());
        }
        let command = command::read(&sql)?;
        self.transaction.check(command.as_ref())?;
        let (parameters, kind) = match command {
            Some(SessionCommand::Declare(declare)) => {
                let (head, query) = sql.split_at(declare.query_start);
                let described = self.describe(query, oids).await.map_err(|it| it.behind(head))?;
                let command = SessionCommand::Declare(declare);
                (with_oids(described.parameters, oids), StatementKind::Command(command))
            }
            Some(command) => (Vec::new(), StatementKind::Command(command)),
            None if count == 0 => (Vec::new(), StatementKind::Empty),
            None if type_lookup::is_query(&sql) => {
                (vec![type_lookup::parameter()], StatementKind::TypeLookup)
            }
            None => {
                let mut described = self.describe(&sql, oids).await?;
                if let ResultShape::Of(schema) = &mut described.rows {
                    *schema = statement::nullable(schema);
                }
                (with_oids(described.parameters, oids), StatementKind::Engine(described.rows))
            }
        };
        self.statements
            .insert(name, Arc::new(Prepared { sql, parameters, kind, plan: Arc::default() }));
        Ok(())
    }

    async fn describe(
        &mut self,
        sql: &str,
        oids: &[u32],
    ) -> Result<StatementDescription, SessionError> {
        if Subscribe::parse(sql).is_some() {
            let (parameters, rows) = (Vec::new(), ResultShape::Some);
            return Ok(StatementDescription { parameters, rows, rows_of: None });
        }
        let known = oids.iter().map(|oid| column_type_of(*oid)).collect();
        let request = self.request(sql);
        let described = tokio::select! {
            biased;
            described = self.node.statements.describe(request, known) => described,
            _ = self.cancelled.changed() => Err(StatementError::Cancelled),
            gone = self.wire.gone() => return Err(gone.into()),
        };
        Ok(described.map_err(|error| fault(sql, &error))?)
    }

    pub(super) fn prepared(&self, name: &str) -> Result<Arc<Prepared>, Fault> {
        let found = self.statements.get(name).cloned();
        found.ok_or_else(|| {
            Fault::error("26000", format!("prepared statement \"{name}\" does not exist"))
        })
    }

    pub(super) fn bind(
        &mut self,
        name: String,
        statement: &str,
        (formats, values): (&[i16], &[Option<Bytes>]),
        result_formats: Vec<i16>,
    ) -> Result<(), SessionError> {
        let prepared = self.prepared(statement)?;
        let types = &prepared.parameters;
        if types.len() != values.len() {
            let message = format!("{} values for {} parameters", values.len(), types.len());
            return Err(Fault::error("08P01", message).into());
        }
        let mut parameters = Vec::with_capacity(values.len());
        for (place, ((column_type, oid), value)) in types.iter().zip(values).enumerate() {
            let is_binary = formats.get(place).or(formats.first()).is_some_and(|form| *form == 1);
            let text = value.as_ref().map(|bytes| decoded(column_type, *oid, bytes, is_binary));
            let text = text.transpose().map_err(|reason| {
                Fault::error("22P03", format!("parameter ${}: {reason}", place + 1))
            })?;
            parameters.push(Parameter { column_type: column_type.clone(), text });
        }
        if PREPARED_MAX <= self.portals.len() {
            let message = format!("a session may have at most {PREPARED_MAX} portals");
            return Err(Fault::error("53400", message).into());
        }
        self.portals.insert(name, Portal::new(prepared, parameters, result_formats));
        self.wire.out.bare(b'2');
        Ok(())
    }

    pub(super) async fn describe_statement(&mut self, name: &str) -> Result<(), SessionError> {
        let prepared = self.prepared(name)?;
        let oids: Vec<u32> = prepared.parameters.iter().map(|(_, oid)| *oid).collect();
        self.wire.out.parameters(&oids);
        self.describe_result(&mut Portal::new(prepared, Vec::new(), Vec::new())).await
    }

    pub(super) async fn describe_portal(&mut self, name: &str) -> Result<(), SessionError> {
        let mut portal = self.take_portal(name)?;
        self.describe_result(&mut portal).await?;
        self.portals.insert(name.to_owned(), portal);
        Ok(())
    }

    /// Writes a `RowDescription` or `NoData`.
    async fn describe_result(&mut self, portal: &mut Portal) -> Result<(), SessionError> {
        // Some statements reveal their schema only when run. All of them are cheap, so run it.
        if let StatementKind::Engine(ResultShape::Some) = portal.prepared.kind {
            self.started(portal).await?;
        }
        let formats = &portal.formats;
        let columns = match &portal.prepared.kind {
            StatementKind::Empty => None,
            StatementKind::Command(command) => self.command_columns(command, formats)?,
            StatementKind::TypeLookup => Some(type_lookup::result(&[], formats)?.0),
            StatementKind::Engine(_) => columns(portal.schema(), formats)?,
        };
        match columns {
            Some(columns) => columns.describe(&mut self.wire.out),
            None => self.wire.out.bare(b'n'),
        }
        Ok(())
    }

    fn take_portal(&mut self, name: &str) -> Result<Portal, Fault> {
        let found = self.portals.remove(name);
        found.ok_or_else(|| Fault::error("34000", format!("portal \"{name}\" does not exist")))
    }

    pub(super) async fn execute(&mut self, name: &str, max_rows: i32) -> Result<(), SessionError> {
        let max_rows = u64::try_from(max_rows).ok().filter(|max| *max != 0).unwrap_or(u64::MAX);
        let mut portal = self.take_portal(name)?;
        let prepared = Arc::clone(&portal.prepared);
        let command =
            if let StatementKind::Command(command) = &prepared.kind { Some(command) } else { None };
        self.transaction.check(command)?;
        if !self.transaction.is_block() {
            self.transaction.has_successor = !self.wire.is_sync_next().await?;
        }
        match &prepared.kind {
            StatementKind::Empty => self.wire.out.bare(b'I'),
            StatementKind::Command(SessionCommand::Fetch(fetch)) => {
                let distance = portal.unfetched.unwrap_or(fetch.distance);
                let rest = Fetch { distance, ..fetch.clone() };
                portal.unfetched = self.fetch(&rest, &portal.formats, max_rows).await?;
                if portal.unfetched.is_some() {
                    self.wire.out.bare(b's');
                }
            }
            StatementKind::Command(command) => {
                let Portal { parameters, formats, .. } = &portal;
                self.run_command(command, Bound { sql: &prepared.sql, parameters, formats })
                    .await?;
            }
            StatementKind::TypeLookup => {
                let (columns, rows) = type_lookup::result(&portal.parameters, &portal.formats)?;
                self.put_rows(&columns, &rows);
                self.wire.out.complete(&format!("SELECT {}", rows.num_rows()));
            }
            StatementKind::Engine(_) => {
                let formats = portal.formats.clone();
                let open = self.started_for(&mut portal, Some(max_rows)).await?;
                let columns = columns(open.schema(), &formats)?;
                // The row limit does not apply to a result that has only a command tag.
                let max_rows = if columns.is_some() { max_rows } else { u64::MAX };
                match self.rows(open, columns.as_ref(), max_rows).await? {
                    count if count == max_rows => self.wire.out.bare(b's'),
                    count => self.wire.out.complete(&open.tag(count)),
                }
            }
        }
        self.portals.insert(name.to_owned(), portal);
        Ok(())
    }

    /// Returns a portal's result. Starts its statement, with the schema that was described to the
    /// client, unless it has started before.
    pub(super) async fn started<'a>(
        &mut self,
        portal: &'a mut Portal,
    ) -> Result<&'a mut OpenResult, SessionError> {
        self.started_for(portal, None).await
    }

    /// Like [`Session::started`]. `sent_max` is the most rows that the caller next writes.
    async fn started_for<'a>(
        &mut self,
        portal: &'a mut Portal,
        sent_max: Option<u64>,
    ) -> Result<&'a mut OpenResult, SessionError> {
        let open = match portal.open.take() {
            Some(open) => open,
            None => {
                let mut request = self.request(&portal.prepared.sql);
                request.parameters = std::mem::take(&mut portal.parameters);
                request.told = portal.schema();
                request.value_rows_max = sent_max;
                request.prepared = Some(Arc::clone(&portal.prepared.plan));
                self.open(request).await?
            }
        };
        Ok(portal.open.insert(open))
    }
}

/// Returns the columns of a result that may have none.
pub(super) fn columns(
    schema: Option<SchemaRef>,
    formats: &[i16],
) -> Result<Option<Columns>, Fault> {
    schema.map(|schema| Columns::new(&schema, formats).map_err(protocol_violation)).transpose()
}

/// Pairs each parameter's type with the OID that the client declared, or else with its own.
fn with_oids(types: Vec<ColumnType>, declared: &[u32]) -> Vec<(ColumnType, u32)> {
    let paired = types.into_iter().enumerate().map(|(place, column_type)| {
        let declared = declared.get(place).copied().filter(|oid| !UNDECLARED.contains(oid));
        let oid = declared.unwrap_or_else(|| oid_of(&column_type));
        (column_type, oid)
    });
    paired.collect()
}

/// Decodes a parameter value to text.
fn decoded(
    column_type: &ColumnType,
    oid: u32,
    bytes: &[u8],
    is_binary: bool,
) -> Result<String, String> {
    if !is_binary {
        return String::from_utf8(bytes.to_vec()).map_err(|_| "the text is not UTF-8".into());
    }
    if column_type_of(oid).is_none() {
        return Err(format!("the type with OID {oid} is not supported; send the value as text"));
    }
    text_of(column_type, bytes)
}
