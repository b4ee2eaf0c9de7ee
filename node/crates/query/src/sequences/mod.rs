//! A session's use of sequences (ADR 0036).
//!
//! Each draw is a command of the meta group, so no value is drawn twice whichever node fails. One
//! command serves a whole batch of rows, or the concurrent executions of a point plan.

pub(crate) mod draw_queue;
pub(crate) mod functions;

use std::sync::Arc;

use alluvium_core::meta::access::Privilege;
use alluvium_core::meta::{MetaOutcome, ObjectCommand, SequenceChange, table_name};
use alluvium_core::sequence::{Drawn, Sequence, Sequences};
use alluvium_core::stream::Stream;
use alluvium_formats::sql::ddl;
use alluvium_sql::error::{SqlError, SqlState};
use alluvium_sql::parser::name::name_in_text;
use alluvium_sql::parser::stream::index;
use alluvium_sql::settings::{Draws, SessionSettings};
use arrow::array::{ArrayRef, BooleanArray, Int64Array, RecordBatch};
use parking_lot::Mutex;

use self::draw_queue::DrawQueue;
use crate::host::{Host, HostError};
use crate::rights::Rights;

/// The sequences as one statement sees them.
#[derive(Debug)]
pub(crate) struct SessionSequences {
    host: Arc<dyn Host>,
    rights: Rights,
    settings: Arc<SessionSettings>,
    /// Those of the session, or without one those of the statement.
    draws: Arc<Mutex<Draws>>,
    /// The error of a failed call. A row decoder passes on only its text.
    pub failure: Mutex<Option<SqlError>>,
}

impl SessionSequences {
    pub fn new(host: Arc<dyn Host>, rights: Rights, settings: Arc<SessionSettings>) -> Self {
        let draws = settings.session.draws.clone().unwrap_or_default();
        SessionSequences { host, rights, settings, draws, failure: Mutex::default() }
    }

    /// Returns the catalog names that a written name may stand for, in the order of the path.
    fn candidates(&self, written: &str) -> Vec<String> {
        match written.split_once('.') {
            Some((schema, name)) => vec![table_name(schema, name)],
            None => {
                let temporary =
                    self.settings.session.resources().map(|session| session.id().schema());
                let schemas = temporary.iter().chain(&self.settings.search_path);
                schemas.map(|schema| table_name(schema, written)).collect()
            }
        }
    }

    fn find_in(&self, all: &Sequences, written: &str) -> Result<Sequence, SqlError> {
        let found = self.candidates(written).iter().find_map(|name| all.named(name).cloned());
        found.ok_or_else(|| unknown(written))
    }

    /// Returns the sequence with a written name. Its value may be outdated.
    pub fn find(&self, written: &str) -> Result<Sequence, SqlError> {
        self.find_in(&self.host.sequences(), written)
    }

    /// Like [`Self::find`], with the present value.
    pub async fn find_current(&self, written: &str) -> Result<Sequence, SqlError> {
        self.find_in(&*self.host.current_sequences().await?, written)
    }

    /// Returns the sequence that the argument of a function names, if the caller has one of the
    /// privileges on it.
    async fn argument(&self, text: &str, privileges: &[Privilege]) -> Result<Sequence, SqlError> {
        let written = name_in_text(text)?;
        let find = || {
            let sequence = self.find(&written)?;
            self.check(&sequence, privileges).map(|()| sequence)
        };
        if let Ok(sequence) = find() {
            return Ok(sequence);
        }
        self.host.catch_up().await?;
        find()
    }

    /// Returns the table whose column owns a sequence.
    pub fn table_of(&self, sequence: &Sequence) -> Option<Arc<Stream>> {
        let (id, _) = sequence.owned_by.as_ref()?;
        self.host.catalog().values().find(|table| table.id == *id).cloned()
    }

    /// Checks that the caller has one of the privileges on a sequence or on its table. Only the
    /// table's owner inherits `UPDATE`, because `setval` can make the inserts of all others fail.
    pub fn check(&self, sequence: &Sequence, privileges: &[Privilege]) -> Result<(), SqlError> {
        let has =
            |privilege: &Privilege, name: &str| self.rights.on_table(*privilege, name).is_ok();
        let inherits = |table: Arc<Stream>| {
            let mut inherited =
                privileges.iter().filter(|privilege| **privilege != Privilege::Update);
            let name = &table.definition.name;
            self.rights.owns(name).is_ok() || inherited.any(|privilege| has(privilege, name))
        };
        if privileges.iter().any(|privilege| has(privilege, &sequence.name))
            || self.rights.owns(&sequence.name).is_ok()
            || self.table_of(sequence).is_some_and(inherits)
        {
            return Ok(());
        }
        Err(SqlError::denied(format!("permission denied for sequence \"{}\"", sequence.name)))
    }

    /// Draws `count` values. A draw of only one is shared with the other statements in `queue`.
    pub async fn next_values(
        &self,
        text: &str,
        count: usize,
        queue: Option<&DrawQueue>,
    ) -> Result<Vec<i64>, SqlError> {
        self.check_writable("nextval")?;
        let sequence = self.argument(text, &[Privilege::Insert, Privilege::Update]).await?;
        let has_session = self.settings.session.draws.is_some();
        let cache = if has_session { sequence.options.cache.unsigned_abs() } else { 1 };
        let mut drawn = self.draws.lock().cached.remove(&sequence.id).unwrap_or_default();
        let mut values = Vec::with_capacity(count);
        while values.len() < count {
            match drawn.pop() {
                Some(value) => values.push(value),
                None => {
                    let wanted = cache.max((count - values.len()) as u64);
                    drawn = match queue.filter(|_| wanted == 1) {
                        Some(queue) => queue.next(|count| self.draw(&sequence, count)).await?,
                        None => self.draw(&sequence, wanted).await?,
                    };
                }
            }
        }
        let mut draws = self.draws.lock();
        draws.cached.insert(sequence.id, drawn);
        draws.current.extend(values.last().map(|last| (sequence.id, *last)));
        draws.last = Some(sequence.id);
        Ok(values)
    }

    /// Draws at least one value, and at most `count`.
    async fn draw(&self, sequence: &Sequence, count: u64) -> Result<Drawn, SqlError> {
        let command = ObjectCommand::Sequence(sequence.id, SequenceChange::Draw(count));
        let mut outcome = self.host.change_object(command.clone()).await;
        // A draw that is lost with its leader leaves only a gap.
        if matches!(outcome, Err(HostError::Unavailable { .. })) {
            outcome = self.host.change_object(command).await;
        }
        let Sequence { name, options, .. } = sequence;
        let MetaOutcome::Drawn(drawn) = outcome? else { return Err(unknown(name)) };
        if drawn.count != 0 {
            return Ok(drawn);
        }
        let (end, bound) =
            if 0 < options.increment { ("maximum", options.max) } else { ("minimum", options.min) };
        let reason = format!(
            "nextval: reached {end} value of sequence \"{name}\" ({bound}); widen it with ALTER SEQUENCE"
        );
        Err(SqlError::invalid(reason).with_state(SqlState::SequenceExhausted))
    }

    async fn set_value(&self, text: &str, value: i64, is_called: bool) -> Result<i64, SqlError> {
        self.check_writable("setval")?;
        self.host.catch_up().await?;
        let sequence = self.argument(text, &[Privilege::Update]).await?;
        sequence.options.check_value(value).map_err(|reason| {
            SqlError::invalid(format!("setval: {reason}")).with_state(SqlState::NumericOutOfRange)
        })?;
        self.change(&sequence, SequenceChange::Set(value, is_called)).await?;
        if is_called {
            self.draws.lock().current.insert(sequence.id, value);
        }
        Ok(value)
    }

    /// Changes a sequence, and discards the values that this session has cached.
    pub async fn change(
        &self,
        sequence: &Sequence,
        change: SequenceChange,
    ) -> Result<(), SqlError> {
        self.draws.lock().cached.remove(&sequence.id);
        self.host.change_object(ObjectCommand::Sequence(sequence.id, change)).await?;
        Ok(())
    }

    /// Returns the session's last value of a sequence, or of whichever it has last drawn from.
    async fn current_value(&self, text: Option<&str>) -> Result<i64, SqlError> {
        let id = match text {
            Some(text) => {
                Some(self.argument(text, &[Privilege::Insert, Privilege::Select]).await?.id)
            }
            None => self.draws.lock().last,
        };
        id.and_then(|id| self.draws.lock().current.get(&id).copied()).ok_or_else(|| {
            let what =
                text.map_or("lastval".into(), |name| format!("currval of sequence \"{name}\""));
            SqlError::invalid(format!(
                "{what} is not yet defined in this session: call nextval first"
            ))
            .with_state(SqlState::NotInPrerequisiteState)
        })
    }

    /// Returns the qualified name of the sequence that a column owns.
    fn serial_sequence(&self, text: &str, column: &str) -> Result<Option<String>, SqlError> {
        let (streams, views) = self.host.catalogs();
        let written = name_in_text(text)?;
        for name in self.candidates(&written) {
            if !self.rights.sees(&name) && self.rights.on_table(Privilege::Insert, &name).is_err() {
                continue;
            }
            if let Some(table) = streams.get(&name) {
                index(&table.definition.schema, column)?;
                let all = self.host.sequences();
                return Ok(all
                    .of_column(table.id, column)
                    .map(|found| ddl::qualified(&found.name)));
            }
            if views.contains_key(&name) {
                break;
            }
        }
        // Tools also ask about the columns of system and foreign tables.
        Ok(None)
    }

    /// Returns the one row of a sequence that is read like a table.
    pub async fn row(&self, name: &str) -> Result<RecordBatch, SqlError> {
        let all = self.host.current_sequences().await?;
        let sequence = all.named(name).ok_or_else(|| unknown(name))?;
        self.check(sequence, &[Privilege::Select])?;
        let columns: [(&str, ArrayRef); 3] = [
            ("last_value", Arc::new(Int64Array::from_value(sequence.last_value, 1))),
            ("log_cnt", Arc::new(Int64Array::from_value(0, 1))),
            ("is_called", Arc::new(BooleanArray::from(vec![sequence.is_called]))),
        ];
        Ok(RecordBatch::try_from_iter(columns)?)
    }

    fn check_writable(&self, function: &str) -> Result<(), SqlError> {
        if !self.settings.read_only {
            return Ok(());
        }
        Err(SqlError::invalid(format!("cannot execute {function}() in a read-only transaction"))
            .with_state(SqlState::ReadOnlyTransaction))
    }
}

fn unknown(name: &str) -> SqlError {
    SqlError::not_found(format!("sequence \"{name}\" does not exist; pg_sequences lists them"))
}
