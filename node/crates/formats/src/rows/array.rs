//! Parses PostgreSQL array literals such as `{1,2,NULL,"a b"}`.

/// An invalid array literal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadArray {
    /// The text does not follow the array syntax.
    #[error("malformed array literal; expected {{…,…}}")]
    Malformed,
    /// The array has more than one dimension.
    #[error("multidimensional array literals are not supported")]
    Nested,
    /// The array states its bounds. Dropping them would change the meaning of subscripts.
    #[error(
        "arrays with explicit bounds, as in [0:1]={{…}}, are not supported; read the column as \
         TEXT, or number the items from 1, as the slice a[:] does in PostgreSQL"
    )]
    Bounds,
}

/// Returns true if a text begins like `[0:1]={a,b}`, which no JSON does.
pub(super) fn has_bounds(text: &str) -> bool {
    let is_numeral = |letter: char| letter == '-' || letter.is_ascii_digit();
    let bounds = text.trim_start().strip_prefix('[');
    bounds.is_some_and(|bounds| bounds.trim_start_matches(is_numeral).starts_with(':'))
}

/// Returns the items of a one-dimensional array, with `None` for NULL. Whitespace around an item is
/// ignored.
pub fn array_items(text: &str) -> Result<Vec<Option<String>>, BadArray> {
    if has_bounds(text) {
        return Err(BadArray::Bounds);
    }
    let inner = text.trim().strip_prefix('{').and_then(|rest| rest.strip_suffix('}'));
    let inner = inner.ok_or(BadArray::Malformed)?;
    let mut items = Vec::new();
    let mut letters = inner.trim_start().chars().peekable();
    while letters.peek().is_some() {
        let mut value = String::new();
        let mut is_quoted = false;
        while let Some(letter) = letters.next() {
            match letter {
                ',' => break,
                space if is_quoted && space.is_whitespace() => {}
                _ if is_quoted => return Err(BadArray::Malformed),
                '"' if value.trim().is_empty() => {
                    is_quoted = true;
                    value.clear();
                    loop {
                        match letters.next().ok_or(BadArray::Malformed)? {
                            '"' => break,
                            '\\' => value.push(letters.next().ok_or(BadArray::Malformed)?),
                            other => value.push(other),
                        }
                    }
                }
                '"' => return Err(BadArray::Malformed),
                '\\' => value.push(letters.next().ok_or(BadArray::Malformed)?),
                '{' => return Err(BadArray::Nested),
                other => value.push(other),
            }
        }
        let value = if is_quoted { value } else { value.trim().to_owned() };
        let is_null = !is_quoted && value.eq_ignore_ascii_case("null");
        items.push((!is_null).then_some(value));
    }
    Ok(items)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arrays_are_read_as_postgres_writes_them() {
        let items = |text: &str| -> Vec<String> {
            let items = array_items(text).unwrap().into_iter();
            items.map(|item| item.unwrap_or_else(|| "none".into())).collect()
        };
        assert_eq!(items("{}"), [""; 0]);
        let text = " {a, b c ,null, \"null\" ,\" \\\"x\"}";
        assert_eq!(items(text), ["a", "b c", "none", "null", " \"x"]);
        for text in ["a", "{a", "[1]", "{\"a}", "{a\"b\"}", "{\"a\"b}"] {
            assert_eq!(array_items(text), Err(BadArray::Malformed), "{text}");
        }
        assert_eq!(array_items("{{1},{2}}"), Err(BadArray::Nested));
        assert_eq!(array_items("[-1:0]={1,2}"), Err(BadArray::Bounds));
        assert!(!has_bounds("[\"0:1\"]"));
    }
}
