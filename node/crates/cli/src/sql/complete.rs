//! Tab completion for the shell, and detection of complete statements.

use alluvium_core::meta::table_name;
use alluvium_formats::print::escaped;
use alluvium_formats::sql::script::{is_unfinished, split_statements};
use rustyline::completion::{Completer, Pair};
use rustyline::validate::{ValidationContext, ValidationResult, Validator};
use rustyline::{Context, Helper, Highlighter, Hinter};

use super::FORMATS;

/// SQL keywords to complete: clauses, common functions and types.
const KEYWORDS: &[&str] = &[
    "ALL",
    "ANALYZE",
    "AND",
    "AS",
    "ASC",
    "AVG",
    "BETWEEN",
    "BIGINT",
    "BOOLEAN",
    "BY",
    "CASE",
    "CAST",
    "COALESCE",
    "COUNT",
    "CREATE",
    "CROSS",
    "CURRENT",
    "DATE",
    "DATE_TRUNC",
    "DESC",
    "DESCRIBE",
    "DISTINCT",
    "DOUBLE PRECISION",
    "DROP",
    "ELSE",
    "END",
    "EVENT_TIME",
    "EXCEPT",
    "EXISTS",
    "EXPLAIN",
    "EXTRACT",
    "FALSE",
    "FILTER",
    "FROM",
    "FULL",
    "GROUP BY",
    "HAVING",
    "ILIKE",
    "IN",
    "INNER",
    "INSERT",
    "INTEGER",
    "INTERSECT",
    "INTERVAL",
    "INTO",
    "IS",
    "JOIN",
    "JSON",
    "LEFT",
    "LIKE",
    "LIMIT",
    "MATERIALIZED",
    "MAX",
    "MIN",
    "NOT",
    "NULL",
    "NULLS",
    "NUMERIC",
    "OFFSET",
    "ON",
    "OR",
    "ORDER BY",
    "OUTER",
    "OVER",
    "PARTITION BY",
    "PARTITIONS",
    "RANK",
    "REPLICAS",
    "RETENTION",
    "RIGHT",
    "ROW_NUMBER",
    "ROWS",
    "SCHEMA",
    "SELECT",
    "SHOW",
    "SNAPSHOT",
    "STREAM",
    "STREAMS",
    "STRUCT",
    "SUBSCRIBE TO",
    "SUM",
    "TABLE",
    "TEXT",
    "THEN",
    "TIMESTAMP",
    "TIMESTAMPTZ",
    "TRUE",
    "UNION",
    "USING",
    "VALUES",
    "VARCHAR",
    "VIEW",
    "VIEWS",
    "WHEN",
    "WHERE",
    "WITH",
];

/// The backslash commands.
pub(super) const COMMANDS: &[&str] =
    &["\\?", "\\chart", "\\d", "\\dv", "\\format", "\\pager", "\\q", "\\timing", "\\watch"];

/// The schema prefix of system tables.
const SYSTEM: &str = "system.";

/// The distinct table and column names to complete.
#[derive(Clone, Debug, Default)]
pub struct Names {
    /// Streams and views.
    tables: Vec<String>,
    /// System tables, without the schema prefix.
    system: Vec<String>,
    /// Columns of all tables.
    columns: Vec<String>,
}

/// The line editor's completer and validator.
#[derive(Debug, Default, Helper, Highlighter, Hinter)]
pub struct SqlHelper {
    /// Replaced by the shell whenever streams or views may have changed.
    pub names: Names,
}

impl Completer for SqlHelper {
    type Candidate = Pair;

    fn complete(
        &self,
        line: &str,
        cursor: usize,
        _context: &Context<'_>,
    ) -> rustyline::Result<(usize, Vec<Pair>)> {
        let (start, candidates) = self.names.candidates(&line[..cursor]);
        let pair = |word: String| Pair { display: word.clone(), replacement: word };
        Ok((start, candidates.into_iter().map(pair).collect()))
    }
}

impl Validator for SqlHelper {
    fn validate(&self, context: &mut ValidationContext<'_>) -> rustyline::Result<ValidationResult> {
        Ok(match is_complete(context.input()) {
            true => ValidationResult::Valid(None),
            false => ValidationResult::Incomplete,
        })
    }
}

/// Returns true if Enter should submit `input`: it is empty, a shell command, or ends with a
/// terminated statement.
pub fn is_complete(input: &str) -> bool {
    let trimmed = input.trim();
    if trimmed.is_empty() || trimmed.starts_with('\\') || bare_command(trimmed).is_some() {
        return true;
    }
    if is_unfinished(input) {
        return false;
    }
    let count = |text: &str| split_statements(text).map(|statements| statements.len());
    // An appended word starts a new statement only if the input ends with a semicolon.
    match (count(input), count(&format!("{input}\nx"))) {
        (Ok(before), Ok(after)) => before < after,
        // Submit invalid input at its semicolon, so that the error is reported.
        (Err(_), _) | (_, Err(_)) => trimmed.ends_with(';'),
    }
}

/// Returns the name of the shell command that `input` is, if it is one of the words that need no
/// backslash.
pub(super) fn bare_command(input: &str) -> Option<&'static str> {
    let word = input.trim_end_matches(';').trim();
    ["help", "exit", "quit"].into_iter().find(|command| word.eq_ignore_ascii_case(command))
}

impl Names {
    /// Adds a column and its table.
    pub fn add(&mut self, schema: &str, table: &str, column: &str) {
        let (tables, table) = match schema {
            "system" => (&mut self.system, table.to_owned()),
            _ => (&mut self.tables, table_name(schema, table)),
        };
        for (names, name) in [(tables, table.as_str()), (&mut self.columns, column)] {
            // The line editor would send a name's control characters to the terminal.
            if escaped(name) == name && !names.iter().any(|known| known == name) {
                names.push(name.to_owned());
            }
        }
    }

    /// Returns the start of the last word in `line`, and its completions.
    fn candidates(&self, line: &str) -> (usize, Vec<String>) {
        if let Some(command) = line.strip_prefix('\\') {
            return self.command_candidates(line, command);
        }
        let start =
            line.rfind(|c: char| !is_word(c)).map_or(0, |at| at + last_char_bytes(line, at));
        let word = &line[start..];
        let typed = word.to_lowercase();
        let begins = |name: &&String| name.to_lowercase().starts_with(&typed);
        if line[..start].to_lowercase().ends_with(SYSTEM) {
            return (start, self.system.iter().filter(begins).cloned().collect());
        }
        if word.is_empty() {
            return (start, Vec::new());
        }
        let mut found: Vec<String> = Vec::new();
        let system = SYSTEM.to_owned();
        for name in self.tables.iter().chain([&system]).chain(&self.columns).filter(begins) {
            if !found.contains(name) {
                found.push(name.clone());
            }
        }
        // Match the case in which the user types keywords.
        let lower = word.starts_with(|c: char| c.is_lowercase());
        for keyword in KEYWORDS {
            if keyword.to_lowercase().starts_with(&typed) {
                found.push(if lower { keyword.to_lowercase() } else { (*keyword).to_owned() });
            }
        }
        (start, found)
    }

    fn command_candidates(&self, line: &str, command: &str) -> (usize, Vec<String>) {
        let Some((name, rest)) = command.split_once(' ') else {
            let matching = COMMANDS.iter().filter(|known| known.starts_with(line));
            return (0, matching.map(|known| (*known).to_owned()).collect());
        };
        let known: Vec<String> = match name {
            "d" => {
                let system = self.system.iter().map(|table| format!("{SYSTEM}{table}"));
                self.tables.iter().cloned().chain(system).collect()
            }
            "format" => FORMATS.iter().map(|format| (*format).to_owned()).collect(),
            _ => Vec::new(),
        };
        let word = rest.trim_start();
        let start = line.len() - word.len();
        (start, known.into_iter().filter(|known| known.starts_with(word)).collect())
    }
}

fn is_word(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

fn last_char_bytes(line: &str, at: usize) -> usize {
    line[at..].chars().next().map_or(1, char::len_utf8)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn offered(line: &str) -> (usize, Vec<String>) {
        let mut names = Names::default();
        for (table, column) in [("flights", "carrier"), ("flights", "flight"), ("flows", "Fl x")] {
            names.add("public", table, column);
        }
        names.add("system", "partitions", "stream");
        names.add("system", "producers", "stream");
        names.candidates(line)
    }

    fn check(line: &str, start: usize, words: &[&str]) {
        let (at, found) = offered(line);
        assert_eq!((at, found.iter().map(String::as_str).collect()), (start, words.to_vec()));
    }

    #[test]
    fn words_are_completed_with_names_before_keywords() {
        check("select * from fl", 14, &["flights", "flows", "flight", "Fl x"]);
        check("sel", 0, &["select"]);
        check("SEL", 0, &["SELECT"]);
        check("select count(car", 13, &["carrier"]);
        check("select é,car", 10, &["carrier"]);
        check("SELECT a GR", 9, &["GROUP BY"]);
        check("select ", 7, &[]);
        check("select 'zz", 8, &[]);
        check("select * from sys", 14, &["system."]);
        check("select * from system.", 21, &["partitions", "producers"]);
        check("select * from SYSTEM.pr", 21, &["producers"]);
    }

    #[test]
    fn command_arguments_are_completed() {
        check("\\f", 0, &["\\format"]);
        check("\\format n", 8, &["ndjson"]);
        check("\\d fli", 3, &["flights"]);
        check("\\d ", 3, &["flights", "flows", "system.partitions", "system.producers"]);
        check("\\d system.pa", 3, &["system.partitions"]);
        check("\\x y", 3, &[]);
    }

    #[test]
    fn a_statement_is_complete_at_its_semicolon() {
        let whole = ["", "  ", "\\d", "quit", "EXIT;", "select 1;", "select 1; -- done", "a; b;\n"];
        for input in whole {
            assert!(is_complete(input), "{input:?}");
        }
        let open = ["select", "select 1", "select ';", "select 1 -- ;", "/* ;", "select 1; select"];
        for input in open {
            assert!(!is_complete(input), "{input:?}");
        }
    }
}
