//! Schemas: the namespaces of streams and views.
//!
//! A table outside [`PUBLIC`] has the catalog name `schema.name`, so everything that refers to
//! tables by name works for all schemas alike. The owner of a schema is kept under a key of its
//! own, next to the owners of tables.
//!
//! Invariant: the schema of every named stream and view exists.
//!
//! Checkpoint layout, in the notation of [`crate::codec`]:
//!
//! ```text
//! count u32 | each, in name order: name text | id u64
//! ```

use std::collections::BTreeMap;
use std::sync::Arc;

use super::catalog::{Meta, SchemaCatalog, allocate_id};
use super::names::{PUBLIC, check_schema_name, split_table_name};
use super::outcome::{MetaOutcome, SchemaRefusal};
use crate::codec::{Malformed, Reader, Writer};

/// Maximum number of schemas. Every node holds all of them in memory and in its checkpoints.
pub const SCHEMAS_MAX: usize = 10_000;

const SCHEMA_BYTES_MIN: usize = 13;

impl Meta {
    /// Returns the created schemas, which do not include [`PUBLIC`].
    #[must_use]
    pub fn schemas(&self) -> &SchemaCatalog {
        &self.schemas
    }

    pub(super) fn create_schema(&mut self, name: String, if_not_exists: bool) -> MetaOutcome {
        match (self.schemas.contains_key(&name), if_not_exists) {
            (true, true) => return MetaOutcome::NothingToDo,
            (true, false) => return MetaOutcome::SchemaRefused(SchemaRefusal::Exists { name }),
            (false, _) => {}
        }
        if SCHEMAS_MAX <= self.schemas.len() {
            return MetaOutcome::SchemaRefused(SchemaRefusal::TooMany { count_max: SCHEMAS_MAX });
        }
        let id = allocate_id(&mut self.next_stream);
        Arc::make_mut(&mut self.schemas).insert(name.clone(), id);
        MetaOutcome::SchemaCreated { name }
    }

    pub(super) fn drop_schema(&mut self, name: String, if_exists: bool) -> MetaOutcome {
        match (self.schemas.contains_key(&name), if_exists) {
            (false, true) => return MetaOutcome::NothingToDo,
            (false, false) => return MetaOutcome::SchemaRefused(SchemaRefusal::Unknown { name }),
            (true, _) => {}
        }
        let is_inside = |table: &str| split_table_name(table).0 == name;
        if self.sequences.iter().any(|sequence| is_inside(&sequence.name))
            || self.table_names().any(|table| split_table_name(table).0 == name)
        {
            return MetaOutcome::SchemaRefused(SchemaRefusal::NotEmpty { name });
        }
        Arc::make_mut(&mut self.schemas).remove(&name);
        Arc::make_mut(&mut self.access).forget_schema(&name);
        MetaOutcome::SchemaDropped
    }

    /// Returns the refusal for a table name whose schema does not exist.
    pub(super) fn missing_schema(&self, table: &str) -> Option<SchemaRefusal> {
        let (schema, _) = split_table_name(table);
        let exists = schema == PUBLIC || self.schemas.contains_key(schema);
        (!exists).then(|| SchemaRefusal::Unknown { name: schema.to_owned() })
    }

    /// Rejects a checkpoint with a table whose schema does not exist.
    pub(super) fn check_schemas(&self) -> Result<(), Malformed> {
        match self.table_names().find_map(|table| self.missing_schema(table)) {
            Some(missing) => Err(Malformed::inconsistent(missing.to_string())),
            None => Ok(()),
        }
    }

    fn table_names(&self) -> impl Iterator<Item = &String> {
        let foreign = self
            .foreign
            .values()
            .map(|object| &object.name)
            .filter(|name| split_table_name(name).0 != PUBLIC);
        self.streams.keys().chain(self.views().keys()).chain(foreign)
    }
}

pub(super) fn encode_schemas(writer: &mut Writer, schemas: &SchemaCatalog) {
    writer.count(schemas.len());
    for (name, id) in schemas.iter() {
        writer.text(name);
        writer.u64(*id);
    }
}

pub(super) fn decode_schemas(reader: &mut Reader<'_>) -> Result<SchemaCatalog, Malformed> {
    let mut schemas = BTreeMap::new();
    for _ in 0..reader.count(SCHEMA_BYTES_MIN)? {
        let name = reader.text()?;
        check_schema_name(name).map_err(|invalid| Malformed::inconsistent(invalid.to_string()))?;
        schemas.insert(name.to_owned(), reader.u64()?);
    }
    Ok(Arc::new(schemas))
}
