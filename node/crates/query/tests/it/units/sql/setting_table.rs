//! The built-in settings and their canonical values.

use alluvium_sql::settings::{SETTINGS, Setting, names};

fn canonical(name: &str, value: &str) -> Option<String> {
    Setting::find(name).unwrap().canonical(value).ok()
}

#[test]
fn defaults_are_canonical() {
    for Setting { name, default, .. } in SETTINGS {
        assert_eq!(canonical(name, default).as_deref(), Some(*default), "{name}");
    }
}

#[test]
fn values_are_shown_as_postgres_shows_them() {
    for (name, value, shown) in [
        ("timezone", "europe/berlin", Some("Europe/Berlin")),
        ("timezone", "-7", Some("<-07>+07")),
        ("timezone", "Mars/Base", None),
        ("statement_timeout", "120000", Some("2min")),
        ("statement_timeout", "1.5 s", Some("1500ms")),
        ("statement_timeout", "-1", None),
        ("statement_timeout", "soon", None),
        ("datestyle", "European, ISO", Some("ISO, DMY")),
        ("datestyle", "German", None),
        ("client_encoding", "'utf-8'", Some("UTF8")),
        ("client_encoding", "LATIN1", None),
        ("standard_conforming_strings", "TRUE", Some("on")),
        ("standard_conforming_strings", "off", None),
        ("extra_float_digits", "4", None),
        ("search_path", "\"open", None),
    ] {
        assert_eq!(canonical(name, value).as_deref(), shown, "{name} = {value}");
    }
}

#[test]
fn names_keep_their_case_only_in_quotes() {
    let found = names(r#""$user", Sales,"A, ""b""", """#).unwrap();
    assert_eq!(found, ["$user", "sales", "A, \"b\""]);
}
