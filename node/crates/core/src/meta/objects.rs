//! The commands for sequences and comments, and those that give a table other types.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::catalog::{Meta, allocate_id};
use super::{AlterStream, MetaCommand, MetaOutcome};
use crate::comment::{Commented, Comments, Part};
use crate::ids::{Index, StreamId, ViewId};
use crate::sequence::{SEQUENCES_MAX, Sequence, SequenceOptions, Sequences};

/// A change to a sequence, to a comment, or to the stream behind the name of a table.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the fields are those of `Sequence`")]
pub enum ObjectCommand {
    /// Creates a sequence that the role `owner` owns.
    CreateSequence { name: String, options: SequenceOptions, owner: Option<String> },
    /// Changes the sequence with an id.
    Sequence(u64, SequenceChange),
    /// Sets a comment. An empty text removes it.
    Comment(Commented, Part, String),
    /// Renames a table, and gives its name, grants, sequences and comments to `successor`.
    Replace { rename: Box<AlterStream>, successor: StreamId },
    /// Widens columns, and starts the views that depend on them over.
    Widen { alter: Box<AlterStream>, views: BTreeSet<ViewId> },
}

/// A change to a sequence that exists.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SequenceChange {
    /// Draws up to this many values. A repeated command draws others.
    Draw(u64),
    /// Sets `last_value` and `is_called`.
    Set(i64, bool),
    /// Replaces the options, and restarts at the value if there is one.
    Alter(SequenceOptions, Option<i64>),
    /// Sets the owning column.
    Own(Option<(StreamId, String)>),
    /// Sets the catalog name, also in defaults.
    Rename(String),
    /// Drops the sequence, and the defaults that draw from it.
    Drop,
}

impl Meta {
    /// Returns the sequences.
    #[must_use]
    pub fn sequences(&self) -> &Arc<Sequences> {
        &self.sequences
    }

    /// Returns the comments.
    #[must_use]
    pub fn comments(&self) -> &Arc<Comments> {
        &self.comments
    }

    pub(super) fn change_object(&mut self, index: Index, command: ObjectCommand) -> MetaOutcome {
        match command {
            ObjectCommand::CreateSequence { name, options, owner } => {
                if let Some(refusal) = self.refuse_sequence(&name) {
                    return refusal;
                }
                if let Some(owner) = owner.filter(|role| self.access.roles().contains_key(role)) {
                    Arc::make_mut(&mut self.access).own(&name, &owner);
                }
                self.add_sequence(name, options, None);
            }
            ObjectCommand::Sequence(id, change) => return self.change_sequence(id, change),
            ObjectCommand::Comment(object, part, text) if text.is_empty() => {
                Arc::make_mut(&mut self.comments).remove(&(object, part));
            }
            ObjectCommand::Comment(object, part, text) => {
                Arc::make_mut(&mut self.comments).insert((object, part), text);
            }
            ObjectCommand::Replace { rename, successor } => {
                return self.replace(&rename, successor);
            }
            ObjectCommand::Widen { alter, views } => return self.widen(index, *alter, &views),
        }
        MetaOutcome::ObjectChanged
    }

    /// Returns true if a relation of any kind has this name.
    pub(super) fn is_relation(&self, name: &str) -> bool {
        self.is_table(name)
            || self.foreign.contains_key(name)
            || self.sequences.named(name).is_some()
    }

    /// Returns the reason why no sequence can get this name.
    pub(super) fn refuse_sequence(&self, name: &str) -> Option<MetaOutcome> {
        if self.is_relation(name) {
            return Some(MetaOutcome::RelationExists { name: name.to_owned() });
        }
        if SEQUENCES_MAX <= self.sequences.0.len() {
            let reason = format!("the limit of {SEQUENCES_MAX} sequences has been reached");
            return Some(MetaOutcome::Invalid { reason });
        }
        self.missing_schema(name).map(MetaOutcome::SchemaRefused)
    }

    pub(super) fn add_sequence(
        &mut self,
        name: String,
        options: SequenceOptions,
        owned_by: Option<(StreamId, String)>,
    ) {
        let id = allocate_id(&mut self.next_stream);
        let last_value = options.start;
        let sequence = Sequence {
            id,
            name,
            options,
            owned_by,
            last_value,
            is_called: false,
            is_dropped: false,
        };
        Arc::make_mut(&mut self.sequences).0.insert(id, sequence);
    }

    fn change_sequence(&mut self, id: u64, change: SequenceChange) -> MetaOutcome {
        let found = Arc::make_mut(&mut self.sequences).0.get_mut(&id);
        let Some(sequence) = found.filter(|sequence| !sequence.is_dropped) else {
            return MetaOutcome::NothingToDo;
        };
        match change {
            SequenceChange::Draw(count) => return MetaOutcome::Drawn(sequence.draw(count)),
            SequenceChange::Set(value, is_called) => {
                sequence.last_value = value;
                sequence.is_called = is_called;
            }
            SequenceChange::Alter(options, restart) => {
                sequence.options = options;
                sequence.last_value = restart.unwrap_or(sequence.last_value);
                sequence.is_called &= restart.is_none();
            }
            SequenceChange::Own(column) => sequence.owned_by = column,
            SequenceChange::Rename(name) if name == sequence.name => {}
            SequenceChange::Rename(name) => match self.refuse_sequence(&name) {
                Some(refusal) => return refusal,
                None => self.rename_sequence(id, name),
            },
            SequenceChange::Drop => self.drop_sequence(id),
        }
        MetaOutcome::ObjectChanged
    }

    fn widen(&mut self, index: Index, alter: AlterStream, views: &BTreeSet<ViewId>) -> MetaOutcome {
        // The proposer has checked only these generations against the new types.
        let (listed, others): (Vec<_>, Vec<_>) =
            self.views.generations().partition(|view| views.contains(&view.id));
        let is_listed = |name: &String| listed.iter().any(|view| view.definition.name == *name);
        let has_unchecked = others.iter().any(|view| {
            is_listed(&view.definition.name) || view.definition.reads.iter().any(is_listed)
        });
        if has_unchecked || listed.len() != views.len() {
            let stream = self.stream_with_id(alter.id);
            if stream.is_some_and(|stream| stream.definition == alter.definition) {
                // The command is a retry.
                return MetaOutcome::NothingToDo;
            }
            return MetaOutcome::AlterOutdated { name: alter.definition.name };
        }
        let with_state = listed.iter().filter(|view| view.definition.has_state());
        let with_state = BTreeSet::from_iter(with_state.map(|view| view.id));

        let outcome = self.dispatch_with_dependents(index, MetaCommand::AlterStream(alter));
        if outcome == MetaOutcome::StreamAltered {
            self.views.change_each(|view| with_state.contains(&view.id), |view| view.plan = None);
            self.views.renew(&with_state);
        }
        outcome
    }

    fn replace(&mut self, rename: &AlterStream, successor: StreamId) -> MetaOutcome {
        let aside = &rename.definition.name;
        let name_of = |id| Some(self.stream_with_id(id)?.definition.name.clone());
        let Some((name, interim)) = name_of(rename.id).zip(name_of(successor)) else {
            return MetaOutcome::AlterOutdated { name: aside.clone() };
        };
        if name == *aside || name == interim {
            // The command is a retry.
            return MetaOutcome::NothingToDo;
        }
        if let Some(refusal) = self.foreign_obstacle(&MetaCommand::AlterStream(rename.clone())) {
            return MetaOutcome::ForeignRefused(refusal);
        }
        let outcome = self.alter_stream(rename);
        if outcome != MetaOutcome::StreamAltered {
            return outcome;
        }

        let mut stream = self.streams.remove(&interim).expect("the successor was just found");
        let definition = &mut Arc::make_mut(&mut stream).definition;
        definition.name.clone_from(&name);
        definition.schema.raise_version();
        self.streams.insert(name.clone(), stream);
        let access = Arc::make_mut(&mut self.access);
        access.rename_table(aside, &name);
        access.rename_table(&interim, aside);

        let sequences = Arc::make_mut(&mut self.sequences).0.values_mut();
        for (table, _) in sequences.filter_map(|sequence| sequence.owned_by.as_mut()) {
            if *table == rename.id {
                *table = successor;
            }
        }
        self.move_comments(&Commented::Id(rename.id.0), &Commented::Id(successor.0), &Some);
        outcome
    }
}
