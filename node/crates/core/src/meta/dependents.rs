//! Keeps sequences, defaults, foreign keys and comments in step with the objects that they name.
//!
//! Invariant: after each command, none of them names a table, column or sequence that is gone. A
//! dropped table that can be brought back keeps its sequences and comments.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::catalog::Meta;
use super::names::{derived_name, split_table_name, table_name};
use super::{AlterStream, MetaCommand, MetaOutcome};
use crate::comment::{Commented, Part};
use crate::ids::{Index, StreamId};
use crate::index::IndexDefinition;
use crate::schema::constraint::{Constraint, ConstraintKind, ForeignKey};
use crate::schema::{Column, Computed};
use crate::sequence::{NewSequence, call};
use crate::stream::Stream;

impl Meta {
    /// Applies a command. If it defines a stream, also creates the sequences of its columns.
    pub(super) fn dispatch_with_dependents(
        &mut self,
        index: Index,
        mut command: MetaCommand,
    ) -> MetaOutcome {
        let name = command.new_table_name().unwrap_or_default().to_owned();
        if !name.is_empty() && self.sequences.named(&name).is_some() {
            return MetaOutcome::RelationExists { name };
        }
        let mut old = None;
        if let MetaCommand::AlterStream(alter) = &command {
            old = self.stream_with_id(alter.id).cloned();
        }
        let (MetaCommand::CreateStream { definition, .. }
        | MetaCommand::AlterStream(AlterStream { definition, .. })) = &mut command
        else {
            return self.dispatch(index, command);
        };
        let sequences = std::mem::take(&mut definition.schema.declarations_mut().new_sequences);
        // A repeated command meets its own sequences, and has no effect anyway.
        let is_repeated =
            self.stream(&name).is_some_and(|now| old.is_none() || now.definition == *definition);
        let refusal = sequences.iter().find_map(|new| self.refuse_sequence(&new.name));
        if let Some(refusal) = refusal.filter(|_| !is_repeated) {
            return refusal;
        }

        let outcome = self.dispatch(index, command);
        if matches!(outcome, MetaOutcome::StreamCreated(_) | MetaOutcome::StreamAltered) {
            let new = Arc::clone(&self.streams[&name]);
            if let Some(old) = old {
                self.follow_alter(&old, &new);
            }
            for NewSequence { name, column, options } in sequences {
                self.add_sequence(name, options, Some((new.id, column)));
            }
        }
        outcome
    }

    pub(super) fn stream_with_id(&self, id: StreamId) -> Option<&Arc<Stream>> {
        self.streams.values().find(|stream| stream.id == id)
    }

    /// Carries the new names of a table and its columns into whatever refers to them.
    fn follow_alter(&mut self, old: &Stream, new: &Stream) {
        let before = &old.definition.schema;
        let after = &new.definition.schema;
        let versions = |name: &str| {
            let index = before.position(name)?;
            let stored = &before.stored_columns()[index].name;
            let kept = after.stored_columns().iter().position(|column| column.name == *stored)?;
            Some((&before.columns()[index], &after.columns()[kept]))
        };
        let renamed = |name: &String| versions(name).map(|(_, column)| column.name.clone());

        for sequence in Arc::make_mut(&mut self.sequences).0.values_mut() {
            let owner = sequence.owned_by.as_mut().filter(|(table, _)| *table == old.id);
            let Some((_, name)) = owner else { continue };
            // `DROP IDENTITY` drops the sequence too. No column has an empty name.
            let kept = versions(name).filter(|(old, new)| {
                old.options.identity.is_none() || new.options.identity.is_some()
            });
            *name = kept.map(|(_, column)| column.name.clone()).unwrap_or_default();
        }
        let object = Commented::Id(old.id.0);
        self.move_comments(&object, &object, &|part| {
            if let Part::Column(name) = &part {
                renamed(name).map(Part::Column)
            } else {
                Some(part)
            }
        });
        self.edit_foreign_keys(&|mut key| {
            if key.table == old.definition.name {
                key.table.clone_from(&new.definition.name);
                for name in key.columns.iter_mut().filter(|name| before.position(name).is_some()) {
                    *name = renamed(name)?;
                }
            }
            Some(key)
        });
    }

    /// Removes what has lost its object, and lets sequences follow their tables.
    pub(super) fn update_dependents(&mut self) {
        let streams = self.streams.clone();
        self.edit_foreign_keys(&|key| {
            let schema = &streams.get(&key.table)?.definition.schema;
            key.columns.iter().all(|name| schema.position(name).is_some()).then_some(key)
        });

        let stored = self.stored_streams().map(|stream| (stream.id.0, Arc::clone(stream)));
        let stored = BTreeMap::from_iter(stored);
        for sequence in Arc::clone(&self.sequences).0.values() {
            let Some((table, column)) = &sequence.owned_by else { continue };
            let table = stored.get(&table.0);
            let table = table.filter(|table| table.definition.schema.position(column).is_some());
            self.follow_owner(sequence.id, table.map(Arc::as_ref));
        }

        let orphans = self.comments.keys().filter(|(object, part)| match object {
            Commented::Id(id) if stored.contains_key(id) => !has_part(&stored[id], part),
            Commented::Id(id) => {
                *id != 0
                    && !self.sequences.0.contains_key(id)
                    && self.schemas.values().all(|schema| schema != id)
            }
            Commented::View(name) => !self.view_has_part(name, part),
        });
        for key in Vec::from_iter(orphans.cloned()) {
            Arc::make_mut(&mut self.comments).remove(&key);
        }
    }

    fn view_has_part(&self, name: &str, part: &Part) -> bool {
        let Some(entry) = self.view(name) else { return false };
        let Part::Index(index) = part else { return true };
        has_index(&entry.next.as_ref().unwrap_or(&entry.current).definition.options.indexes, index)
    }

    /// Updates an owned sequence. `table` is `None` if the owning column is gone for good.
    fn follow_owner(&mut self, id: u64, table: Option<&Stream>) {
        let mut sequence = self.sequences.0[&id].clone();
        if let Some(table) = table.filter(|table| !self.dropped.contains_key(&table.id)) {
            let (schema, _) = split_table_name(&table.definition.name);
            let (former_schema, name) = split_table_name(&sequence.name);
            if sequence.is_dropped || schema != former_schema {
                let is_taken = |name: &str| self.is_relation(&table_name(schema, name));
                let free = if is_taken(name) {
                    derived_name(name.trim_end_matches("_seq"), &[], "seq", &is_taken)
                } else {
                    name.to_owned()
                };
                self.rename_sequence(id, table_name(schema, &free));
            }
            return;
        }
        if !sequence.is_dropped {
            // A sequence from which another column draws stays, without an owner.
            let columns = self.streams.values().flat_map(|table| table.definition.schema.columns());
            let text = call(&sequence.name);
            if columns.filter_map(Column::default_text).any(|default| default.contains(&text)) {
                sequence.owned_by = None;
                Arc::make_mut(&mut self.sequences).0.insert(id, sequence);
                return;
            }
            Arc::make_mut(&mut self.access).forget_table(&sequence.name);
            sequence.is_dropped = true;
            Arc::make_mut(&mut self.sequences).0.insert(id, sequence);
        }
        if table.is_none() {
            Arc::make_mut(&mut self.sequences).0.remove(&id);
        }
    }

    /// Gives a sequence a free name, and brings it back if it was dropped with its table.
    pub(super) fn rename_sequence(&mut self, id: u64, name: String) {
        let Some(sequence) = Arc::make_mut(&mut self.sequences).0.get_mut(&id) else { return };
        let former = std::mem::replace(&mut sequence.name, name.clone());
        // To all other tables, the name of a dropped sequence means another one.
        let was_dropped = std::mem::take(&mut sequence.is_dropped);
        let only = sequence.owned_by.as_ref().map(|(table, _)| *table).filter(|_| was_dropped);
        if !was_dropped {
            Arc::make_mut(&mut self.access).rename_table(&former, &name);
        }
        self.edit_defaults(only, &former, Some(&name));
    }

    pub(super) fn drop_sequence(&mut self, id: u64) {
        let Some(sequence) = Arc::make_mut(&mut self.sequences).0.remove(&id) else { return };
        Arc::make_mut(&mut self.access).forget_table(&sequence.name);
        self.edit_defaults(None, &sequence.name, None);
    }

    /// Makes the defaults that draw from one sequence draw from another, or removes them.
    fn edit_defaults(&mut self, only: Option<StreamId>, from: &str, to: Option<&str>) {
        let from = call(from);
        for stream in self.streams.values_mut().filter(|it| only.is_none_or(|id| id == it.id)) {
            for index in 0..stream.definition.schema.columns().len() {
                let default = stream.definition.schema.columns()[index].default_text();
                let Some(default) = default.filter(|text| text.contains(&from)) else { continue };
                let edited = to.map(|to| Computed::Default(default.replace(&from, &call(to))));
                let schema = &mut Arc::make_mut(stream).definition.schema;
                schema.raise_version();
                let options = schema.options_mut(index);
                options.identity = options.identity.filter(|_| edited.is_some());
                options.computed = edited;
            }
        }
    }

    /// Replaces or removes each foreign key.
    fn edit_foreign_keys(&mut self, edit: &dyn Fn(ForeignKey) -> Option<ForeignKey>) {
        for stream in self.streams.values_mut() {
            let constraints = stream.definition.schema.constraints();
            let edited = Vec::from_iter(constraints.iter().cloned().filter_map(|constraint| {
                let ConstraintKind::ForeignKey(key) = constraint.kind else {
                    return Some(constraint);
                };
                Some(Constraint { kind: ConstraintKind::ForeignKey(edit(key)?), ..constraint })
            }));
            if edited != constraints {
                let schema = &mut Arc::make_mut(stream).definition.schema;
                schema.raise_version();
                schema.declarations_mut().constraints = edited;
            }
        }
    }

    /// Moves the comments of an object. Those for which `edit` returns no part are removed.
    pub(super) fn move_comments(
        &mut self,
        from: &Commented,
        to: &Commented,
        edit: &dyn Fn(Part) -> Option<Part>,
    ) {
        let comments = Arc::make_mut(&mut self.comments);
        for ((_, part), text) in Vec::from_iter(comments.extract_if(.., |key, _| key.0 == *from)) {
            comments.extend(edit(part).map(|part| ((to.clone(), part), text)));
        }
    }
}

fn has_part(stream: &Stream, part: &Part) -> bool {
    let schema = &stream.definition.schema;
    match part {
        Part::Whole => true,
        Part::Column(name) => schema.position(name).is_some(),
        Part::Index(name) | Part::Constraint(name) => {
            schema.constraints().iter().any(|constraint| constraint.name == *name)
                || has_index(schema.indexes(), name)
                || schema.is_table() && stream.definition.key_name() == *name
        }
    }
}

fn has_index(indexes: &[IndexDefinition], name: &str) -> bool {
    indexes.iter().any(|index| index.name == name)
}
