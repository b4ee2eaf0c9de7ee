//! Takes JSON values apart without a schema. Each function returns `None` for malformed text.

use std::borrow::Cow;

use super::scan::Scanner;

/// Returns the keys of an object, each with the text of its value.
pub(crate) fn members(object: &str) -> Option<Vec<(Cow<'_, str>, &str)>> {
    elements(object, b'{', b'}', |scanner| {
        let key = scanner.string().ok()?;
        scanner.space();
        scanner.expect(b':').ok()?;
        scanner.space();
        Some((key, scanner.value().ok()?))
    })
}

/// Returns the text of each item of an array.
pub(crate) fn items(array: &str) -> Option<Vec<&str>> {
    elements(array, b'[', b']', |scanner| scanner.value().ok())
}

/// Returns the content of a string.
pub(crate) fn string(value: &str) -> Option<Cow<'_, str>> {
    Scanner::new(value).string().ok()
}

fn elements<'a, T>(
    text: &'a str,
    open: u8,
    close: u8,
    element: impl Fn(&mut Scanner<'a>) -> Option<T>,
) -> Option<Vec<T>> {
    let mut scanner = Scanner::new(text);
    let mut elements = Vec::new();
    scanner.space();
    scanner.expect(open).ok()?;
    scanner.space();
    while !scanner.take(close) {
        if !elements.is_empty() {
            scanner.expect(b',').ok()?;
            scanner.space();
        }
        elements.push(element(&mut scanner)?);
        scanner.space();
    }
    scanner.space();
    scanner.is_at_end().then_some(elements)
}
