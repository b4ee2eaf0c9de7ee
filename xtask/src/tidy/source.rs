//! Separates the code of a Rust file from its comments and strings, and marks the test code.
//!
//! This is a scanner and not a parser: it only recognises comments, literals and braces. That is
//! enough for tidy's rules, and compiles in a second.
//!
//! Invariant: `code` has as many lines as the file, and each line has as many characters as the
//! original. Comments and the contents of strings are replaced by spaces.

/// A scanned Rust file.
pub struct Source {
    /// The path relative to the repository root, with `/` as the separator.
    pub path: String,
    /// The lines as written.
    pub lines: Vec<String>,
    /// The lines with comments and the contents of strings replaced by spaces.
    pub code: Vec<String>,
    /// The first line (from 0) and the raw content of each string literal.
    pub strings: Vec<(usize, String)>,
    /// For each line, true if it is compiled only for tests.
    pub test: Vec<bool>,
}

impl Source {
    /// Scans a file.
    pub fn parse(path: &str, text: &str) -> Source {
        let (blanked, strings) = blank(text);
        let code: Vec<String> = blanked.split('\n').map(str::to_string).collect();
        let lines: Vec<String> = text.split('\n').map(str::to_string).collect();
        let test = if is_test_file(path) { vec![true; lines.len()] } else { test_lines(&code) };
        Source { path: path.to_string(), lines, code, strings, test }
    }

    /// Returns each function that has a body: its name, and its first and last lines, from 0.
    pub fn functions(&self) -> Vec<(String, usize, usize)> {
        let mut found = Vec::new();
        for (line, code) in self.code.iter().enumerate() {
            for column in word_starts(code, "fn") {
                let rest = code[column + 2..].trim_start();
                let name: String = rest.chars().take_while(|c| is_word(*c)).collect();
                if name.is_empty() {
                    continue;
                }
                if let Some(ItemEnd::Brace(end)) = item_end(&self.code, line, column) {
                    found.push((name, line, end));
                }
            }
        }
        found
    }

    /// Counts the statements that end in `;` and the match arms, at any depth, in the function
    /// that has the lines `first..=last`.
    pub fn statements(&self, first: usize, last: usize) -> usize {
        let mut count = 0;
        let mut open_brackets = Vec::new();
        for line in &self.code[first..=last] {
            count += line.matches("=>").count();
            for c in line.chars() {
                match c {
                    '(' | '[' | '{' => open_brackets.push(c),
                    ')' | ']' | '}' => {
                        open_brackets.pop();
                    }
                    // Only a block has statements: the `;` of `[0; 4]` ends none.
                    ';' if open_brackets.last() == Some(&'{') => count += 1,
                    _ => {}
                }
            }
        }
        count
    }
}

/// Returns true for files that contain only tests, and for example programs.
fn is_test_file(path: &str) -> bool {
    let name = path.rsplit('/').next().unwrap_or(path);
    name == "tests.rs" || path.contains("/tests/") || path.contains("/examples/")
}

/// Returns true for letters, digits and `_`.
pub fn is_word(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

/// Returns the byte offsets at which `word` appears as a whole word.
fn word_starts(code: &str, word: &str) -> Vec<usize> {
    let mut found = Vec::new();
    for (start, _) in code.match_indices(word) {
        let before = code[..start].chars().next_back();
        let after = code[start + word.len()..].chars().next();
        if !before.is_some_and(is_word) && !after.is_some_and(is_word) {
            found.push(start);
        }
    }
    found
}

/// The last token of an item, and its line.
enum ItemEnd {
    Brace(usize),
    Semicolon(usize),
}

/// Returns the end of the item that starts at the given position, or `None` if the enclosing block
/// ends first.
fn item_end(code: &[String], line: usize, column: usize) -> Option<ItemEnd> {
    let mut depth = 0usize;
    let mut brackets = 0usize;
    for (number, text) in code.iter().enumerate().skip(line) {
        let from = if number == line { column } else { 0 };
        for c in text[from..].chars() {
            match c {
                '(' | '[' => brackets += 1,
                ')' | ']' => brackets = brackets.saturating_sub(1),
                ';' if depth == 0 && brackets == 0 => return Some(ItemEnd::Semicolon(number)),
                '{' => depth += 1,
                '}' => {
                    depth = depth.checked_sub(1)?;
                    if depth == 0 {
                        return Some(ItemEnd::Brace(number));
                    }
                }
                _ => {}
            }
        }
    }
    None
}

/// Marks the lines of every item that has a `#[cfg(test)]` attribute.
fn test_lines(code: &[String]) -> Vec<bool> {
    let mut test = vec![false; code.len()];
    for (line, text) in code.iter().enumerate() {
        let Some(column) = text.find("#[cfg(test)]") else { continue };
        let after = column + "#[cfg(test)]".len();
        let end = match item_end(code, line, after) {
            Some(ItemEnd::Brace(end) | ItemEnd::Semicolon(end)) => end,
            // The attribute is on a field or a variant.
            None => line + 1,
        };
        for mark in test.iter_mut().take(end + 1).skip(line) {
            *mark = true;
        }
    }
    test
}

/// The kind of text that the scanner is in.
enum State {
    Code,
    LineComment,
    BlockComment { depth: usize },
    Text { start_line: usize },
    RawText { hashes: usize, start_line: usize },
}

/// Returns the text with comments and string contents replaced by spaces, and the strings.
fn blank(text: &str) -> (String, Vec<(usize, String)>) {
    let mut scanner = Scanner {
        chars: text.chars().collect(),
        at: 0,
        line: 0,
        state: State::Code,
        out: String::with_capacity(text.len()),
        literal: String::new(),
        strings: Vec::new(),
    };
    while scanner.at < scanner.chars.len() {
        let taken = match scanner.state {
            State::Code => scanner.code(),
            State::LineComment => scanner.line_comment(),
            State::BlockComment { depth } => scanner.block_comment(depth),
            State::Text { start_line } => scanner.text(start_line),
            State::RawText { hashes, start_line } => scanner.raw_text(hashes, start_line),
        };
        let passed = &scanner.chars[scanner.at..scanner.at + taken];
        scanner.line += passed.iter().filter(|c| **c == '\n').count();
        scanner.at += taken;
    }
    (scanner.out, scanner.strings)
}

/// A single pass over a file. Each state has a method that processes the input at `at` and returns
/// the number of characters consumed.
struct Scanner {
    chars: Vec<char>,
    at: usize,
    line: usize,
    state: State,
    out: String,
    literal: String,
    strings: Vec<(usize, String)>,
}

impl Scanner {
    fn code(&mut self) -> usize {
        let (chars, at) = (&self.chars, self.at);
        if let Some((width, entered)) = leave_code(chars, at, self.line) {
            let keep_quote = chars[at] != '/';
            self.state = entered;
            self.push_blank(width, keep_quote);
            return width;
        }
        if let Some(width) = char_literal(chars, at) {
            self.push_blank(width, false);
            return width;
        }
        self.out.push(chars[at]);
        1
    }

    fn line_comment(&mut self) -> usize {
        if self.chars[self.at] == '\n' {
            self.state = State::Code;
        }
        self.push_blank(1, false);
        1
    }

    fn block_comment(&mut self, depth: usize) -> usize {
        let pair = (self.chars[self.at], self.chars.get(self.at + 1).copied());
        let taken = match pair {
            ('*', Some('/')) => {
                self.state = match depth {
                    1 => State::Code,
                    _ => State::BlockComment { depth: depth - 1 },
                };
                2
            }
            ('/', Some('*')) => {
                self.state = State::BlockComment { depth: depth + 1 };
                2
            }
            _ => 1,
        };
        self.push_blank(taken, false);
        taken
    }

    fn text(&mut self, start_line: usize) -> usize {
        let c = self.chars[self.at];
        if c == '"' {
            self.close(start_line);
            self.out.push('"');
            return 1;
        }
        let taken = if c == '\\' && self.at + 1 < self.chars.len() { 2 } else { 1 };
        self.literal.extend(&self.chars[self.at..self.at + taken]);
        self.push_blank(taken, false);
        taken
    }

    fn raw_text(&mut self, hashes: usize, start_line: usize) -> usize {
        let c = self.chars[self.at];
        let after = &self.chars[self.at + 1..];
        if c == '"' && hashes <= after.iter().take_while(|c| **c == '#').count() {
            self.close(start_line);
            self.push_blank(1 + hashes, true);
            return 1 + hashes;
        }
        self.literal.push(c);
        self.push_blank(1, false);
        1
    }

    fn close(&mut self, start_line: usize) {
        self.strings.push((start_line, std::mem::take(&mut self.literal)));
        self.state = State::Code;
    }

    /// Writes `width` spaces in place of the input, but keeps newlines and, if requested, quotes.
    fn push_blank(&mut self, width: usize, keep_quotes: bool) {
        for &c in &self.chars[self.at..self.at + width] {
            self.out.push(match c {
                '\n' => '\n',
                '"' if keep_quotes => '"',
                _ => ' ',
            });
        }
    }
}

/// If a comment or string begins at `i`, returns the width of its opening and the new state.
fn leave_code(chars: &[char], i: usize, line: usize) -> Option<(usize, State)> {
    let next = chars.get(i + 1).copied();
    match chars[i] {
        '/' if next == Some('/') => Some((2, State::LineComment)),
        '/' if next == Some('*') => Some((2, State::BlockComment { depth: 1 })),
        '"' => Some((1, State::Text { start_line: line })),
        'r' if !(i > 0 && is_word(chars[i - 1]) && !is_byte_prefix(chars, i)) => {
            let hashes = chars[i + 1..].iter().take_while(|c| **c == '#').count();
            if chars.get(i + 1 + hashes) == Some(&'"') {
                Some((hashes + 2, State::RawText { hashes, start_line: line }))
            } else {
                None
            }
        }
        _ => None,
    }
}

/// Returns true if the character before `i` is the `b` or `c` of a `br""` or `cr""` literal.
fn is_byte_prefix(chars: &[char], i: usize) -> bool {
    matches!(chars[i - 1], 'b' | 'c') && !(i > 1 && is_word(chars[i - 2]))
}

/// Returns the width of the character literal at `i`, or `None` for anything else, such as a
/// lifetime.
fn char_literal(chars: &[char], i: usize) -> Option<usize> {
    if chars[i] != '\'' {
        return None;
    }
    if chars.get(i + 1) == Some(&'\\') {
        let end = chars[i + 3..].iter().take(10).position(|c| *c == '\'')?;
        return Some(end + 4);
    }
    (chars.get(i + 2) == Some(&'\'')).then_some(3)
}
