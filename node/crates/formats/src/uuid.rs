//! The text and binary forms of a UUID.
//!
//! Input follows PostgreSQL: 32 hex digits in either case, optionally in braces, with an optional
//! hyphen after any group of four. Columns hold the canonical form, so equal values have equal
//! text, and text sorts like the bytes.

use std::fmt;

/// The length of the canonical text.
pub const TEXT_BYTES: usize = 36;

/// A UUID of any version. It is displayed in the canonical form.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Uuid(pub [u8; 16]);

impl Uuid {
    /// Parses any spelling that PostgreSQL accepts.
    pub fn parse(text: &str) -> Option<Uuid> {
        let in_braces = text.strip_prefix('{').and_then(|rest| rest.strip_suffix('}'));
        let mut rest = in_braces.unwrap_or(text).as_bytes();
        let digit = |digit: u8| u8::try_from(char::from(digit).to_digit(16)?).ok();
        let mut bytes = [0; 16];
        for (index, byte) in bytes.iter_mut().enumerate() {
            if index != 0 && index % 2 == 0 {
                rest = rest.strip_prefix(b"-").unwrap_or(rest);
            }
            let (&[high, low], after) = rest.split_first_chunk()?;
            *byte = digit(high)? << 4 | digit(low)?;
            rest = after;
        }
        rest.is_empty().then_some(Uuid(bytes))
    }

    /// Returns the UUID of version 4 that has 122 of some random bits.
    pub fn version_4(random: u128) -> Uuid {
        let mut bytes = random.to_be_bytes();
        bytes[6] = bytes[6] & 0x0f | 0x40;
        bytes[8] = bytes[8] & 0x3f | 0x80;
        Uuid(bytes)
    }

    /// Reads the binary form, which has exactly 16 bytes.
    pub fn from_bytes(bytes: &[u8]) -> Option<Uuid> {
        bytes.try_into().ok().map(Uuid)
    }

    /// Writes the canonical form into `buffer`: lower case, in groups of 8, 4, 4, 4 and 12.
    pub fn encode(self, buffer: &mut [u8; TEXT_BYTES]) -> &str {
        const DIGITS: &[u8; 16] = b"0123456789abcdef";
        const PLACES: [usize; 16] = [0, 2, 4, 6, 9, 11, 14, 16, 19, 21, 24, 26, 28, 30, 32, 34];
        buffer.fill(b'-');
        for (byte, place) in self.0.into_iter().zip(PLACES) {
            buffer[place] = DIGITS[usize::from(byte >> 4)];
            buffer[place + 1] = DIGITS[usize::from(byte & 15)];
        }
        std::str::from_utf8(buffer).expect("digits and hyphens are ASCII")
    }
}

impl fmt::Display for Uuid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.encode(&mut [0; TEXT_BYTES]))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_spelling_gives_the_canonical_text() {
        for text in [
            "0f8fad5b-d9cb-469f-a165-70867728950e",
            "0F8FAD5B-D9CB-469F-A165-70867728950E",
            "{0f8fad5b-d9cb-469f-a165-70867728950e}",
            "0f8fad5bd9cb469fa16570867728950e",
            "0f8f-ad5b-d9cb-469f-a165-7086-7728-950e",
        ] {
            let canonical = Uuid::parse(text).unwrap().to_string();
            assert_eq!(canonical, "0f8fad5b-d9cb-469f-a165-70867728950e");
        }
    }

    #[test]
    fn other_text_is_rejected() {
        for text in [
            "",
            "0f8fad5b-d9cb-469f-a165-70867728950",
            "0f8fad5b-d9cb-469f-a165-70867728950e0",
            "0f8fad5b-d9cb-469f-a165-70867728950e-",
            "-0f8fad5b-d9cb-469f-a165-70867728950e",
            "0f8fad5b--d9cb-469f-a165-70867728950e",
            "0f-8fad5b-d9cb-469f-a165-70867728950e",
            "{0f8fad5b-d9cb-469f-a165-70867728950e",
            " 0f8fad5b-d9cb-469f-a165-70867728950e",
            "0f8fad5b-d9cb-469f-a165-7086772895é",
        ] {
            assert_eq!(Uuid::parse(text), None, "{text}");
        }
    }
}
