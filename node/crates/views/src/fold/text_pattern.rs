//! Finds the places at which one operand of a concatenation can be in the resulting text.

/// The longest key that can be found within a text. It bounds the work for many separators.
pub(super) const KEY_BYTES_MAX: usize = 512;

/// What is known of the text of an operand.
#[derive(Clone, Debug)]
pub enum Token {
    /// A constant that is not empty.
    Text(String),
    /// Digits and minus signs.
    Integer,
    /// A fixed number of bytes, as in a UUID.
    Bytes(usize),
    /// Any text.
    Any,
    /// These tokens, or nothing for a null.
    Optional(Vec<Token>),
}

/// The operands around one operand.
#[derive(Clone, Debug, Default)]
pub struct TextPattern {
    /// Those before it.
    pub before: Vec<Token>,
    /// Those after it.
    pub after: Vec<Token>,
    /// True if the operand itself always has the same length.
    pub has_fixed_length: bool,
    /// The differences that a search must overlook.
    pub ignores: Ignored,
}

/// What functions of the whole text may have changed in its operands.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Ignored {
    /// The case of letters, as after `upper`.
    pub case: bool,
    /// Double quotes and backslashes, as in the text of an array.
    pub quotes: bool,
    /// Spaces at both ends, as after `trim`.
    pub padding: bool,
}

impl Ignored {
    /// Returns the form in which an operand is compared.
    pub(super) fn key(self, text: &str) -> String {
        self.trim(&self.normalize(text)).to_owned()
    }

    fn trim(self, text: &str) -> &str {
        if self.padding { text.trim_matches(' ') } else { text }
    }

    /// Converts each character by itself, so that the result does not depend on its neighbours.
    fn normalize(self, text: &str) -> String {
        let letters = text.chars().filter(|letter| !(self.quotes && matches!(letter, '"' | '\\')));
        if !self.case {
            return letters.collect();
        }
        letters.flat_map(char::to_lowercase).flat_map(char::to_uppercase).collect()
    }

    fn normalize_tokens(self, tokens: &[Token]) -> Vec<Token> {
        let each = tokens.iter().map(|token| match token {
            Token::Text(text) => Token::Text(self.normalize(text)),
            Token::Optional(inner) => Token::Optional(self.normalize_tokens(inner)),
            Token::Integer | Token::Bytes(_) | Token::Any => token.clone(),
        });
        each.filter(|token| !matches!(token, Token::Text(text) if text.is_empty())).collect()
    }
}

impl TextPattern {
    /// Returns true if the operand is the whole text.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.before.is_empty() && self.after.is_empty()
    }

    /// Returns true if separators or fixed lengths mark both ends of the operand. Without them,
    /// `user1` and item 23 look like `user12` and item 3.
    pub(super) fn is_delimited(&self) -> bool {
        let [before, after] = self.normalized();
        let ends = [delimits(&reversed(&before)), delimits(&after)];
        if self.has_fixed_length { ends.contains(&true) } else { !ends.contains(&false) }
    }

    /// Returns true if no text of a delimited operand can be split in two ways.
    pub(super) fn is_unambiguous(&self) -> bool {
        if self.ignores != Ignored::default() {
            return false;
        }
        let tokens = || self.before.iter().chain(&self.after);
        let has_integer = tokens().any(|token| matches!(token, Token::Integer));
        tokens().all(|token| match token {
            Token::Text(text) => !text.bytes().any(is_numeric),
            Token::Integer => true,
            Token::Bytes(_) => !has_integer,
            Token::Any | Token::Optional(_) => false,
        })
    }

    /// Visits each part of a text that can be the operand, in the form of [`Ignored::key`].
    pub(super) fn split(&self, text: &str, mut visit: impl FnMut(&str)) {
        if self.is_empty() {
            return visit(&self.ignores.key(text));
        }
        let [before, after] = self.normalized();
        let text = self.ignores.normalize(text);

        // `trim` may have removed separators, so try each number of them at both ends.
        let padding_max = if self.ignores.padding { spaces(&before) + spaces(&after) } else { 0 };
        for left in 0..=padding_max {
            for right in 0..=padding_max - left {
                let padded = format!("{}{text}{}", " ".repeat(left), " ".repeat(right));
                parts_between(&before, &after, &padded, |part| visit(self.ignores.trim(part)));
            }
        }
    }

    fn normalized(&self) -> [Vec<Token>; 2] {
        [&self.before, &self.after].map(|tokens| self.ignores.normalize_tokens(tokens))
    }
}

/// Visits each part of a text that can have these tokens around it.
fn parts_between(before: &[Token], after: &[Token], text: &str, mut visit: impl FnMut(&str)) {
    let backwards = String::from_iter(text.chars().rev());
    let suffixes = prefix_lengths(&reversed(after), &backwards);
    let ends = Vec::from_iter(suffixes.iter().rev().map(|length| text.len() - length));
    for start in prefix_lengths(before, text) {
        let later = ends[ends.partition_point(|end| *end < start)..].iter();
        let near = later.take_while(|end| **end - start <= KEY_BYTES_MAX);
        near.filter_map(|end| text.get(start..*end)).for_each(&mut visit);
    }
}

/// Counts the spaces at the ends of the constants among some tokens.
fn spaces(tokens: &[Token]) -> usize {
    let each = tokens.iter().map(|token| match token {
        Token::Text(text) => text.len() - text.trim_matches(' ').len(),
        Token::Optional(inner) => spaces(inner),
        Token::Integer | Token::Bytes(_) | Token::Any => 0,
    });
    each.sum()
}

/// Returns true if the tokens have a separator, or end, before any of varying length.
fn delimits(tokens: &[Token]) -> bool {
    match tokens {
        [] | [Token::Text(_), ..] => true,
        [Token::Bytes(_), rest @ ..] => delimits(rest),
        [Token::Optional(inner), rest @ ..] => delimits(inner) && delimits(rest),
        [Token::Integer | Token::Any, ..] => false,
    }
}

/// Returns the tokens for the text with its characters in reverse order.
fn reversed(tokens: &[Token]) -> Vec<Token> {
    let each = tokens.iter().rev().map(|token| match token {
        Token::Text(text) => Token::Text(text.chars().rev().collect()),
        Token::Optional(inner) => Token::Optional(reversed(inner)),
        Token::Integer | Token::Bytes(_) | Token::Any => token.clone(),
    });
    each.collect()
}

/// Returns the lengths of the prefixes of a text that the tokens can give, in ascending order.
fn prefix_lengths(tokens: &[Token], text: &str) -> Vec<usize> {
    let start = (0..=text.len()).map(|offset| offset == 0).collect();
    let is_end = advance(tokens, text.as_bytes(), start);
    (0..=text.len()).filter(|offset| is_end[*offset]).collect()
}

/// Returns for each offset whether the tokens can end there, given where they can begin.
fn advance(tokens: &[Token], text: &[u8], is_start: Vec<bool>) -> Vec<bool> {
    tokens.iter().fold(is_start, |is_start, token| {
        let mut is_end = vec![false; is_start.len()];
        if let Token::Optional(inner) = token {
            is_end = advance(inner, text, is_start.clone());
        }
        for end in 0..is_end.len() {
            let has_length = |length: usize| length <= end && is_start[end - length];
            let goes_on = 0 < end && is_end[end - 1];
            is_end[end] |= match token {
                Token::Text(own) => has_length(own.len()) && text[..end].ends_with(own.as_bytes()),
                Token::Integer => (has_length(1) || goes_on) && is_numeric(text[end - 1]),
                Token::Bytes(length) => has_length(*length),
                Token::Any => has_length(0) || goes_on,
                Token::Optional(_) => has_length(0),
            };
        }
        is_end
    })
}

fn is_numeric(byte: u8) -> bool {
    byte.is_ascii_digit() || byte == b'-'
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Generates tokens, and a text that they can give.
    fn operands() -> impl Strategy<Value = (Vec<Token>, String)> {
        let plain = prop_oneof![
            "[:é1 ]{1,2}".prop_map(|text| (Token::Text(text.clone()), text)),
            "-?[12]{1,2}".prop_map(|text| (Token::Integer, text)),
            "[a1]{2}".prop_map(|text| (Token::Bytes(2), text)),
            "[a:é1 ]{0,3}".prop_map(|text| (Token::Any, text)),
        ];
        let one = (plain, 0..6).prop_map(|((token, text), choice)| match choice {
            0 => (Token::Optional(vec![token]), String::new()),
            1 => (Token::Optional(vec![token]), text),
            _ => (token, text),
        });
        prop::collection::vec(one, 0..3).prop_map(|all| all.into_iter().unzip())
    }

    proptest! {
        #[test]
        fn the_operand_is_found_and_alone_if_unambiguous(
            (before, prefix) in operands(),
            key in "[a:é1]{0,4}",
            (after, suffix) in operands(),
        ) {
            let pattern = TextPattern { before, after, ..TextPattern::default() };
            let text = format!("{prefix}{key}{suffix}");
            let mut found = Vec::new();
            pattern.split(&text, |part| found.push(part.to_owned()));
            prop_assert!(found.contains(&key));
            if pattern.is_delimited() && pattern.is_unambiguous() {
                prop_assert_eq!(found.len(), 1);
            }
        }

        #[test]
        fn the_operand_is_found_after_a_change_of_case_and_a_trim(
            (before, prefix) in operands(),
            key in "[aßΣİı: ]{0,4}",
            (after, suffix) in operands(),
        ) {
            let ignores = Ignored { case: true, quotes: false, padding: true };
            let pattern = TextPattern { before, after, has_fixed_length: false, ignores };
            let text = format!("{prefix}{key}{suffix}");
            for text in [text.to_lowercase(), text.to_uppercase()] {
                let mut is_found = false;
                pattern.split(text.trim(), |part| is_found |= part == ignores.key(&key));
                prop_assert!(is_found);
            }
        }
    }
}
