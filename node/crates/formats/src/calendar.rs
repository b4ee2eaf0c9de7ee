//! Conversions between days since 1970-01-01 and dates in the proleptic Gregorian calendar.
//!
//! The algorithms count in years that begin on 1 March, so that a leap day is the last day of its
//! year, and in eras of 400 years, which all have the same length. They have no tables or loops,
//! and they cover every 32-bit day number. `chrono` cannot replace them: its range ends before the
//! year 262143, while PostgreSQL dates reach the year 5874897.

use std::fmt;

/// The number of microseconds in a second.
pub const MICROS_PER_SECOND: i64 = 1_000_000;

/// The number of seconds in a day on which the clocks do not change.
pub const SECONDS_PER_DAY: i64 = 86_400;

/// The number of microseconds in such a day.
pub const MICROS_PER_DAY: i64 = SECONDS_PER_DAY * MICROS_PER_SECOND;

/// The number of days in 400 years.
const DAYS_PER_ERA: i64 = 146_097;

/// The number of days from 0000-03-01, the start of era 0, to 1970-01-01.
const DAYS_BEFORE_EPOCH: i64 = 719_468;

/// The English names of the months.
pub const MONTHS: [&str; 12] = [
    "January",
    "February",
    "March",
    "April",
    "May",
    "June",
    "July",
    "August",
    "September",
    "October",
    "November",
    "December",
];

/// The English names of the days of the week, from Sunday.
pub const WEEKDAYS: [&str; 7] =
    ["Sunday", "Monday", "Tuesday", "Wednesday", "Thursday", "Friday", "Saturday"];

/// A calendar date. It is displayed as `YYYY-MM-DD`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Date {
    /// The astronomical year number, in which year 0 is 1 BC.
    pub year: i64,
    /// The month, from 1 to 12.
    pub month: i64,
    /// The day of the month, from 1.
    pub day: i64,
}

impl Date {
    /// Returns the date that is `days` days after 1970-01-01.
    #[inline]
    #[must_use]
    pub fn from_days(days: i64) -> Date {
        let shifted = days + DAYS_BEFORE_EPOCH;
        let era = shifted.div_euclid(DAYS_PER_ERA);
        let day_of_era = shifted.rem_euclid(DAYS_PER_ERA);
        let year_of_era =
            (day_of_era - day_of_era / 1_460 + day_of_era / 36_524 - day_of_era / 146_096) / 365;
        let day_of_year = day_of_era - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);
        let month_from_march = (5 * day_of_year + 2) / 153;
        let day = day_of_year - (153 * month_from_march + 2) / 5 + 1;
        let month = if month_from_march < 10 { month_from_march + 3 } else { month_from_march - 9 };
        let year = year_of_era + era * 400 + i64::from(month <= 2);
        Date { year, month, day }
    }

    /// Returns true if the calendar has this date.
    #[inline]
    #[must_use]
    pub fn is_valid(self) -> bool {
        let Date { year, month, day } = self;
        let last_day = match month {
            1 | 3 | 5 | 7 | 8 | 10 | 12 => 31,
            4 | 6 | 9 | 11 => 30,
            2 if year % 4 == 0 && (year % 100 != 0 || year % 400 == 0) => 29,
            2 => 28,
            _ => return false,
        };
        (1..=last_day).contains(&day)
    }

    /// Returns the number of days since 1970-01-01. The date must be valid.
    #[inline]
    #[must_use]
    pub fn to_days(self) -> i64 {
        let Date { year, month, day } = self;
        let year = if month <= 2 { year - 1 } else { year };
        let era = year.div_euclid(400);
        let year_of_era = year.rem_euclid(400);
        let day_of_year = (153 * ((month + 9) % 12) + 2) / 5 + day - 1;
        let day_of_era = year_of_era * 365 + year_of_era / 4 - year_of_era / 100 + day_of_year;
        era * DAYS_PER_ERA + day_of_era - DAYS_BEFORE_EPOCH
    }
}

impl fmt::Display for Date {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Date { year, month, day } = self;
        write!(f, "{year:04}-{month:02}-{day:02}")
    }
}

#[cfg(test)]
mod tests {
    use chrono::{Datelike as _, NaiveDate};

    use super::*;

    #[test]
    fn every_day_of_years_1_to_9999_matches_chrono() {
        let epoch = NaiveDate::from_ymd_opt(1970, 1, 1).unwrap();
        let first = NaiveDate::from_ymd_opt(1, 1, 1).unwrap();
        let mut days = (first - epoch).num_days();
        for expected in first.iter_days().take_while(|date| date.year() <= 9999) {
            let date = Date {
                year: expected.year().into(),
                month: expected.month().into(),
                day: expected.day().into(),
            };
            assert_eq!(Date::from_days(days), date);
            assert_eq!(date.to_days(), days, "{date}");
            days += 1;
        }
        assert_eq!(Date::from_days(days).to_string(), "10000-01-01");
    }

    #[test]
    fn the_limits_of_postgres_dates_are_exact() {
        // PostgreSQL supports Julian days 0 to 2147483493. 1970-01-01 is Julian day 2440588.
        let limits = [
            (0, Date { year: -4713, month: 11, day: 24 }),
            (2_147_483_493, Date { year: 5_874_897, month: 12, day: 31 }),
        ];
        for (julian_day, date) in limits {
            let days = julian_day - 2_440_588;
            assert_eq!(Date::from_days(days), date);
            assert_eq!(date.to_days(), days);
        }
    }

    #[test]
    fn days_round_trip_for_an_era_around_the_extremes() {
        for middle in [i32::MIN.into(), -DAYS_BEFORE_EPOCH, i32::MAX.into()] {
            for days in middle - DAYS_PER_ERA..=middle + DAYS_PER_ERA {
                let date = Date::from_days(days);
                assert!((1..=12).contains(&date.month) && (1..=31).contains(&date.day), "{date}");
                assert_eq!(date.to_days(), days, "{date}");
            }
        }
    }
}
