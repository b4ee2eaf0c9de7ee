//! Our words for the messages with which DataFusion and Arrow report common mistakes.
//!
//! The libraries report these as text only, so they are recognized by patterns. The tests run a
//! statement for each, and so notice when a library changes its words.

use std::sync::LazyLock;

use regex::{Regex, RegexBuilder};

use super::{REPLACEMENT_PREFIX, SqlError, type_names};

/// A pattern for the start of a message, and the error that replaces the message.
///
/// In the template, `{name}` stands for a group. The group `value` is the user's and is copied. In
/// the others, types get their SQL names.
type Rule = (&'static str, fn(String) -> SqlError, &'static str);

fn invalid(reason: String) -> SqlError {
    SqlError::InvalidArgument { reason }
}

fn not_found(reason: String) -> SqlError {
    SqlError::NotFound { reason }
}

fn unsupported(reason: String) -> SqlError {
    SqlError::Unsupported { reason }
}

const FUNCTIONS: &[Rule] = &[
    (
        r"Invalid function '(?<value>.*)'\.\s+Did you mean '(?<other>.*)'",
        not_found,
        "function \"{value}\" does not exist; did you mean \"{other}\"?",
    ),
    (r"Invalid function '(?<value>.*)'", not_found, "function \"{value}\" does not exist"),
    (
        concat!(
            r"Function '\w+' user-defined coercion failed with: [^:]*: (?<hint>\w+ takes",
            r" [^;]*).* '(?<call>\w+\(.*\))'\. You might"
        ),
        invalid,
        "function {call} does not exist: {hint}",
    ),
    (
        concat!(
            r".*No function matches the given name and argument types",
            r" 'make_array\((?<types>.*)\)'\. You"
        ),
        invalid,
        "ARRAY types {types} cannot be matched",
    ),
    (
        concat!(
            r".*No function matches the given name and argument types",
            r" 'array_element\((?<type>.*), \w+\)'"
        ),
        invalid,
        "cannot subscript type {type} with this index",
    ),
    (
        r".*No function matches the given name and argument types '(?<call>.*)'\. You might",
        invalid,
        "function {call} does not exist; check the number of arguments, or cast them",
    ),
    (
        r"Function '(?<name>\w+)' (?:failed to match any signature|user-defined coercion failed)",
        invalid,
        "function {name} does not exist for arguments of these types; cast them",
    ),
    (
        concat!(
            r"Failed to coerce arguments to satisfy a call to '(?<name>\w+)' function:",
            r" coercion from (?<types>.*) to the sig"
        ),
        invalid,
        "function {name}({types}) does not exist; cast the arguments",
    ),
    (
        r"\[return_type\] (?<name>\w+) not supported for (?<type>.*)",
        invalid,
        "function {name}({type}) does not exist",
    ),
    (r"Substring without for/from", invalid, "substring needs a position or a pattern"),
    (
        r"There is only support Literal types for field at idx",
        unsupported,
        "the offset, count or default of a window function must be a constant",
    ),
    (r"regex parse error:.*error: (?<reason>.*)", invalid, "invalid regular expression: {reason}"),
];

const OPERATORS: &[Rule] = &[
    (r"ANY in LIKE expression", unsupported, "LIKE ANY is not supported; join the tests with OR"),
    (
        r"Cannot infer common argument type for logical boolean operation (?<operation>.*)",
        invalid,
        "the arguments of AND and OR must be of type BOOLEAN: {operation}",
    ),
    (
        concat!(
            r"(?:Cannot infer common \w+ type for|Cannot get result type for) [\w",
            r" ]*?operation (?<operation>.*?)(?:: [A-Z][a-z]+ [a-z].*)?$"
        ),
        invalid,
        "operator does not exist: {operation}",
    ),
    (
        r"Cannot coerce arithmetic expression (?<operation>.*) to valid types",
        invalid,
        "operator does not exist: {operation}",
    ),
    (
        concat!(
            r"There isn't a common type to coerce (?<left>.*) and (?<right>.*) in",
            r" (?<op>\w+) expression"
        ),
        invalid,
        "operator does not exist: {left} {op} {right}",
    ),
    (
        r"Failed to coerce types (?<left>.*) and (?<right>.*) in BETWEEN",
        invalid,
        "operator does not exist: {left} BETWEEN {right}",
    ),
    (
        r"Can not find compatible types to compare (?<left>.*) with \[(?<right>.*)\]",
        invalid,
        "operator does not exist: {left} IN ({right})",
    ),
    (
        r"expr type (?<left>.*) can't cast to (?<right>.*) in InSubquery",
        invalid,
        "operator does not exist: {left} IN ({right})",
    ),
    (
        r"Failed to coerce \w+ \((?<left>.*)\) and \w+ \((?<right>.*)\) to common types in CASE",
        invalid,
        "CASE types {left} and {right} cannot be matched",
    ),
    (
        r"Unary operator 'NOT' requires a boolean expression, got (?<type>.*)",
        invalid,
        "the argument of NOT must be of type BOOLEAN, not {type}",
    ),
    (
        r#"Unsupported binary operator: Custom\("(?<value>.*)"\)"#,
        unsupported,
        "operator \"{value}\" is not supported",
    ),
    (
        r"Unsupported binary operator: Overlaps",
        unsupported,
        "OVERLAPS is not supported; compare the starts and ends",
    ),
    (
        r"Binary operator '\w+' is not supported in the physical expr",
        unsupported,
        "this operator is not supported for operands of these types",
    ),
    (
        r"Unsupported SQL unary operator",
        unsupported,
        "this prefix operator is not supported; use a function such as abs, sqrt or cbrt",
    ),
    (
        r"Dot access not supported for non-string expr",
        unsupported,
        "a field cannot be selected with a dot here; write value['field']",
    ),
    (
        r"Cannot access field at argument \d+: type (?<type>.*) is not Struct",
        invalid,
        "type {type} has no fields",
    ),
];

const VALUES: &[Rule] = &[
    (r"Divide by zero", invalid, "division by zero"),
    (
        r"Cannot cast string '(?<value>\s*[+-]?[0-9]+\s*)' to value of (?<type>U?Int\d+) type$",
        invalid,
        "value \"{value}\" is out of range for type {type}",
    ),
    (
        r"Cannot cast string '(?<value>.*)' to value of Decimal\d+\(\d+, \d+\) type$",
        invalid,
        "cannot cast string '{value}' to NUMERIC",
    ),
    (
        r"Cannot cast (?:string|value) '(?<value>.*)' to value of (?<type>.*) type$",
        invalid,
        "cannot cast string '{value}' to {type}",
    ),
    (
        r"Can't cast value (?<value>\S+) to type (?<type>.*)",
        invalid,
        "{value} is out of range for type {type}",
    ),
    (
        concat!(
            r"(?<value>\S+) is too (?:large|small) to store in a Decimal\d+ of precision",
            r" (?<digits>\d+)"
        ),
        invalid,
        "numeric field overflow: {value} has more than {digits} digits",
    ),
    (
        r"Error parsing timestamp from '(?<value>.*)': ",
        invalid,
        "invalid input syntax for type timestamp: \"{value}\"",
    ),
    (
        r"Cannot automatically convert (?<from>.*) to (?<to>.*)",
        invalid,
        "an expression must be of type {to}, not {from}",
    ),
    (
        concat!(
            r"Types don't match and no valid cast exists, received data of type (?<from>.*)",
            r" for field of type (?<to>.*)"
        ),
        invalid,
        "a value must be of type {to}, not {from}",
    ),
    (
        r"Unsupported Value '\w*ByteString",
        unsupported,
        "bit strings are not supported; use an integer or BYTEA",
    ),
    (
        r"Invalid HexStringLiteral '(?<value>.*)'",
        invalid,
        "invalid input syntax for type bytea: \"{value}\"",
    ),
];

const CLAUSES: &[Rule] = &[
    (
        concat!(
            r#"Column in (?<clause>[A-Z ]+) must be in GROUP BY.*?, column "(?<value>.*?)""#,
            r#" must appear"#
        ),
        invalid,
        "column \"{value}\" in {clause} must appear in the GROUP BY clause or be used \
         in an aggregate function",
    ),
    (
        r"Cannot create filter with non-boolean predicate '.*' returning (?<type>.*)",
        invalid,
        "a condition must be of type BOOLEAN, not {type}",
    ),
    (
        r"Join condition must be boolean type, but got (?<type>.*)",
        invalid,
        "a join condition must be of type BOOLEAN, not {type}",
    ),
    (
        concat!(
            r"Incompatible inputs for Union: Previous inputs were of type (?<left>.*), but",
            r" got incompatible type (?<right>.*) on column"
        ),
        invalid,
        "UNION types {left} and {right} cannot be matched",
    ),
    (
        r"Inconsistent data type across values list .* Was (?<left>.*) but found (?<right>.*)",
        invalid,
        "VALUES types {left} and {right} cannot be matched",
    ),
    (r"Too many columns! The subquery", invalid, "a subquery must return only one column"),
    (
        r"Projections require unique expression names",
        invalid,
        "two columns of a select list have the same name; rename one with AS",
    ),
    (
        r"Aggregate function calls cannot be nested",
        invalid,
        "aggregate function calls cannot be nested; compute the inner one in a subquery",
    ),
    (
        r"Physical plan does not support logical expression WindowFunction",
        invalid,
        "window functions are not allowed in this clause; compute them in a subquery",
    ),
    (
        r"Physical plan does not support logical expression AggregateFunction",
        invalid,
        "aggregate functions are not allowed in this clause; compute them in a subquery",
    ),
    (
        r"Physical plan does not support logical expression Wildcard",
        invalid,
        "* is not allowed as an argument here",
    ),
    (
        concat!(
            r"Physical plan does not support logical expression",
            r" (?:Exists|InSubquery|ScalarSubquery|SetComp)"
        ),
        unsupported,
        "a subquery is not supported in this position; write it as a join",
    ),
    (
        r"Unsupported ast node in sqltorel: (?<name>\w+)",
        unsupported,
        "expressions of the kind \"{name}\" are not supported",
    ),
];

static RULES: LazyLock<Vec<(Regex, &Rule)>> = LazyLock::new(|| {
    let compile = |rule: &'static Rule| {
        let mut pattern = RegexBuilder::new(&format!("^(?i:{})", rule.0));
        (pattern.dot_matches_new_line(true).build().expect("the pattern is valid"), rule)
    };
    [VALUES, FUNCTIONS, OPERATORS, CLAUSES].into_iter().flatten().map(compile).collect()
});

/// Returns our error for a library's message without its prefixes, if the message is a known one.
pub(super) fn reword(message: &str) -> Option<SqlError> {
    let (groups, (_, error, template)) =
        RULES.iter().find_map(|(pattern, rule)| Some((pattern.captures(message)?, rule)))?;
    let mut reason = String::new();
    for part in template.split_inclusive('}') {
        let (text, group) = part.split_once('{').unwrap_or((part, ""));
        reason.push_str(text);
        match groups.name(group.trim_end_matches('}')).map(|found| found.as_str()) {
            Some(value) if group == "value}" => reason.push_str(value),
            Some(text) => {
                reason.push_str(&type_names::in_sql(text.trim_start_matches(REPLACEMENT_PREFIX)))
            }
            None => {}
        }
    }
    Some(error(reason))
}
