//! Finds the quoted parts of a message, which hold the user's names and values.

/// Splits a message into pairs of plain text and the quoted text after it, with its quotes.
///
/// A quote within a word, as in `can't`, neither opens nor closes.
pub(super) fn parts(message: &str) -> impl Iterator<Item = (&str, &str)> {
    let mut rest = message;
    std::iter::from_fn(move || {
        let (start, end) = first_quoted(rest).unwrap_or((rest.len(), rest.len()));
        let pair = (!rest.is_empty()).then(|| (&rest[..start], &rest[start..end]));
        rest = &rest[end..];
        pair
    })
}

fn first_quoted(text: &str) -> Option<(usize, usize)> {
    let mut quotes = text.match_indices(['\'', '"']);
    let (start, quote) = quotes.find(|(at, _)| !text[..*at].ends_with(char::is_alphanumeric))?;
    let closes = |(at, other): &(usize, &str)| {
        *other == quote && !text[at + 1..].starts_with(char::is_alphanumeric)
    };
    Some((start, quotes.find(closes).map_or(text.len(), |(at, _)| at + 1)))
}
