//! The constraints of a table or stream, apart from `NOT NULL` and the columns of its key.

use super::sequence::NewSequence;
use super::{Column, InvalidSchema, StreamSchema, TableOptions};
use crate::index::IndexDefinition;

/// The maximum number of constraints of one table. Each write evaluates all of them.
pub const CONSTRAINTS_MAX: usize = 256;

/// What a definition declares beside its columns.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Declarations {
    /// The name of the primary key, unless it is derived from the name of the table.
    pub key_name: Option<String>,
    /// The constraints in the order of their creation.
    pub constraints: Vec<Constraint>,
    /// The schema version that last added a constraint. Rows that were checked under an earlier
    /// version must not be written.
    pub enforced_from: u32,
    /// The sequences that a command creates with its definition. The catalog takes them out.
    pub new_sequences: Vec<NewSequence>,
    /// The indexes of a stream, which are Bloom filters. A table has its own in [`TableOptions`].
    pub indexes: Vec<IndexDefinition>,
}

/// A named constraint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Constraint {
    /// The name, which is unique in its table. The parser leaves it empty if none is given.
    pub name: String,
    /// The columns that it constrains or reads.
    pub columns: Vec<String>,
    /// False after `NOT VALID`: earlier rows may violate it.
    pub is_validated: bool,
    /// The rule.
    pub kind: ConstraintKind,
}

/// The rule of a constraint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConstraintKind {
    /// No two rows have equal values. A table has an index with the constraint's name.
    Unique(Unique),
    /// This SQL condition is false for no row.
    Check(String),
    /// A reference that is recorded and never enforced.
    ForeignKey(ForeignKey),
}

/// The options of a unique constraint or index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unique {
    /// True if `CREATE UNIQUE INDEX` has made it.
    pub is_index: bool,
    /// False for `NULLS NOT DISTINCT`.
    pub nulls_distinct: bool,
    /// The SQL condition that selects the rows of a partial index.
    pub predicate: Option<String>,
}

/// The target and the options of a foreign key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ForeignKey {
    /// The catalog name of the referenced table.
    pub table: String,
    /// The referenced columns.
    pub columns: Vec<String>,
    /// `ON UPDATE`
    pub on_update: ReferentialAction,
    /// `ON DELETE`
    pub on_delete: ReferentialAction,
    /// `DEFERRABLE`
    pub is_deferrable: bool,
    /// `INITIALLY DEFERRED`
    pub is_deferred: bool,
    /// True until the engine has accepted a key that was written without `NOT ENFORCED`. It is not
    /// stored.
    pub asks_enforcement: bool,
}

/// The declared reaction to a change of a referenced row. The numbers are stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[expect(missing_docs, reason = "the variants are named after their keywords")]
pub enum ReferentialAction {
    #[default]
    NoAction = 0,
    Restrict = 1,
    Cascade = 2,
    SetNull = 3,
    SetDefault = 4,
}

impl ReferentialAction {
    /// All actions in the order of their numbers.
    pub const ALL: [Self; 5] =
        [Self::NoAction, Self::Restrict, Self::Cascade, Self::SetNull, Self::SetDefault];

    /// Returns the words for the action in SQL.
    #[must_use]
    pub fn keywords(self) -> &'static str {
        ["NO ACTION", "RESTRICT", "CASCADE", "SET NULL", "SET DEFAULT"][self as usize]
    }

    /// Returns the letter for the action in `pg_constraint`.
    #[must_use]
    pub fn code(self) -> &'static str {
        ["a", "r", "c", "n", "d"][self as usize]
    }
}

impl Constraint {
    /// Returns the options of a unique constraint or index.
    #[must_use]
    pub fn unique(&self) -> Option<&Unique> {
        if let ConstraintKind::Unique(unique) = &self.kind { Some(unique) } else { None }
    }

    /// Returns the condition of a check constraint or of a partial index.
    #[must_use]
    pub fn condition(&self) -> Option<&String> {
        match &self.kind {
            ConstraintKind::Check(condition) => Some(condition),
            ConstraintKind::Unique(unique) => unique.predicate.as_ref(),
            ConstraintKind::ForeignKey(_) => None,
        }
    }

    /// Returns true if writes are checked against the constraint.
    #[must_use]
    pub fn is_enforced(&self) -> bool {
        !matches!(self.kind, ConstraintKind::ForeignKey(_))
    }
}

impl StreamSchema {
    /// Returns what the definition declares beside its columns.
    pub fn declarations(&self) -> &Declarations {
        &self.history.declarations
    }

    /// Returns the declarations for a change that leaves the version as it is.
    pub fn declarations_mut(&mut self) -> &mut Declarations {
        &mut self.history.declarations
    }

    /// Returns the indexes of a table or stream, without the primary key.
    pub fn indexes(&self) -> &[IndexDefinition] {
        self.table.as_ref().map_or(&self.declarations().indexes, |table| &table.indexes)
    }

    /// Returns true if segments get a Bloom filter of the column.
    pub fn is_filtered(&self, column: &Column) -> bool {
        let mut indexed = self.declarations().indexes.iter().flat_map(|index| &index.columns);
        column.column_type.can_be_filtered() && indexed.any(|key| key.name == column.name)
    }

    /// Returns the constraints.
    pub fn constraints(&self) -> &[Constraint] {
        &self.declarations().constraints
    }

    /// Returns the unique constraints and indexes, without the primary key.
    pub fn uniques(&self) -> impl Iterator<Item = &Constraint> {
        self.constraints().iter().filter(|constraint| constraint.unique().is_some())
    }

    /// Returns true if the schema has a part that needs
    /// [`CONSTRAINTS`](crate::meta::version::CONSTRAINTS).
    pub fn has_declarations(&self) -> bool {
        let mut options = self.columns.iter().map(|column| &column.options);
        *self.declarations() != Declarations::default()
            || options.any(|options| options.declared.is_some() || options.identity.is_some())
    }

    /// Forgets the declared types and the name of the key, which earlier releases ignore.
    pub fn forget_spellings(&mut self) {
        self.declarations_mut().key_name = None;
        self.columns.iter_mut().for_each(|column| column.options.declared = None);
    }

    /// Returns the schema of a new table or stream with these columns, and with the options and
    /// the constraints of this one.
    pub fn recreated(&self, columns: Vec<Column>) -> Result<StreamSchema, InvalidSchema> {
        let is_table = columns.iter().any(|column| column.options.is_key);
        let create = if is_table { StreamSchema::of_table } else { StreamSchema::new };
        let mut schema = create(columns)?.with_input(self.input.clone())?;
        if let Some((new, old)) = schema.table.as_mut().zip(self.table.as_ref()) {
            TableOptions::clone_from(new, old);
            schema.history.partitioning.is_everywhere = self.partitioning().is_everywhere;
        }
        schema.history.declarations =
            Declarations { enforced_from: 0, ..self.declarations().clone() };
        if let Some(table) = &mut schema.table {
            table.indexes.append(&mut schema.history.declarations.indexes);
        }
        Ok(schema)
    }
}
