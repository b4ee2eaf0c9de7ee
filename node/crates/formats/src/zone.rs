//! Time zones, named as in PostgreSQL, and conversions between UTC and their local times.
//!
//! | form | example | meaning |
//! |---|---|---|
//! | IANA name, in any case | `Europe/Berlin` | the rules of that place |
//! | abbreviation | `PDT` | a fixed offset |
//! | POSIX | `UTC+3`, `<-03>+03`, `+03:00` | a fixed offset, **positive west** of Greenwich |
//! | hours, only as a setting | `-3`, `5.5` | a fixed offset, positive east of Greenwich |

use std::fmt::Write;

use chrono::{DateTime, Offset, TimeZone};
use chrono_tz::{OffsetName, TZ_VARIANTS, Tz, TzOffset};

use crate::calendar::{Date, MICROS_PER_DAY, MICROS_PER_SECOND, SECONDS_PER_DAY};

/// The last year for which the zone tables list changes of daylight saving time.
const LISTED_YEAR_MAX: i64 = 2099;

/// Offsets are less than a day.
const OFFSET_SECONDS_MAX: i32 = 24 * 3_600 - 1;

/// Common abbreviations and their minutes east of Greenwich, as PostgreSQL reads them by default.
#[rustfmt::skip]
const ABBREVIATIONS: [(&str, i32); 44] = [
    ("ACDT", 630), ("ACST", 570), ("ADT", -180), ("AEDT", 660), ("AEST", 600), ("AKDT", -480),
    ("AKST", -540), ("AST", -240), ("AWST", 480), ("BRT", -180), ("BST", 60), ("CDT", -300),
    ("CEST", 120), ("CET", 60), ("CST", -360), ("EAT", 180), ("EDT", -240), ("EEST", 180),
    ("EET", 120), ("EST", -300), ("HKT", 480), ("HST", -600), ("IDT", 180), ("IST", 120),
    ("JST", 540), ("KST", 540), ("MDT", -360), ("MEST", 120), ("MET", 60), ("MSK", 180),
    ("MST", -420), ("NDT", -150), ("NST", -210), ("NZDT", 780), ("NZST", 720), ("PDT", -420),
    ("PKT", 300), ("PST", -480), ("SAST", 120), ("SGT", 480), ("UT", 0), ("WAT", 60), ("WET", 0),
    ("Z", 0),
];

/// A time zone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Zone(Rule);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Rule {
    Place(Tz),
    /// Seconds east of Greenwich.
    Fixed(i32),
}

/// A text that names no time zone.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("time zone \"{0}\" is not recognized: use a name such as 'Europe/Berlin' or 'UTC'")]
pub struct UnknownZone(pub String);

impl Zone {
    /// Coordinated Universal Time.
    pub const UTC: Zone = Zone(Rule::Place(Tz::UTC));

    /// Parses the value of the setting `TimeZone`.
    ///
    /// # Errors
    /// Fails if the text has none of the forms in the module's documentation.
    pub fn parse(text: &str) -> Result<Zone, UnknownZone> {
        let zone = place(text).or_else(|| abbreviated(text)).or_else(|| hours(text));
        zone.or_else(|| posix(text)).ok_or_else(|| UnknownZone(text.into()))
    }

    /// Parses the zone of `AT TIME ZONE`. Unlike in a setting, `CET` is an abbreviation without
    /// daylight saving time, and `+3` is a POSIX offset.
    ///
    /// # Errors
    /// Fails if the text has none of the forms in the module's documentation.
    pub fn parse_argument(text: &str) -> Result<Zone, UnknownZone> {
        let zone = abbreviated(text).or_else(|| place(text.strip_prefix(':').unwrap_or(text)));
        zone.or_else(|| posix(text)).ok_or_else(|| UnknownZone(text.into()))
    }

    /// Returns the zone that is always `seconds` east of Greenwich, if that is less than a day.
    #[must_use]
    pub fn fixed(seconds: i64) -> Option<Zone> {
        let seconds = i32::try_from(seconds).ok()?;
        let is_valid = (-OFFSET_SECONDS_MAX..=OFFSET_SECONDS_MAX).contains(&seconds);
        is_valid.then_some(Zone(Rule::Fixed(seconds)))
    }

    /// Returns the canonical name, which [`Zone::parse`] reads as the same zone.
    #[must_use]
    pub fn name(&self) -> String {
        match self.0 {
            Rule::Place(place) => place.name().into(),
            Rule::Fixed(east) => format!("<{}>{}", offset_text(east), offset_text(-east)),
        }
    }

    /// Returns a name that [`Zone::parse_argument`] reads as the same zone. A colon before it tells
    /// a place from an abbreviation, as in the variable `TZ`.
    #[must_use]
    pub fn argument(&self) -> String {
        let name = self.name();
        if abbreviated(&name).is_some() { format!(":{name}") } else { name }
    }

    /// Returns true if local time is UTC at all times.
    #[must_use]
    pub fn is_utc(&self) -> bool {
        matches!(self.0, Rule::Fixed(0) | Rule::Place(Tz::UTC | Tz::Etc__UTC | Tz::GMT))
    }

    /// Returns how many seconds local time is ahead of UTC at an instant.
    #[must_use]
    pub fn offset_seconds(&self, utc_micros: i64) -> i32 {
        match self.0 {
            Rule::Place(Tz::UTC) => 0,
            Rule::Place(place) => offset_at(place, utc_micros).fix().local_minus_utc(),
            Rule::Fixed(east) => east,
        }
    }

    /// Returns the offset in microseconds for each week of 70 years from 1970. Later years repeat
    /// the changes of those.
    #[must_use]
    pub fn weekly_offsets(&self) -> Vec<i64> {
        const WEEK_MICROS: i64 = 7 * 86_400_000_000;
        let offset = |week: i64| i64::from(self.offset_seconds(week * WEEK_MICROS)) * 1_000_000;
        (0..=70 * 52).map(offset).collect()
    }

    /// Returns the abbreviation in use at an instant, such as `CEST`, or else the offset.
    #[must_use]
    pub fn abbreviation(&self, utc_micros: i64) -> String {
        if let Rule::Place(place) = self.0
            && let Some(name) = offset_at(place, utc_micros).abbreviation()
        {
            return name.into();
        }
        offset_text(self.offset_seconds(utc_micros))
    }

    /// Returns the local time at an instant.
    #[must_use]
    pub fn to_local(&self, utc_micros: i64) -> i64 {
        utc_micros.saturating_add(i64::from(self.offset_seconds(utc_micros)) * MICROS_PER_SECOND)
    }

    /// Returns the instant of a local time. As in PostgreSQL, a time that a change of the clocks
    /// skips has the offset from before the change, and one that occurs twice the offset after it.
    #[must_use]
    pub fn to_utc(&self, local_micros: i64) -> i64 {
        let under = |east: i32| local_micros.saturating_sub(i64::from(east) * MICROS_PER_SECOND);
        let before = self.offset_seconds(local_micros.saturating_sub(MICROS_PER_DAY));
        let after = self.offset_seconds(local_micros.saturating_add(MICROS_PER_DAY));
        let has_changed = before != after && self.offset_seconds(under(after)) == after;
        under(if has_changed { after } else { before })
    }
}

/// Formats seconds east of Greenwich as PostgreSQL does: `+02`, `-03:30`, `+00:53:28`.
#[must_use]
pub fn offset_text(east: i32) -> String {
    let seconds = east.unsigned_abs();
    let mut text = format!("{}{:02}", if east < 0 { '-' } else { '+' }, seconds / 3_600);
    for (unit, part) in [(3_600, seconds / 60 % 60), (60, seconds % 60)] {
        if !seconds.is_multiple_of(unit) {
            write!(text, ":{part:02}").expect("writing to a string succeeds");
        }
    }
    text
}

fn offset_at(place: Tz, utc_micros: i64) -> TzOffset {
    let seconds = within_tables(utc_micros.div_euclid(MICROS_PER_SECOND));
    let instant = DateTime::from_timestamp(seconds, 0).unwrap_or(DateTime::UNIX_EPOCH);
    place.offset_from_utc_datetime(&instant.naive_utc())
}

/// Moves an instant to one with the same offset that the zone tables cover. The last rules of a
/// place apply for ever, so a later year is like a listed one whose dates have the same weekdays.
fn within_tables(seconds: i64) -> i64 {
    let start_of = |year, month| Date { year, month, day: 1 }.to_days();
    if seconds < start_of(LISTED_YEAR_MAX + 1, 1) * SECONDS_PER_DAY {
        return seconds.max(start_of(1, 1) * SECONDS_PER_DAY);
    }
    let year = Date::from_days(seconds / SECONDS_PER_DAY).year;
    // Clocks change from March on, so it does not matter whether February has 29 days.
    let shifts = (0..28).map(|back| start_of(year, 3) - start_of(LISTED_YEAR_MAX - 1 - back, 3));
    let days = shifts.into_iter().find(|days| days % 7 == 0);
    seconds - days.expect("1 March falls on every weekday within 28 years") * SECONDS_PER_DAY
}

fn place(text: &str) -> Option<Zone> {
    let in_any_case =
        || TZ_VARIANTS.iter().copied().find(|it| it.name().eq_ignore_ascii_case(text));
    text.parse().ok().or_else(in_any_case).map(|place| Zone(Rule::Place(place)))
}

fn abbreviated(text: &str) -> Option<Zone> {
    let (_, minutes) = ABBREVIATIONS.iter().find(|(name, _)| name.eq_ignore_ascii_case(text))?;
    Some(Zone(Rule::Fixed(minutes * 60)))
}

fn hours(text: &str) -> Option<Zone> {
    let hours = text.parse::<f64>().ok().filter(|hours| hours.abs() < 24.0)?;
    Zone::fixed((hours * 3_600.0).round() as i64)
}

/// Parses an optional name and `[+-]hours[:minutes[:seconds]]` west of Greenwich.
fn posix(text: &str) -> Option<Zone> {
    let offset = match text.strip_prefix('<') {
        Some(quoted) => quoted.split_once('>')?.1,
        None => text.trim_start_matches(|letter: char| letter.is_ascii_alphabetic()),
    };
    let (east, offset) = match offset.strip_prefix('-') {
        Some(offset) => (1, offset),
        None => (-1, offset.strip_prefix('+').unwrap_or(offset)),
    };
    let mut parts = offset.split(':');
    let mut seconds = 0;
    for (unit, part) in [3_600, 60, 1].into_iter().zip(&mut parts) {
        let is_number = part.bytes().all(|digit| digit.is_ascii_digit());
        seconds += unit * i64::from(part.parse::<u8>().ok().filter(|it| is_number && *it < 60)?);
    }
    parts.next().map_or_else(|| Zone::fixed(east * seconds), |_| None)
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: i64 = 3_600 * MICROS_PER_SECOND;

    fn at(year: i64, month: i64, day: i64, minutes: i64) -> i64 {
        Date { year, month, day }.to_days() * MICROS_PER_DAY + minutes * HOUR / 60
    }

    #[test]
    fn settings_have_the_signs_of_postgres_and_names_that_parse_back() {
        for (text, minutes) in [
            ("europe/BERLIN", 120),
            ("CET", 120),
            ("pdt", -420),
            ("UTC+3", -180),
            ("GMT-05:00", 300),
            ("<+03>-03", 180),
            ("+03:30", -210),
            ("-5.5", -330),
        ] {
            let zone = Zone::parse(text).unwrap();
            assert_eq!(zone.offset_seconds(at(2024, 7, 1, 0)), minutes * 60, "{text}");
            assert_eq!(Zone::parse(&zone.name()), Ok(zone));
            assert_eq!(Zone::parse_argument(&zone.argument()), Ok(zone));
        }
        for text in ["", "Mars/Base", "UTC+", "UTC+24", "1:2:3:4", "NaN", "<+03", "+-3"] {
            assert!(Zone::parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn arguments_prefer_abbreviations_and_posix_signs() {
        let offset = |text| Zone::parse_argument(text).unwrap().offset_seconds(at(2024, 7, 1, 0));
        assert_eq!([offset("CET"), offset("+3")], [3_600, -10_800]);
    }

    #[test]
    fn skipped_and_repeated_times_are_read_as_standard_time() {
        let berlin = Zone::parse("Europe/Berlin").unwrap();
        for (year, spring, autumn) in [(2024, 31, 27), (2100, 28, 31), (9999, 28, 31)] {
            assert_eq!(berlin.to_utc(at(year, 3, spring, 150)), at(year, 3, spring, 90));
            assert_eq!(berlin.to_utc(at(year, 3, spring, 180)), at(year, 3, spring, 60));
            assert_eq!(berlin.to_utc(at(year, 10, autumn, 119)), at(year, 10, autumn, -1));
            assert_eq!(berlin.to_utc(at(year, 10, autumn, 150)), at(year, 10, autumn, 90));
        }
        assert_eq!(berlin.to_utc(i64::MIN), i64::MIN);
        assert_eq!(berlin.to_local(i64::MAX), i64::MAX);
    }
}
