//! Finds the calls in a text, and puts their replacements there.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{ControlFlow, Range};

use alluvium_core::foreign::ForeignKind;
use alluvium_core::meta::split_table_name;
use alluvium_dialect::syntax_of;
use alluvium_formats::sql::script::byte_finder;
use alluvium_sql::error::{SqlError, SqlState};
use alluvium_sql::names::{folded, folded_parts};
use alluvium_sql::parser::foreign::ForeignStatement;
use alluvium_sql::parser::function::{Function, Returns};
use alluvium_sql::parser::parameters::Placeholders;
use alluvium_sql::parser::{self, Statement};
use alluvium_sql::walk::Walk;
use datafusion::sql::sqlparser::ast::{
    Expr, ObjectName, Select, SelectItem, Spanned, TableAlias, TableFactor, Visitor,
};
use datafusion::sql::sqlparser::tokenizer::{Location, Token, TokenWithSpan};

use super::{CALLS_MAX, Expansion};
use crate::catalog::table_names::ident;

/// A call of any function.
struct Call {
    /// The written name.
    name: String,
    place: Place,
}

enum Place {
    Expression,
    /// An item of a select list that takes its name from the function.
    Column,
    From {
        alias: Option<String>,
        is_lateral: bool,
    },
}

/// The calls of a statement, by the start of their names.
#[derive(Default)]
struct Calls(BTreeMap<Location, Call>);

/// A statement whose calls are being replaced.
struct Source<'a> {
    sql: &'a str,
    byte_of: &'a dyn Fn(Location) -> usize,
    calls: Calls,
}

/// The name of an argument, if it has one, and its text.
type Argument = (Option<String>, String);

impl Expansion<'_> {
    pub(super) fn statement(&mut self, sql: &str) -> Result<String, SqlError> {
        let context = self.context;
        if !context.may_call_function(sql) {
            return Ok(sql.to_owned());
        }
        let mut calls = Calls::of(parser::parse(sql, Placeholders::Typed(&[]))?);
        let path = context.search_path();
        let catalog = context.host.foreign();
        calls.0.retain(|_, call| {
            catalog.contains_key(&ForeignKind::Function.key(&path.function(&call.name)))
        });
        self.call_count += calls.0.len();
        if CALLS_MAX < self.call_count {
            return Err(SqlError::invalid(format!(
                "the statement has more than {CALLS_MAX} calls of SQL functions; split it"
            )));
        }
        let source = Source { sql, byte_of: &byte_finder(sql), calls };
        self.part(&source, &parser::spanned_tokens(sql)?, 0..sql.len())
    }

    /// Expands the bytes of a statement that have these tokens.
    fn part(
        &mut self,
        source: &Source<'_>,
        mut tokens: &[TokenWithSpan],
        mut bytes: Range<usize>,
    ) -> Result<String, SqlError> {
        let mut text = String::new();
        while let [first, rest @ ..] = tokens {
            let Some((call, (lists, last))) =
                source.calls.0.get(&first.span.start).and_then(|call| Some((call, split(tokens)?)))
            else {
                tokens = rest;
                continue;
            };
            let arguments = lists
                .into_iter()
                .map(|list| self.argument(source, list))
                .collect::<Result<Vec<_>, _>>()?;
            text += &source.sql[bytes.start..(source.byte_of)(first.span.start)];
            text += &self.call(call, &arguments)?;
            self.context.check_length(&text)?;
            bytes.start = (source.byte_of)(tokens[last].span.end);
            tokens = &tokens[last + 1..];
        }
        Ok(text + &source.sql[bytes])
    }

    fn argument(
        &mut self,
        source: &Source<'_>,
        mut tokens: &[TokenWithSpan],
    ) -> Result<Argument, SqlError> {
        let mut name = None;
        if let [first, arrow, _, ..] = tokens
            && let (Token::Word(word), Token::RArrow | Token::Assignment) =
                (&first.token, &arrow.token)
        {
            name = Some(folded(&word.to_ident(first.span)));
            tokens = &tokens[2..];
        }
        let bytes = (source.byte_of)(tokens[0].span.start)
            ..(source.byte_of)(tokens[tokens.len() - 1].span.end);
        Ok((name, self.part(source, tokens, bytes)?))
    }

    fn call(&mut self, call: &Call, arguments: &[Argument]) -> Result<String, SqlError> {
        let name = self.context.search_path().function(&call.name);
        if !self.context.rights().sees(&ForeignKind::Function.key(&name)) {
            return Err(SqlError::denied(format!(
                "permission denied for function \"{name}\": its owner can GRANT EXECUTE ON \
                 FUNCTION {name}"
            )));
        }
        let functions = self.context.functions(&name)?;
        let mut fitting =
            functions.iter().filter_map(|function| Some((function, assign(function, arguments)?)));
        let (Some((function, values)), None) = (fitting.next(), fitting.next()) else {
            let reason = format!(
                "no single function \"{name}\" takes these arguments; see system.functions"
            );
            return Err(SqlError::not_found(reason).with_state(SqlState::UndefinedFunction));
        };

        let own = split_table_name(&name).1;
        let is_value = matches!(function.returns, Returns::Value(_));
        let Place::From { alias, is_lateral } = &call.place else {
            if !is_value {
                return Err(SqlError::unsupported(format!(
                    "function \"{name}\" returns rows: call it in FROM"
                )));
            }
            let value = self.body(function, &values, own)?;
            return Ok(if matches!(call.place, Place::Column) {
                format!("{value} AS {} ", ident(own))
            } else {
                value
            });
        };
        let column = alias.as_deref().unwrap_or(own);
        let mut rows = self.body(function, &values, column)?;
        if is_value {
            rows = format!("(SELECT {rows} AS {})", ident(column));
        }
        let lateral = if *is_lateral { "" } else { "LATERAL " };
        Ok(if alias.is_some() {
            format!("{lateral}{rows}")
        } else {
            format!("{lateral}{rows} AS {} ", ident(own))
        })
    }
}

/// Returns the argument for each parameter, or `None` for its default, if the arguments fit.
fn assign(function: &Function, arguments: &[Argument]) -> Option<Vec<Option<String>>> {
    let parameters = &function.parameters;
    let mut values = vec![None; parameters.len()];
    for (position, (name, text)) in arguments.iter().enumerate() {
        let index = if name.is_some() {
            parameters.iter().position(|parameter| parameter.name == *name)?
        } else {
            position
        };
        if values.get_mut(index)?.replace(text.clone()).is_some() {
            return None;
        }
    }
    let is_complete = values
        .iter()
        .zip(parameters)
        .all(|(value, parameter)| value.is_some() || parameter.default.is_some());
    is_complete.then_some(values)
}

/// Returns the arguments of the call with which the tokens begin, and the index of its last token.
fn split(tokens: &[TokenWithSpan]) -> Option<(Vec<&[TokenWithSpan]>, usize)> {
    let open =
        tokens.iter().position(|token| !matches!(token.token, Token::Word(_) | Token::Period))?;
    let mut start = (tokens[open].token == Token::LParen).then_some(open + 1)?;
    let mut arguments = Vec::new();
    let mut depth = 0;
    for (index, token) in tokens.iter().enumerate().skip(open + 1) {
        match token.token {
            Token::Comma | Token::RParen if depth == 0 => {
                arguments.extend((start < index).then(|| &tokens[start..index]));
                start = index + 1;
                if token.token == Token::RParen {
                    return Some((arguments, index));
                }
            }
            Token::LParen | Token::LBracket => depth += 1,
            Token::RParen | Token::RBracket => depth -= 1,
            _ => {}
        }
    }
    None
}

impl Calls {
    fn of(statement: Statement) -> Calls {
        let mut calls = Calls::default();
        let reads = match statement {
            Statement::Read(read) => vec![read],
            Statement::ReadAsOf { query, time } => vec![*query, *time],
            Statement::CreateStreamAs(statement) => vec![statement.query],
            Statement::Foreign(ForeignStatement::Copy { query, .. }) => vec![*query],
            Statement::Insert { insert, .. } => {
                let _ = insert.walk(&mut calls);
                Vec::new()
            }
            Statement::Change(change) => {
                let _ = change.walk(&mut calls);
                Vec::new()
            }
            _ => Vec::new(),
        };
        for mut read in reads {
            let _ = syntax_of(&mut read.statement).map(|syntax| syntax.walk(&mut calls));
        }
        calls
    }

    fn add(&mut self, name: &ObjectName, place: Place) {
        self.0
            .entry(name.span().start)
            .or_insert(Call { name: folded_parts(name).join("."), place });
    }
}

impl Visitor for Calls {
    type Break = ();

    fn pre_visit_select(&mut self, select: &Select) -> ControlFlow<()> {
        let mut taken = BTreeSet::new();
        for item in &select.projection {
            if let SelectItem::UnnamedExpr(Expr::Function(call)) = item
                && taken.insert(folded_parts(&call.name).pop())
            {
                self.add(&call.name, Place::Column);
            }
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_table_factor(&mut self, factor: &TableFactor) -> ControlFlow<()> {
        let place = |alias: Option<&TableAlias>, is_lateral| Place::From {
            alias: alias.map(|alias| folded(&alias.name)),
            is_lateral,
        };
        match factor {
            TableFactor::Table { name, alias, args: Some(_), .. } => {
                self.add(name, place(alias.as_ref(), false))
            }
            TableFactor::Function { name, alias, lateral, .. } => {
                self.add(name, place(alias.as_ref(), *lateral))
            }
            _ => {}
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &Expr) -> ControlFlow<()> {
        if let Expr::Function(call) = expr {
            self.add(&call.name, Place::Expression);
        }
        ControlFlow::Continue(())
    }
}
