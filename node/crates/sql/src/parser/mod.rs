//! Parsing of SQL text into a [`Statement`].
//!
//! [`Statement`] is an allow-list. The underlying parser accepts far more than the engine supports,
//! so anything that is not listed is rejected here, with a suggested alternative, and never reaches
//! the planner.

pub mod access;
pub mod alter;
mod as_of;
pub mod between;
pub mod catalog;
pub mod column_type;
pub mod columns;
pub mod comment;
mod constraint;
mod consumer;
pub mod foreign;
pub mod function;
pub mod index;
pub mod input_options;
pub mod key_clauses;
pub(crate) mod like_escape;
pub mod literal;
pub mod literal_rows;
mod locking;
pub mod markers;
pub mod name;
mod operators;
pub mod parameters;
mod path_table;
pub mod pg_calls;
mod pg_columns;
pub(crate) mod pg_empty_tables;
pub mod pg_oid_casts;
pub mod pg_syntax;
pub mod sequence;
pub mod show_create;
pub mod stored_text;
pub mod stream;
pub mod system_time;
pub mod tag;
pub mod temporary;
pub mod view;
mod window_tables;
pub mod with_writes;
pub(crate) mod words;

use alluvium_core::schema::HIDDEN_COLUMNS;
use alluvium_core::stream::StreamDefinition;
use alluvium_formats::sql::dialect::Sql;
use datafusion::sql::parser::{DFParserBuilder, Statement as Parsed};
use datafusion::sql::sqlparser::ast;
use datafusion::sql::sqlparser::dialect::GenericDialect;
use datafusion::sql::sqlparser::parser::Parser;
use datafusion::sql::sqlparser::tokenizer::{Token, TokenWithSpan};

use self::access::AccessStatement;
use self::catalog::CatalogStatement;
use self::foreign::ForeignStatement;
use self::operators::tokenize;
use self::parameters::Placeholders;
use self::stream::{CreateAs, StreamStatement};
use self::tag::CommandTag;
use self::view::ViewStatement;
use crate::error::SqlError;
use crate::limits::tokens::{check_chains, check_parameters};
use crate::limits::{parsing, syntax};

pub use crate::limits::tokens::is_separator;

/// A supported statement.
#[derive(Debug)]
#[expect(missing_docs, reason = "the parts are named after their clauses")]
pub enum Statement {
    /// A read-only statement: `SELECT`, `WITH`, `VALUES` or `EXPLAIN`.
    Read(Read),
    /// `query AS OF time`. The second query computes the time.
    ReadAsOf { query: Box<Read>, time: Box<Read> },
    /// `INSERT INTO stream …`
    Insert { insert: Box<ast::Insert>, names_hidden: bool },
    /// `UPDATE`, `DELETE`, `MERGE`, `TRUNCATE`, or any statement with writes inside `WITH`
    Change(Box<ast::Statement>),
    /// `CREATE STREAM` or `CREATE TABLE`
    CreateStream { definition: Box<StreamDefinition>, if_not_exists: bool, tag: CommandTag },
    /// `CREATE STREAM … AS query`
    CreateStreamAs(Box<CreateAs>),
    /// `SHOW CREATE`, with the written name.
    ShowCreate { kind: show_create::ShownKind, name: String },
    /// A statement about schemas, or about any kind of object.
    Catalog(CatalogStatement),
    /// A statement that brings back a stream, or is about a producer or consumer.
    Stream(StreamStatement),
    /// `SHOW STREAMS`
    ShowStreams,
    /// `SHOW INDEXES`
    ShowIndexes,
    /// `DESCRIBE x` or `SHOW COLUMNS FROM x`, with the written name.
    Describe { name: String },
    /// A statement about views.
    View(ViewStatement),
    /// A statement about roles, grants or policies.
    Access(AccessStatement),
    /// A statement about foreign data.
    Foreign(ForeignStatement),
    /// `KILL QUERY 'id'`
    KillQuery { id: String },
    /// `KILL TRANSACTION 'id'`
    KillTransaction { id: String },
    /// `SHOW TRANSACTION 'id'`
    ShowTransaction { id: String },
}

/// A read-only statement.
#[derive(Clone, Debug)]
#[expect(missing_docs, reason = "the parts are named after their clauses")]
pub struct Read {
    pub statement: Parsed,
    /// True if the statement mentions a hidden column. Tables expose hidden columns only then.
    pub names_hidden: bool,
    /// The command tag of the result.
    pub tag: CommandTag,
}

/// Maximum nesting depth of parentheses, subqueries and operators. It is enough for hand-written
/// and generated queries, and small enough for a thread's stack.
const NESTING_MAX: usize = 50;

/// Parses exactly one statement.
pub fn parse(sql: &str, parameters: Placeholders<'_>) -> Result<Statement, SqlError> {
    let tokens = tokenize(sql)?;
    let count = split_tokens(&tokens).count();
    if count == 0 {
        return Err(SqlError::syntax("there is no statement in this text"));
    }
    if 1 < count {
        return Err(SqlError::unsupported(format!(
            "{count} statements were sent as one; send them separately (`alluvium sql -f` splits a \
             script)"
        )));
    }
    check_chains(&tokens)?;
    let tokens: Vec<TokenWithSpan> =
        tokens.into_iter().filter(|token| !is_separator(&token.token)).collect();
    let tokens = temporary::rewrite(tokens)?;
    let words: Vec<String> = leading_words(&tokens);
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    if function::is_function_statement(&tokens) {
        return Ok(Statement::Catalog(CatalogStatement::Function(function::parse(sql, tokens)?)));
    }
    if foreign::is_foreign_statement(&words) {
        return foreign::parse(tokens).map(Statement::Foreign);
    }
    if view::is_view_statement(&words) {
        // A view's definition is stored as written, so it cannot have parameters.
        if 0 < parameters::count(&tokens)? {
            return Err(SqlError::unsupported("statements about views take no parameters"));
        }
        return Ok(Statement::View(view::parse(sql, &words, tokens)?));
    }
    if access::is_access_statement(&words) {
        // A password must not be sent separately from its statement.
        if 0 < parameters::count(&tokens)? {
            return Err(SqlError::unsupported("statements about roles take no parameters"));
        }
        return Ok(Statement::Access(access::parse(sql, &words, tokens)?));
    }
    let has_parameters = 0 < parameters::count(&tokens)?;
    if let Placeholders::Values(values) = parameters {
        check_parameters(&tokens, |index| values.get(index)?.text.as_deref())?;
    }
    let mut tokens = key_clauses::plain_sequence_calls(spell_table(&words, tokens));
    let time = as_of::take(&mut tokens)?;
    let mut statement = parse_words(&words, parameters.put_into(tokens)?)?;
    if let Statement::Read(Read { statement: Parsed::Statement(read), .. }) = &mut statement
        && has_parameters
    {
        parameters::name_values(read);
    }
    match time {
        Some(time) => with_time(statement, parameters.put_into(time)?),
        None => Ok(statement),
    }
}

/// Adds the query that computes the time of `AS OF` to a statement.
fn with_time(statement: Statement, time: Vec<TokenWithSpan>) -> Result<Statement, SqlError> {
    let Statement::Read(query) = statement else { return Err(as_of::misplaced()) };
    if let Parsed::Statement(parsed) = &query.statement
        && matches!(parsed.as_ref(), ast::Statement::Query(query) if !query.locks.is_empty())
    {
        return Err(as_of::misplaced());
    }
    let time = parse_query(time).map_err(|_| as_of::misplaced())?;
    Ok(Statement::ReadAsOf { query: Box::new(query), time: Box::new(time) })
}

/// Rewrites `TABLE name` to `SELECT * FROM name`, keeping everything after the name.
fn spell_table(words: &[&str], mut tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
    if words.first() == Some(&"TABLE") {
        let span = tokens[0].span;
        let select = [Token::make_keyword("SELECT"), Token::Mul, Token::make_keyword("FROM")];
        tokens.splice(..1, select.map(|token| TokenWithSpan::new(token, span)));
    }
    tokens
}

fn parse_words(words: &[&str], tokens: Vec<TokenWithSpan>) -> Result<Statement, SqlError> {
    match words {
        ["CREATE", "STREAM", ..] => stream::parse_create(tokens, CommandTag::Create("STREAM")),
        ["CREATE", "TABLE", ..] => stream::parse_create_table(tokens),
        _ if catalog::is_catalog_statement(words) => catalog::parse(tokens).map(Statement::Catalog),
        ["UNDROP", "STREAM" | "TABLE", ..] => stream::parse_undrop(tokens),
        ["ADVANCE" | "DROP", "CONSUMER", ..] => consumer::parse(tokens).map(Statement::Stream),
        ["DROP", "PRODUCER", ..] => stream::parse_drop_producer(tokens),
        ["SHOW", "STREAMS" | "TABLES"] => Ok(Statement::ShowStreams),
        ["SHOW", "INDEXES"] => Ok(Statement::ShowIndexes),
        ["SHOW", "CREATE", ..] => show_create::parse(tokens),
        ["DESCRIBE" | "DESC", ..] => stream::parse_describe(tokens, 1),
        ["SHOW", "COLUMNS", "FROM" | "IN", ..] => stream::parse_describe(tokens, 3),
        _ if with_writes::is_write(tokens.iter().map(|it| &it.token)) => parse_write(tokens),
        ["SELECT" | "WITH" | "VALUES" | "FROM" | "TABLE", ..] | [] => {
            parse_read(tokens, CommandTag::Select)
        }
        ["EXPLAIN", ..] => parse_read(tokens, CommandTag::Explain),
        ["INSERT" | "UPDATE" | "DELETE" | "MERGE" | "TRUNCATE", ..] => parse_write(tokens),
        ["KILL", "QUERY", ..] => parse_kill(&tokens),
        ["KILL", "TRANSACTION", ..] => {
            transaction_id("KILL", &tokens).map(|id| Statement::KillTransaction { id })
        }
        ["SHOW", "TRANSACTION", ..] if words.get(2) != Some(&"ISOLATION") => {
            transaction_id("SHOW", &tokens).map(|id| Statement::ShowTransaction { id })
        }
        ["COPY", ..] => match foreign::copy_target(tokens.iter().map(|it| &it.token)) {
            Some(to) => foreign::parse_copy(tokens, to).map(Statement::Foreign),
            None => Err(refusal(words)),
        },
        _ => Err(refusal(words)),
    }
}

/// Returns true if the text begins like a query, so that running it cannot change anything.
pub fn starts_query(sql: &str) -> bool {
    let tokens = tokens(sql).unwrap_or_default();
    let first = tokens.iter().find(|token| **token != Token::LParen);
    let Some(Token::Word(word)) = first else { return false };
    ["SELECT", "WITH", "VALUES", "FROM", "TABLE"].contains(&word.value.to_uppercase().as_str())
        && !with_writes::is_write(tokens.iter())
}

/// Returns the number of parameters in a statement.
pub fn parameter_count(sql: &str) -> Result<usize, SqlError> {
    let tokens = spanned_tokens(sql)?;
    // The body of a function has parameters of its own.
    if function::is_function_statement(&tokens) { Ok(0) } else { parameters::count(&tokens) }
}

/// Like [`tokens`], with their positions.
pub fn spanned_tokens(sql: &str) -> Result<Vec<TokenWithSpan>, SqlError> {
    Ok(tokenize(sql)?.into_iter().filter(|token| !is_separator(&token.token)).collect())
}

/// Returns the tokens of a statement, without whitespace and semicolons.
pub fn tokens(sql: &str) -> Result<Vec<Token>, SqlError> {
    let tokens = tokenize(sql)?.into_iter().map(|token| token.token);
    Ok(tokens.filter(|token| !is_separator(token)).collect())
}

/// Splits tokens at semicolons, skipping empty statements.
fn split_tokens(tokens: &[TokenWithSpan]) -> impl Iterator<Item = &[TokenWithSpan]> {
    tokens
        .split(|token| token.token == Token::SemiColon)
        .filter(|run| run.iter().any(|token| !is_separator(&token.token)))
}

/// Applies the planning limits to a standalone expression.
pub fn check_expression(sql: &str) -> Result<(), SqlError> {
    let tokens = tokenize(sql)?;
    check_chains(&tokens)?;
    // DataFusion parses a standalone expression in the generic dialect.
    let expression = parsing::metered(GenericDialect, tokens.len(), |dialect| {
        Ok(Parser::new(dialect)
            .with_recursion_limit(NESTING_MAX)
            .try_with_sql(sql)?
            .parse_expr()?)
    })?;
    syntax::check(&expression)
}

/// Returns the first few words in upper case, up to the first token that is not an unquoted word.
fn leading_words(tokens: &[TokenWithSpan]) -> Vec<String> {
    tokens
        .iter()
        .take(4)
        .map_while(|token| match &token.token {
            Token::Word(word) if word.quote_style.is_none() => Some(word.value.to_uppercase()),
            _ => None,
        })
        .collect()
}

fn names_hidden(tokens: &[TokenWithSpan]) -> bool {
    // A temporal join needs the append time even if it does not name it.
    if system_time::has_clause(tokens) {
        return true;
    }
    tokens.iter().any(|token| match &token.token {
        Token::Word(word) => {
            HIDDEN_COLUMNS.iter().any(|hidden| hidden.eq_ignore_ascii_case(&word.value))
        }
        _ => false,
    })
}

fn parse_tokens(tokens: Vec<TokenWithSpan>) -> Result<Parsed, SqlError> {
    let tokens = locking::normalize(system_time::mark(markers::mark(tokens)?)?);
    let tokens = window_tables::without_keyword(between::mark_symmetric(tokens));
    let mut statements = parsing::metered(Sql, tokens.len(), |dialect| {
        let parser = DFParserBuilder::new(tokens).with_dialect(dialect);
        Ok(parser.with_recursion_limit(NESTING_MAX).build()?.parse_statements()?)
    })?;
    let (Some(mut statement), None) = (statements.pop_front(), statements.pop_front()) else {
        return Err(SqlError::syntax("one statement was expected"));
    };
    let planned = match &mut statement {
        Parsed::Explain(explain) => &mut *explain.statement,
        other => other,
    };
    if let Parsed::Statement(planned) = planned {
        syntax::check(planned)?;
        window_tables::rewrite(planned)?;
        path_table::rewrite(planned)?;
    }
    Ok(statement)
}

fn parse_read(tokens: Vec<TokenWithSpan>, tag: CommandTag) -> Result<Statement, SqlError> {
    let names_hidden = names_hidden(&tokens);
    let words = leading_words(&tokens);
    let mut statement = parse_tokens(pg_syntax::rewrite(tokens))?;
    if !is_read(&statement) {
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        return Err(refusal(&words));
    }
    pg_calls::rewrite(&mut statement);
    like_escape::spell_escapes(&mut statement);
    Ok(Statement::Read(Read { statement, names_hidden, tag }))
}

/// Parses the query at the end of another statement.
fn parse_query(tokens: Vec<TokenWithSpan>) -> Result<Read, SqlError> {
    let words = leading_words(&tokens);
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    let not_a_query = || SqlError::syntax("expected a query after AS: SELECT, WITH or VALUES");
    if !matches!(words.as_slice(), ["SELECT" | "WITH" | "VALUES" | "FROM" | "TABLE", ..] | []) {
        return Err(not_a_query());
    }
    match parse_read(spell_table(&words, tokens), CommandTag::Select)? {
        Statement::Read(read) => Ok(read),
        _ => Err(not_a_query()),
    }
}

fn is_read(statement: &Parsed) -> bool {
    match statement {
        Parsed::Statement(inner) => matches!(inner.as_ref(), ast::Statement::Query(_)),
        Parsed::Explain(explain) => is_query(&explain.statement),
        Parsed::CreateExternalTable(_) | Parsed::CopyTo(_) | Parsed::Reset(_) => false,
    }
}

/// Returns true for a plain query. A nested `EXPLAIN` is not one.
fn is_query(statement: &Parsed) -> bool {
    match statement {
        Parsed::Statement(inner) => matches!(inner.as_ref(), ast::Statement::Query(_)),
        Parsed::Explain(_)
        | Parsed::CreateExternalTable(_)
        | Parsed::CopyTo(_)
        | Parsed::Reset(_) => false,
    }
}

/// Parses `INSERT`, `UPDATE`, `DELETE`, `MERGE` or `TRUNCATE`.
fn parse_write(mut tokens: Vec<TokenWithSpan>) -> Result<Statement, SqlError> {
    let overriding = key_clauses::take_overriding(&mut tokens);
    key_clauses::drop_index_predicate(&mut tokens);
    let names_hidden = names_hidden(&tokens);
    let mut parsed = parse_tokens(pg_syntax::fill_select_lists(tokens))?;
    like_escape::spell_escapes(&mut parsed);
    let Parsed::Statement(statement) = parsed else { return Err(refusal(&[])) };
    let mut statement = with_writes::unwrap(*statement)?;
    if let ast::Statement::Insert(insert) = &mut statement {
        insert.priority = overriding;
    }
    to_write(statement, names_hidden)
}

fn to_write(statement: ast::Statement, names_hidden: bool) -> Result<Statement, SqlError> {
    let ast::Statement::Insert(insert) = statement else {
        return Ok(Statement::Change(Box::new(statement)));
    };
    if insert.overwrite || insert.replace_into || insert.or.is_some() {
        return Err(SqlError::unsupported(
            "INSERT has no OVERWRITE or REPLACE: use ON CONFLICT on a table with a primary key",
        ));
    }
    Ok(Statement::Insert { insert: Box::new(insert), names_hidden })
}

/// Returns the id in `KILL TRANSACTION 'id'` or `SHOW TRANSACTION 'id'`.
fn transaction_id(verb: &str, tokens: &[TokenWithSpan]) -> Result<String, SqlError> {
    match tokens {
        [_, _, TokenWithSpan { token: Token::SingleQuotedString(id), .. }] => Ok(id.clone()),
        _ => Err(SqlError::syntax(format!(
            "{verb} TRANSACTION takes the id of a transaction in quotes"
        ))),
    }
}

/// Parses `KILL QUERY 'id'`. The tokens must not include whitespace.
fn parse_kill(tokens: &[TokenWithSpan]) -> Result<Statement, SqlError> {
    match tokens {
        [_, _, TokenWithSpan { token: Token::SingleQuotedString(id), .. }] => {
            Ok(Statement::KillQuery { id: id.clone() })
        }
        _ => Err(SqlError::syntax(
            "KILL QUERY takes the id of a query in quotes, as system.queries shows it: KILL QUERY \
             '1-42'",
        )),
    }
}

const STATEMENTS: &str = "statements are SELECT, WITH, VALUES, EXPLAIN, INSERT, CREATE STREAM, DROP \
    STREAM, UNDROP STREAM, DROP PRODUCER, CREATE [MATERIALIZED] VIEW, DROP [MATERIALIZED] VIEW, \
    SHOW STREAMS, SHOW VIEWS, SHOW COLUMNS, DESCRIBE, EXPLAIN VIEW, AUDIT VIEW, REBUILD VIEW, \
    RESUME VIEW, CANCEL VIEW, KILL QUERY, CREATE, ALTER and DROP USER and ROLE, \
    CREATE and DROP POLICY, GRANT, \
    REVOKE, SHOW USERS, SHOW ROLES, SHOW GRANTS, CREATE and DROP TABLE and SCHEMA, ALTER STREAM, \
    ALTER VIEW, SHOW CREATE STREAM, UPDATE, DELETE, CREATE INDEX, DROP INDEX, SHOW INDEXES, COPY, \
    KILL TRANSACTION, SHOW TRANSACTION, MERGE, TRUNCATE, CREATE and DROP FUNCTION, \
    CREATE, ALTER and DROP SEQUENCE, COMMENT ON, \
    CREATE and DROP SECRET, SERVER, FOREIGN TABLE, SOURCE and SINK, and IMPORT FOREIGN SCHEMA";

/// Returns the error for an unsupported statement, based on its leading words.
fn refusal(words: &[&str]) -> SqlError {
    let first = words.first().copied().unwrap_or("this statement");
    let reason = match words {
        ["CREATE", "OR" | "EXTERNAL" | "TEMP" | "TEMPORARY" | "UNLOGGED", ..] => {
            "this kind of table or view is not supported: use CREATE STREAM or CREATE VIEW".into()
        }
        ["CREATE", what, ..] => format!("CREATE {what} is not supported; {STATEMENTS}"),
        ["DROP", what, ..] => {
            format!("DROP {what} is not supported; use DROP STREAM, TABLE, VIEW or SCHEMA")
        }
        ["UNDROP", ..] => {
            "only streams and tables can be brought back: UNDROP STREAM name [AS name]".into()
        }
        ["ALTER", ..] => "ALTER applies only to views, roles and the owners of objects".into(),
        ["COPY", ..] => {
            "COPY is not supported here, except TO 'url': use INSERT, read_csv, the ingest command \
             or the append call"
                .into()
        }
        ["SET" | "RESET" | "SHOW", ..] => {
            format!(
                "{first} of settings is not supported: only sessions of the PostgreSQL \
                 protocol have them; {STATEMENTS}"
            )
        }
        ["BEGIN" | "START" | "COMMIT" | "ROLLBACK" | "END" | "SAVEPOINT", ..] => {
            format!(
                "{first} is not supported here: it needs the PostgreSQL protocol, or a plain BEGIN \
                 in alluvium sql; a transaction over HTTP, or transaction() of the Rust or Python \
                 client, begins and ends without such statements"
            )
        }
        ["KILL", ..] => {
            "KILL takes QUERY and the id that system.queries shows, or TRANSACTION and one from \
             system.transactions: KILL QUERY '1-42'"
                .into()
        }
        ["EXPLAIN", ..] => {
            "EXPLAIN takes a query: SELECT, WITH or VALUES; or VIEW and a name".into()
        }
        ["SUBSCRIBE", ..] => {
            "SUBSCRIBE returns a stream of changes, not a single result: run it with `alluvium \
             sql` or over the PostgreSQL protocol, or use the Subscribe call"
                .into()
        }
        _ => {
            let known = [
                "SELECT", "WITH", "VALUES", "EXPLAIN", "INSERT", "CREATE", "DROP", "SHOW",
                "DESCRIBE",
            ];
            let hint = alluvium_formats::suggest::hint(first, known.into_iter());
            if !hint.is_empty() {
                return SqlError::syntax(format!("\"{first}\" does not start a statement{hint}"));
            }
            format!("{first} is not supported; {STATEMENTS}")
        }
    };
    SqlError::unsupported(reason)
}
