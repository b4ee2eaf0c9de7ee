//! Frees the definition of one restored stream from the other objects of its backup.

use alluvium_core::schema::{Identity, InvalidSchema, StreamSchema};
use alluvium_core::sequence::{Sequence, SequenceOptions, Sequences, call};
use alluvium_core::stream::StreamDefinition;
use alluvium_formats::sql::ddl;

/// Removes what the cluster may lack or the events may violate, and gives each serial column a
/// sequence of its own. Returns the statements that set those, once the stream exists.
pub(super) fn detach(definition: &mut StreamDefinition, sequences: &Sequences) -> Vec<String> {
    let table = ddl::qualified(&definition.name);
    let schema = &mut definition.schema;
    let constraints = &mut schema.declarations_mut().constraints;
    constraints.retain(|constraint| constraint.is_validated && constraint.condition().is_some());

    let mut statements = Vec::new();
    for (index, column) in schema.columns().to_vec().iter().enumerate() {
        let found = sequences.iter().find(|sequence| {
            column.default_text() == Some(&call(&sequence.name))
                && column.column_type == sequence.options.data_type
                && !column.nullable
        });
        let Some(Sequence { options, last_value, is_called, .. }) = found else {
            if column.draws() {
                schema.options_mut(index).computed = None;
            }
            continue;
        };
        schema.options_mut(index).identity.get_or_insert(Identity::ByDefault);
        let SequenceOptions { start, increment, min, max, cache, cycles, .. } = options;
        statements.push(format!(
            "ALTER TABLE {table} ALTER COLUMN {} SET INCREMENT {increment} SET MINVALUE {min} \
             SET MAXVALUE {max} SET START {start} SET CACHE {cache} SET {}CYCLE RESTART",
            ddl::name(&column.name),
            if *cycles { "" } else { "NO " }
        ));
        statements.push(format!(
            "SELECT setval(pg_get_serial_sequence('{table}', '{}'), {last_value}, {is_called})",
            column.name.replace('\'', "''")
        ));
    }
    statements
}

/// Removes a request for remote storage. That is the default in a cluster with tiered storage, and
/// any other would refuse it.
pub(super) fn detach_from_tier(schema: StreamSchema) -> Result<StreamSchema, InvalidSchema> {
    let mut topic = schema.topic().clone();
    if !topic.has("remote.storage.enable", "true") {
        return Ok(schema);
    }
    topic.settings.remove("remote.storage.enable");
    schema.with_topic(topic)
}
