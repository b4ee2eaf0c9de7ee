//! `format` and the functions that quote text for use in SQL.

use std::borrow::Cow;

use alluvium_sql::error::SqlError;

use super::output;
use crate::declaration::{Declaration, Subject};
use crate::scalar::call::Row;
use crate::scalar::definition::Definition;
use crate::scalar::kernel::{Kernel, Outcome};
use crate::scalar::parameters::Kind::{Any, Printable, Text};

/// The functions of this module.
pub(crate) const FUNCTIONS: &[Definition] = &[
    Definition::new(
        Declaration::public(
            Subject::TEXT,
            "format",
            "(template, value, …) → text",
            "Fills in `%s` (text), `%I` (identifier) and `%L` (literal).",
        ),
        &[Text],
        Kernel::Text(format),
    )
    .repeated(Any)
    .with_nulls(),
    Definition::new(
        Declaration::public(
            Subject::TEXT,
            "quote_literal",
            "(value) → text",
            "The value as a SQL string literal.",
        ),
        &[Printable],
        Kernel::Text(quote_nullable),
    ),
    Definition::new(
        Declaration::public(
            Subject::TEXT,
            "quote_nullable",
            "(value) → text",
            "Like `quote_literal`, but a null gives the text `NULL`.",
        ),
        &[Printable],
        Kernel::Text(quote_nullable),
    )
    .with_nulls(),
    Definition::new(
        Declaration::public(
            Subject::TEXT,
            "postgres_quote_ident",
            "(text) → text",
            "The text as a SQL identifier, in quotes if it needs them.",
        ),
        &[Printable],
        Kernel::Text(|row| Ok(Some(identifier(row.text(0)).into()))),
    ),
];

/// The keywords that PostgreSQL does not accept as a name everywhere.
const RESERVED: &str = "all analyse analyze and any array as asc asymmetric authorization between \
    bigint binary bit boolean both case cast char character check coalesce collate collation \
    column concurrently constraint create cross current_catalog current_date current_role \
    current_schema current_time current_timestamp current_user dec decimal default deferrable desc \
    distinct do else end except exists extract false fetch float for foreign freeze from full \
    grant greatest group grouping having ilike in initially inner inout int integer intersect \
    interval into is isnull join lateral leading least left like limit localtime localtimestamp \
    national natural nchar none normalize not notnull null nullif numeric offset on only or order \
    out outer overlaps overlay placing position precision primary real references returning right \
    row select session_user setof similar smallint some substring symmetric table tablesample then \
    time timestamp to trailing treat trim true union unique user using values varchar variadic \
    verbose when where window with xmlattributes xmlconcat xmlelement xmlexists xmlforest \
    xmlnamespaces xmlparse xmlpi xmlroot xmlserialize xmltable";

fn identifier(name: &str) -> String {
    let is_start = |letter: char| letter.is_ascii_lowercase() || letter == '_';
    let is_plain = name.starts_with(is_start)
        && name.chars().all(|letter| is_start(letter) || letter.is_ascii_digit())
        && !RESERVED.split(' ').any(|keyword| keyword == name);
    if is_plain { name.into() } else { format!("\"{}\"", name.replace('"', "\"\"")) }
}

fn literal(text: Option<&str>) -> String {
    let Some(text) = text else { return "NULL".into() };
    let prefix = if text.contains('\\') { "E" } else { "" };
    format!("{prefix}'{}'", text.replace('\'', "''").replace('\\', "\\\\"))
}

fn quote_nullable(row: Row<'_>) -> Outcome<Cow<'_, str>> {
    Ok(Some(literal(row.optional_text(0)).into()))
}

fn format(row: Row<'_>) -> Outcome<Cow<'_, str>> {
    let Some(template) = row.optional_text(0) else { return Ok(None) };
    let mut specifiers = Specifiers { row, rest: template, next: 1 };
    let mut out = String::new();
    while let Some((before, rest)) = specifiers.rest.split_once('%') {
        out.push_str(before);
        specifiers.rest = rest;
        specifiers.write(&mut out)?;
    }
    out.push_str(specifiers.rest);
    Ok(Some(out.into()))
}

/// A reader of `%[position$][-][width]type`.
struct Specifiers<'a> {
    row: Row<'a>,
    /// The unread part of the template.
    rest: &'a str,
    /// The argument that a specifier without a position takes.
    next: usize,
}

impl<'a> Specifiers<'a> {
    /// Writes the value of the specifier whose `%` was just read.
    fn write(&mut self, out: &mut String) -> Result<(), SqlError> {
        if self.eat('%') {
            out.push('%');
            return Ok(());
        }
        let position = self.position();
        let mut is_left = false;
        while self.eat('-') {
            is_left = true;
        }
        let width = if self.eat('*') {
            let position = self.position();
            let width = self.argument(position)?.map_or(Ok(0), |width| width.parse::<isize>());
            let width = width.map_err(|_| SqlError::invalid("a width must be an integer"))?;
            is_left |= width < 0;
            width.unsigned_abs()
        } else {
            self.number().unwrap_or(0)
        };
        let text = if self.eat('s') {
            self.argument(position)?.unwrap_or_default().into_owned()
        } else if self.eat('L') {
            literal(self.argument(position)?.as_deref())
        } else if self.eat('I') {
            let name = self.argument(position)?;
            identifier(&name.ok_or_else(|| SqlError::invalid("%I cannot format a null value"))?)
        } else {
            return Err(SqlError::invalid(
                "a specifier of format() must end in s, I or L; write %% for a percent sign",
            ));
        };
        self.row.check_size((out.len() + text.len()).saturating_add(width))?;
        let padding = " ".repeat(width.saturating_sub(text.chars().count()));
        out.extend(if is_left { [text, padding] } else { [padding, text] });
        Ok(())
    }

    fn eat(&mut self, letter: char) -> bool {
        self.rest.strip_prefix(letter).map(|rest| self.rest = rest).is_some()
    }

    fn number(&mut self) -> Option<usize> {
        let rest = self.rest.trim_start_matches(|letter: char| letter.is_ascii_digit());
        let digits = &self.rest[..self.rest.len() - rest.len()];
        self.rest = rest;
        (!digits.is_empty()).then(|| digits.parse().unwrap_or(usize::MAX))
    }

    fn position(&mut self) -> Option<usize> {
        let start = self.rest;
        let position = self.number().filter(|_| self.eat('$'));
        if position.is_none() {
            self.rest = start;
        }
        position
    }

    fn argument(&mut self, position: Option<usize>) -> Outcome<Cow<'a, str>> {
        let index = position.unwrap_or(self.next);
        if !(1..self.row.len()).contains(&index) {
            return Err(SqlError::invalid(format!("format() was given no argument {index}")));
        }
        self.next = index + 1;
        output::argument(self.row, index)
    }
}
