//! Makes text safe to show on a terminal.
//!
//! A terminal obeys the control characters that it is sent, so a stored value could otherwise clear
//! the screen, overwrite other rows or reverse the text around it.

use std::borrow::Cow;

/// Returns `text` on one line, with control characters as escapes such as `\n`, `\x1b` and
/// `\u202e`.
pub fn escaped(text: &str) -> Cow<'_, str> {
    escape_where(text, is_control)
}

/// Like [`escaped`], but keeps line feeds.
pub fn escaped_lines(text: &str) -> Cow<'_, str> {
    escape_where(text, |c| c != '\n' && is_control(c))
}

/// Returns true for C0, DEL and C1, the line and paragraph separators, and the bidirectional
/// embeddings, overrides and isolates.
fn is_control(c: char) -> bool {
    c.is_control() || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

fn escape_where(text: &str, is_escaped: impl Fn(char) -> bool) -> Cow<'_, str> {
    if !text.contains(&is_escaped) {
        return Cow::Borrowed(text);
    }
    let mut shown = String::with_capacity(text.len());
    for c in text.chars() {
        match c {
            _ if !is_escaped(c) => shown.push(c),
            '\n' | '\r' | '\t' => shown.extend(c.escape_default()),
            '\0'..' ' => shown.push_str(&format!("\\x{:02x}", u32::from(c))),
            // JSON may contain these unescaped, and keeps its meaning with this form.
            _ => shown.push_str(&format!("\\u{:04x}", u32::from(c))),
        }
    }
    Cow::Owned(shown)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_become_escapes() {
        let cases = [
            ("a\nb\r\tc", r"a\nb\r\tc"),
            ("\0\u{7}\u{1b}[2J", r"\x00\x07\x1b[2J"),
            ("\u{7f}\u{85}\u{9b}", r"\u007f\u0085\u009b"),
            ("\u{202e}cba\u{2066}\u{2028}", r"\u202ecba\u2066\u2028"),
        ];
        for (text, expected) in cases {
            assert_eq!(escaped(text), expected);
        }
        assert_eq!(escaped_lines("a\r\nb"), "a\\r\nb");
    }

    #[test]
    fn ordinary_text_is_unchanged() {
        for text in ["", "C:\\new", "Tromsø 東京 שלום", "👩\u{200d}🔬", "1\u{202f}000"] {
            assert_eq!(escaped(text), text);
        }
    }
}
