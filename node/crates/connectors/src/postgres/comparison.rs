//! The order and equality of remote types whose values are read as text.

use std::net::IpAddr;

/// The way in which the server compares the values of a column, where that is not by their text.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Comparison {
    /// An enum, with its labels in their order.
    Enum(Vec<String>),
    /// `money`, written as in `-$1,234.50`.
    Money,
    /// `inet` or `cidr`.
    Network,
    /// `citext`, which compares values in lower case.
    CaseInsensitive,
    /// `char(n)`, which is read without its padding, and then compares as text does.
    Padded,
    /// Text with a collation under which different texts may be equal.
    Collated,
    /// A type whose order is not known here.
    Unknown,
}

impl Comparison {
    /// Returns bytes that compare as the value does on the server. Returns `None` if the text is no
    /// value of the type, or the type has no keys.
    #[must_use]
    pub fn key(&self, text: &str) -> Option<Vec<u8>> {
        match self {
            Comparison::Enum(labels) => {
                labels.iter().position(|label| label == text).map(|at| at.to_be_bytes().to_vec())
            }
            // With its sign flipped, a number sorts as its bytes do.
            Comparison::Money => cents(text).map(|cents| (cents ^ i64::MIN).to_be_bytes().to_vec()),
            Comparison::Network => network_key(text),
            Comparison::CaseInsensitive => {
                Some(text.chars().flat_map(char::to_lowercase).collect::<String>().into_bytes())
            }
            Comparison::Padded | Comparison::Collated | Comparison::Unknown => None,
        }
    }

    /// Returns true if all values of the type have a [key](Self::key).
    #[must_use]
    pub fn has_keys(&self) -> bool {
        !matches!(self, Comparison::Padded | Comparison::Collated | Comparison::Unknown)
    }

    /// Returns true if a column may hold equal values with different texts.
    #[must_use]
    pub fn equates_texts(&self) -> bool {
        matches!(self, Comparison::CaseInsensitive | Comparison::Collated)
    }
}

/// Parses an amount with at most two decimals, and an optional sign, `$` and commas.
fn cents(text: &str) -> Option<i64> {
    let unsigned = text.strip_prefix('-').unwrap_or(text);
    let sign = &text[..text.len() - unsigned.len()];
    let amount = unsigned.strip_prefix('$').unwrap_or(unsigned);
    let (whole, fraction) = amount.split_once('.').unwrap_or((amount, ""));
    let digits = format!("{}{fraction:0<2}", whole.replace(',', ""));
    let is_amount = whole.starts_with(|letter: char| letter.is_ascii_digit())
        && fraction.len() <= 2
        && digits.bytes().all(|byte| byte.is_ascii_digit());
    format!("{sign}{digits}").parse().ok().filter(|_| is_amount)
}

/// Addresses sort by their family, the bits of their network, its length, and then all their bits.
fn network_key(text: &str) -> Option<Vec<u8>> {
    let (address, length) = text.split_once('/').map_or((text, None), |(a, b)| (a, Some(b)));
    let (bits, bit_count) = match address.parse().ok()? {
        IpAddr::V4(address) => (u128::from(address.to_bits()) << 96, 32),
        IpAddr::V6(address) => (address.to_bits(), 128),
    };
    let length: u8 = match length {
        Some(digits) if digits.starts_with(['+', '0']) && digits != "0" => return None,
        Some(digits) => digits.parse().ok().filter(|length| *length <= bit_count)?,
        None => bit_count,
    };
    let network = bits & !u128::MAX.unbounded_shr(length.into());
    Some([&[bit_count][..], &network.to_be_bytes(), &[length], &bits.to_be_bytes()].concat())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(comparison: &Comparison, ascending: &[&str], equal: [&str; 2], invalid: &[&str]) {
        let key = |text: &&str| comparison.key(text).expect(text);
        assert!(ascending.iter().map(key).is_sorted_by(|a, b| a < b));
        assert_eq!(key(&equal[0]), key(&equal[1]));
        assert!(invalid.iter().all(|text| comparison.key(text).is_none()));
    }

    #[test]
    fn keys_compare_as_the_values_do_in_postgres() {
        let levels = Comparison::Enum(vec!["low".into(), "high".into()]);
        check(&levels, &["low", "high"], ["low", "low"], &["LOW", ""]);
        let amounts = ["-$92,233,720,368,547,758.08", "-$0.01", "$0.00", "$9.00", "$1,200.50"];
        let invalid = ["", "$", "--1", "+1", "1.005", "1.2.", "1 €", "99999999999999999999"];
        check(&Comparison::Money, &amounts, ["1200.5", "$1,200.50"], &invalid);
        let addresses =
            ["0.0.0.0/0", "9.0.0.1", "10.9.0.0/8", "10.0.0.0/16", "10.0.0.2", "10.0.0.10", "::1"];
        let invalid = ["10.0.0", "10.0.0.1/33", "10.0.0.1/+8", "::1/"];
        check(&Comparison::Network, &addresses, ["192.0.2.1", "192.0.2.1/32"], &invalid);
        check(&Comparison::CaseInsensitive, &["a", "B", "c"], ["Änn", "äNN"], &[]);
    }
}
