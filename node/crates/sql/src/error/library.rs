//! Classification of the errors of DataFusion and Arrow.

use std::sync::LazyLock;

use alluvium_formats::suggest;
use datafusion::common::SchemaError;
use datafusion::error::DataFusionError;
use datafusion::sql::sqlparser::parser::ParserError;
use parquet::errors::ParquetError;
use regex::Regex;

use super::wording::reword;
use super::{ErrorKind, SqlError, SqlState, quotes, type_names};

/// Unwraps a DataFusion error and classifies its cause.
pub(super) fn translate(error: &DataFusionError) -> SqlError {
    match error {
        DataFusionError::Context(_, inner) | DataFusionError::Diagnostic(_, inner) => {
            translate(inner)
        }
        DataFusionError::Shared(inner) => translate(inner),
        DataFusionError::Collection(errors) => match errors.first() {
            Some(first) => translate(first),
            None => SqlError::internal("DataFusion reported an empty list of errors"),
        },
        DataFusionError::SQL(parser, _) if **parser == ParserError::RecursionLimitExceeded => {
            SqlError::syntax(
                "the statement is nested too deeply; remove parentheses, or move subqueries into \
                 a WITH clause",
            )
        }
        DataFusionError::SQL(parser, _) => {
            SqlError::syntax(plain(&parser.to_string())).classified()
        }
        DataFusionError::SchemaError(schema, _) => of_schema(schema),
        DataFusionError::Plan(text) | DataFusionError::Configuration(text) => of_plan(text),
        DataFusionError::NotImplemented(text) => worded(text, SqlError::unsupported),
        DataFusionError::Execution(text) => worded(text, SqlError::invalid),
        DataFusionError::ResourcesExhausted(text) => SqlError::exhausted(plain(text)),
        // DataFusion reports this limit as an I/O error.
        DataFusionError::ArrowError(..) | DataFusionError::IoError(_)
            if error.to_string().contains("max_temp_directory_size") =>
        {
            let reason = "spill files have reached the node's spill_bytes limit";
            SqlError::exhausted(reason)
        }
        DataFusionError::ArrowError(arrow, _) => of_arrow(arrow),
        DataFusionError::ParquetError(parquet) => of_parquet(parquet),
        DataFusionError::ObjectStore(store) => {
            SqlError::unavailable(format!("read a segment: {store}"))
        }
        DataFusionError::IoError(io) => SqlError::unavailable(format!("read: {io}")),
        DataFusionError::External(inner) => of_external(inner.as_ref()),
        DataFusionError::ExecutionJoin(join) if join.is_cancelled() => SqlError::cancelled(),
        DataFusionError::ExecutionJoin(join) => {
            SqlError::internal(format!("a task of the statement failed: {join}"))
        }
        DataFusionError::Internal(text)
        | DataFusionError::Substrait(text)
        | DataFusionError::Ffi(text) => worded(text, SqlError::internal),
    }
}

/// Classifies a failed read of a segment. A retry may succeed, unless the host has said otherwise.
fn of_parquet(parquet: &ParquetError) -> SqlError {
    if let ParquetError::External(inner) = parquet
        && let Some(final_error) = inner.downcast_ref::<SqlError>()
        && final_error.kind() == ErrorKind::Internal
    {
        return final_error.clone();
    }
    SqlError::unavailable(format!("read a segment: {parquet}"))
}

fn of_schema(schema: &SchemaError) -> SqlError {
    match schema {
        SchemaError::FieldNotFound { field, valid_fields } => {
            let name = field.name();
            let hint = suggest::hint(name, valid_fields.iter().map(|valid| valid.name()));
            let reason = format!("column \"{}\" does not exist{hint}", field.flat_name());
            SqlError::unknown_column(reason)
        }
        SchemaError::AmbiguousReference { field } => SqlError::invalid(format!(
            "column \"{}\" is in more than one table; qualify it as table.column",
            field.name()
        ))
        .with_state(SqlState::AmbiguousColumn),
        SchemaError::DuplicateQualifiedField { name, .. }
        | SchemaError::DuplicateUnqualifiedField { name } => SqlError::invalid(format!(
            "column \"{name}\" appears twice in the result; rename one with AS"
        )),
    }
}

/// Classifies a planning error. DataFusion uses one variant for all of them, so missing objects are
/// recognized by the message.
fn of_plan(text: &str) -> SqlError {
    let reason = plain(text);
    if let Some(table) =
        reason.strip_prefix("table '").and_then(|rest| rest.strip_suffix("' not found"))
    {
        let name = table.strip_prefix("alluvium.").unwrap_or(table);
        let name = name.strip_prefix("public.").unwrap_or(name);
        return SqlError::not_found(format!("table \"{name}\" does not exist"));
    }
    if ["DDL", "DML", "statement"]
        .iter()
        .any(|it| reason.starts_with(&format!("{it} not supported: ")))
    {
        // The planner's read-only check rejected DDL, DML or a `SET`.
        return SqlError::unsupported(
            "queries are read-only: INTO and other modifications are not supported",
        );
    }
    if reason.starts_with("table function") {
        return SqlError::not_found(reason).with_state(SqlState::UndefinedFunction);
    }
    worded(text, SqlError::invalid)
}

fn of_arrow(arrow: &arrow::error::ArrowError) -> SqlError {
    use arrow::error::ArrowError;
    if let ArrowError::ExternalError(inner) = arrow {
        return of_external(inner.as_ref());
    }
    let reason = plain(&arrow.to_string());
    match arrow {
        ArrowError::MemoryError(_) => SqlError::exhausted(reason),
        ArrowError::NotYetImplemented(_) => SqlError::unsupported(reason),
        ArrowError::IoError(..) | ArrowError::ParquetError(_) => {
            SqlError::unavailable(format!("read a segment: {reason}"))
        }
        // The remaining errors are caused by values: a failed cast, an overflow, a division by
        // zero.
        _ => worded(&arrow.to_string(), SqlError::invalid),
    }
}

fn of_external(inner: &(dyn std::error::Error + Send + Sync + 'static)) -> SqlError {
    if let Some(ours) = inner.downcast_ref::<SqlError>() {
        return ours.clone();
    }
    if let Some(wrapped) = inner.downcast_ref::<DataFusionError>() {
        return translate(wrapped);
    }
    if let Some(arrow) = inner.downcast_ref::<arrow::error::ArrowError>() {
        return of_arrow(arrow);
    }
    worded(&inner.to_string(), SqlError::internal)
}

const WRAPPERS: [&str; 18] = [
    "External error: ",
    "Internal error: ",
    "Error during planning: ",
    "Invalid or Unsupported Configuration: ",
    "This feature is not implemented: ",
    "Execution error: ",
    "Schema error: ",
    "SQL error: ",
    "sql parser error: ",
    "Resources exhausted: ",
    "Optimizer rule ",
    "type_coercion\ncaused by\n",
    "type_coercion caused by ",
    "Arrow error: ",
    "Cast error: ",
    "Parser error: ",
    "Compute error: ",
    "Invalid argument error: ",
];

/// Returns the error for a library's message: a known one in our words, any other as `other`.
fn worded(text: &str, other: fn(String) -> SqlError) -> SqlError {
    reword(unwrapped(text)).unwrap_or_else(|| other(plain(text)).classified())
}

/// Strips the libraries' prefixes, the backtrace and the request to file a bug report.
fn unwrapped(text: &str) -> &str {
    let text = text.split("\n\nbacktrace").next().unwrap_or(text);
    let mut text = text.trim().trim_end_matches('.');
    while let Some(rest) = WRAPPERS.iter().find_map(|wrapper| text.strip_prefix(wrapper)) {
        text = rest.trim_start();
    }
    text
}

/// Returns a library's message as one line that starts in lower case and has no Rust in it.
fn plain(text: &str) -> String {
    let text = unwrapped(text);
    let text = text.split("\nThis issue was likely caused").next().unwrap_or(text);
    let mut line = String::new();
    for (plain, quoted) in quotes::parts(&type_names::in_sql(text.trim_end_matches('.'))) {
        if let Some(found) = DEBUG_OUTPUT.captures(plain) {
            line.push_str(&SPACES.replace_all(&plain[..found.get_match().start()], " "));
            line.push_str(&found[1]);
            break;
        }
        line.push_str(&SPACES.replace_all(plain, " "));
        line.push_str(quoted);
    }
    let mut letters = line.chars();
    match (letters.next(), letters.clone().next()) {
        // Leave keywords such as `NULL` and `CASE` in upper case.
        (Some(first), Some(second)) if first.is_uppercase() && second.is_lowercase() => {
            first.to_lowercase().chain(letters).collect()
        }
        _ => line,
    }
}

static SPACES: LazyLock<Regex> =
    LazyLock::new(|| Regex::new(r"\s+").expect("the pattern is valid"));
/// The start of a Rust struct, as in `Identifier(Ident { value:`. The group is its first word.
static DEBUG_OUTPUT: LazyLock<Regex> = LazyLock::new(|| {
    Regex::new(r"([A-Z][A-Za-z]*)(?:[(\[]+[A-Za-z]+)* \{ [a-z_]+:").expect("the pattern is valid")
});
