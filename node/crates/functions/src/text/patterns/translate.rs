//! Translates PostgreSQL's regular expressions into the syntax of the `regex` crates.
//!
//! What means the same in both is copied, so a plain pattern translates to itself. Syntax that only
//! the `regex` crates have, such as `\p{Greek}`, is copied too, and `\b` and `\B` stay word
//! boundaries. Back references and lookaround are refused: without them, searches take linear time.

use alluvium_sql::error::{SqlError, SqlState};

/// The options of a pattern, from the letters of a `flags` argument or a leading `(?…)`.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Options {
    pub(super) ignores_case: bool,
    /// `.` and `[^…]` do not match a line feed.
    stops_at_lines: bool,
    /// `^` and `$` match at line feeds.
    anchors_at_lines: bool,
    /// White space and comments are ignored.
    is_expanded: bool,
    is_literal: bool,
}

impl Options {
    fn set(&mut self, letters: &str) -> Result<(), SqlError> {
        for letter in letters.chars() {
            match letter {
                'i' | 'c' => self.ignores_case = letter == 'i',
                'x' | 't' => self.is_expanded = letter == 'x',
                'n' | 'm' | 'p' | 'w' | 's' => {
                    self.stops_at_lines = "nmp".contains(letter);
                    self.anchors_at_lines = "nmw".contains(letter);
                }
                'q' => self.is_literal = true,
                'g' => {}
                _ => return Err(invalid(&format!("option \"{letter}\" is not known"))),
            }
        }
        Ok(())
    }
}

/// Which of the matches that start at one position PostgreSQL takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Choice {
    /// The one that trying the choices in order finds.
    First,
    Longest,
    Shortest,
    /// The first one, extended to the end of the text: the pattern ended in `.*$`.
    Rest,
}

/// A translated pattern.
#[derive(Debug)]
pub struct Translation {
    /// The pattern in the syntax of the `regex` crate.
    pub regex: String,
    pub(super) options: Options,
    pub(super) choice: Choice,
}

const ANY: &str = "(?s:.)";

/// Returns the error for a malformed pattern.
pub(super) fn invalid(reason: &str) -> SqlError {
    SqlError::invalid(format!("invalid regular expression: {reason}"))
        .with_state(SqlState::InvalidRegex)
}

/// Translates a pattern under the options that the letters of `flags` name.
pub fn translate(pattern: &str, flags: &str) -> Result<Translation, SqlError> {
    let mut translator = Translator { rest: pattern, ..Translator::default() };
    translator.options.set(flags)?;
    translator.prefix()?;
    while let Some(letter) = translator.next() {
        translator.step(letter)?;
    }
    Ok(translator.finish())
}

#[derive(Default)]
struct Translator<'a> {
    rest: &'a str,
    out: String,
    options: Options,
    depth: usize,
    /// True if the whole pattern is a list of alternatives.
    has_branches: bool,
    /// Whether the pattern prefers long matches. The first quantifier or `|` decides, unless a
    /// group around it has a quantifier or a `|` of its own.
    is_greedy: Option<bool>,
    /// The depth of the innermost open group around what decided.
    decided_in: usize,
    /// The length of the output when such a group was last closed.
    decided_until: Option<usize>,
    /// True if the first match that is found may not be the longest or shortest.
    is_ambiguous: bool,
    /// The length of the output after the last `$` that matches only at the end of the text.
    anchored_at: Option<usize>,
}

/// An escape sequence or a member of a bracket expression.
enum Item {
    Letter(char),
    Syntax(String),
}

impl<'a> Translator<'a> {
    fn next(&mut self) -> Option<char> {
        let mut letters = self.rest.chars();
        let letter = letters.next();
        self.rest = letters.as_str();
        letter
    }

    fn eat(&mut self, prefix: &str) -> bool {
        self.rest.strip_prefix(prefix).map(|rest| self.rest = rest).is_some()
    }

    /// Returns the text before `end`, and continues after it.
    fn until(&mut self, end: &str) -> Result<&'a str, SqlError> {
        let parts = self.rest.split_once(end);
        let (before, rest) = parts.ok_or_else(|| invalid(&format!("\"{end}\" is missing")))?;
        self.rest = rest;
        Ok(before)
    }

    fn prefix(&mut self) -> Result<(), SqlError> {
        if self.options.is_literal || self.eat("***=") {
            self.options.is_literal = true;
            return Ok(());
        }
        self.eat("***:");
        if let Some((letters, rest)) =
            self.rest.strip_prefix("(?").and_then(|it| it.split_once(')'))
            && letters.chars().all(|letter| letter.is_ascii_lowercase())
        {
            self.options.set(letters)?;
            self.rest = rest;
        }
        Ok(())
    }

    fn step(&mut self, letter: char) -> Result<(), SqlError> {
        let Options { stops_at_lines, anchors_at_lines, is_expanded, is_literal, .. } =
            self.options;
        match letter {
            _ if is_literal => self.literal(letter),
            _ if is_expanded && letter.is_whitespace() => {}
            '#' if is_expanded => self.rest = self.rest.split_once('\n').map_or("", |it| it.1),
            '.' => self.out.push_str(if stops_at_lines { "." } else { ANY }),
            '^' | '$' if anchors_at_lines => self.out.extend(['(', '?', 'm', ':', letter, ')']),
            '^' => self.out.push('^'),
            '$' => {
                self.out.push('$');
                self.anchored_at = Some(self.out.len());
            }
            '|' => {
                self.has_branches |= self.depth == 0;
                self.decide(true, self.decided_in == self.depth);
                self.is_ambiguous = true;
                self.out.push('|');
            }
            '(' => self.group()?,
            ')' => {
                self.depth = self.depth.saturating_sub(1);
                self.out.push(')');
                if self.depth < self.decided_in {
                    (self.decided_in, self.decided_until) = (self.depth, Some(self.out.len()));
                }
            }
            '*' | '+' | '?' => self.quantifier(letter.encode_utf8(&mut [0; 4])),
            '{' if self.rest.starts_with(|next: char| next.is_ascii_digit()) => {
                let bounds = self.until("}")?;
                self.quantifier(&format!("{{{bounds}}}"));
            }
            '[' if self.eat("[:<:]]") => self.out.push_str(r"\b{start}"),
            '[' if self.eat("[:>:]]") => self.out.push_str(r"\b{end}"),
            '[' => self.brackets()?,
            '\\' => match self.escape()? {
                Item::Letter(letter) => self.literal(letter),
                Item::Syntax(syntax) => self.out.push_str(&syntax),
            },
            _ => self.literal(letter),
        }
        Ok(())
    }

    fn literal(&mut self, letter: char) {
        self.escaped(letter, r"\.+*?()|[]{}^$");
    }

    fn escaped(&mut self, letter: char, special: &str) {
        if special.contains(letter) {
            self.out.push('\\');
        }
        self.out.push(letter);
    }

    fn group(&mut self) -> Result<(), SqlError> {
        if self.eat("?#") {
            return self.until(")").map(drop);
        }
        if ["?=", "?!", "?<=", "?<!"].iter().any(|start| self.rest.starts_with(start)) {
            return Err(SqlError::unsupported(
                "lookahead and lookbehind are not supported in regular expressions; capture the \
                 wanted part in parentheses, or combine two conditions",
            ));
        }
        self.depth += 1;
        let start = if self.eat("?") { "(?" } else { "(" };
        self.out.push_str(start);
        Ok(())
    }

    fn quantifier(&mut self, text: &str) {
        let is_lazy = self.eat("?");
        // A fixed count has no preference of its own.
        if !text.starts_with('{') || text.contains(',') {
            let is_of_group = self.out.ends_with(')') && !self.out.ends_with(ANY);
            self.is_ambiguous |= is_of_group || self.is_greedy.is_some();
            self.decide(!is_lazy, self.decided_until == Some(self.out.len()));
        }
        self.out.push_str(text);
        self.out.extend(is_lazy.then_some('?'));
    }

    fn decide(&mut self, is_greedy: bool, overrules: bool) {
        if overrules || self.is_greedy.is_none() {
            (self.is_greedy, self.decided_in) = (Some(is_greedy), self.depth);
        }
    }

    fn brackets(&mut self) -> Result<(), SqlError> {
        const SPECIAL: &str = r"\[]^-&~";
        let is_negated = self.eat("^");
        self.out.push_str(if is_negated { "[^" } else { "[" });
        loop {
            match self.member()? {
                Item::Syntax(class) => self.out.push_str(&class),
                Item::Letter(first) => {
                    self.escaped(first, SPECIAL);
                    if !self.rest.starts_with("-]") && self.eat("-") {
                        let Item::Letter(last) = self.member()? else {
                            return Err(invalid("a range must end in a character"));
                        };
                        self.out.push('-');
                        self.escaped(last, SPECIAL);
                    }
                }
            }
            if self.eat("]") {
                break;
            }
        }
        self.out.push_str(if is_negated && self.options.stops_at_lines { r"\n]" } else { "]" });
        Ok(())
    }

    fn member(&mut self) -> Result<Item, SqlError> {
        if self.eat("[:") {
            return Ok(Item::Syntax(class(self.until(":]")?)?.into()));
        }
        for (start, end) in [("[.", ".]"), ("[=", "=]")] {
            if self.eat(start) {
                let letter = self.until(end)?.parse().map(Item::Letter);
                return letter.map_err(|_| invalid("a collating element must be one character"));
            }
        }
        match self.next() {
            Some('\\') => self.escape(),
            Some(letter) => Ok(Item::Letter(letter)),
            None => Err(invalid("\"]\" is missing")),
        }
    }

    /// Reads what follows a backslash.
    fn escape(&mut self) -> Result<Item, SqlError> {
        let letter = self.next().ok_or_else(|| invalid("it ends in a backslash"))?;
        let syntax = match letter {
            'm' => r"\b{start}".into(),
            'M' => r"\b{end}".into(),
            'y' => r"\b".into(),
            'Y' => r"\B".into(),
            'Z' => r"\z".into(),
            'd' => "[0-9]".into(),
            'D' => "[^0-9]".into(),
            'p' | 'P' | 'x' if self.eat("{") => format!("\\{letter}{{{}}}", self.until("}")?),
            _ if "AbBzsSwWpPafnrtv".contains(letter) => format!("\\{letter}"),
            'e' => return Ok(Item::Letter('\x1b')),
            'c' => return code_point(self.next().map(|letter| u32::from(letter) & 0x1f)),
            'x' => return code_point(self.digits(16, 1, usize::MAX)),
            'u' => return code_point(self.digits(16, 4, 4)),
            'U' => return code_point(self.digits(16, 8, 8)),
            '0' => return code_point(self.digits(8, 1, 2).or(Some(0))),
            '1'..='9' => {
                return Err(SqlError::unsupported(
                    "back references are not supported in regular expressions; compare the \
                     elements of regexp_match instead",
                ));
            }
            _ if letter.is_ascii_alphabetic() => {
                return Err(invalid(&format!("\\{letter} is not an escape sequence")));
            }
            _ => return Ok(Item::Letter(letter)),
        };
        Ok(Item::Syntax(syntax))
    }

    fn digits(&mut self, radix: u32, least: usize, most: usize) -> Option<u32> {
        let count = self.rest.chars().take(most).take_while(|it| it.is_digit(radix)).count();
        let (digits, rest) = self.rest.split_at(count);
        self.rest = rest;
        u32::from_str_radix(digits, radix).ok().filter(|_| least <= count)
    }

    fn finish(mut self) -> Translation {
        let ends_at_end = !self.has_branches && self.anchored_at == Some(self.out.len());
        let head = self.out.strip_suffix("*$").and_then(|head| head.strip_suffix(ANY));
        let choice = match head.map(str::len) {
            Some(length) if ends_at_end => {
                self.out.truncate(length);
                Choice::Rest
            }
            _ if ends_at_end || !self.is_ambiguous => Choice::First,
            _ if self.is_greedy != Some(false) => Choice::Longest,
            _ => Choice::Shortest,
        };
        Translation { regex: self.out, options: self.options, choice }
    }
}

fn code_point(number: Option<u32>) -> Result<Item, SqlError> {
    let letter = number.and_then(char::from_u32).map(Item::Letter);
    letter.ok_or_else(|| invalid("an escape sequence names no character"))
}

/// Returns the members of a named class. Letters are those of Unicode.
fn class(name: &str) -> Result<&'static str, SqlError> {
    Ok(match name {
        "alpha" => r"\p{Alphabetic}",
        "alnum" => r"\p{Alphabetic}\d",
        "upper" => r"\p{Uppercase}",
        "lower" => r"\p{Lowercase}",
        "word" => r"\w",
        "space" => r"\s",
        "punct" => r"\p{P}\p{S}",
        "cntrl" => r"\p{Cc}",
        "print" => r"\P{Cc}",
        "graph" => r"[^\s\p{Cc}]",
        "digit" => "[:digit:]",
        "xdigit" => "[:xdigit:]",
        "blank" => "[:blank:]",
        "ascii" => "[:ascii:]",
        _ => return Err(invalid(&format!("\"{name}\" is not a character class"))),
    })
}
