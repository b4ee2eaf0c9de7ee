//! The parser for statements about streams and their producers, and for `DESCRIBE`.
//!
//! ```text
//! CREATE STREAM [IF NOT EXISTS] name (column, …)
//!     [PARTITION BY (name, …)] [WITH (option = value, …)]
//! CREATE TABLE [IF NOT EXISTS] name (column, … [, PRIMARY KEY (name, …)]) [WITH …]
//! CREATE STREAM [IF NOT EXISTS] name [(name, …)] [PARTITION BY …] [WITH …]
//!     AS query [WITH [NO] DATA]
//! ```
//!
//! The defaults are one partition, three replicas, unlimited retention and no event time. See
//! [`super::columns`] for the columns.

use std::time::Duration;

use alluvium_core::meta::{Locality, check_locality, check_producer_name};
use alluvium_core::schema::partitioning::Partitioner;
use alluvium_core::schema::topic::TopicFormat;
use alluvium_core::schema::{Column, ColumnType, InputPolicy, StreamSchema, TableOptions};
use alluvium_core::stream::{PARTITIONS_MAX, StreamDefinition, Survive};
use alluvium_formats::sql::ddl::UNITS;
use alluvium_formats::sql::dialect::Sql;
use alluvium_formats::{suggest, topic_settings};
use datafusion::sql::sqlparser::parser::{Parser, ParserError};
use datafusion::sql::sqlparser::tokenizer::{Token, TokenWithSpan};

use super::columns::{Elements, column_list};
use super::input_options::{INPUT_OPTIONS, input_policy, whole};
use super::name::{name_parts, stream_name, written_name};
use super::words::{end, identifier, is_word, names, words};
use super::{Read, Statement};
use crate::error::{SqlError, SqlState};
use crate::parser::tag::CommandTag;

/// Maximum replication factor. A higher value is almost certainly a mistake.
const REPLICAS_MAX: u32 = 9;

/// The default replication factor: the smallest that survives the loss of a node.
const REPLICAS_DEFAULT: u32 = 3;

const OPTIONS: [&str; 12] = [
    "event_time",
    "partitions",
    "retention",
    "replicas",
    "survive",
    "locality",
    "local_retention",
    "topic",
    "topic_format",
    "topic_settings",
    "partitioner",
    "everywhere",
];

/// The parts of `CREATE STREAM` apart from the columns.
#[derive(Debug)]
#[expect(missing_docs, reason = "the parts are named after their clauses")]
pub struct StreamClauses {
    pub name: String,
    partition_by: Vec<String>,
    options: Vec<(String, String)>,
}

/// `CREATE STREAM … AS query`
#[derive(Debug)]
#[expect(missing_docs, reason = "the parts are named after their clauses")]
pub struct CreateAs {
    pub clauses: StreamClauses,
    /// The names of the first columns, if they differ from the query's.
    pub column_names: Vec<String>,
    pub query: Read,
    pub with_data: bool,
    pub if_not_exists: bool,
    pub tag: CommandTag,
}

/// A statement that brings back a stream, or drops a producer.
#[derive(Debug)]
#[expect(missing_docs, reason = "the parts are named after their clauses")]
pub enum StreamStatement {
    /// `UNDROP STREAM name [AS new_name]`. Without `AS`, both names are equal.
    Undrop { name: String, new_name: String },
    /// `DROP PRODUCER [IF EXISTS] name`
    DropProducer { name: String, if_exists: bool },
    /// `ADVANCE CONSUMER name TO 'frontier'`
    AdvanceConsumer { name: String, frontier: String },
    /// `DROP CONSUMER [IF EXISTS] name`
    DropConsumer { name: String, if_exists: bool },
}

impl From<ParserError> for SqlError {
    fn from(error: ParserError) -> SqlError {
        let text = error.to_string();
        SqlError::syntax(
            text.strip_prefix("sql parser error: ").unwrap_or(&text).to_lowercase_first(),
        )
        .classified()
    }
}

trait LowercaseFirst {
    fn to_lowercase_first(&self) -> String;
}

impl LowercaseFirst for str {
    fn to_lowercase_first(&self) -> String {
        let mut letters = self.chars();
        match letters.next() {
            Some(first) => first.to_lowercase().chain(letters).collect(),
            None => String::new(),
        }
    }
}

/// Parses `CREATE STREAM …`. The tokens must not include whitespace.
pub(crate) fn parse_create(
    mut tokens: Vec<TokenWithSpan>,
    tag: CommandTag,
) -> Result<Statement, SqlError> {
    let query = tokens.split_off(head_length(&tokens));
    let mut parser = after_two_words(tokens);
    let if_not_exists = words(&mut parser, &["IF", "NOT", "EXISTS"]);
    let name = stream_name(&mut parser)?;
    if query.is_empty() {
        let Elements { columns, key, declarations } = column_list(&mut parser)?;
        let mut clauses = StreamClauses::parse(name, &mut parser)?;
        if let Some(key) = key {
            if tag != CommandTag::Create("TABLE") || !clauses.partition_by.is_empty() {
                return Err(SqlError::invalid(
                    "PRIMARY KEY needs CREATE TABLE, and takes the place of PARTITION BY",
                ));
            }
            clauses.partition_by = key;
        }
        let mut definition = clauses.definition(columns)?;
        *definition.schema.declarations_mut() = declarations;
        if tag != CommandTag::Create("TABLE") {
            definition.schema.forget_spellings();
        }
        return Ok(Statement::CreateStream {
            definition: Box::new(definition),
            if_not_exists,
            tag,
        });
    }
    let has_names = parser.peek_token_ref().token == Token::LParen;
    if has_names && matches!(parser.peek_nth_token_ref(2).token, Token::Word(_)) {
        return Err(SqlError::syntax(
            "with AS, the columns take their types from the query; list only their names, and \
             cast in the query",
        ));
    }
    let column_names = if has_names { names(&mut parser)? } else { Vec::new() };
    let clauses = StreamClauses::parse(name, &mut parser)?;
    let (query, with_data) = parse_query(&query[1..])?;
    let statement = CreateAs { clauses, column_names, query, with_data, if_not_exists, tag };
    Ok(Statement::CreateStreamAs(Box::new(statement)))
}

/// Returns the number of tokens before the `AS` that starts the query, if there is one.
fn head_length(tokens: &[TokenWithSpan]) -> usize {
    let mut depth = 0_isize;
    let is_as = |token: &TokenWithSpan| {
        depth += isize::from(token.token == Token::LParen);
        depth -= isize::from(token.token == Token::RParen);
        depth == 0 && is_word(&token.token, "AS")
    };
    // The third token is the stream's name, which may be any word.
    tokens.iter().skip(3).position(is_as).map_or(tokens.len(), |index| index + 3)
}

/// Parses `query [WITH [NO] DATA]`, and returns false for `NO DATA`.
fn parse_query(tokens: &[TokenWithSpan]) -> Result<(Read, bool), SqlError> {
    let without = |suffix: &[&str]| {
        let (query, rest) = tokens.split_at_checked(tokens.len().checked_sub(suffix.len())?)?;
        rest.iter().zip(suffix).all(|(token, word)| is_word(&token.token, word)).then_some(query)
    };
    let no_data = without(&["WITH", "NO", "DATA"]);
    let query = no_data.or_else(|| without(&["WITH", "DATA"])).unwrap_or(tokens);
    Ok((super::parse_query(query.to_vec())?, no_data.is_none()))
}

impl StreamClauses {
    /// Parses the clauses that follow the columns of the stream `name`, up to the last token.
    fn parse(name: String, parser: &mut Parser) -> Result<StreamClauses, SqlError> {
        let (mut partition_by, mut options) = (None, None);
        loop {
            if words(parser, &["PARTITION", "BY"]) {
                set_once(&mut partition_by, names(parser)?, "PARTITION BY")?;
            } else if words(parser, &["WITH"]) {
                set_once(&mut options, pairs(parser)?, "WITH")?;
            } else {
                break;
            }
        }
        end(parser, "PARTITION BY, WITH or the end of the statement")?;
        let (partition_by, options) =
            (partition_by.unwrap_or_default(), options.unwrap_or_default());
        Ok(StreamClauses { name, partition_by, options })
    }

    /// Applies the options `primary_key` and `partition_by`, which stand for the clauses in a dump.
    fn take_key_options(&mut self, columns: &mut [Column]) -> Result<(), SqlError> {
        let keys =
            self.options.extract_if(.., |(key, _)| key == "primary_key" || key == "partition_by");
        for (key, value) in keys {
            let names = crate::settings::names(&value).filter(|_| self.partition_by.is_empty());
            self.partition_by = names.ok_or_else(|| {
                SqlError::invalid(format!(
                    "{key} takes a list of columns, and must be the only key"
                ))
            })?;
            for column in columns.iter_mut() {
                column.options.is_key =
                    key == "primary_key" && self.partition_by.contains(&column.name);
            }
        }
        Ok(())
    }

    /// Returns the definition of the stream with these columns.
    pub fn definition(mut self, mut columns: Vec<Column>) -> Result<StreamDefinition, SqlError> {
        self.take_key_options(&mut columns)?;
        let input = input_policy(&InputPolicy::default(), &self.options)?;
        let is_table = columns.iter().any(|column| column.options.is_key);
        let create = if is_table { StreamSchema::of_table } else { StreamSchema::new };
        let schema = create(columns).and_then(|schema| schema.with_input(input));
        let mut definition = StreamDefinition {
            name: self.name,
            partition_by: Vec::new(),
            schema: schema?,
            event_time: None,
            partitions: 1,
            retention: None,
            local_retention: None,
            replicas: REPLICAS_DEFAULT,
            survive: Survive::Node,
            locality: Vec::new(),
        };
        let clause = if is_table { "PRIMARY KEY" } else { "PARTITION BY" };
        for column in self.partition_by {
            let index = index(&definition.schema, &column)?;
            if definition.partition_by.contains(&index) {
                return Err(SqlError::invalid(format!("{clause} names \"{column}\" twice")));
            }
            definition.partition_by.push(index);
        }
        let mut seen = Vec::new();
        for (key, value) in self.options {
            if seen.contains(&key) {
                return Err(SqlError::invalid(format!("option \"{key}\" is given twice")));
            }
            set_option(&mut definition, &key, &value)?;
            seen.push(key);
        }
        Ok(definition)
    }
}

/// Parses `CREATE TABLE …`, which creates a stream unless it has a primary key.
pub(crate) fn parse_create_table(tokens: Vec<TokenWithSpan>) -> Result<Statement, SqlError> {
    let head = &tokens[..head_length(&tokens)];
    let copies_columns = head.windows(2).any(|pair| {
        matches!(pair[0].token, Token::LParen | Token::Comma) && is_word(&pair[1].token, "LIKE")
    });
    if copies_columns {
        return Err(SqlError::unsupported(
            "CREATE TABLE … LIKE is not supported: write AS SELECT * FROM name WITH NO DATA",
        ));
    }
    parse_create(tokens, CommandTag::Create("TABLE"))
}

/// Parses `UNDROP STREAM name [AS new_name]`.
pub(crate) fn parse_undrop(tokens: Vec<TokenWithSpan>) -> Result<Statement, SqlError> {
    let mut parser = after_two_words(tokens);
    let name = stream_name(&mut parser)?;
    let new_name =
        if words(&mut parser, &["AS"]) { stream_name(&mut parser)? } else { name.clone() };
    end(&mut parser, "the end of the statement")?;
    Ok(Statement::Stream(StreamStatement::Undrop { name, new_name }))
}

/// Parses `DROP PRODUCER [IF EXISTS] name`. The name is an identifier or a string.
pub(crate) fn parse_drop_producer(tokens: Vec<TokenWithSpan>) -> Result<Statement, SqlError> {
    let mut parser = after_two_words(tokens);
    let if_exists = words(&mut parser, &["IF", "EXISTS"]);
    let name = if let Token::SingleQuotedString(name) = parser.peek_token().token {
        parser.next_token();
        name
    } else {
        identifier(&mut parser)?
    };
    end(&mut parser, "the end of the statement (put a name with punctuation in quotes)")?;
    check_producer_name(&name).map_err(|error| SqlError::invalid(error.to_string()))?;
    Ok(Statement::Stream(StreamStatement::DropProducer { name, if_exists }))
}

/// Returns a parser that has consumed the two words that name the statement.
fn after_two_words(tokens: Vec<TokenWithSpan>) -> Parser<'static> {
    let mut parser = Parser::new(&Sql).with_tokens_with_locations(tokens);
    parser.next_token();
    parser.next_token();
    parser
}

/// Parses the name after `DESCRIBE` or `SHOW COLUMNS FROM`, which take up the first `skip` tokens.
pub(crate) fn parse_describe(
    tokens: Vec<TokenWithSpan>,
    skip: usize,
) -> Result<Statement, SqlError> {
    let mut parser = Parser::new(&Sql).with_tokens_with_locations(tokens);
    for _ in 0..skip {
        parser.next_token();
    }
    // Accept `DESCRIBE STREAM x` and `DESCRIBE TABLE x`. A stream may itself be named "stream".
    let second = parser.peek_nth_token(1).token;
    if matches!(second, Token::Word(_)) && !words(&mut parser, &["STREAM"]) {
        let _ = words(&mut parser, &["TABLE"]) || words(&mut parser, &["VIEW"]);
    }
    let name = written_name(&name_parts(&mut parser)?)?;
    end(&mut parser, "the end of the statement")?;
    Ok(Statement::Describe { name })
}

/// Parses `NOT NULL` or `NULL` after the type of a struct's field, and rejects any other clause.
pub(crate) fn nullable(parser: &mut Parser, column: &str) -> Result<bool, SqlError> {
    let nullable = !words(parser, &["NOT", "NULL"]);
    if nullable {
        words(parser, &["NULL"]);
    }
    if let Token::Word(word) = &parser.peek_token_ref().token {
        return Err(SqlError::unsupported(format!(
            "column \"{column}\": {} is not supported; the only column constraint is NOT NULL",
            word.value.to_uppercase()
        )));
    }
    Ok(nullable)
}

/// Parses `(key = value, …)`. A value is a string, a number or a word.
pub(crate) fn pairs(parser: &mut Parser) -> Result<Vec<(String, String)>, SqlError> {
    parser.expect_token(&Token::LParen)?;
    let mut pairs = Vec::new();
    loop {
        let key = identifier(parser)?;
        parser.expect_token(&Token::Eq)?;
        let token = parser.next_token();
        let value = match token.token {
            Token::SingleQuotedString(text) => text,
            Token::Number(digits, _) => digits,
            Token::Word(word) if word.quote_style.is_some() => word.value,
            Token::Word(word) => word.value.to_lowercase(),
            _ => return parser.expected("a value", token).map_err(SqlError::from),
        };
        pairs.push((key, value));
        if !parser.consume_token(&Token::Comma) {
            break;
        }
    }
    parser.expect_token(&Token::RParen)?;
    Ok(pairs)
}

pub(crate) fn set_once<T>(index: &mut Option<T>, value: T, clause: &str) -> Result<(), SqlError> {
    if index.is_some() {
        return Err(SqlError::syntax(format!("{clause} is given twice")));
    }
    *index = Some(value);
    Ok(())
}

/// Returns the position of a column, or an error that suggests the closest name.
pub fn index(schema: &StreamSchema, column: &str) -> Result<usize, SqlError> {
    schema.own_columns().iter().position(|known| known.name == column).ok_or_else(|| {
        let hint =
            suggest::hint(column, schema.own_columns().iter().map(|known| known.name.as_str()));
        SqlError::unknown_column(format!("column \"{column}\" does not exist{hint}"))
    })
}

/// Applies one option of a `WITH` clause.
pub fn set_option(
    definition: &mut StreamDefinition,
    key: &str,
    value: &str,
) -> Result<(), SqlError> {
    match key {
        "event_time" => {
            let index = index(&definition.schema, value)?;
            let column = &definition.schema.columns()[index];
            match column.column_type {
                ColumnType::Timestamp | ColumnType::TimestampTz => {}
                _ => {
                    return Err(SqlError::invalid(format!(
                        "event_time must be a TIMESTAMP or TIMESTAMPTZ column; \"{value}\" is {}",
                        column.column_type
                    )));
                }
            }
            definition.event_time = Some(index);
        }
        "partitions" => definition.partitions = whole(key, value, PARTITIONS_MAX)?,
        "partitioner" | "everywhere" => set_partitioning(definition, key, value)?,
        "replicas" => definition.replicas = whole(key, value, REPLICAS_MAX)?,
        "retention" if definition.schema.is_table() => {
            return Err(SqlError::invalid(
                "a table with a primary key has no retention: DELETE its old rows; the option \
                 history limits how long replaced and deleted rows stay on disk",
            ));
        }
        "retention" => definition.retention = parse_length(key, value)?,
        "local_retention" if definition.schema.is_table() => {
            return Err(SqlError::invalid("a table with a primary key is not tiered"));
        }
        "local_retention" => definition.local_retention = parse_length(key, value)?,
        "history" if definition.schema.is_table() => set_history(&mut definition.schema, value)?,
        "survive" => {
            definition.survive = Survive::from_name(value).ok_or_else(|| {
                SqlError::invalid(format!(
                    "survive must be 'node', 'zone' or 'region', not '{value}'"
                ))
            })?;
        }
        "locality" => definition.locality = parse_locality(value)?,
        "topic" | "topic_format" | "topic_settings" => {
            set_topic(&mut definition.schema, key, value)?
        }
        // These depend on one another, so `input_policy` reads them together.
        _ if INPUT_OPTIONS.contains(&key) => {}
        _ => {
            let mut known = [OPTIONS.as_slice(), &INPUT_OPTIONS].concat();
            if definition.schema.is_table() {
                known.push("history");
            }
            let hint = suggest::hint(key, known.iter().copied());
            return Err(SqlError::invalid(format!(
                "\"{key}\" is not an option of a stream{hint}; options are {}",
                known.join(", ")
            ))
            .with_state(SqlState::InvalidText));
        }
    }
    Ok(())
}

fn set_partitioning(
    definition: &mut StreamDefinition,
    key: &str,
    value: &str,
) -> Result<(), SqlError> {
    let partitioning = definition.schema.partitioning_mut();
    match (key, value.to_ascii_lowercase().as_str()) {
        ("partitioner", "xxh64") => partitioning.partitioner = Partitioner::Xxh64,
        ("partitioner", "murmur2") => partitioning.partitioner = Partitioner::Murmur2,
        ("partitioner", _) => {
            return Err(SqlError::invalid("partitioner must be 'xxh64' or 'murmur2'"));
        }
        (_, "true") => partitioning.is_everywhere = true,
        (_, "false") => partitioning.is_everywhere = false,
        _ => return Err(SqlError::invalid("everywhere must be true or false")),
    }
    definition.check_partitioning().map_err(SqlError::invalid)
}

fn set_topic(schema: &mut StreamSchema, key: &str, value: &str) -> Result<(), SqlError> {
    let mut topic = schema.topic().clone();
    match key {
        "topic" => topic.name = Some(value.to_owned()).filter(|name| !name.is_empty()),
        "topic_format" => {
            let format = TopicFormat::ALL.into_iter().find(|format| format.name() == value);
            let unknown = || SqlError::invalid("topic_format must be 'raw' or 'typed'");
            topic.format = Some(format.ok_or_else(unknown)?);
        }
        _ => topic.settings = topic_settings::parse(value).map_err(SqlError::invalid)?,
    }
    *schema = schema.clone().with_topic(topic)?;
    Ok(())
}

fn set_history(schema: &mut StreamSchema, value: &str) -> Result<(), SqlError> {
    let endless = || SqlError::invalid("history must have an end, such as '30 days'");
    let history = parse_length("history", value)?.ok_or_else(endless)?;
    let table = schema.table().map(|table| TableOptions { history, ..table.clone() });
    *schema = schema.clone().with_table(table)?;
    Ok(())
}

/// Parses a locality such as `'cloud=aws,region=eu-west-1'`, in the format that nodes use.
fn parse_locality(text: &str) -> Result<Locality, SqlError> {
    let tier = |tier: &str| {
        let (key, value) = tier.trim().split_once('=')?;
        Some((key.to_owned(), value.to_owned()))
    };
    let locality: Option<Locality> = text.split(',').map(tier).collect();
    let locality = locality.ok_or_else(|| {
        SqlError::invalid(format!("locality must be KEY=VALUE,…, as for a node, not '{text}'"))
    })?;
    check_locality(&locality).map_err(|error| SqlError::invalid(error.to_string()))?;
    Ok(locality)
}

/// Parses a duration such as `'90 days'` or `'1 day 12 hours'`. Returns `None` for `'forever'`.
pub(crate) fn parse_length(key: &str, text: &str) -> Result<Option<Duration>, SqlError> {
    let wrong = || {
        SqlError::invalid(format!(
            "{key} '{text}' is not a valid duration: write '90 days', '12 hours', '1 week' or \
             'forever'"
        ))
    };
    if text.eq_ignore_ascii_case("forever") {
        return Ok(None);
    }
    let mut seconds: u64 = 0;
    let mut parts = text.split_whitespace();
    while let Some(number) = parts.next() {
        let number: u64 = number.parse().map_err(|_| wrong())?;
        let unit = parts.next().ok_or_else(wrong)?.to_lowercase();
        let unit = unit.strip_suffix('s').unwrap_or(&unit);
        let (_, length) = UNITS.iter().find(|(name, _)| *name == unit).ok_or_else(wrong)?;
        let part = number.checked_mul(*length).ok_or_else(wrong)?;
        seconds = seconds.checked_add(part).ok_or_else(wrong)?;
    }
    // Allow at most a century. Longer durations risk overflow in microseconds and mean 'forever'.
    if seconds == 0 || 100 * 366 * 86_400 < seconds {
        return Err(wrong());
    }
    Ok(Some(Duration::from_secs(seconds)))
}
