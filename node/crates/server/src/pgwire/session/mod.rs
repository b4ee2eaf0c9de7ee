//! The state and message loop of a PostgreSQL session.
//!
//! Each message is handled before the next is read. Rows are streamed, and at most
//! [`super::connection::OUTPUT_BYTES`] plus two batches are buffered for a slow client.

mod portals;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use alluvium_base::trace;
use alluvium_core::meta::access::caller::Caller;
use alluvium_formats::sql::script::split_statements;
use alluvium_query::Parameter;
use alluvium_service::client::{ClientContext, Protocol};
use alluvium_service::node::Node;
use alluvium_service::statement::{RunningStatement, StatementError, StatementRequest, sqlstate};
use arrow::array::StringArray;
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use arrow::record_batch::RecordBatch;
use tokio::sync::watch;
use tracing::Instrument;

use self::portals::{Portal, Prepared};
use super::connection::Wire;
use super::message::{Fault, Frontend, Target};
use super::session_command::{self, SessionCommand, Settings};
use super::startup::StartupMessage;
use super::values::Columns;

/// An authenticated client session.
pub struct Session {
    pub(super) node: Arc<Node>,
    pub(super) caller: Caller,
    pub(super) wire: Wire,
    settings: Settings,
    statements: BTreeMap<String, Arc<Prepared>>,
    portals: BTreeMap<String, Portal>,
    transaction: Transaction,
    /// True after an extended query error, while messages are discarded up to the next `Sync`.
    is_skipping: bool,
    /// True if a message has arrived since the last `ReadyForQuery`.
    is_busy: bool,
    /// Signals a cancel request for the running statement.
    pub(super) cancelled: watch::Receiver<()>,
    stopped: watch::Receiver<bool>,
}

/// The transaction status reported to the client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Transaction {
    None,
    Open { has_changed: bool },
    Failed,
}

/// An error in handling a message.
pub enum SessionError {
    /// The connection failed.
    Io(io::Error),
    /// An error to report to the client.
    Fault(Box<Fault>),
}

impl From<io::Error> for SessionError {
    fn from(error: io::Error) -> SessionError {
        SessionError::Io(error)
    }
}

impl From<Fault> for SessionError {
    fn from(fault: Fault) -> SessionError {
        SessionError::Fault(Box::new(fault))
    }
}

impl SessionError {
    /// Shifts the error position past `text`, which precedes the statement in the client's query.
    fn behind(mut self, text: &str) -> SessionError {
        if let SessionError::Fault(fault) = &mut self
            && let Some(place) = &mut fault.place
        {
            *place += text.chars().count();
        }
        self
    }
}

/// A result that is being sent.
struct OpenResult {
    running: RunningStatement,
    columns: Option<Columns>,
    /// A partly sent batch and the number of its rows already sent.
    left: Option<(RecordBatch, usize)>,
    row_count: u64,
}

impl Session {
    pub fn new(
        node: Arc<Node>,
        caller: Caller,
        wire: Wire,
        cancelled: watch::Receiver<()>,
        stopped: watch::Receiver<bool>,
    ) -> Session {
        Session {
            node,
            caller,
            wire,
            settings: Settings::default(),
            statements: BTreeMap::new(),
            portals: BTreeMap::new(),
            transaction: Transaction::None,
            is_skipping: false,
            is_busy: false,
            cancelled,
            stopped,
        }
    }

    /// Returns the caller and its network address.
    pub(super) fn requester(&self) -> ClientContext {
        ClientContext { caller: self.caller.clone(), client: Some(self.wire.caller().remote) }
    }

    /// Handles messages until the client disconnects or the node shuts down.
    pub async fn serve(mut self, start: StartupMessage, key: (i32, i32)) -> io::Result<()> {
        self.greet(start, key).await?;
        let mut stopped = self.stopped.clone();
        loop {
            let message = tokio::select! {
                biased;
                // A dropped sender also means stop. The borrowed value is released immediately.
                () = async { drop(stopped.wait_for(|stopped| *stopped).await) } => None,
                message = self.wire.next() => Some(message),
            };
            let Some(message) = message else {
                self.wire.out.error(&Fault::fatal("57P01", "the node is stopping"));
                return self.wire.flush().await;
            };
            let message = match message {
                Ok(Some(Frontend::Terminate) | None) => return Ok(()),
                Ok(Some(message)) => message,
                Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                    self.wire.out.error(&Fault::fatal("08P01", error.to_string()));
                    return self.wire.flush().await;
                }
                Err(error) => return Err(error),
            };
            self.handle(message).await?;
        }
    }

    async fn greet(
        &mut self,
        start: StartupMessage,
        (process, secret): (i32, i32),
    ) -> io::Result<()> {
        let is_ours = |name: &str| name.starts_with("_pq_.");
        let unknown = start.options.iter().filter(|(name, _)| is_ours(name));
        let unknown: Vec<String> = unknown.map(|(name, _)| name.clone()).collect();
        if start.is_newer || !unknown.is_empty() {
            self.wire.out.negotiate(&unknown);
        }
        for (name, value) in &start.options {
            // Ignore settings that `SET` would reject, because drivers send their own time zone.
            let _ = self.settings.set(&name.to_lowercase(), value);
        }
        let out = &mut self.wire.out;
        out.authentication_ok();
        for (name, value) in self.settings.reported() {
            out.parameter_status(name, &value);
        }
        out.key(process, secret);
        self.ready().await
    }

    async fn ready(&mut self) -> io::Result<()> {
        let status = match self.transaction {
            Transaction::None => b'I',
            Transaction::Open { .. } => b'T',
            Transaction::Failed => b'E',
        };
        self.wire.out.ready(status);
        self.is_busy = false;
        self.wire.flush().await
    }

    async fn handle(&mut self, message: Frontend) -> io::Result<()> {
        if !self.is_busy {
            // A cancel request that arrived while idle does not apply to the next statement.
            self.cancelled.mark_unchanged();
            self.is_busy = true;
        }
        if self.is_skipping && !matches!(message, Frontend::Sync) {
            return Ok(());
        }
        let is_simple = matches!(message, Frontend::Query(_));
        let handled = match message {
            Frontend::Query(sql) => self.simple(&sql).await,
            Frontend::Parse { name, sql, types } => self.parse(name, sql, &types).await,
            Frontend::Bind { portal, statement, formats, values, result_formats } => {
                self.bind(portal, &statement, (&formats, &values), result_formats)
            }
            Frontend::Describe(Target::Statement(name)) => self.describe_statement(&name).await,
            Frontend::Describe(Target::Portal(name)) => self.describe_portal(&name).await,
            Frontend::Execute { portal, max_rows } => self.execute(&portal, max_rows).await,
            Frontend::Close(target) => {
                match target {
                    Target::Statement(name) => drop(self.statements.remove(&name)),
                    Target::Portal(name) => drop(self.portals.remove(&name)),
                }
                self.wire.out.bare(b'3');
                Ok(())
            }
            Frontend::Flush => self.wire.flush().await.map_err(SessionError::from),
            Frontend::Sync => {
                self.is_skipping = false;
                if self.transaction == Transaction::None {
                    self.portals.clear();
                }
                return self.ready().await;
            }
            // Leftover messages of a failed `COPY`.
            Frontend::CopyData(_) | Frontend::CopyDone | Frontend::CopyFail(_) => Ok(()),
            Frontend::Terminate => Ok(()),
            Frontend::Proof(_) => {
                Err(Fault::fatal("08P01", "the session is already authenticated").into())
            }
            Frontend::Unknown(kind) => {
                let message = format!("invalid frontend message type {kind}");
                Err(Fault::fatal("08P01", message).into())
            }
        };
        match handled {
            Ok(()) => {}
            Err(SessionError::Io(error)) => return Err(error),
            Err(SessionError::Fault(fault)) => {
                self.wire.out.error(&fault);
                if matches!(self.transaction, Transaction::Open { .. }) {
                    self.transaction = Transaction::Failed;
                }
                self.is_skipping = !is_simple;
            }
        }
        if is_simple { self.ready().await } else { self.wire.flush_if_long().await }
    }

    /// Converts a statement error to an error response.
    pub(super) fn fault(&self, sql: &str, error: &StatementError) -> Fault {
        let message = error.to_string();
        let place = sqlstate::error_position(sql, &message);
        Fault { place, ..Fault::error(sqlstate::sql_state(error), message) }
    }

    /// Rejects all statements in a failed transaction except those that end it.
    fn check_transaction(&self, kind: Option<&SessionCommand>) -> Result<(), Fault> {
        let ends = matches!(
            kind,
            Some(
                SessionCommand::Commit
                    | SessionCommand::Rollback
                    | SessionCommand::NoOp("ROLLBACK")
            )
        );
        if self.transaction == Transaction::Failed && !ends {
            let message = "current transaction is aborted; end it with COMMIT or ROLLBACK";
            return Err(Fault::error("25P02", message));
        }
        Ok(())
    }

    async fn simple(&mut self, sql: &str) -> Result<(), SessionError> {
        let statements = split_statements(sql).map_err(|error| StatementError::Sql(error.into()));
        let statements = statements.map_err(|error| self.fault(sql, &error))?;
        if statements.is_empty() {
            self.wire.out.bare(b'I');
        }
        let mut end = 0;
        for statement in statements {
            // Statements appear verbatim and in order in `sql`.
            let start = sql[end..].find(&statement).map_or(end, |at| end + at);
            end = start + statement.len();
            self.one(&statement).await.map_err(|error| error.behind(&sql[..start]))?;
        }
        Ok(())
    }

    async fn one(&mut self, statement: &str) -> Result<(), SessionError> {
        let local = session_command::read(statement);
        self.check_transaction(local.as_ref())?;
        if let Some(local) = local {
            if let SessionCommand::Show { name } = &local {
                Columns::new(&show_schema(name), &[])
                    .map_err(protocol_violation)?
                    .describe(&mut self.wire.out);
            }
            return self.local(local, statement).await;
        }
        let mut open = self.open(statement, Vec::new(), None).await?;
        if let Some(columns) = self.columns(&open, &[])? {
            columns.describe(&mut self.wire.out);
            open.columns = Some(columns);
        }
        self.rows(&mut open, 0, statement).await?;
        self.complete(&open);
        Ok(())
    }

    /// Returns the columns of a result, or `None` if it has only a command tag.
    fn columns(&self, open: &OpenResult, formats: &[i16]) -> Result<Option<Columns>, Fault> {
        let RunningStatement { schema, tag, .. } = &open.running;
        if schema.fields().is_empty() || tag.starts_with("INSERT") {
            return Ok(None);
        }
        Columns::new(schema, formats).map(Some).map_err(protocol_violation)
    }

    async fn open(
        &mut self,
        sql: &str,
        parameters: Vec<Parameter>,
        told: Option<SchemaRef>,
    ) -> Result<OpenResult, SessionError> {
        let timeout = self.settings.statement_timeout();
        let asked = StatementRequest::new(sql, Protocol::Postgres, self.requester());
        let asked = StatementRequest { parameters, timeout, told, ..asked };
        // The protocol cannot carry a client's trace context.
        let span = trace::call("PostgreSQL", || None);
        let running = tokio::select! {
            biased;
            running = self.node.statements.run(asked).instrument(span) => running,
            _ = self.cancelled.changed() => Err(StatementError::Cancelled),
            gone = self.wire.gone() => return Err(gone.into()),
        };
        let running = running.map_err(|error| self.fault(sql, &error))?;
        Ok(OpenResult { running, columns: None, left: None, row_count: 0 })
    }

    /// Writes up to `max` rows, or all rows if `max` is 0. Returns true if the result is complete.
    async fn rows(
        &mut self,
        open: &mut OpenResult,
        max: u64,
        sql: &str,
    ) -> Result<bool, SessionError> {
        // Taken, so that a portal which is fetched in parts warns once.
        for notice in std::mem::take(&mut open.running.notices) {
            self.wire.out.notice(&Fault::warning(notice));
        }
        // The row limit does not apply to a result that has only a command tag.
        let max = if open.columns.is_some() { max } else { 0 };
        let mut sent = 0;
        loop {
            if max != 0 && sent == max {
                return Ok(false);
            }
            let (batch, first) = match open.left.take() {
                Some(left) => left,
                None => {
                    let next = tokio::select! {
                        biased;
                        // Check cancellation first, because with a slow client a batch is always
                        // ready.
                        _ = self.cancelled.changed() => Some(Err(StatementError::Cancelled)),
                        next = open.running.batches.recv() => next,
                        gone = self.wire.gone() => return Err(gone.into()),
                    };
                    match next {
                        None => return Ok(true),
                        Some(Err(error)) => return Err(self.fault(sql, &error).into()),
                        Some(Ok(batch)) => (batch, 0),
                    }
                }
            };
            let mut row = first;
            while row < batch.num_rows() && (max == 0 || sent < max) {
                if let Some(columns) = &open.columns {
                    columns.row(&batch, row, &mut self.wire.out);
                    self.wire.flush_if_long().await?;
                }
                row += 1;
                sent += 1;
            }
            open.row_count += u64::try_from(row - first).expect("a usize has at most 64 bits");
            if row < batch.num_rows() {
                open.left = Some((batch, row));
            }
        }
    }

    fn complete(&mut self, open: &OpenResult) {
        let tag = &open.running.tag;
        let changes = !matches!(tag.as_str(), "SELECT" | "EXPLAIN");
        if let Transaction::Open { has_changed } = &mut self.transaction {
            *has_changed |= changes;
        }
        match tag.as_str() {
            "SELECT" => self.wire.out.complete(&format!("SELECT {}", open.row_count)),
            other => self.wire.out.complete(other),
        }
    }

    async fn local(&mut self, local: SessionCommand, sql: &str) -> Result<(), SessionError> {
        let out = &mut self.wire.out;
        match local {
            SessionCommand::Begin => {
                let message = "transactions are not supported; each statement commits on its own";
                out.notice(&Fault::notice(message));
                self.transaction = Transaction::Open { has_changed: false };
                out.complete("BEGIN");
            }
            SessionCommand::Commit => {
                let is_failed = self.transaction == Transaction::Failed;
                self.transaction = Transaction::None;
                out.complete(if is_failed { "ROLLBACK" } else { "COMMIT" });
            }
            SessionCommand::Rollback => {
                if self.transaction == (Transaction::Open { has_changed: true }) {
                    let message = "nothing is rolled back: statements since BEGIN have committed";
                    out.notice(&Fault { severity: "WARNING", ..Fault::notice(message) });
                }
                self.transaction = Transaction::None;
                out.complete("ROLLBACK");
            }
            SessionCommand::NoOp(tag) => out.complete(tag),
            SessionCommand::Set { name, value } => {
                self.settings.set(&name, &value)?;
                if name == "application_name" {
                    out.parameter_status("application_name", &value);
                }
                out.complete("SET");
            }
            SessionCommand::Show { name } => {
                let value = self.settings.get(&name).ok_or_else(|| {
                    Fault::error("42704", format!("unrecognized setting \"{name}\""))
                })?;
                let schema = show_schema(&name);
                let columns = Columns::new(&schema, &[]).map_err(protocol_violation)?;
                let value = Arc::new(StringArray::from(vec![value]));
                let batch = RecordBatch::try_new(schema, vec![value]);
                columns.row(&batch.map_err(protocol_violation)?, 0, out);
                out.complete("SHOW");
            }
            SessionCommand::DeallocateAll(tag) => {
                self.statements.clear();
                out.complete(tag);
            }
            SessionCommand::Deallocate { name } => {
                if self.statements.remove(&name).is_none() {
                    let message = format!("prepared statement \"{name}\" does not exist");
                    return Err(Fault::error("26000", message).into());
                }
                out.complete("DEALLOCATE");
            }
            SessionCommand::Copy => {
                let tag = self.copy(sql).await?;
                if let Transaction::Open { has_changed } = &mut self.transaction {
                    *has_changed = true;
                }
                self.wire.out.complete(&tag);
            }
        }
        Ok(())
    }
}

/// Returns the one-column schema of `SHOW name`.
fn show_schema(name: &str) -> SchemaRef {
    Arc::new(Schema::new(vec![Field::new(name, DataType::Utf8, false)]))
}

/// Returns a protocol violation error.
fn protocol_violation(reason: impl std::fmt::Display) -> Fault {
    Fault::error("08P01", reason.to_string())
}
