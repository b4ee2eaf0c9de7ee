//! Limits on the tokens of a statement, checked before it is parsed.
//!
//! The parser limits its own recursion, but it parses a chain of operators in a loop, into a tree
//! as deep as the chain is long. Even dropping that tree is recursive.

use datafusion::sql::sqlparser::keywords::Keyword;
use datafusion::sql::sqlparser::tokenizer::{Token, TokenWithSpan};

use super::{BYTES_MAX, Exceeded, count};
use crate::error::SqlError;

/// Maximum number of operators in one expression, or of inputs in one UNION or JOIN.
const CHAIN_MAX: usize = 1_000;

/// Maximum of the estimate of the syntax tree's depth. The estimate is generous, and the exact
/// depth is checked after parsing.
const TREE_DEPTH_MAX: usize = 5_000;

/// Maximum number of consecutive subscripts, or of dimensions in an array type.
const DIMENSIONS_MAX: usize = 64;

/// The counts within one pair of parentheses or brackets.
#[derive(Default)]
struct Level {
    /// The operators since the last comma that count towards [`CHAIN_MAX`].
    chain: usize,
    /// The other operators since the last comma.
    predicates: usize,
    /// The set operators, whose chain continues across the commas of select lists.
    set_operators: usize,
    /// The depth of the deepest level that was closed since the last comma.
    inner: usize,
    /// The greatest depth before the last comma.
    earlier: usize,
    /// The length of the current run of `[…]` or `ARRAY<`.
    dimensions: usize,
}

impl Level {
    fn depth(&self) -> usize {
        self.set_operators + self.item_depth()
    }

    fn item_depth(&self) -> usize {
        self.earlier.max(self.chain + self.predicates + self.inner)
    }

    fn add(&mut self, token: &Token) {
        let keyword = if let Token::Word(word) = token { word.keyword } else { Keyword::NoKeyword };
        if *token == Token::LBracket || keyword == Keyword::ARRAY {
            self.dimensions += 1;
        } else if *token != Token::Lt {
            self.dimensions = 0;
        }
        if *token == Token::Comma {
            *self = Level {
                set_operators: self.set_operators,
                earlier: self.item_depth(),
                ..Level::default()
            };
        } else if SET_OPERATORS.contains(&keyword) {
            self.set_operators += 1;
            self.chain += 1;
        } else if PREDICATES.contains(&keyword) || *token == Token::LBracket {
            self.predicates += 1;
        } else if CHAINING.contains(&keyword) || is_symbol(token) {
            self.chain += 1;
        }
    }
}

const SET_OPERATORS: [Keyword; 4] =
    [Keyword::UNION, Keyword::EXCEPT, Keyword::INTERSECT, Keyword::MINUS];
const CHAINING: [Keyword; 5] =
    [Keyword::AND, Keyword::OR, Keyword::NOT, Keyword::JOIN, Keyword::WHEN];
const PREDICATES: [Keyword; 19] = [
    Keyword::AT,
    Keyword::BETWEEN,
    Keyword::COLLATE,
    Keyword::DIV,
    Keyword::ILIKE,
    Keyword::IN,
    Keyword::IS,
    Keyword::LIKE,
    Keyword::MATCH,
    Keyword::MEMBER,
    Keyword::NOTNULL,
    Keyword::OPERATOR,
    Keyword::OVERLAPS,
    Keyword::PIVOT,
    Keyword::REGEXP,
    Keyword::RLIKE,
    Keyword::SIMILAR,
    Keyword::UNPIVOT,
    Keyword::XOR,
];

/// Returns true for a token that may be an operator written without letters.
fn is_symbol(token: &Token) -> bool {
    !matches!(
        token,
        Token::Word(_)
            | Token::Number(..)
            | Token::SingleQuotedString(_)
            | Token::Period
            | Token::LParen
    )
}

/// Rejects chains of operators that are long enough to overflow the stack.
pub(crate) fn check_chains(tokens: &[TokenWithSpan]) -> Result<(), SqlError> {
    let mut outer = Vec::new();
    let mut level = Level::default();
    for token in tokens.iter().map(|it| &it.token).filter(|token| !is_separator(token)) {
        if matches!(token, Token::RParen | Token::RBracket)
            && let Some(around) = outer.pop()
        {
            let closed = std::mem::replace(&mut level, around);
            level.inner = level.inner.max(closed.depth());
        } else {
            level.add(token);
        }
        if CHAIN_MAX < level.chain.max(level.set_operators) {
            return Err(SqlError::invalid(format!(
                "an expression has more than {CHAIN_MAX} operators; write IN (…) for many \
                 values, or split the statement"
            )));
        }
        if DIMENSIONS_MAX < level.dimensions {
            return Err(SqlError::invalid(format!(
                "an array has more than {DIMENSIONS_MAX} dimensions; use fewer"
            )));
        }
        if TREE_DEPTH_MAX < level.depth() {
            return Err(Exceeded::ExpressionDepth.into());
        }
        if matches!(token, Token::LParen | Token::LBracket) {
            outer.push(std::mem::take(&mut level));
        }
    }
    Ok(())
}

/// Rejects a statement that would be too large with a value in place of each placeholder.
/// `text_of` returns the value of the parameter with an index, counted from zero.
pub(crate) fn check_parameters<'a>(
    tokens: &[TokenWithSpan],
    text_of: impl Fn(usize) -> Option<&'a str>,
) -> Result<(), SqlError> {
    let bytes = tokens.iter().filter_map(|token| {
        let Token::Placeholder(name) = &token.token else { return None };
        let number: usize = name.strip_prefix('$')?.parse().ok()?;
        Some(count(text_of(number.checked_sub(1)?)?.len()))
    });
    if BYTES_MAX < bytes.sum() { Err(Exceeded::Bytes.into()) } else { Ok(()) }
}

/// Returns true for a token that only separates others.
pub fn is_separator(token: &Token) -> bool {
    matches!(token, Token::Whitespace(_) | Token::SemiColon | Token::EOF)
}
