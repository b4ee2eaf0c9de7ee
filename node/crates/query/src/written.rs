//! Streams and views as the statements that make them: for people who want to read or keep them.

use alluvium_core::stream::{StreamDefinition, Survive};
use alluvium_core::view::{OnError, ViewDefinition};

use crate::create::{locality_text, retention_text};

/// `CREATE STREAM …`, with every option that is not what it is anyway.
#[must_use]
pub fn create_stream(definition: &StreamDefinition) -> String {
    let columns = definition.schema.columns();
    let lines: Vec<String> = columns
        .iter()
        .map(|column| {
            let null = if column.nullable { "" } else { " NOT NULL" };
            format!("  {} {}{null}", name(&column.name), column.column_type)
        })
        .collect();
    let mut text = format!("CREATE STREAM {} (\n{}\n)", definition.name, lines.join(",\n"));
    if !definition.partition_by.is_empty() {
        let keys = definition.partition_by.iter().map(|&place| name(&columns[place].name));
        text += &format!(" PARTITION BY ({})", keys.collect::<Vec<_>>().join(", "));
    }
    let event_time = definition.event_time.map(|place| text_of(&columns[place].name));
    let retention = definition.retention.map(|kept| text_of(&retention_text(Some(kept))));
    let survive = (definition.survive != Survive::Node).then(|| text_of(definition.survive.name()));
    text + &with(&[
        ("event_time", event_time),
        ("partitions", Some(definition.partitions.to_string())),
        ("retention", retention),
        ("replicas", Some(definition.replicas.to_string())),
        ("survive", survive),
        ("locality", locality_text(definition).map(|text| text_of(&text))),
    ])
}

/// `CREATE [MATERIALIZED] VIEW …`
#[must_use]
pub fn create_view(definition: &ViewDefinition) -> String {
    let ViewDefinition { name, query, materialized, options, .. } = definition;
    let kind = if *materialized { "MATERIALIZED VIEW" } else { "VIEW" };
    let length = |length| {
        let text = retention_text(Some(length));
        text_of(if text.is_empty() { "0 seconds" } else { &text })
    };
    let lateness = Some(options.lateness).filter(|lateness| !lateness.is_zero());
    let on_error = (options.on_error == OnError::Park).then(|| text_of("park"));
    let with = with(&[
        ("retention", options.retention.map(length)),
        ("lateness", lateness.map(length)),
        ("emit_final_after", options.emit_final_after.map(length)),
        ("on_error", on_error),
    ]);
    format!("CREATE {kind} {name}{with} AS {query}")
}

fn with(options: &[(&str, Option<String>)]) -> String {
    let said =
        options.iter().filter_map(|(key, value)| Some(format!("{key} = {}", value.as_ref()?)));
    let said: Vec<String> = said.collect();
    if said.is_empty() { String::new() } else { format!(" WITH ({})", said.join(", ")) }
}

fn text_of(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}

/// A name as it has to be written: one that is not in small letters stands in quotes.
fn name(name: &str) -> String {
    let is_plain = |letter: char| matches!(letter, 'a'..='z' | '0'..='9' | '_');
    let begins = name.starts_with(|letter: char| matches!(letter, 'a'..='z' | '_'));
    if begins && name.chars().all(is_plain) {
        return name.to_owned();
    }
    format!("\"{}\"", name.replace('"', "\"\""))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parameters::Placeholders;
    use crate::statement::{self, Statement};
    use crate::views::ddl::ViewStatement;

    /// Reads a statement and writes it again.
    fn again(sql: &str) -> String {
        match statement::parse(sql, Placeholders::Values(&[])).unwrap() {
            Statement::CreateStream { definition, .. } => create_stream(&definition),
            Statement::View(ViewStatement::Create { definition, .. }) => create_view(&definition),
            _ => panic!("{sql} makes nothing"),
        }
    }

    #[test]
    fn what_is_written_is_read_as_the_same() {
        let cases = [
            ("CREATE STREAM a (n BIGINT)", "WITH (partitions = 1, replicas = 3)"),
            (
                "CREATE STREAM a (id BIGINT NOT NULL, \"At \"\"it\"\"\" TIMESTAMP, tags TEXT[]) \
                 PARTITION BY (id, tags) WITH (event_time = 'At \"it\"', partitions = 8, \
                 retention = '1 week 3 hours')",
                "retention = '7 days 3 hours'",
            ),
            ("CREATE STREAM a (n BIGINT) WITH (survive = 'zone')", "survive = 'zone'"),
            (
                "CREATE STREAM a (n BIGINT) WITH (locality = 'cloud=aws, region=eu-west-1')",
                "locality = 'cloud=aws,region=eu-west-1'",
            ),
            ("CREATE VIEW v AS SELECT 1", "CREATE VIEW v AS SELECT 1"),
            (
                "CREATE MATERIALIZED VIEW w WITH (lateness = '90 seconds', on_error = 'park') AS \
                 SELECT n, count(*) FROM a GROUP BY n EMIT FINAL AFTER '0 seconds'",
                "lateness = '1 minute 30 seconds', emit_final_after = '0 seconds', on_error = 'pa",
            ),
        ];
        for (sql, part) in cases {
            let written = again(sql);
            assert!(written.contains(part), "{written}");
            assert_eq!(again(&written), written);
        }
    }
}
