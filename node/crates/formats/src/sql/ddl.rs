//! Renders stream and view definitions as `CREATE` statements.

use std::time::Duration;

use alluvium_core::index::{IndexColumn, IndexDefinition};
use alluvium_core::meta::split_table_name;
use alluvium_core::schema::constraint::{Constraint, ConstraintKind, ReferentialAction};
use alluvium_core::schema::partitioning::Partitioner;
use alluvium_core::schema::table::HISTORY_DEFAULT;
use alluvium_core::schema::{
    Column, ColumnType, Computed, DeclaredType, Identity, InputPolicy, UnknownFields,
};
use alluvium_core::sequence::{Sequence, SequenceOptions};
use alluvium_core::stream::{StreamDefinition, Survive};
use alluvium_core::view::{Dialect, OnError, ViewDefinition, ViewOptions};

use crate::names::is_reserved;

/// Renders `CREATE STREAM …` or `CREATE TABLE …`, omitting settings that have their default value.
#[must_use]
pub fn create_stream(definition: &StreamDefinition) -> String {
    let (columns, table) = (definition.schema.own_columns(), definition.schema.table());
    let mut lines: Vec<String> = columns.iter().map(|it| format!("  {}", column(it))).collect();
    for each in definition.schema.constraints() {
        if each.unique().is_none_or(|unique| !unique.is_index) {
            lines.push(format!("  CONSTRAINT {} {}", name(&each.name), constraint(each)));
        }
    }
    let key_name = definition.schema.declarations().key_name.as_deref();
    let named = key_name.map(|key| format!("CONSTRAINT {} ", name(key))).unwrap_or_default();
    let (stream, lines) = (table_name(&definition.name), lines.join(",\n"));
    let keys = definition.partition_by.iter().map(|&place| name(&columns[place].name));
    let keys = keys.collect::<Vec<_>>().join(", ");
    let text = match table {
        Some(_) => format!("CREATE TABLE {stream} (\n{lines},\n  {named}PRIMARY KEY ({keys})\n)"),
        None if keys.is_empty() => format!("CREATE STREAM {stream} (\n{lines}\n)"),
        None => format!("CREATE STREAM {stream} (\n{lines}\n) PARTITION BY ({keys})"),
    };
    text + &with(&stream_options(definition))
}

/// Returns each option of a stream or table, with its value in SQL unless that can be left out.
#[must_use]
pub fn stream_options(definition: &StreamDefinition) -> Vec<(&'static str, Option<String>)> {
    let columns = definition.schema.own_columns();
    let table = definition.schema.table();
    let history = table.map(|table| table.history).filter(|kept| *kept != HISTORY_DEFAULT);
    let event_time = definition.event_time.map(|place| text_of(&columns[place].name));
    let retention = definition.retention.map(|kept| text_of(&retention_text(Some(kept))));
    let survive = (definition.survive != Survive::Node).then(|| text_of(definition.survive.name()));
    let partitioning = definition.schema.partitioning();
    let topic = definition.schema.topic();
    let settings =
        Some(crate::topic_settings::text(&topic.settings)).filter(|text| !text.is_empty());
    let options = [
        ("event_time", event_time),
        ("partitions", Some(definition.partitions.to_string())),
        (
            "partitioner",
            (partitioning.partitioner == Partitioner::Murmur2).then(|| text_of("murmur2")),
        ),
        ("everywhere", partitioning.is_everywhere.then(|| "true".into())),
        ("retention", retention),
        (
            "local_retention",
            definition.local_retention.map(|it| text_of(&retention_text(Some(it)))),
        ),
        ("history", history.map(|kept| text_of(&retention_text(Some(kept))))),
        ("replicas", Some(definition.replicas.to_string())),
        ("survive", survive),
        ("locality", locality_text(definition).map(|text| text_of(&text))),
        ("topic", topic.name.as_deref().map(text_of)),
        ("topic_format", topic.format.map(|format| text_of(format.name()))),
        ("topic_settings", settings.as_deref().map(text_of)),
    ];
    [options.as_slice(), &input_options(definition.schema.input())].concat()
}

/// Renders a constraint without its name.
#[must_use]
pub fn constraint(constraint: &Constraint) -> String {
    let list =
        |columns: &[String]| Vec::from_iter(columns.iter().map(|column| name(column))).join(", ");
    let columns = list(&constraint.columns);
    let text = match &constraint.kind {
        ConstraintKind::Unique(unique) if unique.nulls_distinct => format!("UNIQUE ({columns})"),
        ConstraintKind::Unique(_) => format!("UNIQUE NULLS NOT DISTINCT ({columns})"),
        ConstraintKind::Check(condition) => format!("CHECK ({condition})"),
        ConstraintKind::ForeignKey(key) => {
            let target = format!("{}({})", qualified(&key.table), list(&key.columns));
            let mut text = format!("FOREIGN KEY ({columns}) REFERENCES {target}");
            for (event, action) in [("UPDATE", key.on_update), ("DELETE", key.on_delete)] {
                if action != ReferentialAction::NoAction {
                    text += &format!(" ON {event} {}", action.keywords());
                }
            }
            text += if key.is_deferrable { " DEFERRABLE" } else { "" };
            text += if key.is_deferred { " INITIALLY DEFERRED" } else { "" };
            text + " NOT ENFORCED"
        }
    };
    if constraint.is_validated { text } else { text + " NOT VALID" }
}

/// Renders `CREATE SEQUENCE …`.
#[must_use]
pub fn create_sequence(sequence: &Sequence) -> String {
    let SequenceOptions { data_type, start, increment, min, max, cache, cycles } =
        &sequence.options;
    format!(
        "CREATE SEQUENCE {} AS {data_type} START WITH {start} INCREMENT BY {increment} \
         MINVALUE {min} MAXVALUE {max} CACHE {cache}{}",
        table_name(&sequence.name),
        if *cycles { " CYCLE" } else { "" }
    )
}

/// Renders the columns of an index.
#[must_use]
pub fn index_columns(index: &IndexDefinition) -> String {
    let key = |column: &IndexColumn| {
        let order = match (column.descending, column.nulls_first) {
            (false, false) => "",
            (false, true) => " NULLS FIRST",
            (true, true) => " DESC",
            (true, false) => " DESC NULLS LAST",
        };
        name(&column.name) + order
    };
    index.columns.iter().map(key).collect::<Vec<_>>().join(", ")
}

/// Renders the definition of a column.
#[must_use]
pub fn column(column: &Column) -> String {
    let spelled = match column.options.declared {
        None => column_type(&column.column_type),
        Some(DeclaredType::Varchar(None)) => "VARCHAR".into(),
        Some(DeclaredType::Varchar(Some(length))) => format!("VARCHAR({length})"),
        Some(DeclaredType::Char(length)) => format!("CHAR({length})"),
        Some(DeclaredType::Precision(digits)) => format!("{}({digits})", column.column_type),
        Some(DeclaredType::Numeric) => "NUMERIC".into(),
    };
    let mut text = format!("{} {spelled}", name(&column.name));
    if !column.nullable {
        text += " NOT NULL";
    }
    match &column.options.computed {
        _ if column.options.identity == Some(Identity::Always) => {
            text += " GENERATED ALWAYS AS IDENTITY"
        }
        _ if column.options.identity.is_some() => text += " GENERATED BY DEFAULT AS IDENTITY",
        None => {}
        Some(Computed::Default(expression)) => text += &format!(" DEFAULT {expression}"),
        Some(Computed::Generated(expression)) => {
            text += &format!(" GENERATED ALWAYS AS ({expression}) STORED");
        }
    }
    if let Some(unit) = column.options.epoch_unit {
        text += &format!(" EPOCH {}", unit.name().to_uppercase());
    }
    text
}

/// Renders a type. Unlike its `Display`, this keeps the quotes and NOT NULL of a struct's fields.
#[must_use]
pub fn column_type(of: &ColumnType) -> String {
    match of {
        ColumnType::List(item) => format!("{}[]", column_type(item)),
        ColumnType::Struct(fields) => {
            format!("STRUCT<{}>", fields.iter().map(column).collect::<Vec<_>>().join(", "))
        }
        scalar => scalar.to_string(),
    }
}

/// Returns the value of the option `unknown_fields`.
#[must_use]
pub fn unknown_fields_text(unknown_fields: &UnknownFields) -> &'static str {
    match unknown_fields {
        UnknownFields::Refuse => "refuse",
        UnknownFields::Ignore => "ignore",
        UnknownFields::Keep { .. } => "keep",
        UnknownFields::Add { .. } => "add",
    }
}

fn input_options(input: &InputPolicy) -> [(&'static str, Option<String>); 3] {
    let policy = Some(&input.unknown_fields).filter(|it| **it != UnknownFields::Refuse);
    let detail = match &input.unknown_fields {
        UnknownFields::Refuse | UnknownFields::Ignore => ("", None),
        UnknownFields::Keep { column } => ("unknown_fields_column", Some(text_of(column))),
        UnknownFields::Add { columns_max } => ("columns_max", Some(columns_max.to_string())),
    };
    [
        ("unknown_fields", policy.map(|policy| text_of(unknown_fields_text(policy)))),
        detail,
        ("dead_letters", input.dead_letters.as_deref().map(text_of)),
    ]
}

/// Renders `CREATE [MATERIALIZED] VIEW …`.
#[must_use]
pub fn create_view(definition: &ViewDefinition) -> String {
    let ViewDefinition { name, query, materialized, .. } = definition;
    let kind = if *materialized { "MATERIALIZED VIEW" } else { "VIEW" };
    format!("CREATE {kind} {}{} AS {query}", table_name(name), with(&view_options(definition)))
}

/// Like [`stream_options`], for a view.
#[must_use]
pub fn view_options(definition: &ViewDefinition) -> Vec<(&'static str, Option<String>)> {
    let ViewDefinition { options, dialect, .. } = definition;
    let length = |length| {
        let text = retention_text(Some(length).filter(|length| *length != ViewOptions::FOREVER));
        text_of(if text.is_empty() { "0 seconds" } else { &text })
    };
    let lateness = Some(options.lateness).filter(|lateness| !lateness.is_zero());
    let on_error = (options.on_error == OnError::Park).then(|| text_of("park"));
    vec![
        ("retention", options.retention.map(length)),
        ("lateness", lateness.map(length)),
        ("emit_final_after", options.emit_final_after.map(length)),
        ("final_after", options.final_after.map(length)),
        ("idle_after", options.idle_after.map(length)),
        ("history", options.declared_log().map(|log| length(log.history))),
        ("on_error", on_error),
        ("dataflow", options.dataflow.then(|| "true".into())),
        ("shards", options.sharding.map(|it| it.shards.to_string())),
        ("replicas", options.sharding.map(|it| it.replicas.to_string())),
        ("time_zone", Some(dialect.time_zone()).filter(|zone| *zone != "UTC").map(text_of)),
        ("dialect", (*dialect == Dialect::Original).then(|| text_of("original"))),
    ]
}

fn with(options: &[(&str, Option<String>)]) -> String {
    let given =
        options.iter().filter_map(|(key, value)| Some(format!("{key} = {}", value.as_ref()?)));
    let given: Vec<String> = given.collect();
    if given.is_empty() { String::new() } else { format!(" WITH ({})", given.join(", ")) }
}

/// Renders a string literal.
#[must_use]
pub fn text_of(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}

/// Writes a catalog name with its schema, so that no search path changes its meaning.
#[must_use]
pub fn qualified(table: &str) -> String {
    let (schema, table) = split_table_name(table);
    format!("{}.{}", name(schema), name(table))
}

/// Renders the catalog name of a stream or view.
#[must_use]
pub fn table_name(table: &str) -> String {
    table.split('.').map(name).collect::<Vec<_>>().join(".")
}

/// Quotes an identifier if it is reserved or has more than lowercase letters, digits and
/// underscores.
#[must_use]
pub fn name(name: &str) -> String {
    let is_plain = |letter: char| matches!(letter, 'a'..='z' | '0'..='9' | '_');
    let begins = name.starts_with(|letter: char| matches!(letter, 'a'..='z' | '_'));
    if begins && name.chars().all(is_plain) && !is_reserved(name) {
        return name.to_owned();
    }
    format!("\"{}\"", name.replace('"', "\"\""))
}

/// Formats the `locality` option, or returns `None` if the stream has no locality constraint.
pub fn locality_text(definition: &StreamDefinition) -> Option<String> {
    let tiers = definition.locality.iter().map(|(key, value)| format!("{key}={value}"));
    let text = tiers.collect::<Vec<_>>().join(",");
    (!text.is_empty()).then_some(text)
}

/// The units of a duration with their lengths in seconds, shortest first.
pub const UNITS: [(&str, u64); 5] =
    [("second", 1), ("minute", 60), ("hour", 3_600), ("day", 86_400), ("week", 604_800)];

/// Formats a retention period in the syntax of the `retention` option.
pub fn retention_text(retention: Option<Duration>) -> String {
    let Some(retention) = retention else {
        return "forever".into();
    };
    let mut seconds = retention.as_secs();
    let mut parts = Vec::new();
    for (name, length) in UNITS.iter().rev().filter(|(name, _)| *name != "week") {
        let number = seconds / length;
        seconds %= length;
        if number != 0 {
            parts.push(format!("{number} {name}{}", if number == 1 { "" } else { "s" }));
        }
    }
    parts.join(" ")
}
