//! Carries clauses through a parser that does not know them, as markers that later steps recognize.
//!
//! ```text
//! 2 FOLLOWING EXCLUDE TIES)          2 OR "exclude#ties" FOLLOWING)
//! UNBOUNDED FOLLOWING EXCLUDE …      NULL OR "exclude#…" FOLLOWING
//! CURRENT ROW EXCLUDE …              TRUE OR "exclude#…" FOLLOWING
//! ASOF LEFT JOIN t ON                ASOF JOIN t MATCH_CONDITION ("asof#left") ON
//! ASOF JOIN t ON                     ASOF JOIN t MATCH_CONDITION ("asof#inner") ON
//! WHEN MATCHED THEN DO NOTHING       … THEN UPDATE SET "do#nothing" = NULL
//! WHEN NOT MATCHED THEN DO NOTHING   … THEN INSERT ("do#nothing") VALUES (NULL)
//! THEN INSERT DEFAULT VALUES         THEN INSERT VALUES (DEFAULT)
//! ```

use datafusion::sql::sqlparser::keywords::Keyword;
use datafusion::sql::sqlparser::tokenizer::{Token, TokenWithSpan};

use super::words::is_word;
use crate::error::SqlError;

/// The start of the name that marks the last bound of a frame. `row`, `group` or `ties` follows.
pub const EXCLUDE: &str = "exclude#";
/// The condition of an `ASOF LEFT JOIN` that compares its times in `ON`.
pub const AS_OF_LEFT: &str = "asof#left";
/// The same for an inner join.
pub const AS_OF_INNER: &str = "asof#inner";
/// The column that a clause of `MERGE` names if it has no action.
pub const DO_NOTHING: &str = "do#nothing";

/// Rewrites a token list, which must not include whitespace.
pub(super) fn mark(tokens: Vec<TokenWithSpan>) -> Result<Vec<TokenWithSpan>, SqlError> {
    let keywords = [Keyword::EXCLUDE, Keyword::ASOF, Keyword::MATCHED];
    if !tokens
        .iter()
        .any(|token| matches!(&token.token, Token::Word(word) if keywords.contains(&word.keyword)))
    {
        return Ok(tokens);
    }
    let mut marker = Marker::default();
    for token in tokens {
        if token.token == Token::RParen {
            marker.exclusion()?;
        }
        marker.depth +=
            isize::from(token.token == Token::LParen) - isize::from(token.token == Token::RParen);
        marker.tokens.push(token);
        marker.as_of_join()?;
        marker.merge_action()?;
    }
    Ok(marker.tokens)
}

#[derive(Default)]
struct Marker {
    /// The tokens so far. Each rule looks at their end.
    tokens: Vec<TokenWithSpan>,
    depth: isize,
    /// The depth and the marker of each `ASOF` join whose condition has not begun.
    joins: Vec<(isize, &'static str)>,
    /// True in a clause of `MERGE` that can only insert.
    inserts: bool,
}

impl Marker {
    fn ends_with(&self, words: &str) -> bool {
        let mut last = self.tokens.iter().rev();
        words.rsplit(' ').all(|word| last.next().is_some_and(|token| is_word(&token.token, word)))
    }

    /// Replaces the last words if they are these, and returns true then.
    fn replace(&mut self, words: &str, text: &str) -> Result<bool, SqlError> {
        if !self.ends_with(words) {
            return Ok(false);
        }
        let start = self.tokens.len() - words.split(' ').count();
        let span = self.tokens[start].span;
        self.tokens.truncate(start);
        self.tokens
            .extend(super::tokens(text)?.into_iter().map(|token| TokenWithSpan::new(token, span)));
        Ok(true)
    }

    fn exclusion(&mut self) -> Result<(), SqlError> {
        self.replace("EXCLUDE NO OTHERS", "")?;
        let kinds =
            [("EXCLUDE CURRENT ROW", "row"), ("EXCLUDE GROUP", "group"), ("EXCLUDE TIES", "ties")];
        let Some((clause, kind)) = kinds.into_iter().find(|(clause, _)| self.ends_with(clause))
        else {
            return Ok(());
        };
        for (bound, offset, side) in [
            ("CURRENT ROW", "TRUE", "FOLLOWING"),
            ("UNBOUNDED FOLLOWING", "NULL", "FOLLOWING"),
            ("UNBOUNDED PRECEDING", "NULL", "PRECEDING"),
            ("FOLLOWING", "", "FOLLOWING"),
            ("PRECEDING", "", "PRECEDING"),
        ] {
            self.replace(
                &format!("{bound} {clause}"),
                &format!("{offset} OR \"{EXCLUDE}{kind}\" {side}"),
            )?;
        }
        Ok(())
    }

    fn as_of_join(&mut self) -> Result<(), SqlError> {
        if self.replace("ASOF LEFT JOIN", "ASOF JOIN")?
            || self.replace("ASOF LEFT OUTER JOIN", "ASOF JOIN")?
        {
            self.joins.push((self.depth, AS_OF_LEFT));
        } else if self.ends_with("ASOF JOIN") {
            self.joins.push((self.depth, AS_OF_INNER));
        } else if (self.ends_with("ON") || self.ends_with("MATCH_CONDITION"))
            && let Some((_, marker)) = self.joins.pop_if(|(depth, _)| *depth == self.depth)
        {
            self.replace("ON", &format!("MATCH_CONDITION (\"{marker}\") ON"))?;
        }
        Ok(())
    }

    fn merge_action(&mut self) -> Result<(), SqlError> {
        if self.ends_with("WHEN NOT MATCHED") {
            self.inserts = true;
        } else if self.ends_with("WHEN MATCHED") || self.ends_with("MATCHED BY SOURCE") {
            self.inserts = false;
        } else if self.ends_with("THEN DO NOTHING") {
            let action = if self.inserts {
                format!("INSERT (\"{DO_NOTHING}\") VALUES (NULL)")
            } else {
                format!("UPDATE SET \"{DO_NOTHING}\" = NULL")
            };
            self.replace("DO NOTHING", &action)?;
        }
        self.replace("THEN INSERT DEFAULT VALUES", "THEN INSERT VALUES (DEFAULT)").map(drop)
    }
}
