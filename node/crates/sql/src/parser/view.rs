//! The parser for view statements.
//!
//! ```text
//! CREATE [OR REPLACE] MATERIALIZED VIEW [IF NOT EXISTS] name [(column, …)]
//!     [WITH (retention = '90 days', lateness = '1 minute', emit_final_after = '5 minutes',
//!            final_after = '5 minutes', idle_after = '1 minute' | 'forever',
//!            history = '1 hour', on_error = 'quarantine' | 'park', accept_history_loss = true,
//!            time_zone = 'Europe/Berlin', dialect = 'postgres' | 'original')]
//!     AS SELECT … [EMIT FINAL [AFTER '5 minutes']] [WITH [NO] DATA]
//! CREATE [OR REPLACE] VIEW [IF NOT EXISTS] name [(column, …)]
//!     [WITH (time_zone = …, dialect = …, accept_history_loss = true)] AS SELECT …
//! SHOW VIEWS
//! EXPLAIN | AUDIT | RESUME | CANCEL VIEW name
//! REBUILD VIEW name [WITH (accept_history_loss = true)]
//! ```

use std::time::Duration;

use alluvium_core::view::{ChangeLog, Sharding};
use alluvium_core::view::{Dialect, OnError, QUERY_BYTES_MAX, ViewDefinition, ViewOptions};
use alluvium_formats::sql::dialect::Sql;
use alluvium_formats::sql::script::byte_finder;
use alluvium_formats::suggest;
use alluvium_formats::zone::Zone;
use datafusion::sql::sqlparser::parser::Parser;
use datafusion::sql::sqlparser::tokenizer::{Location, Token, TokenWithSpan};

use super::name::stream_name;
use super::stream::{pairs, parse_length, set_once};
use super::words::{end, is_word, names, words};
use crate::error::{SqlError, SqlState};
use crate::settings::UTC;

/// An option of the statement rather than of the view, so it is not stored.
const ACCEPT_LOSS: &str = "accept_history_loss";

const OPTIONS: [&str; 13] = [
    "retention",
    "lateness",
    "emit_final_after",
    "final_after",
    "idle_after",
    "history",
    "on_error",
    "dataflow",
    "shards",
    "replicas",
    "time_zone",
    "dialect",
    ACCEPT_LOSS,
];

/// The response to a new generation that would lack events which retention has deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the parts are named after their clauses")]
pub enum HistoryLoss {
    Refused,
    Accepted,
}

/// A statement about views.
#[derive(Debug)]
#[expect(missing_docs, reason = "the parts are named after their clauses")]
pub enum ViewStatement {
    /// The parser leaves `reads` and `folds` of the definition empty.
    Create {
        definition: Box<ViewDefinition>,
        /// The dialect that the options ask for. It takes the place of that of the definition.
        dialect: Option<Dialect>,
        /// The names of the first columns, if the statement lists any.
        columns: Vec<String>,
        if_not_exists: bool,
        or_replace: bool,
        /// True for `EMIT FINAL` without `AFTER`, which no earlier release has accepted.
        must_emit_final: bool,
        loss: HistoryLoss,
    },

    Show,
    Explain {
        name: String,
    },
    Audit {
        name: String,
    },
    Change {
        name: String,
        change: ViewChange,
        loss: HistoryLoss,
    },
}

impl ViewStatement {
    /// Returns true if the statement returns rows.
    pub fn has_rows(&self) -> bool {
        match self {
            ViewStatement::Show | ViewStatement::Explain { .. } | ViewStatement::Audit { .. } => {
                true
            }
            ViewStatement::Create { .. } | ViewStatement::Change { .. } => false,
        }
    }
}

/// Returns true if these leading words start a view statement.
pub(crate) fn is_view_statement(words: &[&str]) -> bool {
    matches!(
        words,
        ["CREATE", "VIEW" | "MATERIALIZED", ..]
            | ["CREATE", "OR", "REPLACE", "VIEW" | "MATERIALIZED", ..]
            | ["SHOW", "VIEWS"]
            | ["EXPLAIN" | "AUDIT" | "REBUILD" | "RESUME" | "CANCEL", "VIEW" | "MATERIALIZED", ..]
    )
}

/// Parses a view statement. The tokens must not include whitespace.
pub(crate) fn parse(
    sql: &str,
    leading: &[&str],
    tokens: Vec<TokenWithSpan>,
) -> Result<ViewStatement, SqlError> {
    if leading.first() == Some(&"CREATE") {
        return parse_create(sql, tokens);
    }
    let mut parser = Parser::new(&Sql).with_tokens_with_locations(tokens);
    if words(&mut parser, &["SHOW", "VIEWS"]) {
        return Ok(ViewStatement::Show);
    }
    parser.next_token();
    view_words(&mut parser)?;
    let name = stream_name(&mut parser)?;
    let is_rebuild = leading.first() == Some(&"REBUILD");
    let mut given = Vec::new();
    if is_rebuild && words(&mut parser, &["WITH"]) {
        given = pairs(&mut parser)?;
    }
    let loss = take_loss(&mut given)?;
    if let Some((key, _)) = given.first() {
        return Err(SqlError::invalid(format!(
            "\"{key}\" is not an option of REBUILD VIEW; its only option is {ACCEPT_LOSS}"
        )));
    }
    end(&mut parser, "the end of the statement")?;
    let change = |change| ViewStatement::Change { name: name.clone(), change, loss };
    Ok(match leading.first().copied() {
        Some("EXPLAIN") => ViewStatement::Explain { name },
        Some("AUDIT") => ViewStatement::Audit { name },
        Some("REBUILD") => change(ViewChange::Rebuild),
        Some("RESUME") => change(ViewChange::Resume),
        _ => change(ViewChange::Cancel),
    })
}

/// Parses `VIEW` or `MATERIALIZED VIEW`, and returns true for the latter.
fn view_words(parser: &mut Parser) -> Result<bool, SqlError> {
    let materialized = words(parser, &["MATERIALIZED"]);
    if !words(parser, &["VIEW"]) {
        let token = parser.next_token();
        return parser.expected("VIEW", token).map_err(SqlError::from);
    }
    Ok(materialized)
}

fn parse_create(sql: &str, mut tokens: Vec<TokenWithSpan>) -> Result<ViewStatement, SqlError> {
    let with_data = take_with_data(&mut tokens);
    let clause = take_emit(&mut tokens)?;
    let mut parser = Parser::new(&Sql).with_tokens_with_locations(tokens);
    parser.next_token(); // CREATE
    let or_replace = words(&mut parser, &["OR", "REPLACE"]);
    let materialized = view_words(&mut parser)?;
    let if_not_exists = words(&mut parser, &["IF", "NOT", "EXISTS"]);
    if or_replace && if_not_exists {
        return Err(SqlError::syntax("OR REPLACE and IF NOT EXISTS cannot be combined"));
    }
    let name = stream_name(&mut parser)?;
    let columns = if parser.peek_token_ref().token == Token::LParen {
        names(&mut parser)?
    } else {
        Vec::new()
    };
    let mut given = None;
    while words(&mut parser, &["WITH"]) {
        set_once(&mut given, pairs(&mut parser)?, "WITH")?;
    }
    let mut given = given.unwrap_or_default();
    let loss = take_loss(&mut given)?;
    let dialect = take_dialect(&mut given)?;
    let mut options = options(given)?;
    if let Some((_, length)) = clause {
        let length = length.or(options.final_after).unwrap_or_default();
        set_once(&mut options.emit_final_after, length, "EMIT FINAL AFTER")?;
    }
    if !words(&mut parser, &["AS"]) {
        let token = parser.next_token();
        return parser.expected("WITH or AS and a query", token).map_err(SqlError::from);
    }
    if !materialized && options != ViewOptions::default() {
        return Err(SqlError::invalid(
            "a plain view has no state, so it takes no options: use CREATE MATERIALIZED VIEW",
        ));
    }
    let query =
        query_text(sql, parser.peek_token_ref().span.start, clause.map(|(at, _)| at).or(with_data));
    if query.is_empty() {
        return Err(SqlError::syntax("a query is expected after AS"));
    }
    if QUERY_BYTES_MAX < query.len() {
        return Err(SqlError::invalid(format!(
            "the query of a view has at most {QUERY_BYTES_MAX} bytes, and this one has {}",
            query.len()
        )));
    }
    let definition = ViewDefinition {
        name,
        query,
        materialized,
        reads: Vec::new(),
        folds: None,
        options,
        dialect: Dialect::Original,
    };
    Ok(ViewStatement::Create {
        must_emit_final: matches!(clause, Some((_, None))),
        definition: Box::new(definition),
        dialect,
        columns,
        if_not_exists,
        or_replace,
        loss,
    })
}

/// Removes a trailing `WITH [NO] DATA` and returns its location. The view is filled in either case.
fn take_with_data(tokens: &mut Vec<TokenWithSpan>) -> Option<Location> {
    let ends_with = |clause: &[&str]| {
        let last = tokens.iter().rev().zip(clause.iter().rev());
        last.filter(|(token, word)| is_word(&token.token, word)).count() == clause.len()
    };
    let clauses: [&[&str]; 2] = [&["WITH", "NO", "DATA"], &["WITH", "DATA"]];
    let start = tokens.len() - clauses.into_iter().find(|clause| ends_with(clause))?.len();
    tokens.split_off(start).first().map(|with| with.span.start)
}

/// The location of an `EMIT FINAL` clause, and its duration if it has one.
type EmitClause = (Location, Option<Duration>);

/// Removes a trailing `EMIT FINAL [AFTER '…']` clause and returns it.
fn take_emit(tokens: &mut Vec<TokenWithSpan>) -> Result<Option<EmitClause>, SqlError> {
    // After FROM or JOIN, the two words are a table and its alias.
    if let [.., before, emit, last] = tokens.as_slice()
        && is_word(&emit.token, "EMIT")
        && is_word(&last.token, "FINAL")
        && !["FROM", "JOIN"].iter().any(|word| is_word(&before.token, word))
    {
        let start = emit.span.start;
        tokens.truncate(tokens.len() - 2);
        return Ok(Some((start, None)));
    }
    let Some(at) = tokens.len().checked_sub(4) else {
        return Ok(None);
    };
    if !tokens[at..]
        .iter()
        .zip(["EMIT", "FINAL", "AFTER"])
        .all(|(it, word)| is_word(&it.token, word))
    {
        return Ok(None);
    }
    let Token::SingleQuotedString(text) = &tokens[at + 3].token else {
        return Err(SqlError::syntax("EMIT FINAL AFTER takes a duration: '5 minutes'"));
    };
    let length = length("EMIT FINAL AFTER", text)?;
    let start = tokens[at].span.start;
    tokens.truncate(at);
    Ok(Some((start, Some(length))))
}

/// Returns the original query text from `start` to `end`, or to the end of the statement.
fn query_text(sql: &str, start: Location, end: Option<Location>) -> String {
    if start.line == 0 {
        // There is no token after AS.
        return String::new();
    }
    let byte_of = byte_finder(sql);
    let end = end.map_or(sql.len(), &byte_of);
    let text = sql.get(byte_of(start)..end).unwrap_or_default();
    text.trim().trim_end_matches(';').trim_end().to_string()
}

/// Removes `accept_history_loss` from the options and returns its value.
fn take_loss(given: &mut Vec<(String, String)>) -> Result<HistoryLoss, SqlError> {
    let values = given.extract_if(.., |(key, _)| key == ACCEPT_LOSS);
    let values: Vec<String> = values.map(|(_, value)| value.to_lowercase()).collect();
    match values.as_slice() {
        [] => Ok(HistoryLoss::Refused),
        [value] if value == "false" => Ok(HistoryLoss::Refused),
        [value] if value == "true" => Ok(HistoryLoss::Accepted),
        [value] => {
            Err(SqlError::invalid(format!("{ACCEPT_LOSS} must be true or false, not '{value}'")))
        }
        [_, _, ..] => Err(SqlError::invalid(format!("option \"{ACCEPT_LOSS}\" is given twice"))),
    }
}

/// Removes `dialect` and `time_zone` from the options and returns the dialect that they specify.
fn take_dialect(given: &mut Vec<(String, String)>) -> Result<Option<Dialect>, SqlError> {
    let (mut name, mut zone) = (None, None);
    for (key, value) in given.extract_if(.., |(key, _)| key == "dialect" || key == "time_zone") {
        set_once(if key == "dialect" { &mut name } else { &mut zone }, value, &key)?;
    }
    match (name.map(|name| name.to_lowercase()).as_deref(), zone) {
        (None, None) => Ok(None),
        (Some("original"), None) => Ok(Some(Dialect::Original)),
        (Some("original"), Some(_)) => {
            Err(SqlError::invalid("the original dialect is always in UTC; leave out time_zone"))
        }
        (None | Some("postgres"), zone) => {
            let zone = Zone::parse(zone.as_deref().unwrap_or(UTC));
            let zone = zone.map_err(|error| SqlError::invalid(error.to_string()))?;
            Ok(Some(Dialect::Postgres { time_zone: zone.name() }))
        }
        (Some(other), _) => Err(SqlError::invalid(format!(
            "dialect must be 'postgres' or 'original', not '{other}'"
        ))),
    }
}

fn count(key: &str, value: &str) -> Result<u32, SqlError> {
    let most = Sharding::SHARDS_MAX;
    let count = value.parse().ok().filter(|count| (1..=most).contains(count));
    count.ok_or_else(|| SqlError::invalid(format!("{key} must be from 1 to {most}, not '{value}'")))
}

fn options(given: Vec<(String, String)>) -> Result<ViewOptions, SqlError> {
    let mut options = ViewOptions::default();
    let mut seen: Vec<String> = Vec::new();
    let (mut shards, mut replicas) = (None, None);
    for (key, value) in given {
        if seen.contains(&key) {
            return Err(SqlError::invalid(format!("option \"{key}\" is given twice")));
        }
        match key.as_str() {
            "retention" => options.retention = parse_length(&key, &value)?,
            "lateness" => options.lateness = length(&key, &value)?,
            "emit_final_after" => options.emit_final_after = Some(length(&key, &value)?),
            "final_after" => options.final_after = Some(length(&key, &value)?),
            "idle_after" if value.eq_ignore_ascii_case("forever") => {
                options.idle_after = Some(ViewOptions::FOREVER);
            }
            "idle_after" => options.idle_after = Some(length(&key, &value)?),
            "history" => options.change_log = Some(ChangeLog::declared(0, history(&value)?)),
            "dataflow" => {
                options.dataflow = value.to_lowercase().parse().map_err(|_| {
                    SqlError::invalid(format!("dataflow must be true or false, not '{value}'"))
                })?;
            }
            "shards" => shards = Some(count(&key, &value)?),
            "replicas" => replicas = Some(count(&key, &value)?),
            "on_error" => {
                options.on_error = match value.to_lowercase().as_str() {
                    "quarantine" => OnError::Quarantine,
                    "park" => OnError::Park,
                    _ => {
                        return Err(SqlError::invalid(format!(
                            "on_error must be 'quarantine' or 'park', not '{value}'"
                        )));
                    }
                }
            }
            _ => {
                let hint = suggest::hint(&key, OPTIONS.into_iter());
                return Err(SqlError::invalid(format!(
                    "\"{key}\" is not an option of a view{hint}; options are {}",
                    OPTIONS.join(", ")
                ))
                .with_state(SqlState::InvalidText));
            }
        }
        seen.push(key);
    }
    if replicas.is_some() && shards.is_none() {
        return Err(SqlError::invalid("replicas applies only to a view with shards"));
    }
    options.sharding = shards.map(|shards| Sharding {
        shards,
        replicas: replicas.unwrap_or(Sharding::DEFAULT_REPLICAS),
    });
    options.dataflow |= shards.is_some();
    Ok(options)
}

/// The options that `ALTER MATERIALIZED VIEW` changes.
pub(super) enum AlteredOptions {
    History(Option<Duration>),
    Shards(ShardChange),
}

/// The options of `SET (shards = …, replicas = …)`. One that is left out stays as it is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ShardChange {
    /// The number of shards.
    pub shards: Option<u32>,
    /// The number of nodes that maintain each.
    pub replicas: Option<u32>,
}

/// Parses `SET (…)` or `RESET (history)` of `ALTER MATERIALIZED VIEW`.
pub(super) fn altered_options(parser: &mut Parser) -> Result<AlteredOptions, SqlError> {
    let unsupported = || {
        SqlError::unsupported(
            "ALTER VIEW supports RENAME TO, SET SCHEMA, OWNER TO, SET (history = …), RESET \
             (history) and SET (shards = …, replicas = …); change anything else with CREATE OR \
             REPLACE",
        )
    };
    if words(parser, &["RESET"]) {
        return (names(parser)? == ["history"])
            .then_some(AlteredOptions::History(None))
            .ok_or_else(unsupported);
    }
    if !words(parser, &["SET"]) || parser.peek_token_ref().token != Token::LParen {
        return Err(unsupported());
    }
    let given = pairs(parser)?;
    let mut change = ShardChange::default();
    for (key, value) in &given {
        let option = match key.as_str() {
            "history" if given.len() == 1 => {
                return Ok(AlteredOptions::History(Some(history(value)?)));
            }
            "shards" => &mut change.shards,
            "replicas" => &mut change.replicas,
            _ => return Err(unsupported()),
        };
        if option.replace(count(key, value)?).is_some() {
            return Err(SqlError::invalid(format!("option \"{key}\" is given twice")));
        }
    }
    Ok(AlteredOptions::Shards(change))
}

fn history(text: &str) -> Result<Duration, SqlError> {
    let history = length("history", text).ok().filter(|length| Duration::from_secs(1) <= *length);
    history.ok_or_else(|| {
        SqlError::invalid(format!(
            "history must be a finite duration of at least a second, such as '1 hour', not '{text}'"
        ))
    })
}

/// Parses a finite duration that may be zero.
fn length(key: &str, text: &str) -> Result<Duration, SqlError> {
    if text == "0" || text.starts_with("0 ") {
        return Ok(Duration::ZERO);
    }
    parse_length(key, text)?
        .ok_or_else(|| SqlError::invalid(format!("{key} must be finite, such as '5 minutes'")))
}

/// A maintenance operation on a materialized view.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ViewChange {
    /// Rebuild from the start of the log, while the current state keeps serving reads.
    Rebuild,
    /// Resume a parked view.
    Resume,
    /// Cancel the build in progress.
    Cancel,
}
