//! Name resolution: the one pass that applies the session's search path to a statement.
//!
//! Afterwards, the statement holds catalog names, and its queries name their schemas.

use std::collections::BTreeSet;

use alluvium_core::foreign::ForeignKind;
use alluvium_core::meta::access::{Granted, Object};
use alluvium_core::meta::split_table_name;
use alluvium_core::schema::constraint::{ConstraintKind, Declarations};
use alluvium_sql::error::SqlError;
use alluvium_sql::names::folded_parts;
use alluvium_sql::parser::access::AccessStatement;
use alluvium_sql::parser::alter::{Action, Alter};
use alluvium_sql::parser::catalog::{CatalogStatement, ObjectKind, Rename};
use alluvium_sql::parser::foreign::{ForeignStatement, NewObject, RemoteEnd};
use alluvium_sql::parser::index::CreateIndex;
use alluvium_sql::parser::name::written_name;
use alluvium_sql::parser::parameters::Placeholders;
use alluvium_sql::parser::show_create::ShownKind;
use alluvium_sql::parser::stream::StreamStatement;
use alluvium_sql::parser::view::ViewStatement;
use alluvium_sql::parser::{self, Statement};
use alluvium_sql::walk::Edit;
use datafusion::sql::parser::Statement as Parsed;
use datafusion::sql::sqlparser::ast::{Insert, ObjectName, TableObject};

use super::Context;
use crate::catalog::search_path::SearchPath;
use crate::catalog::table_names::{ident, qualify};
use crate::foreign::calls;
use crate::views::query_text;

impl Context {
    /// Returns the session's search path over the current catalog.
    pub(crate) fn search_path(&self) -> SearchPath {
        let (setting, host) = (&self.settings.search_path, &self.host);
        SearchPath::new(
            setting,
            &host.schemas(),
            host.catalog(),
            host.views(),
            host.foreign(),
            self.rights(),
        )
        .of_session(self.settings.session.resources().map(|session| session.id()))
    }

    /// Parses a statement and resolves its names.
    pub(crate) fn parse(
        &self,
        sql: &str,
        parameters: Placeholders<'_>,
    ) -> Result<Statement, SqlError> {
        let mut statement = parser::parse(sql, parameters)?;
        if self.may_call_function(sql) {
            self.expand_statement(&mut statement, sql, parameters)?;
        }
        self.resolve_names(&mut statement)?;
        Ok(statement)
    }

    pub(crate) fn resolve_names(&self, statement: &mut Statement) -> Result<(), SqlError> {
        resolve(statement, &self.search_path())
    }
}

fn resolve(statement: &mut Statement, path: &SearchPath) -> Result<(), SqlError> {
    match statement {
        Statement::Read(read) => resolve_read(&mut read.statement, path),
        Statement::ReadAsOf { query, time } => {
            resolve_read(&mut time.statement, path)?;
            resolve_read(&mut query.statement, path)
        }
        Statement::Insert { insert, .. } => resolve_insert(insert, path),
        Statement::Change(statement) => resolve_tables(statement, path),
        Statement::Foreign(statement) => resolve_foreign(statement, path),
        Statement::CreateStream { definition, .. } => {
            resolve_references(definition.schema.declarations_mut(), path)?;
            place(&mut definition.name, path)
        }
        Statement::CreateStreamAs(statement) => {
            resolve_read(&mut statement.query.statement, path)?;
            place(&mut statement.clauses.name, path)
        }
        Statement::Catalog(statement) => resolve_catalog(statement, path),
        Statement::Stream(StreamStatement::Undrop { name, new_name }) => {
            place(name, path)?;
            place(new_name, path)
        }
        Statement::View(ViewStatement::Create { definition, .. }) => {
            definition.query = query_text::bind(&definition.query, path)?;
            place(&mut definition.name, path)
        }
        Statement::Describe { name }
        | Statement::ShowCreate { kind: ShownKind::Relation | ShownKind::Policy(_), name }
        | Statement::View(
            ViewStatement::Explain { name }
            | ViewStatement::Audit { name }
            | ViewStatement::Change { name, .. },
        ) => find(name, path),
        Statement::Access(statement) => resolve_access(statement, path),
        Statement::Stream(
            StreamStatement::DropProducer { .. }
            | StreamStatement::AdvanceConsumer { .. }
            | StreamStatement::DropConsumer { .. },
        )
        | Statement::View(ViewStatement::Show)
        | Statement::ShowCreate { .. }
        | Statement::ShowStreams
        | Statement::ShowIndexes
        | Statement::ShowTransaction { .. }
        | Statement::KillTransaction { .. }
        | Statement::KillQuery { .. } => Ok(()),
    }
}

fn resolve_read(statement: &mut Parsed, path: &SearchPath) -> Result<(), SqlError> {
    match statement {
        Parsed::Statement(statement) => resolve_tables(statement.as_mut(), path),
        Parsed::Explain(explain) => resolve_read(&mut explain.statement, path),
        Parsed::CreateExternalTable(_) | Parsed::CopyTo(_) | Parsed::Reset(_) => Ok(()),
    }
}

fn resolve_insert(insert: &mut Insert, path: &SearchPath) -> Result<(), SqlError> {
    if let TableObject::TableName(target) = &mut insert.table {
        let table = path.find(&written_name(&folded_parts(target))?)?;
        let (schema, name) = split_table_name(&table);
        *target = ObjectName::from(vec![ident(schema), ident(name)]);
    }
    qualify(&mut insert.on, path)?;
    qualify(&mut insert.returning, path)?;
    resolve_tables(&mut insert.source, path)
}

fn resolve_tables(tree: &mut impl Edit, path: &SearchPath) -> Result<(), SqlError> {
    qualify(tree, path)?;
    calls::rewrite(tree)
}

fn resolve_foreign(statement: &mut ForeignStatement, path: &SearchPath) -> Result<(), SqlError> {
    match statement {
        ForeignStatement::Create { name, object: NewObject::Table { .. }, .. } => place(name, path),
        ForeignStatement::Create { object: NewObject::Link(link), .. } => {
            if let RemoteEnd::Table(name) = &mut link.remote {
                find(name, path)?;
            }
            find(&mut link.local, path)
        }
        ForeignStatement::Drop { kind: ForeignKind::Table, names, .. } => {
            names.iter_mut().try_for_each(|name| find(name, path))
        }
        ForeignStatement::Copy { query, .. } => resolve_read(&mut query.statement, path),
        _ => Ok(()),
    }
}

fn resolve_catalog(statement: &mut CatalogStatement, path: &SearchPath) -> Result<(), SqlError> {
    match statement {
        CatalogStatement::Drop(drop) if drop.kind != ObjectKind::Schema => {
            drop.names.iter_mut().try_for_each(|name| find(name, path))
        }
        CatalogStatement::CreateSchema { .. }
        | CatalogStatement::Drop(_)
        | CatalogStatement::DropIndexes(_)
        | CatalogStatement::Function(_)
        | CatalogStatement::RenameIndex { .. }
        | CatalogStatement::Sequence(_)
        | CatalogStatement::Comment { .. }
        | CatalogStatement::SetOwner { kind: ObjectKind::Schema, .. } => Ok(()),
        CatalogStatement::Alter(Alter { name, actions, .. }) => {
            for action in actions {
                if let Action::Add { elements, .. } = action {
                    resolve_references(&mut elements.declarations, path)?;
                }
            }
            find(name, path)
        }
        CatalogStatement::CreateIndex(CreateIndex { table: name, .. })
        | CatalogStatement::Rename(Rename { name, .. })
        | CatalogStatement::SetOwner { name, .. }
        | CatalogStatement::SetShards { name, .. }
        | CatalogStatement::SetHistory { name, .. }
        | CatalogStatement::Refresh { name } => find(name, path),
    }
}

fn resolve_references(declarations: &mut Declarations, path: &SearchPath) -> Result<(), SqlError> {
    for constraint in &mut declarations.constraints {
        if let ConstraintKind::ForeignKey(key) = &mut constraint.kind {
            find(&mut key.table, path)?;
        }
    }
    Ok(())
}

fn resolve_access(statement: &mut AccessStatement, path: &SearchPath) -> Result<(), SqlError> {
    match statement {
        AccessStatement::Grant { granted, .. } | AccessStatement::Revoke { granted, .. } => {
            let Granted::Privileges(_, objects) = granted else { return Ok(()) };
            let resolved = objects.iter().map(|object| match object {
                Object::Table(key)
                    if let Some(name) = key.strip_prefix(&ForeignKind::Function.key("")) =>
                {
                    Ok(Object::Table(ForeignKind::Function.key(&path.function(name))))
                }
                // Otherwise, only the key of a server or wrapper has a space.
                Object::Table(name) if !name.contains(' ') => path.find(name).map(Object::Table),
                Object::Cluster | Object::Schema(_) | Object::Consumer(_) | Object::Table(_) => {
                    Ok(object.clone())
                }
            });
            *objects = resolved.collect::<Result<BTreeSet<_>, _>>()?;
            Ok(())
        }
        AccessStatement::CreatePolicy { table, .. } | AccessStatement::DropPolicy { table, .. } => {
            find(table, path)
        }
        AccessStatement::CreateRole { .. }
        | AccessStatement::AlterRole { .. }
        | AccessStatement::DropRole { .. }
        | AccessStatement::Show(_) => Ok(()),
    }
}

fn find(name: &mut String, path: &SearchPath) -> Result<(), SqlError> {
    *name = path.find(name)?;
    Ok(())
}

fn place(name: &mut String, path: &SearchPath) -> Result<(), SqlError> {
    *name = path.place(name)?;
    Ok(())
}
