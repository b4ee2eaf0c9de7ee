//! Translates the patterns of `SIMILAR TO` into PostgreSQL's regular expressions.

use alluvium_sql::error::SqlError;

/// Returns the regular expression for a pattern whose escape character is `escape`, if any.
///
/// Two escaped double quotes mark the part that `substring` returns, which becomes the only
/// capturing group. The part before it matches as little as it can.
pub fn to_regex(pattern: &str, escape: &str) -> Result<String, SqlError> {
    if 1 < escape.chars().count() {
        return Err(SqlError::invalid("an escape string must be empty or one character"));
    }
    let escape = escape.chars().next();
    let mut parts = vec![String::new()];
    // The first part with quantifiers that prefer short matches.
    let mut lazy = String::new();
    let mut brackets = Brackets::default();
    let mut letters = pattern.chars().peekable();
    while let Some(letter) = letters.next() {
        let mut is_quantifier = false;
        let text = if Some(letter) == escape {
            match letters.next() {
                Some('"') if brackets.depth == 0 => {
                    parts.push(String::new());
                    continue;
                }
                Some(escaped) => {
                    brackets.is_at_start = false;
                    format!("\\{escaped}")
                }
                None => break,
            }
        } else if brackets.read(letter, letters.peek().copied()) {
            if letter == '\\' { r"\\".into() } else { letter.to_string() }
        } else {
            is_quantifier = "%*+".contains(letter) && letters.peek() != Some(&'?');
            match letter {
                '%' => "(?:.*)".into(),
                '_' => ".".into(),
                '(' => "(?:".into(),
                '\\' | '.' | '^' | '$' => format!("\\{letter}"),
                _ => letter.to_string(),
            }
        };
        if parts.len() == 1 {
            lazy.push_str(&if is_quantifier {
                text.replace('*', "*?").replace('+', "+?")
            } else {
                text.clone()
            });
        }
        parts.last_mut().into_iter().for_each(|part| part.push_str(&text));
    }
    match parts.as_slice() {
        [whole] => Ok(format!("^(?:{whole})$")),
        [_, wanted] => Ok(format!("^(?:{lazy})({wanted})$")),
        [_, wanted, after] => Ok(format!("^(?:{lazy})({wanted})(?:{after})$")),
        _ => Err(SqlError::invalid("a pattern may have at most two escaped double quotes")),
    }
}

/// The position in a bracket expression, where wildcards are ordinary characters.
#[derive(Default)]
struct Brackets {
    /// 1 in a bracket expression, and 2 in a class such as `[:alpha:]` within it.
    depth: u8,
    /// True before the first member, where `]` is a member too.
    is_at_start: bool,
    is_negated: bool,
}

impl Brackets {
    /// Returns true if the letter belongs to a bracket expression.
    fn read(&mut self, letter: char, next: Option<char>) -> bool {
        let was_at_start = std::mem::take(&mut self.is_at_start);
        match (self.depth, letter) {
            (0, '[') => *self = Brackets { depth: 1, is_at_start: true, is_negated: false },
            (0, _) => return false,
            (_, '^') if was_at_start && !self.is_negated => {
                (self.is_at_start, self.is_negated) = (true, true);
            }
            (1, '[') if matches!(next, Some(':' | '.' | '=')) => self.depth = 2,
            (_, ']') if !was_at_start => self.depth -= 1,
            _ => {}
        }
        true
    }
}
