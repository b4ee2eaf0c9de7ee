//! The actions of `ALTER TABLE` on constraints, keys and identities, and those that need a copy.

use alluvium_core::index::IndexChange;
use alluvium_core::schema::constraint::{ConstraintKind, Unique};
use alluvium_core::schema::{Column, ColumnType, Identity, SchemaChange};
use alluvium_core::stream::StreamDefinition;
use alluvium_formats::columns::log_type;
use alluvium_sql::error::{SqlError, SqlState};
use alluvium_sql::parser::columns::{Elements, new_sequence};
use alluvium_sql::parser::sequence::SequenceClauses;

use super::{Draft, Work, mentions, with_renamed};
use crate::computed::{needs_key_first, stable_default};
use crate::sequences::functions::NEXTVAL;

impl Draft<'_> {
    /// Adds a column with its constraints, or one constraint.
    pub(super) fn add_elements(
        &mut self,
        elements: &Elements,
        may_precede_key: bool,
    ) -> Result<(), SqlError> {
        let Elements { columns, key, declarations } = elements;
        let is_table = self.definition.schema.is_table() || key.is_some();
        for column in columns {
            self.check_free(&column.name)?;
            let draws = !declarations.new_sequences.is_empty()
                || mentions(column.default_text().unwrap_or_default(), NEXTVAL)?;
            if is_table && (draws || key.is_some()) {
                self.add_by_copy(column)?;
            } else if is_table && !column.nullable {
                self.add_required(column)?;
            } else {
                self.add(column)?;
            }
        }
        if let Some(key) = key {
            self.add_key(key, declarations.key_name.clone())?;
        }
        for constraint in &declarations.constraints {
            if constraint.unique().is_some() && !is_table {
                let error = needs_key_first(&self.definition.name);
                if !may_precede_key {
                    return Err(error);
                }
                self.notices.push(error.to_string());
            }
            if constraint.is_enforced() {
                self.require(if constraint.is_validated { Work::Validate } else { Work::Lock });
            }
            self.definition.schema.raise_version();
        }
        let own = self.definition.schema.declarations_mut();
        own.constraints.extend_from_slice(&declarations.constraints);
        own.new_sequences.extend_from_slice(&declarations.new_sequences);
        Ok(())
    }

    /// Adds a `NOT NULL` column to a table.
    fn add_required(&mut self, column: &Column) -> Result<(), SqlError> {
        if column.options.computed.is_none() {
            self.add(&Column { nullable: true, ..column.clone() })?;
            return self.set_not_null(self.index(&column.name)?);
        }
        match stable_default(self.state, column)? {
            Some(value) => self.add_with(column, Some(value)),
            None => self.add_by_copy(column),
        }
    }

    fn add_by_copy(&mut self, column: &Column) -> Result<(), SqlError> {
        let mut columns = self.definition.schema.own_columns().to_vec();
        columns.push(column.clone());
        self.recreate(columns)
    }

    fn add_key(&mut self, key: &[String], name: Option<String>) -> Result<(), SqlError> {
        // A dump of Alluvium creates a table with its key, and later adds that key by name.
        let StreamDefinition { schema, partition_by, .. } = &mut self.definition;
        if schema.is_table()
            && name.is_some()
            && partition_by.iter().map(|key| &schema.columns()[*key].name).eq(key)
        {
            schema.declarations_mut().key_name = name;
            schema.raise_version();
            return Ok(());
        }
        if self.definition.schema.is_table() {
            return Err(SqlError::invalid(format!(
                "a table can have only one primary key: first DROP CONSTRAINT {}",
                self.definition.key_name()
            ))
            .with_state(SqlState::InvalidTableDefinition));
        }
        let mut columns = self.definition.schema.own_columns().to_vec();
        self.definition.partition_by.clear();
        for name in key {
            let index = self.index(name)?;
            if std::mem::replace(&mut columns[index].options.is_key, true) {
                return Err(SqlError::invalid(format!("PRIMARY KEY names \"{name}\" twice")));
            }
            self.definition.partition_by.push(index);
        }
        self.definition.schema.declarations_mut().key_name = name;
        self.recreate(columns)?;
        if let Some(options) = self.table_options.take() {
            self.definition.schema = self.definition.schema.clone().with_table(Some(options))?;
        }
        Ok(())
    }

    fn drop_key(&mut self) -> Result<(), SqlError> {
        let mut columns = self.definition.schema.own_columns().to_vec();
        columns.iter_mut().for_each(|column| column.options.is_key = false);
        self.table_options = self.definition.schema.table().cloned();
        self.definition.partition_by.clear();
        self.definition.schema.declarations_mut().key_name = None;
        self.recreate(columns)
    }

    /// Gives a column of a table a type or values that its stored events do not have.
    pub(super) fn convert(
        &mut self,
        index: usize,
        to: &ColumnType,
        using: Option<&String>,
    ) -> Result<(), SqlError> {
        let mut columns = self.definition.schema.own_columns().to_vec();
        let Column { name, column_type, .. } = &mut columns[index];
        let [from_log, to_log] = [&*column_type, to].map(log_type);
        let is_assignable = *to == ColumnType::Text
            || from_log.is_numeric() && to_log.is_numeric()
            || from_log.is_temporal() && to_log.is_temporal()
            || from_log == to_log && *column_type != ColumnType::Text;
        if using.is_none() && !is_assignable {
            return Err(SqlError::invalid(format!(
                "column \"{name}\" cannot be cast automatically to {to}: add USING with a cast"
            ))
            .with_state(SqlState::DatatypeMismatch));
        }
        if let Some(value) = using.or(self.sources.get(name)) {
            let value = format!("CAST(({value}) AS {to})");
            self.sources.insert(name.clone(), value);
        }
        column_type.clone_from(to);
        self.recreate(columns)
    }

    fn recreate(&mut self, columns: Vec<Column>) -> Result<(), SqlError> {
        self.definition.schema = self.definition.schema.recreated(columns)?;
        self.require(Work::Copy);
        Ok(())
    }

    pub(super) fn require(&mut self, work: Work) {
        self.work = self.work.max(work);
    }

    pub(super) fn set_not_null(&mut self, index: usize) -> Result<(), SqlError> {
        if !self.definition.schema.columns()[index].nullable {
            return Ok(());
        }
        if !self.definition.schema.is_table() {
            return Err(SqlError::unsupported(
                "SET NOT NULL is not supported on a stream: stored events may have nulls; add \
                 CHECK (column IS NOT NULL)",
            ));
        }
        self.require(Work::Validate);
        self.alter(SchemaChange::SetNotNull(index))
    }

    fn constraint(&self, name: &str) -> Result<usize, SqlError> {
        let found = self.definition.schema.constraints().iter().position(|it| it.name == name);
        found.ok_or_else(|| unknown_constraint(&self.definition.name, name))
    }

    pub(super) fn drop_constraint(&mut self, name: &str, if_exists: bool) -> Result<(), SqlError> {
        if is_key_name(&self.definition, name) {
            return self.drop_key();
        }
        let place = match self.constraint(name) {
            Err(_) if if_exists => return Ok(()),
            place => place?,
        };
        let schema = &mut self.definition.schema;
        schema.raise_version();
        if schema.declarations_mut().constraints.remove(place).unique().is_some()
            && schema.is_table()
        {
            self.alter(SchemaChange::Index(IndexChange::Drop(name.to_owned())))?;
        }
        Ok(())
    }

    pub(super) fn change_index(&mut self, change: &IndexChange) -> Result<(), SqlError> {
        if let IndexChange::Drop(name) = change {
            let unique = self.definition.schema.uniques().find(|unique| unique.name == *name);
            match unique.and_then(|constraint| constraint.unique()) {
                Some(Unique { is_index: true, .. }) => return self.drop_constraint(name, false),
                None if !is_key_name(&self.definition, name) => {}
                Some(_) | None => {
                    let reason = format!(
                        "index \"{name}\" belongs to a constraint: use ALTER TABLE … DROP CONSTRAINT"
                    );
                    return Err(SqlError::invalid(reason).with_state(SqlState::DependentObjects));
                }
            }
        }
        self.alter(SchemaChange::Index(change.clone()))
    }

    pub(super) fn rename_constraint(&mut self, name: &str, to: &str) -> Result<(), SqlError> {
        let indexes = self.definition.schema.indexes().to_vec();
        if self.constraint(to).is_ok()
            || is_key_name(&self.definition, to)
            || indexes.iter().any(|index| index.name == to)
        {
            return Err(SqlError::already_exists(format!(
                "constraint or index \"{to}\" exists already"
            )));
        }
        self.definition.schema.raise_version();
        if is_key_name(&self.definition, name) {
            self.definition.schema.declarations_mut().key_name = Some(to.to_owned());
            return Ok(());
        }
        let place = self.constraint(name);
        if let Ok(place) = place {
            to.clone_into(&mut self.definition.schema.declarations_mut().constraints[place].name);
        }
        let Some(mut index) = indexes.into_iter().find(|index| index.name == name) else {
            return place.map(drop);
        };
        to.clone_into(&mut index.name);
        self.alter(SchemaChange::Index(IndexChange::Drop(name.to_owned())))?;
        self.alter(SchemaChange::Index(IndexChange::Create(index)))
    }

    pub(super) fn validate(&mut self, name: &str) -> Result<(), SqlError> {
        let place = self.constraint(name)?;
        self.definition.schema.raise_version();
        let constraint = &mut self.definition.schema.declarations_mut().constraints[place];
        constraint.is_validated = true;
        if constraint.is_enforced() {
            self.require(Work::Validate);
        } else {
            self.notices.push(format!("\"{name}\" is NOT ENFORCED, so no row was checked"));
        }
        Ok(())
    }

    /// Renames a column in the conditions of constraints.
    pub(super) fn rename_in_conditions(&mut self, from: &str, to: &str) -> Result<(), SqlError> {
        for constraint in &mut self.definition.schema.declarations_mut().constraints {
            match &mut constraint.kind {
                ConstraintKind::Check(text)
                | ConstraintKind::Unique(Unique { predicate: Some(text), .. }) => {
                    *text = with_renamed(text, from, to)?;
                }
                ConstraintKind::ForeignKey(key) if key.table == self.definition.name => {
                    key.columns
                        .iter_mut()
                        .filter(|name| *name == from)
                        .for_each(|name| to.clone_into(name));
                }
                ConstraintKind::Unique(_) | ConstraintKind::ForeignKey(_) => {}
            }
        }
        Ok(())
    }

    /// Drops the partial indexes whose conditions read a column.
    pub(super) fn drop_partial_indexes(&mut self, column: &str) -> Result<(), SqlError> {
        for unique in Vec::from_iter(self.definition.schema.uniques().cloned()) {
            if mentions(unique.condition().map_or("", String::as_str), column)? {
                self.drop_constraint(&unique.name, false)?;
            }
        }
        Ok(())
    }

    pub(super) fn add_identity(
        &mut self,
        index: usize,
        kind: Identity,
        clauses: &SequenceClauses,
    ) -> Result<(), SqlError> {
        let schema = &mut self.definition.schema;
        let sequence = new_sequence(&schema.columns()[index], clauses.clone())?;
        schema.declarations_mut().new_sequences.push(sequence);
        schema.options_mut(index).identity = Some(kind);
        schema.raise_version();
        Ok(())
    }

    /// Changes the kind of an identity column, or with `None` makes it an ordinary one.
    pub(super) fn set_identity(
        &mut self,
        index: usize,
        kind: Option<Identity>,
    ) -> Result<(), SqlError> {
        let schema = &mut self.definition.schema;
        let Column { name, options, .. } = &schema.columns()[index];
        if options.identity.is_none() {
            let error = SqlError::invalid(format!("column \"{name}\" is not an identity column"));
            return Err(error.with_state(SqlState::NotInPrerequisiteState));
        }
        let computed = options.computed.clone().filter(|_| kind.is_some());
        schema.options_mut(index).identity = kind;
        self.alter(SchemaChange::SetComputed(index, computed))
    }
}

pub(crate) fn is_key_name(table: &StreamDefinition, name: &str) -> bool {
    table.schema.is_table() && table.key_name() == name
}

pub(crate) fn unknown_constraint(table: &str, name: &str) -> SqlError {
    SqlError::not_found(format!(
        "constraint \"{name}\" of relation \"{table}\" does not exist; see SHOW CREATE TABLE"
    ))
    .with_state(SqlState::UndefinedObject)
}
