//! Runs the statements that the session handles itself.

use std::sync::Arc;

use alluvium_query::Parameter;
use alluvium_query::settings::resources::SessionResources;
use alluvium_query::settings::{ColumnNames, SETTINGS, Setting, SettingChange, SettingError};
use arrow::array::{ArrayRef, StringArray};
use arrow::record_batch::RecordBatch;
use futures::FutureExt;

use super::settings::READ_ONLY;
use super::transaction::{Status, needs_block};
use super::{Session, SessionError, portals, protocol_violation};
use crate::pgwire::command::SessionCommand;
use crate::pgwire::message::Fault;
use crate::pgwire::values::Columns;

/// A command's text, and what the client has bound to it.
#[derive(Clone, Copy)]
pub(super) struct Bound<'a> {
    pub(super) sql: &'a str,
    pub(super) parameters: &'a [Parameter],
    /// The format codes of the result.
    pub(super) formats: &'a [i16],
}

impl Session {
    /// Returns the columns of a command's result, or `None` if it has only a command tag.
    pub(super) fn command_columns(
        &self,
        command: &SessionCommand,
        formats: &[i16],
    ) -> Result<Option<Columns>, Fault> {
        let schema = match command {
            SessionCommand::Show(name) => Some(self.shown(name.as_deref())?.schema()),
            SessionCommand::Fetch(fetch) if fetch.returns_rows => {
                self.portals.get(&fetch.cursor).and_then(|portal| portal.schema())
            }
            SessionCommand::Execute(execute) => self.portal_for(execute)?.schema(),
            _ => None,
        };
        portals::columns(schema, formats)
    }

    /// Runs a command and writes its rows and its tag, but no `RowDescription`.
    pub(super) async fn run_command(
        &mut self,
        command: &SessionCommand,
        bound: Bound<'_>,
    ) -> Result<(), SessionError> {
        let tag = match command {
            SessionCommand::Begin(modes) => self.begin(*modes).map(|()| "BEGIN")?,
            SessionCommand::SetTransaction(modes) => {
                self.warn_outside_block("SET TRANSACTION");
                self.set_modes(*modes).map(|()| "SET")?
            }
            SessionCommand::SetDefaultModes(modes) => {
                self.settings.set_default_modes(*modes).map(|()| "SET")?
            }
            SessionCommand::End { commits, chains } => self.end(*commits, *chains).await?,
            SessionCommand::Savepoint(name) => self.savepoint(name).map(|()| "SAVEPOINT")?,
            SessionCommand::Release(name) => self.release(name).map(|()| "RELEASE")?,
            SessionCommand::RollbackTo(name) => self.roll_back_to(name).map(|()| "ROLLBACK")?,
            SessionCommand::Set(change) => {
                if change.name == READ_ONLY {
                    self.warn_outside_block("SET TRANSACTION");
                } else if change.is_local {
                    self.warn_outside_block("SET LOCAL");
                }
                self.set(change).await.map(|()| "SET")?
            }
            SessionCommand::Reset(Some(name)) => {
                let change = SettingChange { name: name.clone(), value: None, is_local: false };
                self.set(&change).await.map(|()| "RESET")?
            }
            SessionCommand::Reset(None) => self.reset_all().map(|()| "RESET")?,
            SessionCommand::Show(name) => {
                let rows = self.shown(name.as_deref())?;
                let columns = Columns::new(&rows.schema(), bound.formats);
                self.put_rows(&columns.map_err(protocol_violation)?, &rows);
                "SHOW"
            }
            SessionCommand::DiscardAll => self.discard_all().map(|()| "DISCARD ALL")?,
            SessionCommand::DiscardSequences => {
                self.settings.discard_sequences();
                "DISCARD SEQUENCES"
            }
            SessionCommand::DiscardTemp => {
                self.resources.discard_tables();
                "DISCARD TEMP"
            }
            SessionCommand::Prepare(prepare) => {
                self.run_prepare(prepare, bound.sql).boxed().await.map(|()| "PREPARE")?
            }
            SessionCommand::Execute(execute) => {
                return self.run_execute(execute, bound.formats).boxed().await;
            }
            SessionCommand::Deallocate(Some(name)) => {
                self.prepared(name)?;
                self.statements.remove(name);
                "DEALLOCATE"
            }
            SessionCommand::Deallocate(None) => {
                self.statements.clear();
                "DEALLOCATE ALL"
            }
            SessionCommand::Declare(declare) => {
                self.declare(declare, bound).await.map(|()| "DECLARE CURSOR")?
            }
            SessionCommand::Fetch(fetch) => {
                return self.fetch(fetch, bound.formats, u64::MAX).await.map(drop);
            }
            SessionCommand::Close(Some(name)) => self.take_cursor(name).map(|_| "CLOSE CURSOR")?,
            SessionCommand::Close(None) => {
                self.portals.clear();
                "CLOSE CURSOR ALL"
            }
            SessionCommand::Copy => return Box::pin(self.copy(bound.sql)).await,
            SessionCommand::NoOp(tag) => tag,
        };
        Ok(self.complete(tag).await?)
    }

    fn warn_outside_block(&mut self, command: &str) {
        if !self.transaction.is_block() {
            self.notify(&Fault { severity: "WARNING", ..needs_block(command) });
        }
    }

    /// Writes a few rows that the session has computed.
    pub(super) fn put_rows(&mut self, columns: &Columns, rows: &RecordBatch) {
        for row in 0..rows.num_rows() {
            columns.row(rows, row, &self.settings.current.style, &mut self.wire.out);
        }
    }

    fn discard_all(&mut self) -> Result<(), Fault> {
        if self.transaction.status != Status::Idle {
            return Err(Fault::error("25001", "DISCARD ALL cannot run inside a transaction block"));
        }
        self.settings.discard_sequences();
        self.statements.clear();
        self.portals.clear();
        self.resources.unlock_all();
        self.resources.discard_tables();
        self.settings.reset();
        Ok(())
    }

    /// Returns the result of `SHOW name`, or of `SHOW ALL` without a name.
    fn shown(&self, name: Option<&str>) -> Result<RecordBatch, Fault> {
        let values = self.settings.values();
        let texts = |texts: Vec<&str>| Arc::new(StringArray::from(texts)) as ArrayRef;
        let columns = match name {
            Some(name) => {
                let value = values.get(name).ok_or_else(|| SettingError::unknown(name))?;
                let name = match self.settings.current.engine.column_names {
                    ColumnNames::Postgres => Setting::find(name).map_or(name, |it| it.name),
                    ColumnNames::Expression => name,
                };
                vec![(name, texts(vec![value]))]
            }
            None => {
                let names = || SETTINGS.iter().map(|setting| setting.name);
                vec![
                    ("name", texts(names().collect())),
                    ("setting", texts(names().map(|name| values.known(name)).collect())),
                    ("description", texts(vec![""; SETTINGS.len()])),
                ]
            }
        };
        RecordBatch::try_from_iter(columns).map_err(protocol_violation)
    }
}
