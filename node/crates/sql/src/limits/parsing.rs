//! A bound on the parser's backtracking.
//!
//! If `ARRAY[…]`, `CAST(…)` or a similar form fails to parse, the parser tries again with the
//! keyword as a name. One error inside `n` such forms is therefore parsed 2^n times.

use std::any::TypeId;
use std::cell::Cell;

use datafusion::sql::sqlparser::ast::Expr;
use datafusion::sql::sqlparser::dialect::{Dialect, Precedence};
use datafusion::sql::sqlparser::keywords::Keyword;
use datafusion::sql::sqlparser::parser::{Parser, ParserError};

use crate::error::SqlError;

/// The number of expressions that the parser may start for any statement.
const STEPS_BASE: usize = 50_000;

/// The number of further expressions for each token. Without backtracking, one is enough.
const STEPS_PER_TOKEN: usize = 4;

/// Calls `parse` with a version of `dialect` that gives up after a number of steps that is linear
/// in the number of tokens.
pub(crate) fn metered<T>(
    dialect: impl Dialect,
    token_count: usize,
    parse: impl FnOnce(&dyn Dialect) -> Result<T, SqlError>,
) -> Result<T, SqlError> {
    let steps_left = Cell::new(STEPS_BASE + STEPS_PER_TOKEN * token_count);
    let metered = Metered { dialect, steps_left };
    let parsed = parse(&metered);
    if metered.steps_left.get() == 0 {
        return Err(SqlError::syntax(
            "the statement is nested too deeply, or has a syntax error inside deeply nested \
             expressions; nest them less deeply",
        ));
    }
    parsed
}

#[derive(Debug)]
struct Metered<D> {
    dialect: D,
    steps_left: Cell<usize>,
}

/// Forwards the methods that only tell whether the dialect has a feature.
macro_rules! forward_features {
    ($($name:ident,)*) => {
        $(fn $name(&self) -> bool {
            self.dialect.$name()
        })*
    };
}

impl<D: Dialect> Dialect for Metered<D> {
    fn parse_prefix(&self, parser: &mut Parser) -> Option<Result<Expr, ParserError>> {
        let Some(left) = self.steps_left.get().checked_sub(1) else {
            return Some(Err(ParserError::RecursionLimitExceeded));
        };
        self.steps_left.set(left);
        self.dialect.parse_prefix(parser)
    }

    fn dialect(&self) -> TypeId {
        self.dialect.dialect()
    }

    fn identifier_quote_style(&self, identifier: &str) -> Option<char> {
        self.dialect.identifier_quote_style(identifier)
    }

    fn is_delimited_identifier_start(&self, ch: char) -> bool {
        self.dialect.is_delimited_identifier_start(ch)
    }

    fn is_identifier_start(&self, ch: char) -> bool {
        self.dialect.is_identifier_start(ch)
    }

    fn is_identifier_part(&self, ch: char) -> bool {
        self.dialect.is_identifier_part(ch)
    }

    fn is_custom_operator_part(&self, ch: char) -> bool {
        self.dialect.is_custom_operator_part(ch)
    }

    fn is_reserved_for_identifier(&self, keyword: Keyword) -> bool {
        self.dialect.is_reserved_for_identifier(keyword)
    }

    fn get_next_precedence(&self, parser: &Parser) -> Option<Result<u8, ParserError>> {
        self.dialect.get_next_precedence(parser)
    }

    fn prec_value(&self, precedence: Precedence) -> u8 {
        self.dialect.prec_value(precedence)
    }

    forward_features! {
        supports_unicode_string_literal,
        supports_insert_table_alias,
        supports_filter_during_aggregation,
        supports_group_by_expr,
        supports_group_by_with_modifier,
        allow_extract_custom,
        allow_extract_single_quotes,
        supports_bitwise_shift_operators,
        supports_nested_comments,
        supports_string_escape_constant,
        supports_numeric_literal_underscores,
        supports_array_typedef_with_brackets,
        supports_notnull_operator,
        supports_interval_options,
        supports_comma_separated_trim,
        supports_select_wildcard_except,
        supports_select_wildcard_exclude,
        supports_select_wildcard_replace,
        supports_window_clause_named_window_reference,
        supports_window_function_null_treatment_arg,
        supports_values_as_table_factor,
        supports_parens_around_table_factor,
        supports_left_associative_joins_without_parens,
    }
}
