//! Validation of schema, stream, producer, role and node names.

/// The schema that always exists. The catalog names of its tables have no prefix.
pub const PUBLIC: &str = "public";

/// Maximum length of a stream name, the same as for a PostgreSQL identifier.
pub const NAME_BYTES_MAX: usize = 63;

/// Maximum length of a producer name, enough for a host name and a path.
pub const PRODUCER_NAME_BYTES_MAX: usize = 128;

/// Maximum length of a node name, the same as for a DNS label.
pub const MEMBER_NAME_CHARACTERS_MAX: usize = 63;

/// A name validation error.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidName {
    /// The name is empty.
    #[error("a name needs at least one character")]
    Empty,
    /// The name is too long.
    #[error("name \"{name}\" is longer than {bytes_max} bytes")]
    TooLong {
        /// The name.
        name: String,
        /// The maximum length.
        bytes_max: usize,
    },
    /// The name starts with an invalid character.
    #[error("name \"{name}\" must start with {allowed}")]
    Start {
        /// The name.
        name: String,
        /// A description of the valid first characters.
        allowed: &'static str,
    },
    /// The name contains an invalid character.
    #[error("name \"{name}\" contains {found:?}; allowed are {allowed}")]
    Character {
        /// The name.
        name: String,
        /// The first invalid character.
        found: char,
        /// A description of the valid characters.
        allowed: &'static str,
    },
    /// The name is that of a built-in schema, or starts with `pg_`.
    #[error("schema name \"{name}\" is reserved; choose another")]
    Reserved {
        /// The name.
        name: String,
    },
}

/// Checks a name that must never need quotes in SQL: `^[a-z][a-z0-9_]{0,62}$`.
pub fn check_name(name: &str) -> Result<(), InvalidName> {
    check_length(name, NAME_BYTES_MAX)?;
    if !name.starts_with(|c: char| c.is_ascii_lowercase()) {
        return Err(InvalidName::Start { name: name.into(), allowed: "a letter a to z" });
    }
    let is_allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_';
    check_characters(name, is_allowed, "a to z, 0 to 9 and _")
}

/// Returns true for `pg_temp`, and for the schema of a session's temporary tables.
#[must_use]
pub fn is_temporary(schema: &str) -> bool {
    let session = schema.strip_prefix("pg_temp_");
    schema == "pg_temp" || session.is_some_and(|number| number.parse::<u64>().is_ok())
}

/// Checks the name of a schema that can be created. It follows the rules of [`check_name`].
pub fn check_schema_name(name: &str) -> Result<(), InvalidName> {
    check_name(name)?;
    let has_prefix = name.starts_with("pg_") && !is_temporary(name);
    if [PUBLIC, "system", "information_schema"].contains(&name) || has_prefix {
        return Err(InvalidName::Reserved { name: name.into() });
    }
    Ok(())
}

/// Checks the catalog name of a stream or view: `name` in [`PUBLIC`], and otherwise `schema.name`.
pub fn check_table_name(table: &str) -> Result<(), InvalidName> {
    let Some((schema, name)) = table.split_once('.') else { return check_relation_name(table) };
    check_schema_name(schema)?;
    check_relation_name(name)
}

/// Checks the name of a stream, view or sequence within its schema:
/// `^[a-zA-Z_][a-zA-Z0-9_]{0,62}$`.
pub fn check_relation_name(name: &str) -> Result<(), InvalidName> {
    check_length(name, NAME_BYTES_MAX)?;
    if !name.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_') {
        return Err(InvalidName::Start {
            name: name.into(),
            allowed: "a letter a to z, A to Z or _",
        });
    }
    check_characters(
        name,
        |c| c.is_ascii_alphanumeric() || c == '_',
        "a to z, A to Z, 0 to 9 and _",
    )
}

/// Returns the free name that PostgreSQL gives to an index, constraint or sequence of a table, such
/// as `users_email_key`. The longer part is shortened until the name fits.
#[must_use]
pub fn derived_name(
    table: &str,
    columns: &[String],
    label: &str,
    is_taken: &dyn Fn(&str) -> bool,
) -> String {
    let mut table = table.to_owned();
    let mut columns = columns.join("_");
    let separator = if columns.is_empty() { "" } else { "_" };
    let mut suffix = format!("_{label}");
    let mut number = 0;
    loop {
        while NAME_BYTES_MAX < table.len() + separator.len() + columns.len() + suffix.len() {
            let longer = if columns.len() < table.len() { &mut table } else { &mut columns };
            longer.pop();
        }
        let name = format!("{table}{separator}{columns}{suffix}");
        if !is_taken(&name) {
            return name;
        }
        number += 1;
        suffix = format!("_{label}{number}");
    }
}

/// Returns the catalog name of the stream or view `name` in `schema`.
#[must_use]
pub fn table_name(schema: &str, name: &str) -> String {
    if schema == PUBLIC { name.to_owned() } else { format!("{schema}.{name}") }
}

/// Splits a catalog name into the schema and the name within it.
#[must_use]
pub fn split_table_name(table: &str) -> (&str, &str) {
    table.split_once('.').unwrap_or((PUBLIC, table))
}

/// Checks the name of a producer: `^[a-zA-Z0-9][a-zA-Z0-9_.:-]{0,127}$`.
pub fn check_producer_name(name: &str) -> Result<(), InvalidName> {
    check_length(name, PRODUCER_NAME_BYTES_MAX)?;
    if !name.starts_with(|c: char| c.is_ascii_alphanumeric()) {
        return Err(InvalidName::Start { name: name.into(), allowed: "a letter or a digit" });
    }
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "_.:-".contains(c);
    check_characters(name, is_allowed, "a to z, A to Z, 0 to 9 and _ . : -")
}

/// Returns the name of a producer that serves one run of a client and is never opened again.
#[must_use]
pub fn anonymous_producer_name(random: u64) -> String {
    format!("ingest-{random:016x}")
}

/// Returns true if the name has the form of [`anonymous_producer_name`]. The state of such a
/// producer expires; that of any other is kept until the producer is dropped.
#[must_use]
pub fn is_anonymous_producer(name: &str) -> bool {
    let is_digit = |byte: u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
    name.strip_prefix("ingest-").is_some_and(|id| id.len() == 16 && id.bytes().all(is_digit))
}

/// Checks the name of a role: `^[a-zA-Z0-9_][a-zA-Z0-9_.@-]{0,62}$`, so that email addresses and
/// certificate names can be user names.
pub fn check_role_name(name: &str) -> Result<(), InvalidName> {
    check_length(name, NAME_BYTES_MAX)?;
    if !name.starts_with(|c: char| c.is_ascii_alphanumeric() || c == '_') {
        return Err(InvalidName::Start { name: name.into(), allowed: "a letter, a digit or _" });
    }
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "_.@-".contains(c);
    check_characters(name, is_allowed, "a to z, A to Z, 0 to 9 and _ . @ -")
}

/// Checks the display name of a node: 1 to 63 printable ASCII characters, without a leading or
/// trailing space.
pub fn check_member_name(name: &str) -> Result<(), InvalidName> {
    const ALLOWED: &str = "printable ASCII characters";
    // Bytes equal characters for ASCII, which is checked below.
    check_length(name, MEMBER_NAME_CHARACTERS_MAX)?;
    if name.starts_with(' ') || name.ends_with(' ') {
        let allowed = "a character other than a space, and end with one";
        return Err(InvalidName::Start { name: name.into(), allowed });
    }
    check_characters(name, |c| c == ' ' || c.is_ascii_graphic(), ALLOWED)
}

fn check_length(name: &str, bytes_max: usize) -> Result<(), InvalidName> {
    if name.is_empty() {
        return Err(InvalidName::Empty);
    }
    if bytes_max < name.len() {
        return Err(InvalidName::TooLong { name: name.into(), bytes_max });
    }
    Ok(())
}

fn check_characters(
    name: &str,
    is_allowed: impl Fn(char) -> bool,
    allowed: &'static str,
) -> Result<(), InvalidName> {
    match name.chars().find(|&c| !is_allowed(c)) {
        None => Ok(()),
        Some(found) => Err(InvalidName::Character { name: name.into(), found, allowed }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stream_names() {
        let longest = "a".repeat(NAME_BYTES_MAX);
        for name in ["a", "orders", "orders_2026", &longest] {
            assert_eq!(check_name(name), Ok(()), "{name}");
        }
        let too_long = "a".repeat(NAME_BYTES_MAX + 1);
        let cases = [
            ("", "a name needs at least one character"),
            ("2x", "name \"2x\" must start with a letter a to z"),
            ("_x", "name \"_x\" must start with a letter a to z"),
            ("Orders", "name \"Orders\" must start with a letter a to z"),
            ("o-x", "name \"o-x\" contains '-'; allowed are a to z, 0 to 9 and _"),
            ("größe", "name \"größe\" contains 'ö'; allowed are a to z, 0 to 9 and _"),
            (&too_long, &format!("name \"{too_long}\" is longer than 63 bytes")),
        ];
        for (name, expected) in cases {
            assert_eq!(check_name(name).unwrap_err().to_string(), expected);
        }
    }

    #[test]
    fn role_names() {
        for name in ["a", "Alice", "alice@example.com", "svc-7.eu", "_x"] {
            assert_eq!(check_role_name(name), Ok(()), "{name}");
        }
        for name in ["", "-x", "a b", "a'b", "a\"b", "größe", &"a".repeat(NAME_BYTES_MAX + 1)] {
            assert!(check_role_name(name).is_err(), "{name}");
        }
    }

    #[test]
    fn member_names() {
        let longest = "a".repeat(MEMBER_NAME_CHARACTERS_MAX);
        for name in ["n", "ip-10-0-0-1.ec2", "Rack 7, left (old)", &longest] {
            assert_eq!(check_member_name(name), Ok(()), "{name}");
        }
        for name in ["", " n", "n ", "a\nb", "größe", &format!("{longest}a")] {
            assert!(check_member_name(name).is_err(), "{name}");
        }
    }

    #[test]
    fn producer_names() {
        for name in ["p", "9", "host-1.example:/x".trim_end_matches("/x"), "Loader_2"] {
            assert_eq!(check_producer_name(name), Ok(()), "{name}");
        }
        for name in ["", "-x", "a b", "a/b", &"a".repeat(PRODUCER_NAME_BYTES_MAX + 1)] {
            assert!(check_producer_name(name).is_err(), "{name}");
        }
    }
}
