//! `pg_constraint`, and the tables of `information_schema` that describe constraints.

use std::collections::BTreeSet;

use alluvium_core::schema::constraint::{ConstraintKind, ForeignKey, ReferentialAction};
use alluvium_formats::sql::ddl;

use super::indexes;
use super::objects::{Objects, column_list};
use super::relations::{Constraint, Relation};
use super::values::{Built, Table};

#[derive(Clone, Copy)]
pub(super) struct ConstraintRow<'a> {
    objects: &'a Objects,
    pub table: &'a Relation,
    pub constraint: &'a Constraint,
}

pub(super) fn all(objects: &Objects) -> impl Iterator<Item = ConstraintRow<'_>> {
    objects.relations.iter().flat_map(move |table| {
        table.constraints.iter().map(move |constraint| ConstraintRow { objects, table, constraint })
    })
}

impl<'a> ConstraintRow<'a> {
    /// Returns the result of `pg_get_constraintdef`.
    pub fn definition(self, is_pretty: bool) -> String {
        let columns = column_list(&self.constraint.columns);
        let validity = if self.constraint.is_validated { "" } else { " NOT VALID" };
        match &self.constraint.kind {
            None => format!("PRIMARY KEY ({columns})"),
            Some(ConstraintKind::Unique(key)) if key.nulls_distinct => {
                format!("UNIQUE ({columns})")
            }
            Some(ConstraintKind::Unique(_)) => format!("UNIQUE NULLS NOT DISTINCT ({columns})"),
            Some(ConstraintKind::Check(text)) if is_pretty => format!("CHECK ({text}){validity}"),
            Some(ConstraintKind::Check(text)) => format!("CHECK (({text})){validity}"),
            Some(ConstraintKind::ForeignKey(key)) => {
                format!("FOREIGN KEY ({columns}) REFERENCES {} NOT ENFORCED", self.reference(key))
            }
        }
    }

    /// Returns the table that a foreign key refers to, if the caller sees it.
    pub fn referenced(self) -> Option<&'a Relation> {
        self.objects.named(&self.foreign_key()?.table)
    }

    fn reference(self, key: &ForeignKey) -> String {
        let table = self
            .referenced()
            .map_or_else(|| ddl::qualified(&key.table), |table| self.objects.shown(table));
        let mut clauses = vec![format!("{table}({})", column_list(&key.columns))];
        for (event, action) in [("UPDATE", key.on_update), ("DELETE", key.on_delete)] {
            if action != ReferentialAction::NoAction {
                clauses.push(format!("ON {event} {}", action.keywords()));
            }
        }
        clauses.extend(key.is_deferrable.then(|| "DEFERRABLE".into()));
        clauses.extend(key.is_deferred.then(|| "INITIALLY DEFERRED".into()));
        clauses.join(" ")
    }

    fn foreign_key(self) -> Option<&'a ForeignKey> {
        self.constraint.foreign_key()
    }

    fn keywords(self) -> &'static str {
        match self.constraint.kind {
            None => "PRIMARY KEY",
            Some(ConstraintKind::Unique(_)) => "UNIQUE",
            Some(ConstraintKind::Check(_)) => "CHECK",
            Some(ConstraintKind::ForeignKey(_)) => "FOREIGN KEY",
        }
    }

    /// Returns the index of a key, or of the key that a foreign key refers to.
    fn index(self) -> Option<&'a Relation> {
        let table = if self.foreign_key().is_some() { self.referenced()? } else { self.table };
        let candidates = self.objects.relations.iter().filter(|relation| {
            relation.index.as_ref().is_some_and(|index| index.table == table.oid)
        });
        let mut rows =
            candidates.filter_map(|relation| indexes::IndexRow::of(self.objects, relation));
        let found = rows.find(|row| {
            row.is_unique()
                && match self.foreign_key() {
                    Some(key) => {
                        BTreeSet::from_iter(row.names()) == BTreeSet::from_iter(&key.columns)
                    }
                    None => row.relation.name == self.constraint.name,
                }
        });
        Some(found?.relation)
    }

    fn is_deferrable(self) -> bool {
        self.foreign_key().is_some_and(|key| key.is_deferrable)
    }

    fn is_deferred(self) -> bool {
        self.foreign_key().is_some_and(|key| key.is_deferred)
    }
}

pub(super) fn pg_constraint(objects: &Objects) -> Built {
    Table::of(all(objects))
        .int("oid", |row| row.constraint.oid)
        .text("conname", |row| &row.constraint.name)
        .int("connamespace", |row| row.table.namespace)
        .text("contype", |row| row.keywords()[..1].to_lowercase())
        .flag("condeferrable", ConstraintRow::is_deferrable)
        .flag("condeferred", ConstraintRow::is_deferred)
        .flag("convalidated", |row| row.constraint.is_validated)
        .int("conrelid", |row| row.table.oid)
        .constants("contypid:o=0")
        .int("conindid", |row| row.index().map_or(0, |index| index.oid))
        .constants("conparentid:o=0")
        .int("confrelid", |row| row.referenced().map_or(0, |table| table.oid))
        .text("confupdtype", |row| row.foreign_key().map_or(" ", |key| key.on_update.code()))
        .text("confdeltype", |row| row.foreign_key().map_or(" ", |key| key.on_delete.code()))
        .text("confmatchtype", |row| row.foreign_key().map_or(" ", |_| "s"))
        .constants("conislocal:b=t coninhcount:i=0 connoinherit:b=f")
        .shorts("conkey", |row| row.table.numbers(&row.constraint.columns))
        .shorts("confkey", |row| row.referenced()?.numbers(&row.foreign_key()?.columns))
        .maybe_text("conbin", |row| Some(format!("({})", row.constraint.condition()?)))
        .finish()
}

pub(super) fn table_constraints(objects: &Objects) -> Built {
    let table = constraint_names(Table::of(all(objects)), |row| row);
    table_names(table, |row| row.table)
        .text("constraint_type", ConstraintRow::keywords)
        .yes_or_no("is_deferrable", ConstraintRow::is_deferrable)
        .yes_or_no("initially_deferred", ConstraintRow::is_deferred)
        .yes_or_no("enforced", |row| row.foreign_key().is_none())
        .finish()
}

pub(super) fn key_column_usage(objects: &Objects) -> Built {
    let keys = all(objects).filter(|row| row.constraint.condition().is_none());
    let rows =
        keys.flat_map(|row| (0..row.constraint.columns.len()).map(move |index| (row, index)));
    let table = constraint_names(Table::of(rows), |(row, _)| row);
    table_names(table, |(row, _)| row.table)
        .text("column_name", |(row, index)| &row.constraint.columns[index])
        .int("ordinal_position", |(_, index)| i32::try_from(index + 1).ok())
        .int("position_in_unique_constraint", |(row, index)| {
            let referenced = row.foreign_key()?.columns.get(index)?;
            Some(i32::from(row.index()?.column(referenced)?.0))
        })
        .finish()
}

/// Builds `constraint_column_usage`, which has the referenced columns for a foreign key.
pub(super) fn constraint_column_usage(objects: &Objects) -> Built {
    let mut rows = Vec::new();
    for row in all(objects) {
        let (table, columns) = match row.foreign_key() {
            Some(key) => (row.referenced(), &key.columns),
            None => (Some(row.table), &row.constraint.columns),
        };
        rows.extend(columns.iter().filter_map(|column| Some((row, table?, column))));
    }
    let table = table_names(Table::of(rows), |(_, table, _)| table);
    constraint_names(table.text("column_name", |(.., column)| column), |(row, ..)| row).finish()
}

pub(super) fn referential_constraints(objects: &Objects) -> Built {
    let rows = all(objects).filter_map(|row| Some((row, row.foreign_key()?)));
    constraint_names(Table::of(rows), |(row, _)| row)
        .constants("unique_constraint_catalog:t=alluvium")
        .maybe_text("unique_constraint_schema", |(row, _)| Some(&row.index()?.schema))
        .maybe_text("unique_constraint_name", |(row, _)| Some(&row.index()?.name))
        .constants("match_option:t=NONE")
        .text("update_rule", |(_, key)| key.on_update.keywords())
        .text("delete_rule", |(_, key)| key.on_delete.keywords())
        .finish()
}

pub(super) fn check_constraints(objects: &Objects) -> Built {
    let rows = all(objects).filter_map(|row| Some((row, row.constraint.condition()?)));
    constraint_names(Table::of(rows), |(row, _)| row)
        .text("check_clause", |(_, condition)| format!("(({condition}))"))
        .finish()
}

fn constraint_names<'a, T: Copy>(table: Table<T>, row: fn(T) -> ConstraintRow<'a>) -> Table<T> {
    table
        .constants("constraint_catalog:t=alluvium")
        .text("constraint_schema", |item| &row(item).table.schema)
        .text("constraint_name", |item| &row(item).constraint.name)
}

fn table_names<'a, T: Copy>(table: Table<T>, relation: fn(T) -> &'a Relation) -> Table<T> {
    table
        .constants("table_catalog:t=alluvium")
        .text("table_schema", |item| &relation(item).schema)
        .text("table_name", |item| &relation(item).name)
}
