//! The state and message loop of a PostgreSQL session.
//!
//! Each message is handled before the next is read. Rows are streamed, and at most
//! [`super::connection::OUTPUT_BYTES`] plus two batches are buffered for a slow client.

mod commands;
mod copy_in;
mod copy_out;
mod cursors;
mod portals;
mod prepare;
mod results;
mod role;
mod settings;
mod subscribe;
mod transaction;
mod type_lookup;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use alluvium_core::meta::access::caller::Caller;
use alluvium_formats::sql::script::split_statements;
use alluvium_query::settings::SettingValues;
use alluvium_service::node::Node;
use alluvium_service::node::session::ClientSession;
use alluvium_service::statement::{StatementError, sqlstate};
use tokio::sync::watch;

use self::commands::Bound;
use self::portals::{Portal, Prepared};
use self::settings::Settings;
use self::transaction::{Status, Transaction};
use super::command::{self, SessionCommand};
use super::connection::Wire;
use super::message::{Fault, Frontend, MESSAGE_BYTES_MAX, Target};
use super::startup::StartupMessage;

/// An authenticated client session.
pub struct Session {
    node: Arc<Node>,
    /// The user who has logged in. Statements run as [`Session::requester`].
    caller: Caller,
    wire: Wire,
    settings: Settings,
    /// The advisory locks and temporary tables.
    resources: Arc<ClientSession>,
    statements: BTreeMap<String, Arc<Prepared>>,
    portals: BTreeMap<String, Portal>,
    /// The number of cursors that the session has declared.
    cursor_count: u64,
    transaction: Transaction,
    /// True after an extended query error, while messages are discarded up to the next `Sync`.
    is_skipping: bool,
    /// True if a message has arrived since the last `ReadyForQuery`.
    is_busy: bool,
    /// Signals a cancel request for the running statement.
    cancelled: watch::Receiver<()>,
    stopped: watch::Receiver<bool>,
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

    /// Removes the error position, which refers to text that is not in the client's query.
    fn without_place(mut self) -> SessionError {
        if let SessionError::Fault(fault) = &mut self {
            fault.place = None;
        }
        self
    }
}

impl Session {
    pub fn new(
        node: Arc<Node>,
        caller: Caller,
        wire: Wire,
        cancelled: watch::Receiver<()>,
        stopped: watch::Receiver<bool>,
    ) -> Session {
        let resources = ClientSession::new(&node);
        Session {
            node,
            caller,
            wire,
            settings: Settings::default(),
            resources,
            statements: BTreeMap::new(),
            portals: BTreeMap::new(),
            cursor_count: 0,
            transaction: Transaction::default(),
            is_skipping: false,
            is_busy: false,
            cancelled,
            stopped,
        }
    }

    /// Handles messages until the client disconnects or the node shuts down.
    pub async fn serve(mut self, start: &StartupMessage, key: (i32, i32)) -> io::Result<()> {
        self.wire.out.authentication_ok();
        let named = start.options.iter().find(|(name, _)| name == "user");
        let user = self.caller.owner().or_else(|| named.map(|(_, user)| user.clone()));
        let values = user.as_deref().map(SettingValues::of_user).unwrap_or_default();
        let out = &mut self.wire.out;
        match start.settings().and_then(|requested| Settings::at_start(values, &requested, out)) {
            Ok(settings) => self.settings = settings,
            Err(fault) => return self.close(&fault).await,
        }
        self.settings.attach(Arc::<ClientSession>::clone(&self.resources));
        if let Err(fault) = self.check_current_role().await {
            return self.close(&Fault { severity: "FATAL", ..fault }).await;
        }
        self.settings.report(&mut self.wire.out);
        self.wire.out.key(key.0, key.1);
        self.ready().await?;
        let mut stopped = self.stopped.clone();
        let resources = Arc::clone(&self.resources);
        loop {
            // The later messages of a request usually arrive with its first.
            let buffered = self.is_busy.then(|| self.wire.take(MESSAGE_BYTES_MAX).transpose());
            let message = match buffered.flatten() {
                Some(message) => Ok(message.map(Some)),
                None => self.await_message(&mut stopped, &resources).await,
            };
            match message {
                Ok(Ok(Some(Frontend::Terminate) | None)) => return Ok(()),
                // The next wait reports the expiry.
                Ok(Ok(Some(_))) if resources.check().is_err() => {}
                Ok(Ok(Some(message))) => self.handle(message).await?,
                Ok(Err(error)) if error.kind() == io::ErrorKind::InvalidData => {
                    return self.close(&Fault::fatal("08P01", error.to_string())).await;
                }
                Ok(Err(error)) => return Err(error),
                Err(fault) => return self.close(&fault).await,
            }
        }
    }

    /// Waits for the next message, or for a reason to end the session.
    async fn await_message(
        &mut self,
        stopped: &mut watch::Receiver<bool>,
        resources: &ClientSession,
    ) -> Result<io::Result<Option<Frontend>>, Fault> {
        let idle = self.idle_too_long();
        tokio::select! {
            biased;
            () = until_stopped(stopped, self.is_busy) => {
                Err(Fault::fatal("57P01", "the node is stopping"))
            }
            error = resources.expiry() => Err(Fault::fatal("57P01", error.to_string())),
            message = self.wire.next() => Ok(message),
            fault = idle => Err(fault),
        }
    }

    /// Sends the error that ends the session.
    async fn close(&mut self, fault: &Fault) -> io::Result<()> {
        self.wire.out.error(fault);
        self.wire.flush().await
    }

    /// Completes when the session has been idle for as long as the client allows.
    fn idle_too_long(&self) -> impl Future<Output = Fault> + use<> {
        let current = &self.settings.current;
        let (timeout, state, name) = match self.transaction.status {
            Status::Idle => (current.idle_timeout, "57P05", "idle_session_timeout"),
            Status::Open | Status::Failed => (
                current.idle_in_transaction_timeout,
                "25P03",
                "idle_in_transaction_session_timeout",
            ),
        };
        let timeout = timeout.filter(|_| !self.is_busy);
        async move {
            let Some(timeout) = timeout else { return std::future::pending().await };
            tokio::time::sleep(timeout).await;
            Fault::fatal(state, format!("the session was idle for longer than its {name}"))
        }
    }

    /// Writes a notice, unless the client has asked not to get such.
    fn notify(&mut self, notice: &Fault) {
        if self.settings.shows(notice) {
            self.wire.out.notice(notice);
        }
    }

    async fn ready(&mut self) -> io::Result<()> {
        self.transaction.is_script = false;
        self.transaction.has_successor = false;
        if self.transaction.status == Status::Idle
            && let Err(fault) = self.commit().await
        {
            self.wire.out.error(&fault);
        }
        if let Err(error) = self.resources.settle().await {
            let reason = format!("advisory locks or temporary tables are freed later: {error}");
            self.notify(&Fault::warning(reason));
        }
        self.settings.report(&mut self.wire.out);
        self.wire.out.ready(self.transaction.status as u8);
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
            Frontend::Parse { name, sql, types } => {
                self.prepare(name, sql, &types).await.map(|()| self.wire.out.bare(b'1'))
            }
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
            Err(SessionError::Fault(mut fault)) => {
                // This state tells a client to try another node, and not this one again.
                if fault.state == "57P03" && *self.stopped.borrow() {
                    fault.state = "57P01";
                }
                self.fail_transaction(*fault);
                if !is_simple {
                    // The client may wait for this before its `Sync`, and its `Flush` is skipped.
                    self.is_skipping = true;
                    return self.wire.flush().await;
                }
            }
        }
        if is_simple { self.ready().await } else { self.wire.flush_if_long().await }
    }

    async fn simple(&mut self, sql: &str) -> Result<(), SessionError> {
        let statements = split_statements(sql).map_err(|error| StatementError::Sql(error.into()));
        let statements = statements.map_err(|error| fault(sql, &error))?;
        self.transaction.is_script = 1 < statements.len();
        if statements.is_empty() {
            self.wire.out.bare(b'I');
        }
        let mut end = 0;
        let count = statements.len();
        for (index, statement) in statements.into_iter().enumerate() {
            self.transaction.has_successor = index + 1 < count;
            // Statements appear verbatim and in order in `sql`.
            let start = sql[end..].find(&statement).map_or(end, |at| end + at);
            end = start + statement.len();
            self.one(&statement).await.map_err(|error| error.behind(&sql[..start]))?;
        }
        Ok(())
    }

    async fn one(&mut self, sql: &str) -> Result<(), SessionError> {
        let command = command::read(sql)?;
        self.transaction.check(command.as_ref())?;
        if let Some(command) = command {
            let cursor = match &command {
                SessionCommand::Fetch(fetch) => self.portals.get(&fetch.cursor),
                _ => None,
            };
            let formats = cursor.filter(|it| it.cursor.is_some()).map(|it| it.formats.clone());
            let formats = &formats.unwrap_or_default();
            if let Some(columns) = self.command_columns(&command, formats)? {
                columns.describe(&mut self.wire.out);
            }
            return self.run_command(&command, Bound { sql, parameters: &[], formats }).await;
        }
        let mut request = self.request(sql);
        request.value_rows_max = Some(u64::MAX);
        let mut open = self.open(request).await?;
        let columns = portals::columns(open.schema(), &[])?;
        if let Some(columns) = &columns {
            columns.describe(&mut self.wire.out);
        }
        let count = self.rows(&mut open, columns.as_ref(), u64::MAX).await?;
        let tag = open.tag(count);
        Ok(self.complete(&tag).await?)
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.resources.close();
    }
}

/// Converts the error of the statement `sql` to an error response.
fn fault(sql: &str, error: &StatementError) -> Fault {
    let message = error.to_string();
    let place = sqlstate::error_position(sql, error);
    Fault { place, ..Fault::error(sqlstate::sql_state(error), message) }
}

/// Returns a protocol violation error.
fn protocol_violation(reason: impl std::fmt::Display) -> Fault {
    Fault::error("08P01", reason.to_string())
}

/// Completes when the node stops. A request that has begun gets time to reach its `Sync`, because
/// drivers discard its results after a fatal error, although its writes have committed.
async fn until_stopped(stopped: &mut watch::Receiver<bool>, is_busy: bool) {
    const SYNC_WAIT_MAX: Duration = Duration::from_secs(1);
    // A dropped sender also means stop. The borrowed value is released immediately.
    drop(stopped.wait_for(|stopped| *stopped).await);
    if is_busy {
        tokio::time::sleep(SYNC_WAIT_MAX).await;
    }
}
