//! The texts from which the fingerprints of stored state are hashed.
//!
//! A fingerprint is stored with the state of a fold or a dataflow, and state with another
//! fingerprint is not read. Every byte of these texts is therefore part of the stored format. They
//! are written by hand, so that renaming a field or upgrading a library cannot change them. That
//! they resemble `Debug` output has no meaning.
//!
//! - `types` writes Arrow's types.
//! - `calls` writes aggregate calls.
//! - `rows` writes values, and probes Arrow's row format.

mod calls;
mod rows;
#[cfg(test)]
mod tests;
mod types;

pub use self::calls::call_text;
pub use self::rows::{row_format, values_text};
pub use self::types::type_text;

/// Returns the FNV-1a hash of a text.
#[must_use]
pub fn hash(text: &str) -> u64 {
    let mut hash: u64 = 0xcbf2_9ce4_8422_2325;
    for byte in text.bytes() {
        hash = (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
    }
    hash
}

/// Returns `[a, b, c]`.
pub fn list(items: impl IntoIterator<Item = impl ToString>) -> String {
    let items: Vec<String> = items.into_iter().map(|item| item.to_string()).collect();
    format!("[{}]", items.join(", "))
}

/// Returns a text in double quotes, with backslash escapes.
#[must_use]
pub fn quoted(text: &str) -> String {
    let mut quoted = String::from('"');
    for letter in text.chars() {
        match letter {
            '"' => quoted.push_str("\\\""),
            '\\' => quoted.push_str("\\\\"),
            '\0' => quoted.push_str("\\0"),
            '\t' => quoted.push_str("\\t"),
            '\r' => quoted.push_str("\\r"),
            '\n' => quoted.push_str("\\n"),
            _ if letter.is_ascii_control() => quoted.extend(letter.escape_unicode()),
            _ if letter.is_ascii() => quoted.push(letter),
            // Unicode's tables decide which letters are invisible, and those are escaped.
            _ => quoted.extend(letter.escape_debug()),
        }
    }
    quoted.push('"');
    quoted
}
