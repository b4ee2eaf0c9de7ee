//! The parser for statements about functions.
//!
//! ```text
//! CREATE [OR REPLACE] FUNCTION name ([[IN] [name] type [DEFAULT expression], …])
//!     RETURNS {type | SETOF type | SETOF table | TABLE (name type, …)}
//!     option … {AS 'query' | RETURN expression}
//! DROP FUNCTION [IF EXISTS] name [(parameters)], … [CASCADE | RESTRICT]
//! ALTER FUNCTION name [(parameters)] OWNER TO role
//! ```

use alluvium_core::foreign::ForeignKind;
use alluvium_core::meta::access::{Granted, Object, Privilege};
use alluvium_core::schema::ColumnType;
use alluvium_formats::sql::dialect::Sql;
use alluvium_formats::sql::script::byte_finder;
use datafusion::sql::sqlparser::parser::Parser;
use datafusion::sql::sqlparser::tokenizer::{Token, TokenWithSpan};

use super::column_type::column_type;
use super::name::stream_name;
use super::words::{end, expect, identifier, is_word, list, words};
use crate::error::SqlError;
use crate::limits::parsing;

/// The options that make no difference, because each call is replaced by the body.
const IGNORED: [&str; 9] = [
    "IMMUTABLE",
    "STABLE",
    "VOLATILE",
    "CALLED ON NULL INPUT",
    "SECURITY INVOKER",
    "NOT LEAKPROOF",
    "PARALLEL SAFE",
    "PARALLEL RESTRICTED",
    "PARALLEL UNSAFE",
];

/// A statement about functions.
#[derive(Debug)]
#[expect(missing_docs, reason = "the parts are named after their clauses")]
pub enum FunctionStatement {
    Create { function: Function, or_replace: bool },
    Drop { functions: Vec<Signature>, if_exists: bool },
    SetOwner { name: String, owner: String },
}

/// The definition of a function.
#[derive(Clone, Debug)]
pub struct Function {
    /// The written name.
    pub name: String,
    /// The parameters.
    pub parameters: Vec<FunctionParameter>,
    /// The type of the result.
    pub returns: Returns,
    /// True if a null argument makes the result null or empty.
    pub is_strict: bool,
    /// The query.
    pub body: String,
    /// The text of the statement after the name.
    pub text: String,
}

/// A parameter of a function.
#[derive(Clone, Debug)]
#[expect(missing_docs, reason = "the parts are named after their clauses")]
pub struct FunctionParameter {
    pub name: Option<String>,
    pub column_type: ColumnType,
    pub default: Option<String>,
}

/// The result of a function.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Returns {
    /// One value.
    Value(ColumnType),
    /// Rows with one column.
    Values(ColumnType),
    /// Rows with these columns.
    Table(Vec<(String, ColumnType)>),
    /// Rows with the columns of the table that has this written name.
    RowsOf(String),
}

/// A reference to a function.
#[derive(Debug)]
pub struct Signature {
    /// The written name.
    pub name: String,
    /// The types of the parameters, if they are listed.
    pub types: Option<Vec<ColumnType>>,
}

impl Function {
    /// Parses a statement from the catalog.
    pub fn of_statement(sql: &str) -> Result<Function, SqlError> {
        let FunctionStatement::Create { function, .. } = parse(sql, super::spanned_tokens(sql)?)?
        else {
            return Err(SqlError::internal("a function is stored as another statement"));
        };
        Ok(function)
    }

    /// Returns the types of the parameters.
    pub fn types(&self) -> Vec<ColumnType> {
        self.parameters.iter().map(|parameter| parameter.column_type.clone()).collect()
    }
}

pub(super) fn is_function_statement(tokens: &[TokenWithSpan]) -> bool {
    let has = |index: usize, word: &str| {
        tokens.get(index).is_some_and(|token| is_word(&token.token, word))
    };
    let kind = if has(1, "OR") { 3 } else { 1 };
    has(kind, "FUNCTION") && ["CREATE", "DROP", "ALTER"].iter().any(|verb| has(0, verb))
}

/// Parses a statement. The tokens must not include whitespace.
pub(super) fn parse(sql: &str, tokens: Vec<TokenWithSpan>) -> Result<FunctionStatement, SqlError> {
    let sql = tokens.last().map_or(sql, |last| &sql[..byte_finder(sql)(last.span.end)]);
    parsing::metered(Sql, tokens.len(), |dialect| {
        let parser = &mut Parser::new(dialect).with_tokens_with_locations(tokens);
        let statement = if words(parser, &["DROP", "FUNCTION"]) {
            let if_exists = words(parser, &["IF", "EXISTS"]);
            let functions = list(parser, signature)?;
            // Nothing depends on a function.
            let _ = words(parser, &["CASCADE"]) || words(parser, &["RESTRICT"]);
            FunctionStatement::Drop { functions, if_exists }
        } else if words(parser, &["ALTER", "FUNCTION"]) {
            let name = signature(parser)?.name;
            expect(parser, "OWNER")?;
            expect(parser, "TO")?;
            FunctionStatement::SetOwner { name, owner: identifier(parser)? }
        } else {
            expect(parser, "CREATE")?;
            let or_replace = words(parser, &["OR", "REPLACE"]);
            expect(parser, "FUNCTION")?;
            FunctionStatement::Create { function: definition(parser, sql)?, or_replace }
        };
        end(parser, "the end of the statement").map(|()| statement)
    })
}

/// Parses what follows `ON FUNCTION`. The catalog keeps `EXECUTE` as `SELECT`.
pub(super) fn granted(parser: &mut Parser, privileges: &[String]) -> Result<Granted, SqlError> {
    if privileges.iter().any(|name| name != "execute" && name != "all") {
        return Err(SqlError::unsupported("the only privilege on a function is EXECUTE"));
    }
    let keys = list(parser, signature)?
        .into_iter()
        .map(|function| Object::Table(ForeignKind::Function.key(&function.name)));
    Ok(Granted::Privileges([Privilege::Select].into(), keys.collect()))
}

fn definition(parser: &mut Parser, sql: &str) -> Result<Function, SqlError> {
    let rest = |parser: &Parser| &sql[byte_finder(sql)(parser.get_current_token().span.end)..];
    let name = stream_name(parser)?;
    let text = rest(parser).to_owned();
    let parameters = parameters(parser)?;
    expect(parser, "RETURNS")?;
    let returns = returns(parser)?;
    let mut body = None;
    let mut is_strict = false;
    while parser.peek_token_ref().token != Token::EOF {
        if words(parser, &["STRICT"]) || words(parser, &["RETURNS", "NULL", "ON", "NULL", "INPUT"])
        {
            is_strict = true;
        } else if body.is_none() && words(parser, &["AS"]) {
            body = Some(match parser.next_token().token {
                Token::DollarQuotedString(text) => text.value,
                Token::SingleQuotedString(text) | Token::EscapedStringLiteral(text) => text,
                _ => return Err(no_body()),
            });
        } else if body.is_none() && words(parser, &["RETURN"]) {
            body = Some(format!("SELECT {}", rest(parser)));
            while parser.next_token().token != Token::EOF {}
        } else {
            option(parser)?;
        }
    }
    Ok(Function { name, parameters, returns, is_strict, body: body.ok_or_else(no_body)?, text })
}

fn no_body() -> SqlError {
    SqlError::syntax("write the body of a function as AS $$ SELECT … $$ or as RETURN expression")
}

fn option(parser: &mut Parser) -> Result<(), SqlError> {
    if words(parser, &["LANGUAGE"]) {
        if !parser.parse_identifier()?.value.eq_ignore_ascii_case("sql") {
            return Err(SqlError::unsupported("a function is one query in LANGUAGE sql"));
        }
    } else if words(parser, &["COST"]) || words(parser, &["ROWS"]) {
        parser.parse_number_value()?;
    } else if words(parser, &["SECURITY", "DEFINER"]) {
        return Err(SqlError::unsupported(
            "SECURITY DEFINER is not supported: let the function read a view, and grant SELECT \
             on that",
        ));
    } else if words(parser, &["BEGIN"]) {
        return Err(no_body());
    } else if !IGNORED.iter().any(|option| words(parser, &Vec::from_iter(option.split(' ')))) {
        end(parser, "LANGUAGE, IMMUTABLE, STABLE, STRICT, AS or RETURN")?;
    }
    Ok(())
}

fn signature(parser: &mut Parser) -> Result<Signature, SqlError> {
    let name = stream_name(parser)?;
    let listed =
        (parser.peek_token_ref().token == Token::LParen).then(|| parameters(parser)).transpose()?;
    let types =
        listed.map(|listed| listed.into_iter().map(|parameter| parameter.column_type).collect());
    Ok(Signature { name, types })
}

fn parameters(parser: &mut Parser) -> Result<Vec<FunctionParameter>, SqlError> {
    parser.expect_token(&Token::LParen)?;
    if parser.consume_token(&Token::RParen) {
        return Ok(Vec::new());
    }
    let parameters = list(parser, parameter)?;
    parser.expect_token(&Token::RParen)?;
    let mut seen = std::collections::BTreeSet::new();
    if let Some(name) =
        parameters.iter().flat_map(|parameter| &parameter.name).find(|name| !seen.insert(*name))
    {
        return Err(SqlError::syntax(format!("parameter \"{name}\" is given twice")));
    }
    Ok(parameters)
}

fn parameter(parser: &mut Parser) -> Result<FunctionParameter, SqlError> {
    if ["OUT", "INOUT", "VARIADIC"].iter().any(|mode| words(parser, &[mode])) {
        return Err(SqlError::unsupported(
            "a function has only IN parameters: use RETURNS TABLE, or pass an array",
        ));
    }
    words(parser, &["IN"]);
    // A second word begins the type, unless it continues one.
    let second = &parser.peek_nth_token_ref(1).token;
    let continues = ["PRECISION", "VARYING", "WITH", "WITHOUT", "ARRAY", "DEFAULT"];
    let has_name =
        matches!(second, Token::Word(_)) && !continues.iter().any(|word| is_word(second, word));
    let name = has_name.then(|| identifier(parser)).transpose()?;
    let column_type = value_type(parser)?;
    let has_default = words(parser, &["DEFAULT"]) || parser.consume_token(&Token::Eq);
    let default = has_default.then(|| parser.parse_expr()).transpose()?;
    Ok(FunctionParameter { name, column_type, default: default.map(super::stored_text::print) })
}

/// Parses a type. As in PostgreSQL, a function ignores the precision of a number.
fn value_type(parser: &mut Parser) -> Result<ColumnType, SqlError> {
    Ok(match column_type(parser)? {
        ColumnType::Numeric { scale, .. } => {
            ColumnType::Numeric { precision: 38, scale: scale.max(10) }
        }
        other => other,
    })
}

fn returns(parser: &mut Parser) -> Result<Returns, SqlError> {
    if words(parser, &["TRIGGER"]) || words(parser, &["VOID"]) {
        return Err(SqlError::unsupported(
            "a function only computes a result: derive rows with a materialized view",
        ));
    }
    if words(parser, &["TABLE"]) {
        parser.expect_token(&Token::LParen)?;
        let columns = list(parser, |parser| Ok((identifier(parser)?, value_type(parser)?)))?;
        parser.expect_token(&Token::RParen)?;
        return Ok(Returns::Table(columns));
    }
    if !words(parser, &["SETOF"]) {
        return value_type(parser).map(Returns::Value);
    }
    value_type(parser).map(Returns::Values).or_else(|_| {
        parser.prev_token();
        stream_name(parser).map(Returns::RowsOf)
    })
}
