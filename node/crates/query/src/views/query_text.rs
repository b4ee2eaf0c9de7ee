//! Edits of the query text that a view stores.
//!
//! The text is always compiled with `public` as its search path, so it names every other schema.
//! An edit changes only the names concerned, and keeps the author's layout and comments.

use std::ops::Range;

use alluvium_core::meta::split_table_name;
use alluvium_core::view::ViewDefinition;
use alluvium_formats::sql::script::byte_finder;
use alluvium_sql::error::SqlError;
use alluvium_sql::names::table_named;
use alluvium_sql::parser::parameters::Placeholders;
use alluvium_sql::parser::{self, Read, Statement};
use datafusion::sql::parser::Statement as Parsed;
use datafusion::sql::sqlparser::ast::{self, ObjectName, Spanned};
use datafusion::sql::sqlparser::tokenizer::{Span, Token};

use crate::catalog::search_path::SearchPath;
use crate::catalog::table_names::{for_each_table, ident, namesakes, qualify};

/// Returns the query with the schemas that `path` selects.
pub(crate) fn bind(query: &str, path: &SearchPath) -> Result<String, SqlError> {
    edit_tables(query, |statement| qualify(statement, path))
}

/// Returns a view's query as a session with this search path would have to write it.
pub(crate) fn for_path(view: &ViewDefinition, path: &SearchPath) -> String {
    let is_found = |name: &String| path.find(name).is_ok_and(|found| found == *name);
    if view.reads.iter().all(is_found) {
        return view.query.clone();
    }
    let edited = edit_tables(&view.query, |statement| {
        for_each_table(statement, &mut |mut used| {
            if let Some(table) = table_named(used.name).filter(|table| !is_found(table)) {
                used.refer_to(&table);
            }
            Ok(())
        })
    });
    edited.unwrap_or_else(|_| view.query.clone())
}

/// Returns the query that reads the table `to` in place of `from`. Both are catalog names.
pub(crate) fn redirect(query: &str, from: &str, to: &str) -> Result<String, SqlError> {
    let (_, name) = split_table_name(from);
    edit_tables(query, |statement| {
        let find = |name: &ObjectName| Ok(table_named(name).unwrap_or_default());
        // The alias would also match the qualified columns of the namesake.
        if namesakes(statement, &find)?.contains(name) && is_qualifier(name, query)? {
            return Err(SqlError::unsupported(format!(
                "it reads several tables named \"{name}\"; give them aliases first"
            )));
        }
        for_each_table(statement, &mut |mut used| {
            if find(used.name)? == from {
                used.refer_to(to);
                used.keep_known_as(name);
            }
            Ok(())
        })
    })
}

/// Returns the query that reads `table` through a subquery. Each pair holds the name of a column in
/// the table and the name by which the query knows it.
pub(crate) fn through_subquery(
    query: &str,
    table: &str,
    columns: &[(&str, &str)],
) -> Result<String, SqlError> {
    let Some(mut statement) = parse(query)? else { return Ok(query.to_owned()) };
    let column = |(present, known): &(&str, &str)| match present == known {
        true => ident(known).to_string(),
        false => format!("{} AS {}", ident(present), ident(known)),
    };
    let columns = columns.iter().map(column).collect::<Vec<_>>().join(", ");
    let (byte_of, mut edits) = (byte_finder(query), Vec::new());
    for_each_table(&mut statement, &mut |used| {
        if table_named(used.name).as_deref() == Some(table) {
            let (span, mut text) =
                (used.name.span(), format!("(SELECT {columns} FROM {})", used.name));
            if used.alias.is_none() {
                text += &format!(" AS {}", ident(split_table_name(table).1));
            }
            edits.push((byte_of(span.start)..byte_of(span.end), text));
        }
        Ok(())
    })?;
    replace(query, edits)
}

/// Returns the query of a view with other names for all of its columns.
pub(crate) fn with_columns(view: &ViewDefinition, columns: &[String]) -> Result<String, SqlError> {
    let columns: Vec<String> = columns.iter().map(|column| ident(column).to_string()).collect();
    // The query may end in a line comment.
    let mut query = format!("(\n{}\n)", view.query);
    if !view.materialized && parse(&view.query)?.is_some_and(|statement| is_ordered(&statement)) {
        // DataFusion removes the ORDER BY of a subquery, unless a limit or an offset needs it.
        query = format!("({query} OFFSET 0)");
    }
    Ok(format!("WITH _query ({}) AS {query} SELECT * FROM _query", columns.join(", ")))
}

fn is_ordered(statement: &ast::Statement) -> bool {
    let ast::Statement::Query(query) = statement else { return false };
    let mut in_parentheses =
        std::iter::successors(Some(query), |query| match query.body.as_ref() {
            ast::SetExpr::Query(inner) => Some(inner),
            _ => None,
        });
    in_parentheses.any(|query| query.order_by.is_some())
}

/// Returns `None` if the text is not a query, which the compiler reports.
fn parse(query: &str) -> Result<Option<Box<ast::Statement>>, SqlError> {
    Ok(match parser::parse(query, Placeholders::NONE)? {
        Statement::Read(Read { statement: Parsed::Statement(statement), .. }) => Some(statement),
        _ => None,
    })
}

fn is_qualifier(name: &str, query: &str) -> Result<bool, SqlError> {
    Ok(parser::tokens(query)?.windows(2).any(|pair| {
        matches!(pair, [Token::Word(word), Token::Period] if word.value.eq_ignore_ascii_case(name))
    }))
}

/// A table as the text names it.
struct Mention {
    span: Span,
    name: String,
    alias: Option<String>,
}

/// Applies to the text what `change` does to the names of tables, including new aliases.
fn edit_tables(
    query: &str,
    change: impl FnOnce(&mut ast::Statement) -> Result<(), SqlError>,
) -> Result<String, SqlError> {
    let Some(mut statement) = parse(query)? else { return Ok(query.to_owned()) };
    let before = mentions(&mut statement)?;
    change(&mut statement)?;
    let byte_of = byte_finder(query);
    let mut edits: Vec<(Range<usize>, String)> = Vec::new();
    for (old, new) in before.into_iter().zip(mentions(&mut statement)?) {
        let text = match new.alias.filter(|_| old.alias.is_none()) {
            Some(alias) => format!("{} AS {alias}", new.name),
            None if new.name != old.name => new.name,
            None => continue,
        };
        edits.push((byte_of(old.span.start)..byte_of(old.span.end), text));
    }
    replace(query, edits)
}

/// Replaces ranges of a query's text.
fn replace(query: &str, mut edits: Vec<(Range<usize>, String)>) -> Result<String, SqlError> {
    edits.sort_by_key(|(range, _)| range.start);
    edits.dedup();
    let (mut edited, mut copied) = (String::new(), 0);
    for (range, text) in edits {
        let Some(kept) = query.get(copied..range.start) else {
            return Err(SqlError::internal("the table names of a view overlap"));
        };
        // A quoted name needs no space around it.
        let before = if kept.ends_with(char::is_alphanumeric) { " " } else { "" };
        let is_word_next =
            query[range.end..].starts_with(|it: char| it.is_alphanumeric() || it == '_');
        edited.extend([kept, before, &text, if is_word_next { " " } else { "" }]);
        copied = range.end;
    }
    Ok(edited + &query[copied..])
}

fn mentions(statement: &mut ast::Statement) -> Result<Vec<Mention>, SqlError> {
    let mut mentions = Vec::new();
    for_each_table(statement, &mut |used| {
        let alias = used.alias.as_ref().map(|alias| alias.name.to_string());
        mentions.push(Mention { span: used.name.span(), name: used.name.to_string(), alias });
        Ok(())
    })?;
    Ok(mentions)
}
