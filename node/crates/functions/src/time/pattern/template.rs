//! Splits a pattern in PostgreSQL's syntax into fields and literal characters.

/// One element of a pattern.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Item {
    Literal(char),
    Field(Field, Style),
}

/// What a field shows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Field {
    /// A number, and the width that it is padded to.
    Number(Number, usize),
    Month,
    ShortMonth,
    RomanMonth,
    Weekday,
    ShortWeekday,
    Meridiem {
        has_dots: bool,
    },
    Era {
        has_dots: bool,
    },
    ZoneName,
    ZoneHours,
    Offset,
    /// `FX`, which shows nothing.
    Exact,
}

/// A numeric field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Number {
    Year,
    YearWithComma,
    IsoYear,
    Century,
    Quarter,
    Month,
    Week,
    IsoWeek,
    WeekOfMonth,
    Day,
    DayOfYear,
    IsoDayOfYear,
    Weekday,
    IsoWeekday,
    Julian,
    Hour12,
    Hour24,
    Minute,
    Second,
    SecondOfDay,
    Fraction,
    ZoneMinutes,
}

/// The modifiers of a field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Style {
    /// False after `FM`.
    pub(super) is_padded: bool,
    /// The case in which the field is written.
    pub(super) case: Case,
    /// The case of `TH` after the field.
    pub(super) ordinal: Option<Case>,
}

/// The case of a word.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Case {
    Upper,
    Capitalized,
    Lower,
}

impl Case {
    /// Appends a capitalized word in this case.
    pub(super) fn write(self, word: &str, text: &mut String) {
        text.extend(word.chars().map(|letter| match self {
            Case::Upper => letter.to_ascii_uppercase(),
            Case::Capitalized => letter,
            Case::Lower => letter.to_ascii_lowercase(),
        }));
    }
}

const fn number(number: Number, width: usize) -> Field {
    Field::Number(number, width)
}

/// A keyword comes before those that it begins with.
#[rustfmt::skip]
const KEYWORDS: &[(&str, Field)] = &[
    ("A.D.", Field::Era { has_dots: true }), ("B.C.", Field::Era { has_dots: true }),
    ("AD", Field::Era { has_dots: false }), ("BC", Field::Era { has_dots: false }),
    ("A.M.", Field::Meridiem { has_dots: true }), ("P.M.", Field::Meridiem { has_dots: true }),
    ("AM", Field::Meridiem { has_dots: false }), ("PM", Field::Meridiem { has_dots: false }),
    ("CC", number(Number::Century, 2)), ("DAY", Field::Weekday), ("DY", Field::ShortWeekday),
    ("DDD", number(Number::DayOfYear, 3)), ("DD", number(Number::Day, 2)),
    ("D", number(Number::Weekday, 1)), ("FX", Field::Exact),
    ("FF1", number(Number::Fraction, 1)), ("FF2", number(Number::Fraction, 2)),
    ("FF3", number(Number::Fraction, 3)), ("FF4", number(Number::Fraction, 4)),
    ("FF5", number(Number::Fraction, 5)), ("FF6", number(Number::Fraction, 6)),
    ("MS", number(Number::Fraction, 3)), ("US", number(Number::Fraction, 6)),
    ("HH24", number(Number::Hour24, 2)), ("HH12", number(Number::Hour12, 2)),
    ("HH", number(Number::Hour12, 2)), ("IDDD", number(Number::IsoDayOfYear, 3)),
    ("ID", number(Number::IsoWeekday, 1)), ("IW", number(Number::IsoWeek, 2)),
    ("IYYY", number(Number::IsoYear, 4)), ("IYY", number(Number::IsoYear, 3)),
    ("IY", number(Number::IsoYear, 2)), ("I", number(Number::IsoYear, 1)),
    ("J", number(Number::Julian, 1)), ("MI", number(Number::Minute, 2)),
    ("MM", number(Number::Month, 2)), ("MONTH", Field::Month), ("MON", Field::ShortMonth),
    ("OF", Field::Offset), ("Q", number(Number::Quarter, 1)), ("RM", Field::RomanMonth),
    ("SSSSS", number(Number::SecondOfDay, 1)), ("SSSS", number(Number::SecondOfDay, 1)),
    ("SS", number(Number::Second, 2)), ("TZH", Field::ZoneHours),
    ("TZM", number(Number::ZoneMinutes, 2)), ("TZ", Field::ZoneName),
    ("WW", number(Number::Week, 2)), ("W", number(Number::WeekOfMonth, 1)),
    ("Y,YYY", number(Number::YearWithComma, 4)), ("YYYY", number(Number::Year, 4)),
    ("YYY", number(Number::Year, 3)), ("YY", number(Number::Year, 2)),
    ("Y", number(Number::Year, 1)),
];

/// Parses a pattern. Whatever is not a keyword stands for itself.
pub(super) fn parse(mut rest: &str) -> Vec<Item> {
    let mut items = Vec::new();
    while !rest.is_empty() {
        let prefix = ["FM", "fm", "TM", "tm"].into_iter().find(|prefix| rest.starts_with(prefix));
        rest = &rest[prefix.map_or(0, str::len)..];
        let Some((field, case, after)) = keyword(rest) else {
            rest = take_literal(rest, |letter| items.push(Item::Literal(letter)));
            continue;
        };
        let ordinal = match after.get(..2) {
            Some("TH") => Some(Case::Upper),
            Some("th") => Some(Case::Lower),
            _ => None,
        };
        // `TM` asks for translated names, which are never padded.
        let is_translated = prefix.is_some_and(|prefix| prefix.eq_ignore_ascii_case("TM"));
        let is_padded = prefix.is_none() || (is_translated && matches!(field, Field::Number(..)));
        items.push(Item::Field(field, Style { is_padded, case, ordinal }));
        rest = &after[ordinal.map_or(0, |_| 2)..];
    }
    items
}

fn keyword(text: &str) -> Option<(Field, Case, &str)> {
    KEYWORDS.iter().find_map(|&(name, field)| {
        let (word, rest) = text.split_at_checked(name.len())?;
        let is_name = matches!(
            field,
            Field::Month | Field::ShortMonth | Field::Weekday | Field::ShortWeekday
        );
        let is_lower = |word: &str| !word.bytes().any(|letter| letter.is_ascii_uppercase());
        let case = match word {
            _ if !word.eq_ignore_ascii_case(name) => return None,
            _ if word == name => Case::Upper,
            _ if is_lower(word) => Case::Lower,
            _ if is_name && is_lower(&word[1..]) => Case::Capitalized,
            _ => return None,
        };
        Some((field, case, rest))
    })
}

/// Passes on one character, or those between double quotes, and returns the rest of the pattern.
pub(super) fn take_literal(text: &str, mut literal: impl FnMut(char)) -> &str {
    let mut letters =
        text.strip_prefix('\\').filter(|rest| rest.starts_with('"')).unwrap_or(text).chars();
    match letters.next() {
        Some('"') if text.starts_with('"') => loop {
            match letters.next() {
                None | Some('"') => break,
                Some('\\') => literal(letters.next().unwrap_or('\\')),
                Some(letter) => literal(letter),
            }
        },
        Some(letter) => literal(letter),
        None => {}
    }
    letters.as_str()
}

/// Returns the English suffix of the ordinal number that ends in these digits.
pub(super) fn ordinal_suffix(digits: &str) -> &'static str {
    match digits.as_bytes() {
        [.., b'1', _] => "th",
        [.., b'1'] => "st",
        [.., b'2'] => "nd",
        [.., b'3'] => "rd",
        _ => "th",
    }
}
