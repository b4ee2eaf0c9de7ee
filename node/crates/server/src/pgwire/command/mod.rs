//! Parsing of the statements about the session itself: settings, transactions, cursors and the
//! names of prepared statements. The session runs these and passes all others to the engine.

mod cursor;
mod prepare;
mod setting;
#[cfg(test)]
mod tests;
mod words;

use alluvium_query::settings::SettingChange;

use self::words::Words;
use super::message::Fault;

pub use self::cursor::{Declare, Distance, Fetch};
pub use self::prepare::{Execute, Prepare};
pub use self::setting::Modes;

/// A statement that the session handles itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SessionCommand {
    /// `BEGIN`, `START TRANSACTION`
    Begin(Modes),
    /// `SET TRANSACTION`
    SetTransaction(Modes),
    /// `SET SESSION CHARACTERISTICS AS TRANSACTION`
    SetDefaultModes(Modes),
    /// `COMMIT`, `END`, `ROLLBACK`, `ABORT`. A chain begins the next transaction at once.
    End { commits: bool, chains: bool },
    /// `SAVEPOINT name`
    Savepoint(String),
    /// `RELEASE name`
    Release(String),
    /// `ROLLBACK TO name`
    RollbackTo(String),
    /// `SET`, in any of its other forms.
    Set(SettingChange),
    /// `RESET name`, or `RESET ALL` without a name.
    Reset(Option<String>),
    /// `SHOW name`, or `SHOW ALL` without a name.
    Show(Option<String>),
    /// `DISCARD SEQUENCES`
    DiscardSequences,
    /// `DISCARD ALL`
    DiscardAll,
    /// `DISCARD TEMP`
    DiscardTemp,
    /// `PREPARE name AS statement`
    Prepare(Prepare),
    /// `EXECUTE name`
    Execute(Execute),
    /// `DEALLOCATE name`, or `DEALLOCATE ALL` without a name.
    Deallocate(Option<String>),
    /// `DECLARE name CURSOR FOR query`
    Declare(Declare),
    /// `FETCH`, `MOVE`
    Fetch(Fetch),
    /// `CLOSE name`, or `CLOSE ALL` without a name.
    Close(Option<String>),
    /// `COPY`, in either direction.
    Copy,
    /// A statement about something that no session has, with its command tag.
    NoOp(&'static str),
}

/// The first words of the most frequent statements, which need not be tokenized here.
const ENGINE_WORDS: [&str; 5] = ["SELECT", "INSERT", "WITH", "UPDATE", "DELETE"];

/// Parses a session command. Returns `None` if the statement is for the engine.
pub fn read(sql: &str) -> Result<Option<SessionCommand>, Fault> {
    let first = sql.split_whitespace().next().unwrap_or_default();
    if ENGINE_WORDS.iter().any(|word| word.eq_ignore_ascii_case(first)) {
        return Ok(None);
    }
    let mut words = Words::new(sql)?;
    let command = match words.keyword().as_str() {
        "BEGIN" | "START" => {
            words.take_any(&["WORK", "TRANSACTION"]);
            SessionCommand::Begin(setting::transaction_modes(&mut words)?)
        }
        "COMMIT" | "END" => end(&mut words, true)?,
        "ROLLBACK" | "ABORT" => end(&mut words, false)?,
        "SAVEPOINT" => SessionCommand::Savepoint(words.name()?),
        "RELEASE" => SessionCommand::Release(savepoint(&mut words)?),
        "SET" if words.take("CONSTRAINTS") => {
            return Ok(Some(SessionCommand::NoOp("SET CONSTRAINTS")));
        }
        "SET" if words.take("SESSION CHARACTERISTICS AS TRANSACTION") => {
            SessionCommand::SetDefaultModes(setting::transaction_modes(&mut words)?)
        }
        "SET" if words.take_any(&["TRANSACTION", "LOCAL TRANSACTION", "SESSION TRANSACTION"]) => {
            SessionCommand::SetTransaction(setting::transaction_modes(&mut words)?)
        }
        "SET" => SessionCommand::Set(setting::change(&mut words)?),
        "RESET" => SessionCommand::Reset(words.all_or(setting::name)?),
        "SHOW" if words.take_any(&CATALOG_LISTS) => return Ok(None),
        // `SHOW TRANSACTION 'id'`, as opposed to `SHOW TRANSACTION ISOLATION LEVEL`.
        "SHOW" if words.remaining() == 2 && words.take("TRANSACTION") => return Ok(None),
        "SHOW" => SessionCommand::Show(words.all_or(setting::name)?),
        "DISCARD" => match words.keyword().as_str() {
            "ALL" => SessionCommand::DiscardAll,
            "PLANS" => SessionCommand::NoOp("DISCARD PLANS"),
            "SEQUENCES" => SessionCommand::DiscardSequences,
            "TEMP" | "TEMPORARY" => SessionCommand::DiscardTemp,
            _ => return Err(Fault::error("42601", "DISCARD takes ALL, PLANS, SEQUENCES or TEMP")),
        },
        "DEALLOCATE" => {
            words.take("PREPARE");
            SessionCommand::Deallocate(words.all_or(Words::name)?)
        }
        "DECLARE" => return Ok(Some(SessionCommand::Declare(cursor::declare(&mut words, sql)?))),
        "PREPARE" if !words.take("TRANSACTION") => {
            return Ok(Some(SessionCommand::Prepare(prepare::prepare(&mut words, sql)?)));
        }
        "EXECUTE" => SessionCommand::Execute(prepare::execute(&mut words)?),
        "LOCK" => lock(&mut words)?,
        // Schema dumps name the extension to which the built-in objects belong.
        "CREATE" if words.take("EXTENSION IF NOT EXISTS") && words.name()? == "alluvium" => {
            SessionCommand::NoOp("CREATE EXTENSION")
        }
        "FETCH" => SessionCommand::Fetch(cursor::fetch(&mut words, true)?),
        "MOVE" => SessionCommand::Fetch(cursor::fetch(&mut words, false)?),
        "CLOSE" => SessionCommand::Close(words.all_or(Words::name)?),
        "UNLISTEN" => return Ok(Some(SessionCommand::NoOp("UNLISTEN"))),
        "COPY" if !alluvium_query::is_copy_to_file(sql) => return Ok(Some(SessionCommand::Copy)),
        _ => return Ok(None),
    };
    words.end()?;
    Ok(Some(command))
}

/// What `SHOW` lists from the catalog rather than from the session.
const CATALOG_LISTS: [&str; 11] = [
    "STREAMS", "TABLES", "VIEWS", "COLUMNS", "SCHEMAS", "USERS", "ROLES", "GRANTS", "POLICIES",
    "CREATE", "INDEXES",
];

fn end(words: &mut Words, commits: bool) -> Result<SessionCommand, Fault> {
    words.take_any(&["WORK", "TRANSACTION"]);
    if !commits && words.take("TO") {
        return Ok(SessionCommand::RollbackTo(savepoint(words)?));
    }
    words.take("AND NO CHAIN");
    Ok(SessionCommand::End { commits, chains: words.take("AND CHAIN") })
}

/// Accepts the mode that conflicts with no read or write of rows, in which dumps lock tables.
fn lock(words: &mut Words) -> Result<SessionCommand, Fault> {
    while !words.take("IN ACCESS SHARE MODE") {
        if words.next().is_none() {
            let message = "LOCK is not supported in this mode: use pg_advisory_xact_lock, or \
                           SELECT … FOR UPDATE";
            return Err(Fault::error("0A000", message));
        }
    }
    words.take("NOWAIT");
    Ok(SessionCommand::NoOp("LOCK TABLE"))
}

fn savepoint(words: &mut Words) -> Result<String, Fault> {
    words.take("SAVEPOINT");
    words.name()
}
