//! Tests of the syntax of session commands.

use super::*;

fn parsed(sql: &str) -> SessionCommand {
    read(sql).unwrap().unwrap()
}

#[test]
fn every_form_of_set_names_a_setting() {
    for (sql, name, value, is_local) in [
        ("SET extra_float_digits = -3;", "extra_float_digits", Some("-3"), false),
        ("set session TimeZone TO 'UTC'", "timezone", Some("UTC"), false),
        ("SET LOCAL TIME ZONE LOCAL", "timezone", None, true),
        ("SET TIME ZONE INTERVAL '+05:30' HOUR TO MINUTE", "timezone", Some("-05:30"), false),
        ("SET TIME ZONE INTERVAL '-8 hours'", "timezone", Some("-8"), false),
        ("SET DateStyle=ISO, MDY", "datestyle", Some("iso, mdy"), false),
        ("SET application_name = 'default'", "application_name", Some("default"), false),
        ("SET App.Name TO 'it''s'", "app.name", Some("it's"), false),
        ("SET search_path = A, 'B', \"$user\"", "search_path", Some("a, \"B\", \"$user\""), false),
        ("SET SCHEMA 'x'", "search_path", Some("x"), false),
        ("SET SESSION AUTHORIZATION DEFAULT", "session_authorization", None, false),
    ] {
        let change = SettingChange { name: name.into(), value: value.map(Into::into), is_local };
        assert_eq!(parsed(sql), SessionCommand::Set(change), "{sql}");
    }
}

#[test]
fn transactions_have_modes_and_savepoints() {
    let sql = "/* x */ START TRANSACTION ISOLATION LEVEL REPEATABLE READ READ ONLY";
    let modes = Modes { is_read_only: Some(true), isolation: Some("repeatable read") };
    assert_eq!(parsed(sql), SessionCommand::Begin(modes));
    let sql = "SET TRANSACTION DEFERRABLE, READ ONLY, ISOLATION LEVEL REPEATABLE READ";
    assert_eq!(parsed(sql), SessionCommand::SetTransaction(modes));
    assert_eq!(read("SHOW TRANSACTION 'id'"), Ok(None));
    assert_eq!(parsed("end work and chain"), SessionCommand::End { commits: true, chains: true });
    let sql = "ROLLBACK TRANSACTION TO SAVEPOINT \"A\"";
    assert_eq!(parsed(sql), SessionCommand::RollbackTo("A".into()));
}

#[test]
fn fetch_has_a_distance() {
    for (sql, distance) in [
        ("FETCH next", Distance::Forward(1)),
        ("FETCH 100 FROM next", Distance::Forward(100)),
        ("FETCH FORWARD ALL IN Next", Distance::Forward(u64::MAX)),
        ("FETCH ABSOLUTE 3 next", Distance::Absolute(3)),
        ("FETCH RELATIVE -1 FROM next", Distance::Backward),
    ] {
        let fetch = Fetch { cursor: "next".into(), distance, returns_rows: true };
        assert_eq!(parsed(sql), SessionCommand::Fetch(fetch), "{sql}");
    }
}

#[test]
fn other_statements_are_for_the_engine() {
    for sql in ["SHOW STREAMS", "SHOW GRANTS FOR a", "SELECT 'BEGIN'", "\"begin\"", "(SELECT 1)"] {
        assert_eq!(read(sql), Ok(None), "{sql}");
    }
}

#[test]
fn no_word_is_ignored() {
    for sql in [
        "BEGIN READ MOSTLY",
        "COMMIT PREPARED 'x'",
        "SET jit",
        "RESET jit, geqo",
        "DECLARE c SCROLL CURSOR FOR SELECT 1",
        "DECLARE c CURSOR FOR INSERT INTO t VALUES (1)",
    ] {
        assert!(read(sql).is_err(), "{sql}");
    }
}
