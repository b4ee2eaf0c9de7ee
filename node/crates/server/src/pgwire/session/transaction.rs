//! Transaction blocks and savepoints.
//!
//! They govern the session's own state: its settings, its cursors, its access mode, and whether it
//! accepts statements after an error. They do not govern data, since each statement commits on its
//! own. A rollback warns if it would have had to undo a write.
//!
//! Outside a block, the messages up to the next `ReadyForQuery` form an implicit transaction.

use alluvium_query::settings::SettingChange;

use super::Session;
use super::settings::{SavedSettings, Settings};
use crate::pgwire::command::SessionCommand;
use crate::pgwire::message::Fault;

/// The maximum number of savepoints in a transaction.
const SAVEPOINTS_MAX: usize = 1_000;

/// The state of the current transaction.
#[derive(Debug, Default)]
pub(super) struct Transaction {
    pub(super) status: Status,
    /// True while a simple query with several statements runs.
    pub(super) is_script: bool,
    /// True once a statement has reached the engine. The access mode then cannot be relaxed.
    pub(super) has_queried: bool,
    /// The number of statements that have changed something.
    pub(super) write_count: u64,
    /// The number of cursors that the session had declared before.
    earlier_cursors: u64,
    savepoints: Vec<Savepoint>,
}

/// The transaction status that `ReadyForQuery` reports.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum Status {
    #[default]
    Idle = b'I',
    Open = b'T',
    Failed = b'E',
}

#[derive(Debug)]
struct Savepoint {
    name: String,
    settings: SavedSettings,
    write_count: u64,
    earlier_cursors: u64,
}

impl Transaction {
    /// Returns true if the transaction can outlast the current statement.
    pub(super) fn is_block(&self) -> bool {
        self.status != Status::Idle || self.is_script
    }

    /// Rejects all statements in a failed transaction except those that end or recover it.
    pub(super) fn check(&self, command: Option<&SessionCommand>) -> Result<(), Fault> {
        let recovers =
            matches!(command, Some(SessionCommand::End { .. } | SessionCommand::RollbackTo(_)));
        if self.status == Status::Failed && !recovers {
            let message = "current transaction is aborted; end it with COMMIT or ROLLBACK";
            return Err(Fault::error("25P02", message));
        }
        Ok(())
    }

    fn require_begun(&self, command: &str) -> Result<(), Fault> {
        if self.status == Status::Idle {
            return Err(needs_block(command));
        }
        Ok(())
    }

    /// Returns the index of the latest savepoint with this name.
    fn find(&self, name: &str) -> Result<usize, Fault> {
        let found = self.savepoints.iter().rposition(|savepoint| savepoint.name == name);
        found.ok_or_else(|| Fault::error("3B001", format!("savepoint \"{name}\" does not exist")))
    }
}

/// Returns the error for a command that is useless outside a transaction block.
pub(super) fn needs_block(command: &str) -> Fault {
    Fault::error("25P01", format!("{command} can only be used in transaction blocks"))
}

impl Session {
    pub(super) fn begin(&mut self, is_read_only: Option<bool>) -> Result<(), Fault> {
        if self.transaction.status == Status::Idle {
            let message = "transactions are not supported; each statement commits on its own";
            self.notify(&Fault::notice(message));
            self.transaction.status = Status::Open;
        } else {
            let message = "there is already a transaction in progress";
            self.notify(&Fault { state: "25001", ..Fault::warning(message) });
        }
        let is_read_only = is_read_only.unwrap_or(self.settings.values().is_read_only());
        self.change_settings(|settings| settings.set_read_only(is_read_only))
    }

    /// Runs `COMMIT` or `ROLLBACK` and returns its command tag.
    pub(super) fn end(&mut self, commits: bool, chains: bool) -> Result<&'static str, Fault> {
        if chains {
            self.transaction.require_begun("AND CHAIN")?;
        }
        let commits = commits && self.transaction.status != Status::Failed;
        let was_read_only = self.settings.values().is_read_only();
        if !commits && self.transaction.write_count != 0 {
            self.warn_of_writes("BEGIN");
        }
        self.finish_transaction(commits);
        if chains {
            self.begin(Some(was_read_only))?;
        }
        Ok(if commits { "COMMIT" } else { "ROLLBACK" })
    }

    /// Keeps or reverts what the transaction did to the session, and closes its portals.
    pub(super) fn finish_transaction(&mut self, commits: bool) {
        if commits {
            self.settings.commit();
        } else {
            self.settings.roll_back();
            self.close_cursors_after(self.transaction.earlier_cursors);
        }
        self.portals.retain(|_, portal| portal.cursor.is_some_and(|cursor| cursor.is_held));
        self.transaction = Transaction {
            is_script: self.transaction.is_script,
            earlier_cursors: self.cursor_count,
            ..Transaction::default()
        };
    }

    /// Records that a statement has failed.
    pub(super) fn fail_transaction(&mut self) {
        drop(self.settings.current.engine.session.take_changes());
        match self.transaction.status {
            Status::Idle => self.finish_transaction(false),
            Status::Open | Status::Failed => self.transaction.status = Status::Failed,
        }
    }

    pub(super) fn savepoint(&mut self, name: &str) -> Result<(), Fault> {
        self.transaction.require_begun("SAVEPOINT")?;
        if SAVEPOINTS_MAX <= self.transaction.savepoints.len() {
            let message = format!("a transaction may have at most {SAVEPOINTS_MAX} savepoints");
            return Err(Fault::error("53400", message));
        }
        self.transaction.savepoints.push(Savepoint {
            name: name.into(),
            settings: self.settings.save(),
            write_count: self.transaction.write_count,
            earlier_cursors: self.cursor_count,
        });
        Ok(())
    }

    pub(super) fn release(&mut self, name: &str) -> Result<(), Fault> {
        self.transaction.require_begun("RELEASE SAVEPOINT")?;
        let index = self.transaction.find(name)?;
        self.transaction.savepoints.truncate(index);
        Ok(())
    }

    pub(super) fn roll_back_to(&mut self, name: &str) -> Result<(), Fault> {
        self.transaction.require_begun("ROLLBACK TO SAVEPOINT")?;
        let index = self.transaction.find(name)?;
        self.transaction.savepoints.truncate(index + 1);
        self.transaction.status = Status::Open;
        let Savepoint { ref settings, write_count, earlier_cursors, .. } =
            self.transaction.savepoints[index];
        self.settings.restore(settings.clone());
        self.close_cursors_after(earlier_cursors);
        if write_count != self.transaction.write_count {
            self.warn_of_writes("the savepoint");
        }
        Ok(())
    }

    /// Applies a change that `SET`, `RESET` or `set_config` requests.
    pub(super) async fn set(&mut self, change: &SettingChange) -> Result<(), Fault> {
        self.check_change(change).await?;
        self.change_settings(|settings| settings.change(change))
    }

    /// Changes settings, unless that makes a read-only transaction writable after its first query.
    fn change_settings(
        &mut self,
        change: impl FnOnce(&mut Settings) -> Result<(), Fault>,
    ) -> Result<(), Fault> {
        let (saved, was_read_only) = (self.settings.save(), self.settings.values().is_read_only());
        change(&mut self.settings)?;
        let is_fixed = self.transaction.status != Status::Idle && self.transaction.has_queried;
        if is_fixed && was_read_only && !self.settings.values().is_read_only() {
            self.settings.restore(saved);
            let message = "transaction read-write mode must be set before any query";
            return Err(Fault::error("25001", message));
        }
        Ok(())
    }

    /// Runs `RESET ALL`, which leaves the role and the access mode of a transaction block as they
    /// are.
    pub(super) fn reset_all(&mut self) -> Result<(), Fault> {
        let is_read_only = self.settings.values().is_read_only();
        self.settings.reset_all_but_role()?;
        if self.transaction.status == Status::Idle {
            return Ok(());
        }
        self.settings.set_read_only(is_read_only)
    }

    fn close_cursors_after(&mut self, count: u64) {
        self.portals.retain(|_, portal| portal.cursor.is_none_or(|cursor| cursor.number < count));
    }

    fn warn_of_writes(&mut self, since: &str) {
        let message = format!("nothing is rolled back: statements since {since} have committed");
        self.notify(&Fault { severity: "WARNING", ..Fault::notice(message) });
    }
}
