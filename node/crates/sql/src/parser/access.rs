//! The parser for role, grant and policy statements, which follow PostgreSQL's syntax.
//!
//! ```text
//! CREATE USER | ROLE [IF NOT EXISTS] name [WITH] [LOGIN | NOLOGIN] [PASSWORD '…'] [WITH (quotas)]
//! ALTER USER | ROLE name [WITH] [LOGIN | NOLOGIN] [PASSWORD '…'] [SET (quotas)]
//! DROP USER | ROLE [IF EXISTS] name
//! GRANT SELECT, INSERT, APPEND, UPDATE, DELETE | ALL [PRIVILEGES]
//!     ON [STREAM | VIEW | TABLE] name, … TO role, …
//! GRANT CREATE, OPERATE, ADMIN ON CLUSTER TO role, …
//! GRANT role, … TO role, …
//! REVOKE … FROM role, …
//! CREATE POLICY name ON table [AS PERMISSIVE | RESTRICTIVE] [FOR ALL | command] [TO role, …]
//!     [USING (condition)] [WITH CHECK (condition)]
//! DROP POLICY [IF EXISTS] name ON table
//! GRANT CREATE ON SCHEMA name, … TO role, …
//! GRANT SELECT, USAGE ON CONSUMER 'owner/name', … TO role, …
//! SHOW USERS | ROLES | GRANTS
//! quotas: max_queries = 4, max_append_bytes_per_second = '10 MB', max_query_memory = none
//! ```
//!
//! Error messages never echo the token in a password's position.

use std::collections::BTreeSet;

use alluvium_core::foreign::{ForeignKind, Wrapper};
use alluvium_core::meta::access::caller::Secret;
use alluvium_core::meta::access::{
    AccessCommand, CONDITION_BYTES_MAX, Granted, Object, Policy, PolicyClauses, Privilege, Quota,
    QuotaChanges, RowCommand, consumers,
};
use alluvium_core::meta::{PUBLIC, check_role_name};
use alluvium_formats::sql::dialect::Sql;
use alluvium_formats::sql::script::byte_finder;
use alluvium_formats::suggest;
use datafusion::sql::sqlparser::parser::Parser;
use datafusion::sql::sqlparser::tokenizer::{Token, TokenWithSpan};

use super::foreign;
use super::name::{simple_name, stream_name};
use super::stream::{pairs, set_once};
use super::words::{end, expect, identifier, is_word, list, words};
use crate::error::{SqlError, SqlState};
use crate::parser::tag::CommandTag;

/// Maximum length of a password, because key derivation reads all of it.
const PASSWORD_BYTES_MAX: usize = 1_024;

/// A statement about roles, grants or policies.
#[derive(Debug)]
#[expect(missing_docs, reason = "the parts are named after their clauses")]
pub enum AccessStatement {
    CreateRole {
        name: String,
        login: bool,
        password: Option<Secret>,
        if_not_exists: bool,
        quotas: QuotaChanges,
        tag: CommandTag,
    },
    AlterRole {
        name: String,
        login: Option<bool>,
        password: Option<Secret>,
        quotas: QuotaChanges,
        tag: CommandTag,
    },
    DropRole {
        name: String,
        if_exists: bool,
        tag: CommandTag,
    },
    Grant {
        granted: Granted,
        to: BTreeSet<String>,
    },
    Revoke {
        granted: Granted,
        from: BTreeSet<String>,
    },
    CreatePolicy {
        name: String,
        table: String,
        policy: Policy,
    },
    DropPolicy {
        name: String,
        table: String,
        if_exists: bool,
    },

    Show(ShowTarget),
}

/// The subject of a `SHOW` statement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the parts are named after their clauses")]
pub enum ShowTarget {
    Users,
    Roles,
    Grants,
}

impl AccessStatement {
    /// Returns true if the statement returns rows.
    pub fn has_rows(&self) -> bool {
        matches!(self, AccessStatement::Show(_))
    }

    /// Returns the command for a statement that maps directly to one.
    pub fn command(&self) -> Option<AccessCommand> {
        match self {
            AccessStatement::DropRole { name, if_exists, .. } => {
                Some(AccessCommand::DropRole { name: name.clone(), if_exists: *if_exists })
            }
            AccessStatement::Grant { granted, to } => {
                Some(AccessCommand::Grant { granted: granted.clone(), to: to.clone() })
            }
            AccessStatement::Revoke { granted, from } => {
                Some(AccessCommand::Revoke { granted: granted.clone(), from: from.clone() })
            }
            AccessStatement::DropPolicy { name, table, if_exists } => {
                let (name, table, if_exists) = (name.clone(), table.clone(), *if_exists);
                Some(AccessCommand::DropPolicy { name, table, if_exists })
            }

            AccessStatement::CreateRole { .. }
            | AccessStatement::AlterRole { .. }
            | AccessStatement::CreatePolicy { .. }
            | AccessStatement::Show(_) => None,
        }
    }
}

/// Returns true if these leading words start an access statement.
pub(crate) fn is_access_statement(words: &[&str]) -> bool {
    matches!(
        words,
        ["CREATE" | "ALTER" | "DROP", "USER" | "ROLE" | "POLICY", ..]
            | ["GRANT" | "REVOKE", ..]
            | ["SHOW", "USERS" | "ROLES" | "GRANTS"]
    )
}

/// Parses an access statement. The tokens must not include whitespace.
pub(crate) fn parse(
    sql: &str,
    leading: &[&str],
    tokens: Vec<TokenWithSpan>,
) -> Result<AccessStatement, SqlError> {
    let mut parser = Parser::new(&Sql).with_tokens_with_locations(tokens);
    parser.next_token();
    let statement = match leading {
        ["GRANT", ..] => {
            let granted = granted(&mut parser)?;
            expect(&mut parser, "TO")?;
            AccessStatement::Grant { granted, to: roles(&mut parser)? }
        }
        ["REVOKE", ..] => {
            let granted = granted(&mut parser)?;
            expect(&mut parser, "FROM")?;
            AccessStatement::Revoke { granted, from: roles(&mut parser)? }
        }
        ["SHOW", what, ..] => {
            parser.next_token();
            AccessStatement::Show(match *what {
                "USERS" => ShowTarget::Users,
                "ROLES" => ShowTarget::Roles,
                _ => ShowTarget::Grants,
            })
        }
        ["CREATE", "POLICY", ..] => {
            parser.next_token();
            create_policy(sql, &mut parser)?
        }
        ["ALTER", "POLICY", ..] => {
            return Err(SqlError::unsupported(
                "ALTER POLICY is not supported: create the new policy, and then drop the old one",
            ));
        }
        ["DROP", "POLICY", ..] => {
            parser.next_token();
            let if_exists = words(&mut parser, &["IF", "EXISTS"]);
            let name = role(&mut parser)?;
            expect(&mut parser, "ON")?;
            AccessStatement::DropPolicy { name, table: table(&mut parser)?, if_exists }
        }
        [verb, what, ..] => {
            parser.next_token();
            about_role(&mut parser, verb, *what == "USER")?
        }
        _ => return Err(SqlError::syntax("a statement about roles was expected")),
    };
    end(&mut parser, "the end of the statement")?;
    Ok(statement)
}

fn about_role(parser: &mut Parser, verb: &str, is_user: bool) -> Result<AccessStatement, SqlError> {
    let noun = if is_user { "USER" } else { "ROLE" };
    if verb == "DROP" {
        let if_exists = words(parser, &["IF", "EXISTS"]);
        let tag = CommandTag::Drop(noun);
        return Ok(AccessStatement::DropRole { name: role(parser)?, if_exists, tag });
    }
    let is_new = verb == "CREATE";
    let if_not_exists = is_new && words(parser, &["IF", "NOT", "EXISTS"]);
    let name = role(parser)?;
    let (mut login, mut password, mut quotas) = (None, None, None);
    words(parser, &["WITH"]);
    loop {
        if words(parser, &["LOGIN"]) {
            login = Some(true);
        } else if words(parser, &["NOLOGIN"]) {
            login = Some(false);
        } else if words(parser, &["ENCRYPTED", "PASSWORD"]) || words(parser, &["PASSWORD"]) {
            password = Some(secret(parser)?);
        } else if matches!(parser.peek_token_ref().token, Token::EOF) {
            break;
        } else if words(parser, &["SET"])
            || words(parser, &["WITH"])
            || matches!(parser.peek_token_ref().token, Token::LParen)
        {
            set_once(&mut quotas, quota_changes(parser)?, "a list of quotas")?;
        } else {
            return Err(SqlError::syntax(
                "expected LOGIN, NOLOGIN, PASSWORD '…' or WITH (max_queries = …) after the role \
                 name",
            ));
        }
    }
    let quotas = quotas.unwrap_or_default();
    if is_new {
        let login = login.unwrap_or(is_user);
        let tag = CommandTag::Create(noun);
        return Ok(AccessStatement::CreateRole {
            name,
            login,
            password,
            if_not_exists,
            quotas,
            tag,
        });
    }
    if login.is_none() && password.is_none() && quotas.is_empty() {
        return Err(SqlError::syntax(
            "nothing to alter: specify LOGIN, NOLOGIN, PASSWORD '…' or SET (max_queries = …)",
        ));
    }
    let tag = CommandTag::Alter(noun);
    Ok(AccessStatement::AlterRole { name, login, password, quotas, tag })
}

/// Parses a quota list such as `(max_queries = 4, max_query_memory = none)`.
fn quota_changes(parser: &mut Parser) -> Result<QuotaChanges, SqlError> {
    let mut changes = QuotaChanges::new();
    for (name, value) in pairs(parser)? {
        let Some(quota) = Quota::ALL.into_iter().find(|quota| quota.name() == name) else {
            let known = Quota::ALL.map(Quota::name);
            let hint = suggest::hint(&name, known.into_iter());
            let known = known.join(", ");
            return Err(SqlError::invalid(format!(
                "\"{name}\" is not a quota{hint}; quotas are {known}"
            ))
            .with_state(SqlState::InvalidText));
        };
        let most = if value == "none" { None } else { Some(most(quota, &value)?) };
        if changes.insert(quota, most).is_some() {
            return Err(SqlError::invalid(format!("quota \"{name}\" is given twice")));
        }
    }
    Ok(changes)
}

/// Parses a positive integer. Byte quotas may have a unit, in powers of 1,024.
fn most(quota: Quota, value: &str) -> Result<u64, SqlError> {
    const UNITS: [(&str, u32); 3] = [("kb", 10), ("mb", 20), ("gb", 30)];
    let (units, wanted) = match quota {
        Quota::Queries => (&UNITS[..0], "a whole number from 1, or none"),
        Quota::AppendBytesPerSecond | Quota::QueryMemory => {
            (&UNITS[..], "bytes such as '64 MB', or none")
        }
    };
    let value = value.trim().to_lowercase();
    let unit = units.iter().find_map(|(unit, shift)| Some((value.strip_suffix(*unit)?, *shift)));
    let (number, shift) = unit.unwrap_or((&value, 0));
    let number = number.trim_end().parse::<u64>().ok();
    let most = number.and_then(|number| number.checked_mul(1 << shift));
    // The value must fit in a BIGINT.
    most.filter(|most| (1..=i64::MAX as u64).contains(most)).ok_or_else(|| {
        SqlError::invalid(format!("{} must be {wanted}, not '{value}'", quota.name()))
    })
}

fn secret(parser: &mut Parser) -> Result<Secret, SqlError> {
    let Token::SingleQuotedString(text) = parser.next_token().token else {
        return Err(SqlError::syntax("a password must be in single quotes"));
    };
    if text.is_empty() {
        return Err(SqlError::invalid("a password must not be empty"));
    }
    if PASSWORD_BYTES_MAX < text.len() {
        return Err(SqlError::invalid(format!(
            "a password has at most {PASSWORD_BYTES_MAX} bytes"
        )));
    }
    Ok(Secret::new(text))
}

/// Parses the part between GRANT and TO, or between REVOKE and FROM.
fn granted(parser: &mut Parser) -> Result<Granted, SqlError> {
    let mut names = Vec::new();
    let mut all = false;
    loop {
        let name = identifier(parser)?;
        all |= name == "all";
        names.push(name);
        if !parser.consume_token(&Token::Comma) {
            break;
        }
    }
    if all {
        words(parser, &["PRIVILEGES"]);
    }
    if !words(parser, &["ON"]) {
        return names.into_iter().map(checked).collect::<Result<_, _>>().map(Granted::Roles);
    }
    // A stream may itself be named "schema".
    let after = &parser.peek_nth_token_ref(1).token;
    let has_name =
        matches!(after, Token::Word(_)) && !is_word(after, "TO") && !is_word(after, "FROM");
    if matches!(after, Token::SingleQuotedString(_)) && words(parser, &["CONSUMER"]) {
        return on_consumers(parser, &names);
    }
    if has_name && words(parser, &["CONSUMER"]) {
        return Err(SqlError::syntax(CONSUMER_FORM));
    }
    if has_name && words(parser, &["SCHEMA"]) {
        return on_schemas(parser, &names);
    }
    if has_name && words(parser, &["FUNCTION"]) {
        return super::function::granted(parser, &names);
    }
    if has_name && words(parser, &["SEQUENCE"]) {
        return on_sequences(parser, &names);
    }
    if words(parser, &["FOREIGN", "SERVER"]) {
        let servers =
            list(parser, simple_name)?.into_iter().map(|name| ForeignKind::Server.key(&name));
        return on_foreign(&names, servers, &[Privilege::Select, Privilege::Insert]);
    }
    if words(parser, &["FOREIGN", "DATA", "WRAPPER"]) {
        let wrappers = list(parser, foreign::wrapper)?.into_iter().map(Wrapper::key);
        return on_foreign(&names, wrappers, &[Privilege::Select]);
    }
    let is_cluster = words(parser, &["CLUSTER"]);
    let objects: BTreeSet<Object> = if is_cluster {
        BTreeSet::from([Object::Cluster])
    } else {
        list(parser, table)?.into_iter().map(Object::Table).collect()
    };
    let privileges = if all && is_cluster {
        Privilege::ALL.into_iter().filter(|privilege| !privilege.is_of_tables()).collect()
    } else if all {
        BTreeSet::from([Privilege::Select, Privilege::Insert])
    } else {
        names.iter().map(|name| privilege(name)).collect::<Result<_, _>>()?
    };
    Ok(Granted::Privileges(privileges, objects))
}

/// Returns privileges on servers or wrappers. The catalog keeps `USAGE` as `SELECT`.
fn on_foreign(
    names: &[String],
    keys: impl Iterator<Item = String>,
    all: &[Privilege],
) -> Result<Granted, SqlError> {
    let mut privileges = BTreeSet::new();
    for name in names {
        privileges.extend(match name.as_str() {
            "all" => all,
            "usage" => &[Privilege::Select],
            "insert" if all.contains(&Privilege::Insert) => &[Privilege::Insert],
            _ => {
                return Err(SqlError::unsupported(
                    "the privileges are USAGE, and on a server also INSERT",
                ));
            }
        });
    }
    Ok(Granted::Privileges(privileges, keys.map(Object::Table).collect()))
}

/// Parses the sequences of a grant. `USAGE` is kept as the right to append.
fn on_sequences(parser: &mut Parser, names: &[String]) -> Result<Granted, SqlError> {
    let mut privileges = BTreeSet::new();
    for name in names {
        privileges.extend(match name.as_str() {
            "all" => [Privilege::Select, Privilege::Append, Privilege::Update].as_slice(),
            "select" => &[Privilege::Select],
            "usage" => &[Privilege::Append],
            "update" => &[Privilege::Update],
            _ => {
                let reason = "the privileges on a sequence are USAGE, SELECT and UPDATE";
                return Err(SqlError::unsupported(reason));
            }
        });
    }
    let sequences = list(parser, stream_name)?.into_iter().map(Object::Table);
    Ok(Granted::Privileges(privileges, sequences.collect()))
}

const CONSUMER_FORM: &str = "name a consumer in quotes and with its owner, as in 'ann/mailer'";

/// Parses the names after `ON CONSUMER`.
fn on_consumers(parser: &mut Parser, names: &[String]) -> Result<Granted, SqlError> {
    let mut privileges = BTreeSet::new();
    for name in names {
        privileges.extend(match name.as_str() {
            "all" => &[Privilege::Select, consumers::USAGE][..],
            "select" => &[Privilege::Select],
            "usage" => &[consumers::USAGE],
            _ => return Err(SqlError::unsupported("a consumer's privileges are SELECT and USAGE")),
        });
    }
    let keys = list(parser, |parser| {
        let key = parser.parse_literal_string()?;
        consumers::parse_key(&key).map(|_| key).ok_or_else(|| SqlError::syntax(CONSUMER_FORM))
    })?;
    Ok(Granted::Privileges(privileges, keys.into_iter().map(Object::Consumer).collect()))
}

/// Parses the names after `ON SCHEMA`.
fn on_schemas(parser: &mut Parser, privileges: &[String]) -> Result<Granted, SqlError> {
    let schemas = list(parser, simple_name)?;
    if privileges.iter().any(|name| name != "create" && name != "all") {
        return Err(SqlError::unsupported(
            "the only privilege on a schema is CREATE: every role may use every schema, and needs \
             SELECT or INSERT on the streams and views in it",
        ));
    }
    if schemas.iter().any(|schema| schema == PUBLIC) {
        return Err(SqlError::unsupported(
            "schema \"public\" has no privileges of its own: write CREATE ON CLUSTER",
        ));
    }
    let schemas = schemas.into_iter().map(Object::Schema).collect();
    Ok(Granted::Privileges([Privilege::Create].into(), schemas))
}

fn privilege(name: &str) -> Result<Privilege, SqlError> {
    let found = Privilege::ALL
        .into_iter()
        .find(|privilege| privilege.to_string().eq_ignore_ascii_case(name));
    found.ok_or_else(|| {
        let known = Privilege::ALL.map(|privilege| privilege.to_string()).join(", ");
        SqlError::unsupported(format!(
            "\"{name}\" is not a privilege; privileges are {known} and ALL"
        ))
    })
}

/// Parses `orders` or `STREAM orders`. A stream may itself be named "stream".
fn table(parser: &mut Parser) -> Result<String, SqlError> {
    if matches!(parser.peek_nth_token(1).token, Token::Word(_)) {
        let is_named =
            |word: &str| word.eq_ignore_ascii_case("TO") || word.eq_ignore_ascii_case("FROM");
        let next_ends = match parser.peek_nth_token(1).token {
            Token::Word(word) => word.quote_style.is_none() && is_named(&word.value),
            _ => false,
        };
        if !next_ends {
            let _ = words(parser, &["MATERIALIZED"]);
            let _ =
                words(parser, &["STREAM"]) || words(parser, &["VIEW"]) || words(parser, &["TABLE"]);
        }
    }
    stream_name(parser)
}

fn roles(parser: &mut Parser) -> Result<BTreeSet<String>, SqlError> {
    let mut roles = BTreeSet::from([role(parser)?]);
    while parser.consume_token(&Token::Comma) {
        roles.insert(role(parser)?);
    }
    Ok(roles)
}

fn role(parser: &mut Parser) -> Result<String, SqlError> {
    checked(identifier(parser)?)
}

fn checked(name: String) -> Result<String, SqlError> {
    check_role_name(&name).map_err(|error| SqlError::invalid(error.to_string()))?;
    Ok(name)
}

/// Parses what follows `CREATE POLICY`.
fn create_policy(sql: &str, parser: &mut Parser) -> Result<AccessStatement, SqlError> {
    let name = role(parser)?;
    expect(parser, "ON")?;
    let table = table(parser)?;
    let is_restrictive = words(parser, &["AS", "RESTRICTIVE"]);
    if !is_restrictive {
        words(parser, &["AS", "PERMISSIVE"]);
    }
    let command = if words(parser, &["FOR"]) { policy_command(parser)? } else { None };
    let is_public = !words(parser, &["TO"]);
    let roles = if is_public { BTreeSet::new() } else { roles(parser)? };
    let using = words(parser, &["USING"]).then(|| condition(sql, parser)).transpose()?;
    let check = words(parser, &["WITH", "CHECK"]).then(|| condition(sql, parser)).transpose()?;
    if using.is_none() && check.is_none() {
        let token = parser.next_token();
        return Ok(parser.expected("USING (condition) or WITH CHECK (condition)", token)?);
    }
    if command == Some(RowCommand::Insert) && using.is_some() {
        return Err(SqlError::syntax("a policy FOR INSERT takes WITH CHECK instead of USING"));
    }
    if matches!(command, Some(RowCommand::Select | RowCommand::Delete)) && check.is_some() {
        return Err(SqlError::syntax(
            "a policy FOR SELECT or DELETE takes USING instead of WITH CHECK",
        ));
    }
    let clauses = Some(PolicyClauses { command, check, is_public, is_restrictive });
    let policy = Policy { roles, condition: using.unwrap_or_default(), clauses };
    Ok(AccessStatement::CreatePolicy { name, table, policy })
}

/// Parses the word after `FOR`. Returns `None` for `ALL`.
fn policy_command(parser: &mut Parser) -> Result<Option<RowCommand>, SqlError> {
    let token = parser.next_token();
    let command =
        RowCommand::ALL.into_iter().find(|command| is_word(&token.token, command.keyword()));
    if command.is_none() && !is_word(&token.token, "ALL") {
        return Ok(parser.expected("ALL, SELECT, INSERT, UPDATE or DELETE", token)?);
    }
    Ok(command)
}

/// Parses a condition in parentheses, and returns its original text.
fn condition(sql: &str, parser: &mut Parser) -> Result<String, SqlError> {
    let open = parser.expect_token(&Token::LParen)?;
    let mut depth = 0_usize;
    let close = loop {
        let token = parser.next_token();
        match token.token {
            Token::RParen if depth == 0 => break token,
            Token::RParen => depth -= 1,
            Token::LParen => depth += 1,
            Token::EOF => return Ok(parser.expected(") after the condition", token)?),
            _ => {}
        }
    };
    let byte_of = byte_finder(sql);
    let condition = sql[byte_of(open.span.start) + 1..byte_of(close.span.start)].trim();
    if condition.is_empty() || CONDITION_BYTES_MAX < condition.len() {
        return Err(SqlError::invalid(format!(
            "the condition of a policy has 1 to {CONDITION_BYTES_MAX} bytes"
        )));
    }
    Ok(condition.to_owned())
}
