//! Our words for the messages with which DataFusion and Arrow report common mistakes.
//!
//! The libraries report these as text only, so they are recognized by patterns. The tests run a
//! statement for each, and so notice when a library changes its words.

use std::sync::LazyLock;

use regex::{Regex, RegexBuilder};

use self::Class::{Invalid, UnknownFunction, Unsupported};
use super::{ErrorKind, REPLACEMENT_PREFIX, SqlError, SqlState, type_names};

/// A pattern for the start of a message, and the error that replaces the message.
///
/// In the template, `{name}` stands for a group. The group `value` is the user's and is copied. In
/// the others, types get their SQL names.
type Rule = (&'static str, Class, &'static str);

/// The kind and SQLSTATE of the error that a rule produces.
enum Class {
    Invalid(SqlState),
    UnknownFunction,
    Unsupported,
}

const FUNCTIONS: &[Rule] = &[
    (
        concat!(
            r"Invalid function '(?<value>row_number|rank|dense_rank|percent_rank|cume_dist|ntile",
            r"|lag|lead)'"
        ),
        Invalid(SqlState::WindowingError),
        "window function {value} requires an OVER clause",
    ),
    (
        r"Invalid function '(?<value>.*)'\.\s+Did you mean '(?<other>.*)'",
        UnknownFunction,
        "function \"{value}\" does not exist; did you mean \"{other}\"?",
    ),
    (r"Invalid function '(?<value>.*)'", UnknownFunction, "function \"{value}\" does not exist"),
    (
        concat!(
            r"Function '\w+' user-defined coercion failed with: [^:]*: (?<hint>\w+ takes",
            r" [^;]*).* '(?<call>\w+\(.*\))'\. You might"
        ),
        Invalid(SqlState::UndefinedFunction),
        "function {call} does not exist: {hint}",
    ),
    (
        concat!(
            r".*No function matches the given name and argument types",
            r" 'make_array\((?<types>.*)\)'\. You"
        ),
        Invalid(SqlState::DatatypeMismatch),
        "ARRAY types {types} cannot be matched",
    ),
    (
        concat!(
            r".*No function matches the given name and argument types",
            r" 'array_element\((?<type>.*), \w+\)'"
        ),
        Invalid(SqlState::DatatypeMismatch),
        "cannot subscript type {type} with this index",
    ),
    (
        r".*No function matches the given name and argument types '(?<call>.*)'\. You might",
        Invalid(SqlState::UndefinedFunction),
        "function {call} does not exist; check the number of arguments, or cast them",
    ),
    (
        r"Function '(?<name>\w+)' (?:failed to match any signature|user-defined coercion failed)",
        Invalid(SqlState::UndefinedFunction),
        "function {name} does not exist for arguments of these types; cast them",
    ),
    (
        concat!(
            r"Failed to coerce arguments to satisfy a call to '(?<name>\w+)' function:",
            r" coercion from (?<types>.*) to the sig"
        ),
        Invalid(SqlState::UndefinedFunction),
        "function {name}({types}) does not exist; cast the arguments",
    ),
    (
        r"\[return_type\] (?<name>\w+) not supported for (?<type>.*)",
        Invalid(SqlState::UndefinedFunction),
        "function {name}({type}) does not exist",
    ),
    (
        r"Substring without for/from",
        Invalid(SqlState::InvalidParameterValue),
        "substring needs a position or a pattern",
    ),
    (
        r"There is only support Literal types for field at idx",
        Unsupported,
        "the offset, count or default of a window function must be a constant",
    ),
    (
        r"regex parse error:.*error: (?<reason>.*)",
        Invalid(SqlState::InvalidRegex),
        "invalid regular expression: {reason}",
    ),
];

const OPERATORS: &[Rule] = &[
    (r"ANY in LIKE expression", Unsupported, "LIKE ANY is not supported; join the tests with OR"),
    (
        r"Cannot infer common argument type for logical boolean operation (?<operation>.*)",
        Invalid(SqlState::DatatypeMismatch),
        "the arguments of AND and OR must be of type BOOLEAN: {operation}",
    ),
    (
        concat!(
            r"(?:Cannot infer common \w+ type for|Cannot get result type for) [\w",
            r" ]*?operation (?<operation>.*?)(?:: [A-Z][a-z]+ [a-z].*)?$"
        ),
        Invalid(SqlState::UndefinedOperator),
        "operator does not exist: {operation}",
    ),
    (
        r"Cannot coerce arithmetic expression (?<operation>.*) to valid types",
        Invalid(SqlState::UndefinedOperator),
        "operator does not exist: {operation}",
    ),
    (
        concat!(
            r"There isn't a common type to coerce (?<left>.*) and (?<right>.*) in",
            r" (?<op>\w+) expression"
        ),
        Invalid(SqlState::UndefinedOperator),
        "operator does not exist: {left} {op} {right}",
    ),
    (
        r"Failed to coerce types (?<left>.*) and (?<right>.*) in BETWEEN",
        Invalid(SqlState::UndefinedOperator),
        "operator does not exist: {left} BETWEEN {right}",
    ),
    (
        r"Can not find compatible types to compare (?<left>.*) with \[(?<right>.*)\]",
        Invalid(SqlState::UndefinedOperator),
        "operator does not exist: {left} IN ({right})",
    ),
    (
        r"expr type (?<left>.*) can't cast to (?<right>.*) in InSubquery",
        Invalid(SqlState::UndefinedOperator),
        "operator does not exist: {left} IN ({right})",
    ),
    (
        r"Failed to coerce \w+ \((?<left>.*)\) and \w+ \((?<right>.*)\) to common types in CASE",
        Invalid(SqlState::DatatypeMismatch),
        "CASE types {left} and {right} cannot be matched",
    ),
    (
        r"Unary operator 'NOT' requires a boolean expression, got (?<type>.*)",
        Invalid(SqlState::DatatypeMismatch),
        "the argument of NOT must be of type BOOLEAN, not {type}",
    ),
    (
        r#"Unsupported binary operator: Custom\("(?<value>.*)"\)"#,
        Unsupported,
        "operator \"{value}\" is not supported",
    ),
    (
        r"Unsupported binary operator: Overlaps",
        Unsupported,
        "OVERLAPS is not supported; compare the starts and ends",
    ),
    (
        r"Binary operator '\w+' is not supported in the physical expr",
        Unsupported,
        "this operator is not supported for operands of these types",
    ),
    (
        r"Unsupported SQL unary operator",
        Unsupported,
        "this prefix operator is not supported; use a function such as abs, sqrt or cbrt",
    ),
    (
        r"Dot access not supported for non-string expr",
        Unsupported,
        "a field cannot be selected with a dot here; write value['field']",
    ),
    (
        r"Cannot access field at argument \d+: type (?<type>.*) is not Struct",
        Invalid(SqlState::InvalidParameterValue),
        "type {type} has no fields",
    ),
];

const VALUES: &[Rule] = &[
    (r"Divide by zero", Invalid(SqlState::DivisionByZero), "division by zero"),
    (
        r"(?<type>Int\d+)Array overflow on abs",
        Invalid(SqlState::NumericOutOfRange),
        "the result of abs is out of range for type {type}: cast its argument to NUMERIC",
    ),
    (
        r"Cannot cast string '(?<value>\s*[+-]?[0-9]+\s*)' to value of (?<type>U?Int\d+) type$",
        Invalid(SqlState::NumericOutOfRange),
        "value \"{value}\" is out of range for type {type}",
    ),
    (
        r"Cannot cast string '(?<value>.*)' to value of Decimal\d+\(\d+, \d+\) type$",
        Invalid(SqlState::InvalidText),
        "cannot cast string '{value}' to NUMERIC",
    ),
    (
        r"Cannot cast (?:string|value) '(?<value>.*)' to value of (?<type>.*) type$",
        Invalid(SqlState::InvalidText),
        "cannot cast string '{value}' to {type}",
    ),
    (
        r"Can't cast value (?<value>\S+) to type (?<type>.*)",
        Invalid(SqlState::NumericOutOfRange),
        "{value} is out of range for type {type}",
    ),
    (
        concat!(
            r"(?<value>\S+) is too (?:large|small) to store in a Decimal\d+ of precision",
            r" (?<digits>\d+)"
        ),
        Invalid(SqlState::NumericOutOfRange),
        "numeric field overflow: {value} has more than {digits} digits",
    ),
    (
        r"Error parsing timestamp from '(?<value>.*)': ",
        Invalid(SqlState::InvalidDatetimeFormat),
        "invalid input syntax for type timestamp: \"{value}\"",
    ),
    (
        r"Unable to cast to Date32 for converting from i64 to i32 failed",
        Invalid(SqlState::InvalidDatetimeFormat),
        "invalid input for to_date: write a valid date such as '2024-03-09', or give a pattern",
    ),
    (
        r"Cannot automatically convert (?<from>.*) to (?<to>.*)",
        Invalid(SqlState::DatatypeMismatch),
        "an expression must be of type {to}, not {from}",
    ),
    (
        concat!(
            r"Types don't match and no valid cast exists, received data of type (?<from>.*)",
            r" for field of type (?<to>.*)"
        ),
        Invalid(SqlState::DatatypeMismatch),
        "a value must be of type {to}, not {from}",
    ),
    (
        r"Unsupported Value '\w*ByteString",
        Unsupported,
        "bit strings are not supported; use an integer or BYTEA",
    ),
    (
        r"Invalid HexStringLiteral '(?<value>.*)'",
        Invalid(SqlState::InvalidText),
        "invalid input syntax for type bytea: \"{value}\"",
    ),
];

const CLAUSES: &[Rule] = &[
    (
        concat!(
            r#"Column in (?<clause>[A-Z ]+) must be in GROUP BY.*?, column "(?<value>.*?)""#,
            r#" must appear"#
        ),
        Invalid(SqlState::GroupingError),
        "column \"{value}\" in {clause} must appear in the GROUP BY clause or be used \
         in an aggregate function",
    ),
    (
        r"Cannot create filter with non-boolean predicate '.*' returning (?<type>.*)",
        Invalid(SqlState::DatatypeMismatch),
        "a condition must be of type BOOLEAN, not {type}",
    ),
    (
        r"Join condition must be boolean type, but got (?<type>.*)",
        Invalid(SqlState::DatatypeMismatch),
        "a join condition must be of type BOOLEAN, not {type}",
    ),
    (
        concat!(
            r"Incompatible inputs for Union: Previous inputs were of type (?<left>.*), but",
            r" got incompatible type (?<right>.*) on column"
        ),
        Invalid(SqlState::DatatypeMismatch),
        "UNION types {left} and {right} cannot be matched",
    ),
    (
        r"Inconsistent data type across values list .* Was (?<left>.*) but found (?<right>.*)",
        Invalid(SqlState::DatatypeMismatch),
        "VALUES types {left} and {right} cannot be matched",
    ),
    (
        r"Inconsistent metadata across values list",
        Invalid(SqlState::DatatypeMismatch),
        "the types in a column of VALUES cannot be matched; cast all values to one type",
    ),
    (
        r"Cannot project plan column",
        Invalid(SqlState::DatatypeMismatch),
        "the column types of a recursive query cannot be matched; cast both terms to one type",
    ),
    (
        r"Too many columns! The subquery",
        Invalid(SqlState::InvalidParameterValue),
        "a subquery must return only one column",
    ),
    (
        r"Projections require unique expression names",
        Invalid(SqlState::InvalidParameterValue),
        "two columns of a select list have the same name; rename one with AS",
    ),
    (
        r"Aggregate function calls cannot be nested",
        Invalid(SqlState::GroupingError),
        "aggregate function calls cannot be nested; compute the inner one in a subquery",
    ),
    (
        r"Physical plan does not support logical expression WindowFunction",
        Invalid(SqlState::WindowingError),
        "window functions are not allowed in this clause; compute them in a subquery",
    ),
    (
        r"Physical plan does not support logical expression AggregateFunction",
        Invalid(SqlState::GroupingError),
        "aggregate functions are not allowed in this clause; compute them in a subquery",
    ),
    (
        r"Physical plan does not support logical expression Wildcard",
        Invalid(SqlState::InvalidParameterValue),
        "* is not allowed as an argument here",
    ),
    (
        concat!(
            r"Physical plan does not support logical expression",
            r" (?:Exists|InSubquery|ScalarSubquery|SetComp)"
        ),
        Unsupported,
        "a subquery is not supported in this position; write it as a join",
    ),
    (
        r"Unsupported (?<value>LIMIT|OFFSET) expression",
        Unsupported,
        "{value} needs a constant or a parameter; for a computed number, filter by row_number()",
    ),
    (
        r"Unsupported Interval Expression with (?:last_field|\w+_precision)",
        Unsupported,
        "an interval with a range of fields or a precision is not supported; leave those out, as \
         in INTERVAL '1 day 2:03:04'",
    ),
    (
        r"Unsupported ast node in sqltorel: (?<name>\w+)",
        Unsupported,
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
    let (groups, (_, class, template)) =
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
    Some(match class {
        Invalid(state) => SqlError::new(ErrorKind::InvalidArgument, reason).with_state(*state),
        UnknownFunction => SqlError::not_found(reason).with_state(SqlState::UndefinedFunction),
        Unsupported => SqlError::new(ErrorKind::Unsupported, reason),
    })
}
