//! The parser for statements about foreign data.
//!
//! ```text
//! {CREATE | ALTER} SECRET name AS 'value'
//! CREATE SERVER name FOREIGN DATA WRAPPER wrapper OPTIONS (option {'value' | SECRET name}, …)
//! ALTER SERVER name OPTIONS ([ADD | SET] option {'value' | SECRET name} | DROP option, …)
//! CREATE FOREIGN TABLE name [(column type, …)] SERVER server [options]
//! IMPORT FOREIGN SCHEMA schema [{LIMIT TO | EXCEPT} (table, …)] FROM SERVER server INTO schema
//! CREATE SOURCE name [(column type, …)] FROM remote INTO name [options]
//! CREATE SOURCE name FROM SERVER server SCHEMA schema [{LIMIT TO | EXCEPT} (table, …)]
//!     INTO SCHEMA schema [options]
//! ALTER SOURCE name {{ADD | DROP} TABLE table, … | SET options | MERGE SOURCE name, …}
//! WAIT FOR SOURCE name [LSN 'position']
//! AUDIT SOURCE name [TABLE table] [options]
//! CREATE SINK name FROM name INTO remote [options]
//! {PAUSE | RESUME} {SOURCE | SINK} name
//! DROP kind [IF EXISTS] name, … [CASCADE | RESTRICT]
//! COPY {(query) | table} TO 'url' [options]
//! remote: foreign table | 'url' | SERVER server TOPIC 'topic'
//! options: [OPTIONS | WITH] (option [=] value, …)
//! ```
//!
//! Every `CREATE` takes `IF NOT EXISTS` before the name.

use alluvium_core::foreign::{ForeignKind, Options, Server, Wrapper};
use alluvium_core::meta::access::caller::Secret;
use alluvium_core::schema::Column;
use alluvium_formats::sql::dialect::Sql;
use datafusion::sql::sqlparser::parser::Parser;
use datafusion::sql::sqlparser::tokenizer::{Token, TokenWithSpan};

use super::columns::column_list;
use super::name::{simple_name, stream_name};
use super::words::{end, expect, identifier, is_word, list, names, words};
use super::{Read, parse_query};
use crate::error::{ErrorKind, SqlError};

/// A statement about foreign data.
#[derive(Debug)]
#[expect(missing_docs, reason = "the parts are named after their clauses")]
pub enum ForeignStatement {
    Create { name: String, if_not_exists: bool, object: NewObject },
    AlterSecret { name: String, value: Secret },
    AlterServer { name: String, changes: Vec<(String, Option<Value>)> },
    AlterSource { name: String, change: SourceChange },
    Wait { name: String, lsn: Option<String> },
    Audit { name: String, table: Option<(Option<String>, String)>, repairs: bool },
    Import(Import),
    Pause { kind: ForeignKind, name: String, is_paused: bool },
    Drop { kind: ForeignKind, names: Vec<String>, if_exists: bool, cascade: bool },
    Copy { query: Box<Read>, url: String, options: Options },
}

/// An object as its `CREATE` statement describes it.
#[derive(Debug)]
#[expect(missing_docs, reason = "the parts are named after their clauses")]
pub enum NewObject {
    Secret(Secret),
    Server(Server),
    /// Without columns, it gets those of the remote data.
    Table {
        columns: Option<Vec<Column>>,
        server: String,
        options: Options,
    },
    Link(NewLink),
    SchemaSource {
        from: Import,
        options: Options,
    },
}

/// The action of `ALTER SOURCE`. A table has an optional schema.
#[derive(Debug)]
#[expect(missing_docs, reason = "the parts are named after their clauses")]
pub enum SourceChange {
    AddTables(Vec<(Option<String>, String)>),
    DropTables(Vec<(Option<String>, String)>),
    Set(Options),
    Merge(Vec<String>),
}

/// A source or a sink.
#[derive(Debug)]
#[expect(missing_docs, reason = "the parts are named after their clauses")]
pub struct NewLink {
    pub kind: ForeignKind,
    pub local: String,
    pub remote: RemoteEnd,
    /// The columns that a source declares.
    pub columns: Option<Vec<Column>>,
    pub options: Options,
}

/// The way in which a source or sink names foreign data.
#[derive(Debug)]
#[expect(missing_docs, reason = "the parts are named after their clauses")]
pub enum RemoteEnd {
    Table(String),
    Url(String),
    Topic { server: String, topic: String },
}

/// The value of a server's option.
#[derive(Debug)]
#[expect(missing_docs, reason = "the parts are named after their clauses")]
pub enum Value {
    Text(String),
    /// The name of the secret that holds it.
    Secret(String),
}

/// The tables of `IMPORT FOREIGN SCHEMA`, or of a source of a schema.
#[derive(Debug)]
#[expect(missing_docs, reason = "the parts are named after their clauses")]
pub struct Import {
    pub schema: String,
    pub only: Option<Vec<String>>,
    pub except: Vec<String>,
    pub server: String,
    pub into: String,
}

impl NewObject {
    /// Returns the kind of the object.
    pub fn kind(&self) -> ForeignKind {
        match self {
            NewObject::Secret(_) => ForeignKind::Secret,
            NewObject::Server(_) => ForeignKind::Server,
            NewObject::Table { .. } => ForeignKind::Table,
            NewObject::Link(link) => link.kind,
            NewObject::SchemaSource { .. } => ForeignKind::Source,
        }
    }
}

/// Sets the options of a server, and removes those without a value.
pub fn change_options(server: &mut Server, changes: Vec<(String, Option<Value>)>) {
    for (name, value) in changes {
        server.options.remove(&name);
        server.secrets.remove(&name);
        match value {
            Some(Value::Text(text)) => server.options.insert(name, text),
            Some(Value::Secret(secret)) => server.secrets.insert(name, secret),
            None => None,
        };
    }
}

/// Returns true if these leading words start a statement of this module, other than `COPY`.
pub(super) fn is_foreign_statement(words: &[&str]) -> bool {
    matches!(
        words,
        ["CREATE" | "ALTER" | "DROP", "SECRET" | "SERVER" | "FOREIGN" | "SOURCE" | "SINK", ..]
            | ["CREATE", "USER", "MAPPING", "FOR" | "IF"]
            | ["PAUSE" | "RESUME", "SOURCE" | "SINK", ..]
            | ["IMPORT", "FOREIGN", ..]
            | ["WAIT", "FOR", "SOURCE", ..]
            | ["AUDIT", "SOURCE", ..]
    )
}

/// Returns true for a `COPY` that writes a file, and so sends no rows to the client.
pub fn is_copy_to_file(sql: &str) -> bool {
    super::tokens(sql).is_ok_and(|tokens| copy_target(tokens.iter()).is_some())
}

/// Returns the index of `TO` in a `COPY` that writes a file.
pub(super) fn copy_target<'a>(tokens: impl Iterator<Item = &'a Token>) -> Option<usize> {
    let (mut tokens, mut depth) = (tokens.enumerate().peekable(), 0);
    tokens.next().filter(|(_, first)| is_word(first, "COPY"))?;
    while let Some((at, token)) = tokens.next() {
        depth += i64::from(*token == Token::LParen) - i64::from(*token == Token::RParen);
        if depth == 0 && is_word(token, "TO") {
            return matches!(tokens.peek(), Some((_, Token::SingleQuotedString(_)))).then_some(at);
        }
    }
    None
}

/// Parses a `COPY` whose `TO` is at this index.
pub(super) fn parse_copy(
    mut tokens: Vec<TokenWithSpan>,
    to: usize,
) -> Result<ForeignStatement, SqlError> {
    let parser = &mut Parser::new(&Sql).with_tokens_with_locations(tokens.split_off(to + 1));
    let (url, options) = (text(parser)?, options(parser)?);
    end(parser, "the end of the statement")?;
    let query = match &tokens[1..to] {
        [open, query @ .., close]
            if open.token == Token::LParen && close.token == Token::RParen =>
        {
            query.to_vec()
        }
        table if table.iter().all(|it| matches!(it.token, Token::Word(_) | Token::Period)) => {
            [&[TokenWithSpan::new(Token::make_keyword("TABLE"), tokens[0].span)], table].concat()
        }
        _ => {
            return Err(SqlError::syntax(
                "COPY to a file takes a table, or a query in parentheses",
            ));
        }
    };
    Ok(ForeignStatement::Copy { query: Box::new(parse_query(query)?), url, options })
}

/// Parses a statement. The tokens must not include whitespace.
pub(super) fn parse(tokens: Vec<TokenWithSpan>) -> Result<ForeignStatement, SqlError> {
    let names_secret = tokens.get(1).is_some_and(|it| is_word(&it.token, "SECRET"));
    let parser = &mut Parser::new(&Sql).with_tokens_with_locations(tokens);
    let parsed =
        statement(parser).and_then(|it| end(parser, "the end of the statement").map(|()| it));
    match parsed {
        // The parser's own message would quote the value.
        Err(error) if error.kind() == ErrorKind::Syntax && names_secret => Err(SqlError::syntax(
            "write CREATE SECRET name AS 'value', ALTER SECRET name AS 'value' or DROP SECRET name",
        )),
        parsed => parsed,
    }
}

fn statement(parser: &mut Parser) -> Result<ForeignStatement, SqlError> {
    if words(parser, &["CREATE", "USER", "MAPPING"]) {
        return Err(SqlError::unsupported(
            "there are no user mappings: give the server the options user 'name' and password \
             SECRET name, and GRANT USAGE ON FOREIGN SERVER",
        ));
    }
    if words(parser, &["IMPORT", "FOREIGN", "SCHEMA"]) {
        return import(parser).map(ForeignStatement::Import);
    }
    if words(parser, &["WAIT", "FOR", "SOURCE"]) {
        let name = simple_name(parser)?;
        let lsn = words(parser, &["LSN"]).then(|| text(parser)).transpose()?;
        return Ok(ForeignStatement::Wait { name, lsn });
    }
    let verb = identifier(parser)?;
    let is_next = |kind: &ForeignKind| words(parser, &Vec::from_iter(kind.name().split(' ')));
    let Some(kind) = ForeignKind::ALL.into_iter().find(is_next) else {
        return Err(SqlError::unsupported(
            "only FOREIGN TABLE is supported; the wrappers are built in",
        ));
    };
    let name_of = if kind == ForeignKind::Table { stream_name } else { simple_name };
    Ok(match (verb.as_str(), kind) {
        ("create", _) => {
            let (if_not_exists, name) = (words(parser, &["IF", "NOT", "EXISTS"]), name_of(parser)?);
            ForeignStatement::Create { name, if_not_exists, object: new_object(parser, kind)? }
        }
        ("drop", _) => {
            let (if_exists, names) = (words(parser, &["IF", "EXISTS"]), list(parser, name_of)?);
            let cascade = !words(parser, &["RESTRICT"]) && words(parser, &["CASCADE"]);
            ForeignStatement::Drop { kind, names, if_exists, cascade }
        }
        ("alter", ForeignKind::Secret) => {
            ForeignStatement::AlterSecret { name: name_of(parser)?, value: secret(parser)? }
        }
        ("alter", ForeignKind::Server) => ForeignStatement::AlterServer {
            name: name_of(parser)?,
            changes: server_options(parser)?,
        },
        ("alter", ForeignKind::Source) => {
            ForeignStatement::AlterSource { name: name_of(parser)?, change: source_change(parser)? }
        }
        ("audit", _) => audit(parser)?,
        ("pause" | "resume", _) => {
            ForeignStatement::Pause { kind, name: name_of(parser)?, is_paused: verb == "pause" }
        }
        _ => {
            let kind = kind.name();
            return Err(SqlError::unsupported(format!(
                "a {kind} cannot be altered: drop it and create it again"
            )));
        }
    })
}

fn new_object(parser: &mut Parser, kind: ForeignKind) -> Result<NewObject, SqlError> {
    Ok(match kind {
        ForeignKind::Function => return Err(SqlError::internal("a function is not foreign data")),
        ForeignKind::Secret => NewObject::Secret(secret(parser)?),
        ForeignKind::Server => {
            ["FOREIGN", "DATA", "WRAPPER"].into_iter().try_for_each(|word| expect(parser, word))?;
            let wrapper = wrapper(parser)?;
            let mut server = Server { wrapper, options: Options::new(), secrets: Options::new() };
            change_options(&mut server, server_options(parser)?);
            NewObject::Server(server)
        }
        ForeignKind::Table => {
            let columns = optional_columns(parser)?;
            expect(parser, "SERVER")?;
            NewObject::Table { columns, server: simple_name(parser)?, options: options(parser)? }
        }
        ForeignKind::Source if is_schema_source(parser) => schema_source(parser)?,
        ForeignKind::Source => {
            let columns = optional_columns(parser)?;
            let remote = expect(parser, "FROM").and_then(|()| remote_end(parser))?;
            let local = expect(parser, "INTO").and_then(|()| stream_name(parser))?;
            NewObject::Link(NewLink { kind, local, remote, columns, options: options(parser)? })
        }
        ForeignKind::Sink => {
            let local = expect(parser, "FROM").and_then(|()| stream_name(parser))?;
            let remote = expect(parser, "INTO").and_then(|()| remote_end(parser))?;
            NewObject::Link(NewLink {
                kind,
                local,
                remote,
                columns: None,
                options: options(parser)?,
            })
        }
    })
}

fn is_schema_source(parser: &Parser) -> bool {
    let has = |at, word| is_word(&parser.peek_nth_token_ref(at).token, word);
    has(1, "SERVER") && !has(2, "INTO") && has(3, "SCHEMA")
}

fn schema_source(parser: &mut Parser) -> Result<NewObject, SqlError> {
    ["FROM", "SERVER"].into_iter().try_for_each(|word| expect(parser, word))?;
    let server = simple_name(parser)?;
    let schema = expect(parser, "SCHEMA").and_then(|()| identifier(parser))?;
    let only = words(parser, &["LIMIT", "TO"]).then(|| names(parser)).transpose()?;
    let except = words(parser, &["EXCEPT"]).then(|| names(parser)).transpose()?.unwrap_or_default();
    ["INTO", "SCHEMA"].into_iter().try_for_each(|word| expect(parser, word))?;
    let from = Import { schema, only, except, server, into: simple_name(parser)? };
    Ok(NewObject::SchemaSource { from, options: options(parser)? })
}

fn source_change(parser: &mut Parser) -> Result<SourceChange, SqlError> {
    if words(parser, &["ADD", "TABLE"]) {
        list(parser, source_table).map(SourceChange::AddTables)
    } else if words(parser, &["DROP", "TABLE"]) {
        list(parser, source_table).map(SourceChange::DropTables)
    } else if words(parser, &["MERGE", "SOURCE"]) {
        list(parser, simple_name).map(SourceChange::Merge)
    } else if words(parser, &["SET"]) {
        options(parser).map(SourceChange::Set)
    } else {
        Err(SqlError::syntax("ALTER SOURCE takes ADD TABLE, DROP TABLE, SET or MERGE SOURCE"))
    }
}

fn source_table(parser: &mut Parser) -> Result<(Option<String>, String), SqlError> {
    let first = identifier(parser)?;
    if parser.consume_token(&Token::Period) {
        return Ok((Some(first), identifier(parser)?));
    }
    Ok((None, first))
}

fn audit(parser: &mut Parser) -> Result<ForeignStatement, SqlError> {
    let name = simple_name(parser)?;
    let table = words(parser, &["TABLE"]).then(|| source_table(parser)).transpose()?;
    let mut options = options(parser)?;
    match options.remove("repair").map_or(Ok(false), |value| value.parse::<bool>()) {
        Ok(repairs) if options.is_empty() => Ok(ForeignStatement::Audit { name, table, repairs }),
        _ => Err(SqlError::invalid("AUDIT SOURCE takes only repair = true or false")),
    }
}

pub(super) fn wrapper(parser: &mut Parser) -> Result<Wrapper, SqlError> {
    let name = identifier(parser)?;
    let name = name.strip_suffix("_fdw").unwrap_or(&name);
    Wrapper::ALL.into_iter().find(|wrapper| wrapper.name() == name).ok_or_else(|| {
        let known = Wrapper::ALL.map(Wrapper::name).join(", ");
        SqlError::unsupported(format!("there is no wrapper \"{name}\"; the wrappers are {known}"))
    })
}

/// Parses columns that are given as a text, without parentheses.
pub fn parse_columns(text: &str) -> Result<Vec<Column>, SqlError> {
    let tokens = [vec![Token::LParen], super::tokens(text)?, vec![Token::RParen]].concat();
    let parser = &mut Parser::new(&Sql).with_tokens(tokens);
    let columns = columns(parser)?;
    end(parser, "the end of the columns")?;
    Ok(columns)
}

fn optional_columns(parser: &mut Parser) -> Result<Option<Vec<Column>>, SqlError> {
    let has_columns = parser.peek_token_ref().token == Token::LParen;
    has_columns.then(|| columns(parser)).transpose()
}

/// Parses columns. NOT NULL is accepted and not kept, since nothing here could enforce it.
fn columns(parser: &mut Parser) -> Result<Vec<Column>, SqlError> {
    let elements = column_list(parser)?;
    if elements.declarations != Default::default() {
        return Err(SqlError::unsupported("foreign data can have no constraints or sequences"));
    }
    let plain = elements.columns.into_iter().map(|mut column| {
        column.options.declared = None;
        if column.options != Default::default() {
            return Err(SqlError::unsupported(format!(
                "column \"{}\" of foreign data can have only a name and a type",
                column.name
            )));
        }
        Ok(Column { nullable: true, ..column })
    });
    plain.collect()
}

fn remote_end(parser: &mut Parser) -> Result<RemoteEnd, SqlError> {
    if is_word(&parser.peek_nth_token_ref(2).token, "TOPIC")
        && is_word(&parser.peek_token_ref().token, "SERVER")
        && !is_word(&parser.peek_nth_token_ref(1).token, "INTO")
    {
        let server = expect(parser, "SERVER").and_then(|()| simple_name(parser))?;
        let topic = expect(parser, "TOPIC").and_then(|()| text(parser))?;
        return Ok(RemoteEnd::Topic { server, topic });
    }
    match parser.peek_token_ref().token {
        Token::SingleQuotedString(_) => text(parser).map(RemoteEnd::Url),
        _ => stream_name(parser).map(RemoteEnd::Table),
    }
}

fn import(parser: &mut Parser) -> Result<Import, SqlError> {
    let schema = identifier(parser)?;
    let only = words(parser, &["LIMIT", "TO"]).then(|| names(parser)).transpose()?;
    let except = words(parser, &["EXCEPT"]).then(|| names(parser)).transpose()?.unwrap_or_default();
    ["FROM", "SERVER"].into_iter().try_for_each(|word| expect(parser, word))?;
    let server = simple_name(parser)?;
    expect(parser, "INTO")?;
    Ok(Import { schema, only, except, server, into: simple_name(parser)? })
}

fn secret(parser: &mut Parser) -> Result<Secret, SqlError> {
    expect(parser, "AS")?;
    text(parser).map(Secret::new)
}

fn server_options(parser: &mut Parser) -> Result<Vec<(String, Option<Value>)>, SqlError> {
    expect(parser, "OPTIONS")?;
    in_parentheses(parser, |parser| {
        let drops = words(parser, &["DROP"]);
        let _ = drops || words(parser, &["ADD"]) || words(parser, &["SET"]);
        let name = identifier(parser)?;
        let value = match drops {
            true => None,
            false if words(parser, &["SECRET"]) => Some(Value::Secret(simple_name(parser)?)),
            false => Some(Value::Text(value(parser)?)),
        };
        Ok((name, value))
    })
}

fn options(parser: &mut Parser) -> Result<Options, SqlError> {
    let is_announced = words(parser, &["OPTIONS"]) || words(parser, &["WITH"]);
    if !is_announced && parser.peek_token_ref().token != Token::LParen {
        return Ok(Options::new());
    }
    let options = in_parentheses(parser, |parser| {
        let name = identifier(parser)?;
        let is_flag = matches!(parser.peek_token_ref().token, Token::Comma | Token::RParen);
        Ok((name, if is_flag { "true".into() } else { value(parser)? }))
    });
    Ok(options?.into_iter().collect())
}

/// Parses a list of options, none of which may be given twice.
fn in_parentheses<T>(
    parser: &mut Parser,
    option: fn(&mut Parser) -> Result<(String, T), SqlError>,
) -> Result<Vec<(String, T)>, SqlError> {
    parser.expect_token(&Token::LParen)?;
    let options = list(parser, option)?;
    parser.expect_token(&Token::RParen)?;
    let mut seen = std::collections::BTreeSet::new();
    if let Some((name, _)) = options.iter().find(|(name, _)| !seen.insert(name)) {
        return Err(SqlError::syntax(format!("option {name} is given twice")));
    }
    Ok(options)
}

/// Parses a text, a number or a word, after an optional `=` or `=>`.
fn value(parser: &mut Parser) -> Result<String, SqlError> {
    let _ = parser.consume_token(&Token::Eq) || parser.consume_token(&Token::RArrow);
    match parser.peek_token().token {
        Token::Word(_) => identifier(parser),
        Token::Number(..) => Ok(parser.next_token().token.to_string()),
        _ => text(parser),
    }
}

fn text(parser: &mut Parser) -> Result<String, SqlError> {
    let token = parser.next_token();
    match token.token {
        Token::SingleQuotedString(text) | Token::EscapedStringLiteral(text) => Ok(text),
        _ => Ok(parser.expected("a text in single quotes", token)?),
    }
}
