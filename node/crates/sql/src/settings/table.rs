//! The settings that a session has, and the values that each of them accepts.

use std::time::Duration;

use alluvium_formats::suggest;
use alluvium_formats::zone::Zone;

/// The PostgreSQL version that the server reports. Clients choose their catalog queries by it.
pub const SERVER_VERSION: &str = "15.0";

/// A setting of a session.
#[derive(Clone, Copy, Debug)]
pub struct Setting {
    /// The name as PostgreSQL spells it. Lookups ignore case.
    pub name: &'static str,
    /// The value in a session that has not changed it.
    pub default: &'static str,
    domain: Domain,
}

/// The values that a setting accepts.
#[derive(Clone, Copy, Debug)]
enum Domain {
    /// Only the default.
    Fixed,
    /// Any text.
    Text,
    /// One of these words.
    Word(&'static [&'static str]),
    Flag,
    /// An integer between two bounds.
    Integer(i32, i32),
    Duration,
    /// A list of identifiers.
    Names,
    Zone,
    DateStyle,
    Encoding,
}

/// The reason why a setting cannot take a value.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SettingError {
    /// There is no such setting.
    #[error("{0}")]
    Unknown(String),
    /// The value is not one of the setting's.
    #[error("{0}")]
    Invalid(String),
    /// PostgreSQL may accept the value, but this server does not.
    #[error("{0}")]
    Unsupported(String),
}

const fn setting(name: &'static str, default: &'static str, domain: Domain) -> Setting {
    Setting { name, default, domain }
}

const MESSAGE_LEVELS: &[&str] = &[
    "debug", "debug5", "debug4", "debug3", "debug2", "debug1", "log", "info", "notice", "warning",
    "error",
];

/// The isolation levels, as `SHOW` prints them.
pub const ISOLATION_LEVELS: &[&str] =
    &["read committed", "read uncommitted", "repeatable read", "serializable"];

/// All settings.
pub const SETTINGS: &[Setting] = &[
    setting("alluvium.column_names", "expression", Domain::Word(&["expression", "postgres"])),
    setting("alluvium.erasure_skips", "", Domain::Text),
    setting("alluvium.foreign_keys", "refuse", Domain::Word(&["refuse", "not_enforced"])),
    setting("alluvium.plan_cache", "on", Domain::Flag),
    setting("alluvium.spread_queries", "off", Domain::Flag),
    setting("application_name", "", Domain::Text),
    setting("check_function_bodies", "on", Domain::Flag),
    setting("client_min_messages", "notice", Domain::Word(MESSAGE_LEVELS)),
    setting("DateStyle", "ISO, MDY", Domain::DateStyle),
    setting("default_transaction_isolation", "read committed", Domain::Word(ISOLATION_LEVELS)),
    setting("default_transaction_read_only", "off", Domain::Flag),
    setting("extra_float_digits", "1", Domain::Integer(-15, 3)),
    setting("idle_in_transaction_session_timeout", "0", Domain::Duration),
    setting("idle_session_timeout", "0", Domain::Duration),
    setting("IntervalStyle", "postgres", Domain::Word(&["postgres", "iso_8601"])),
    setting("lock_timeout", "0", Domain::Duration),
    setting("role", "none", Domain::Text),
    setting("row_security", "on", Domain::Flag),
    setting("search_path", "\"$user\", public", Domain::Names),
    setting("statement_timeout", "0", Domain::Duration),
    setting("TimeZone", "UTC", Domain::Zone),
    setting("transaction_isolation", "read committed", Domain::Word(ISOLATION_LEVELS)),
    setting("transaction_read_only", "off", Domain::Flag),
    // These describe the server.
    setting("array_nulls", "on", Domain::Fixed),
    setting("bytea_output", "hex", Domain::Fixed),
    setting("client_encoding", "UTF8", Domain::Encoding),
    setting("default_table_access_method", "heap", Domain::Fixed),
    setting("default_tablespace", "", Domain::Fixed),
    setting("in_hot_standby", "off", Domain::Fixed),
    setting("integer_datetimes", "on", Domain::Fixed),
    setting("is_superuser", "on", Domain::Fixed),
    setting("max_identifier_length", "63", Domain::Fixed),
    setting("max_index_keys", "32", Domain::Fixed),
    setting("server_encoding", "UTF8", Domain::Fixed),
    setting("server_version", SERVER_VERSION, Domain::Fixed),
    setting("server_version_num", "150000", Domain::Fixed),
    setting("session_authorization", "alluvium", Domain::Fixed),
    setting("standard_conforming_strings", "on", Domain::Fixed),
    // These tune parts of PostgreSQL that have no counterpart here, and change no result.
    setting("default_transaction_deferrable", "off", Domain::Flag),
    setting("effective_cache_size", "4GB", Domain::Text),
    setting("enable_hashjoin", "on", Domain::Flag),
    setting("enable_mergejoin", "on", Domain::Flag),
    setting("enable_nestloop", "on", Domain::Flag),
    setting("enable_seqscan", "on", Domain::Flag),
    setting("escape_string_warning", "on", Domain::Flag),
    setting("geqo", "on", Domain::Text),
    setting("jit", "off", Domain::Flag),
    setting("lc_messages", "C", Domain::Text),
    setting("lc_monetary", "C", Domain::Text),
    setting("maintenance_work_mem", "64MB", Domain::Text),
    setting("max_parallel_workers_per_gather", "2", Domain::Text),
    setting("plan_cache_mode", "auto", Domain::Text),
    setting("random_page_cost", "4", Domain::Text),
    setting("synchronize_seqscans", "on", Domain::Flag),
    setting("synchronous_commit", "on", Domain::Text),
    setting("tcp_keepalives_count", "0", Domain::Text),
    setting("tcp_keepalives_idle", "0", Domain::Text),
    setting("tcp_keepalives_interval", "0", Domain::Text),
    setting("transaction_deferrable", "off", Domain::Flag),
    setting("work_mem", "4MB", Domain::Text),
    setting("xmloption", "content", Domain::Text),
];

impl Setting {
    /// Looks up a setting by name.
    #[must_use]
    pub fn find(name: &str) -> Option<&'static Setting> {
        SETTINGS.iter().find(|setting| setting.name.eq_ignore_ascii_case(name))
    }

    /// Checks a value and returns it as `SHOW` prints it.
    pub fn canonical(&self, value: &str) -> Result<String, SettingError> {
        let Setting { name, default, domain } = *self;
        let invalid = |wanted: &str| {
            SettingError::Invalid(format!("invalid value \"{value}\" for {name}: use {wanted}"))
        };
        let unchanged = |is_same: bool| match is_same {
            true => Ok(default.to_owned()),
            false => {
                Err(SettingError::Unsupported(format!("{name} is {default} and cannot be changed")))
            }
        };
        let lower = value.trim().to_lowercase();
        match domain {
            Domain::Fixed => {
                unchanged(default.eq_ignore_ascii_case(&lower) || flag(&lower) == Some(default))
            }
            Domain::Text => Ok(value.to_owned()),
            Domain::Word(words) if words.contains(&lower.as_str()) => Ok(lower),
            Domain::Word(_) if name == "IntervalStyle" => Err(SettingError::Unsupported(format!(
                "IntervalStyle \"{value}\" is not supported: use postgres or iso_8601"
            ))),
            Domain::Word(words) => Err(invalid(&words.join(" or "))),
            Domain::Flag => flag(&lower).map(str::to_owned).ok_or_else(|| invalid("on or off")),
            Domain::Integer(min, max) => {
                let number = lower.parse().ok().filter(|number| (min..=max).contains(number));
                number
                    .map(|it: i32| it.to_string())
                    .ok_or_else(|| invalid(&format!("{min} to {max}")))
            }
            Domain::Duration => {
                duration(&lower).map(duration_text).ok_or_else(|| invalid("a time such as '30s'"))
            }
            Domain::Names => match names(value) {
                Some(_) => Ok(value.to_owned()),
                None => Err(invalid("names separated by commas")),
            },
            Domain::Zone => match Zone::parse(value.trim()) {
                Ok(zone) => Ok(zone.name()),
                Err(unknown) => Err(SettingError::Invalid(unknown.to_string())),
            },
            Domain::DateStyle => date_style(&lower).ok_or_else(|| {
                SettingError::Unsupported(format!(
                    "DateStyle \"{value}\" is not supported: use ISO"
                ))
            }),
            // `SQL_ASCII` asks for the server's bytes without conversion.
            Domain::Encoding => {
                let plain = lower.replace(|letter: char| !letter.is_alphanumeric(), "");
                unchanged(["utf8", "unicode", "sqlascii"].contains(&plain.as_str()))
            }
        }
    }
}

impl SettingError {
    /// Returns the error for a name that no setting has.
    #[must_use]
    pub fn unknown(name: &str) -> SettingError {
        let hint = suggest::hint(name, SETTINGS.iter().map(|setting| setting.name));
        SettingError::Unknown(format!("unrecognized setting \"{name}\"{hint}"))
    }
}

fn flag(text: &str) -> Option<&'static str> {
    match text {
        "on" | "true" | "t" | "yes" | "y" | "1" => Some("on"),
        "off" | "false" | "f" | "no" | "n" | "0" => Some("off"),
        _ => None,
    }
}

/// The units of a duration in milliseconds, largest first.
const UNITS: [(&str, u32); 5] =
    [("d", 86_400_000), ("h", 3_600_000), ("min", 60_000), ("s", 1_000), ("ms", 1)];

/// Parses a number with an optional unit, rounding to milliseconds, which are the default unit.
pub(super) fn duration(text: &str) -> Option<Duration> {
    let number = text.trim_end_matches(char::is_alphabetic);
    let unit = Some(&text[number.len()..]).filter(|unit| !unit.is_empty()).unwrap_or("ms");
    let (_, factor) = UNITS.iter().find(|(name, _)| *name == unit)?;
    let millis = (number.trim().parse::<f64>().ok()? * f64::from(*factor)).round();
    (0.0..=f64::from(i32::MAX)).contains(&millis).then(|| Duration::from_millis(millis as u64))
}

/// Formats a duration in the largest unit that divides it.
fn duration_text(duration: Duration) -> String {
    let millis = duration.as_millis();
    let mut units = UNITS.iter().map(|(name, factor)| (name, u128::from(*factor)));
    match units.find(|(_, factor)| millis != 0 && millis.is_multiple_of(*factor)) {
        Some((name, factor)) => format!("{}{name}", millis / factor),
        None => "0".into(),
    }
}

/// Accepts the ISO style with any order of fields. The order does not apply to ISO dates.
fn date_style(text: &str) -> Option<String> {
    let mut order = "MDY";
    for word in text.split([',', ' ']).filter(|word| !word.is_empty()) {
        order = match word {
            "iso" => order,
            "mdy" | "us" | "noneuro" | "noneuropean" => "MDY",
            "dmy" | "euro" | "european" => "DMY",
            "ymd" => "YMD",
            _ => return None,
        };
    }
    Some(format!("ISO, {order}"))
}

/// Parses identifiers that are separated by commas. Unquoted ones are folded to lower case.
pub fn names(text: &str) -> Option<Vec<String>> {
    let mut names = vec![String::new()];
    let (mut is_quoted, mut previous) = (false, ',');
    for letter in text.chars() {
        let name = names.last_mut()?;
        match letter {
            '"' => {
                if !is_quoted && previous == '"' {
                    name.push('"');
                }
                is_quoted = !is_quoted;
            }
            _ if is_quoted => name.push(letter),
            ',' => names.push(String::new()),
            _ if letter.is_whitespace() => {}
            _ => name.extend(letter.to_lowercase()),
        }
        previous = letter;
    }
    names.retain(|name| !name.is_empty());
    (!is_quoted).then_some(names)
}
