//! Compatibility with earlier releases. Their data directories and backups must open, return the
//! same results and accept new writes, and every name in their interfaces must still exist.
//!
//! Each test runs on a copy of every fixture in `fixtures/`, whose README describes the format.
//! [`fixture`] makes the copies, [`session`] drives a node as a user would, [`probes`] reads what
//! SQL does not show, and [`surface`] lists the interface. [`hold`] and [`retention`] test the
//! steps of an upgrade.

mod fixture;
mod hold;
mod kafka;
mod probes;
mod retention;
mod session;
mod surface;

use std::ops::Range;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use arrow::temporal_conversions::timestamp_s_to_datetime;
use serde_json::{Value, json};

use self::fixture::{Fixture, for_each_fixture};
use self::session::{Session, alluvium, basic};
use crate::stored_state::check_opened;

/// Relative and absolute tolerances for doubles, whose sums depend on the order of evaluation.
const RELATIVE_TOLERANCE: f64 = 1e-11;
const ABSOLUTE_TOLERANCE: f64 = 1e-12;

/// Ids of rides that no fixture contains.
const NEW_RIDES: Range<u64> = 9_000..9_010;

#[tokio::test]
async fn a_released_data_directory_opens_and_accepts_writes() -> Result<()> {
    for_each_fixture(async |fixture| {
        let Fixture { expected, .. } = fixture;
        let mut session = fixture.start(&fixture.copy().await?, Vec::new()).await?;
        check_state(&session, &expected["data"]).await.context("after opening")?;
        check_opened(&session.node, fixture.view_count()?, &fixture.rebuilt()?)?;

        let wrong_password = basic("ann", "not her password")?;
        let response = session.post_sql("SELECT 1", &wrong_password).await?;
        ensure!(response.status == 401, "a wrong password is not rejected: {response:?}");

        session.append(range(&expected["more"]["rides"])?, None).await?;
        for step in array(&expected["more"]["statements"])? {
            session.step(step).await?;
        }
        check_state(&session, &expected["after"]).await.context("after more writes")?;
        check_audits(&session, &expected["after"]["audits"]).await?;
        session.restart().await?;
        check_state(&session, &expected["after"]).await.context("after a restart")?;
        check_opened(&session.node, 2 * fixture.view_count()?, &fixture.rebuilt()?)
    })
    .await
}

#[tokio::test]
async fn a_released_backup_restores_and_can_be_extended() -> Result<()> {
    for_each_fixture(async |fixture| {
        let expected = &fixture.expected["backup"];
        let folder = fixture.restore().await?;
        let backup = folder.join("backup");
        alluvium(&["backup", "list", utf8(&backup)?, "--verify"], &[]).await?;
        let session = fixture.start(&folder, Vec::new()).await?;
        check_state(&session, expected).await.context("after the restore")?;

        session.append(NEW_RIDES, None).await?;
        session.wait_for_views().await?;
        check_audits(&session, &expected["audits"]).await.context("after more writes")?;
        session.command(&["backup", "create", utf8(&backup)?]).await.map(drop)
    })
    .await
}

/// Release `2a75aba` forgot a producer after seven idle days, so this test needs an early clock.
#[tokio::test]
async fn released_producers_resume_without_duplicates() -> Result<()> {
    for_each_fixture(async |fixture| {
        if !fixture.set_age(3_600)? {
            return Ok(());
        }
        let copies = [("data", fixture.copy().await?), ("backup", fixture.restore().await?)];
        for (source, folder) in copies {
            let session = fixture.start(&folder, Vec::new()).await?;
            let state = &fixture.expected[source]["producers"];
            check_producers(&session, state).await.context(source)?;
        }
        Ok(())
    })
    .await
}

#[tokio::test]
async fn every_released_name_still_exists() -> Result<()> {
    for_each_fixture(async |fixture| {
        let session = fixture.start(&fixture.copy().await?, Vec::new()).await?;
        session.wait_for_views().await?;
        // Some metrics appear only after the first append.
        session.append(NEW_RIDES, None).await?;
        let surface = read_json(&fixture.dir.join("surface.json"))?;
        let mut missing = Vec::new();
        for (kind, names) in surface.as_object().context("surface.json is not an object")? {
            let released = array(names)?.iter().map(string).collect::<Result<Vec<_>>>()?;
            let listed = surface::list(&session, kind, &released).await;
            let current = listed.with_context(|| format!("list {kind}"))?;
            let gone = released.into_iter().filter(|name| !current.contains(*name));
            missing.extend(gone.map(|name| format!("{kind}: {name}")));
        }
        ensure!(missing.is_empty(), "released names are missing:\n{}", missing.join("\n"));
        Ok(())
    })
    .await
}

#[test]
fn only_doubles_are_compared_with_a_tolerance() {
    assert!(same(&json!([{ "a": 0.1 }, 2]), &json!([{ "a": 0.100_000_000_000_01 }, 2.0])));
    assert!(!same(&json!(0.1), &json!(0.100_001)));
    assert!(!same(&json!(i64::MAX), &json!(i64::MAX - 1)));
    assert!(!same(&json!([1]), &json!([1, 1])));
    assert!(!same(&json!({ "a": null }), &json!({ "b": null })));
    assert!(!same(&json!(1.0), &json!("1.0")));
}

/// Waits for the views to catch up, then checks the recorded results and probes.
async fn check_state(session: &Session, expected: &Value) -> Result<()> {
    session.wait_for_views().await?;
    check_results(session, &expected["answers"]).await?;
    for probe in expected["probes"].as_array().into_iter().flatten() {
        let found = probes::run(session, string(&probe[0])?, &probe[1]).await;
        let found = found.with_context(|| format!("probe {probe}"))?;
        ensure!(found == probe[2], "probe {probe} gives {found}");
    }
    Ok(())
}

/// Runs each recorded query as its user, and reports all results that differ.
async fn check_results(session: &Session, cases: &Value) -> Result<()> {
    let mut failures = Vec::new();
    for case in array(cases)? {
        let (sql, user) = (string(&case["sql"])?, string(&case["user"])?);
        let (mut found, expected) = (session.observe(sql, user).await?, &case["answer"]);
        if sql.contains("system.views") && !same(&found, expected) {
            // The upgrade may have begun to rebuild a view.
            session.wait_for_views().await?;
            found = session.observe(sql, user).await?;
        }
        undo_corrections(&mut found, expected);
        if !same(&found, expected) {
            failures.push(format!("{sql} (as {user}): {}", difference(&found, expected)));
        }
    }
    ensure!(failures.is_empty(), "{} results differ:\n{}", failures.len(), failures.join("\n"));
    Ok(())
}

/// Converts the two results that release `2a75aba` got wrong to the form in which it recorded them:
/// ranks were unsigned, and the mean of decimals was cut off after six places.
fn undo_corrections(found: &mut Value, expected: &Value) {
    let columns = expected["columns"].as_array().into_iter().flatten();
    for (index, column) in columns.enumerate() {
        let change = (column[0].as_str(), column[1].as_str(), found["columns"][index][1].as_str());
        match change {
            (Some("place"), Some("NUMERIC(20, 0)"), Some("BIGINT")) => {}
            (Some("avg_exact"), Some("NUMERIC(14, 6)"), Some("NUMERIC(28, 20)")) => {
                for row in found["rows"].as_array_mut().into_iter().flatten() {
                    row[index] = json!(row[index].as_f64().map(|mean| (mean * 1e6).trunc() / 1e6));
                }
            }
            _ => continue,
        }
        found["columns"][index][1] = column[1].clone();
    }
}

/// Checks that `AUDIT VIEW` finds each view equal to the log, or gives the recorded verdicts.
/// Release `2a75aba` said `equal` despite quarantined events, which is now a wrong result.
async fn check_audits(session: &Session, audits: &Value) -> Result<()> {
    for (view, expected) in audits.as_object().context("the audits are not an object")? {
        let rows = session.rows(&format!("AUDIT VIEW {view}")).await?;
        let mut verdicts: Vec<_> = rows.iter().map(|row| row["verdict"].as_str()).collect();
        verdicts.sort_unstable();
        verdicts.dedup();
        let sql = format!("SELECT 1 FROM system.views WHERE view = '{view}' AND quarantined > 0");
        let is_good = if *expected == json!(["equal"]) && !session.rows(&sql).await?.is_empty() {
            verdicts.retain(|verdict| *verdict != Some("equal"));
            verdicts == [Some("equal except quarantined")]
        } else {
            verdicts == [Some("equal")] || json!(verdicts) == *expected
        };
        ensure!(is_good, "AUDIT VIEW {view} gives {verdicts:?}, expected {expected}");
    }
    Ok(())
}

/// Checks that the producers `web` (HTTP) and `file` (`alluvium ingest`) resume where they stopped.
async fn check_producers(session: &Session, state: &Value) -> Result<()> {
    check_results(session, &state["answers"]).await?;
    let count = async || integer(&session.rows("SELECT count(*) AS n FROM rides").await?[0]["n"]);
    let before = count().await?;
    let check_added = async |expected: u64, step: &str| {
        let found = count().await?;
        ensure!(found == before + expected, "{found} rows after {step}, not {before} + {expected}");
        Ok(())
    };

    let sequence = integer(&state["last_sequence"])?;
    let ack = session.append(range(&state["last_batch"])?, Some(("web", sequence))).await?;
    ensure!(ack["duplicate"] == true, "a repeated batch is not a duplicate: {ack}");
    check_added(0, "a repeated batch").await?;
    let ack = session.append(NEW_RIDES, Some(("web", sequence + 1))).await?;
    ensure!(ack["duplicate"] == false, "the next batch is a duplicate: {ack}");
    check_added(10, "the next batch").await?;

    let file = range(&state["file"])?;
    session.ingest(file.clone(), "file").await?;
    check_added(10, "ingesting the same file").await?;
    session.ingest(file.start..file.end + 7, "file").await?;
    check_added(17, "ingesting seven more lines").await
}

/// Generates events of the stream `rides` as NDJSON. Each is a function of its id.
///
/// The fixtures were recorded with exactly these bytes, spaces and escapes included, and
/// `alluvium ingest` recognizes a file by its contents. The output must therefore never change.
fn rides(ids: Range<u64>) -> String {
    const CITIES: [&str; 5] =
        [r#""Oslo""#, r#""Z\u00fcrich""#, r#""\u6771\u4eac""#, r#""Lima""#, "null"];
    /// 2024-03-01T00:00:00Z.
    const START: u64 = 1_709_251_200;
    let ride = |id: u64| {
        let hash = (id * 2_654_435_761 + 12_345) % (1 << 32);
        let (city, rider) = (CITIES[(hash % 5) as usize], (hash >> 8) % 12);
        let seconds = json!((!id.is_multiple_of(31)).then_some((hash >> 4) % 900));
        let km = ((hash >> 10) % 4_000) as f64 / 64.0;
        let fare = ((hash >> 6) % 9_000) as f64 / 100.0;
        let (paid, divisor) = (!hash.is_multiple_of(7), (hash >> 12) % 40);
        let late = if id.is_multiple_of(97) { 3_000 } else { 0 };
        let at = START + id * 20 + id / 25 * 400 - late;
        let at = timestamp_s_to_datetime(at as i64).expect("the time is in range");
        format!(
            "{{\"id\": {id}, \"city\": {city}, \"rider\": \"r{rider}\", \"seconds\": {seconds}, \
             \"km\": {km:?}, \"fare\": \"{fare:.2}\", \"paid\": {paid}, \"divisor\": {divisor}, \
             \"at\": \"{at:?}Z\"}}\n"
        )
    };
    ids.map(ride).collect()
}

/// Compares JSON values exactly, except that doubles may differ by rounding.
fn same(found: &Value, expected: &Value) -> bool {
    match (found, expected) {
        (Value::Number(a), Value::Number(b)) if a.is_f64() || b.is_f64() => {
            a.as_f64().zip(b.as_f64()).is_some_and(|(a, b)| {
                (a - b).abs() <= ABSOLUTE_TOLERANCE.max(RELATIVE_TOLERANCE * a.abs().max(b.abs()))
            })
        }
        (Value::Array(a), Value::Array(b)) => {
            a.len() == b.len() && a.iter().zip(b).all(|(a, b)| same(a, b))
        }
        (Value::Object(a), Value::Object(b)) => {
            a.len() == b.len() && a.iter().all(|(key, a)| b.get(key).is_some_and(|b| same(a, b)))
        }
        _ => found == expected,
    }
}

/// Describes the first difference between two recorded results.
fn difference(found: &Value, expected: &Value) -> String {
    let (Some(rows), Some(expected_rows)) = (found["rows"].as_array(), expected["rows"].as_array())
    else {
        return format!("found {found}, expected {expected}");
    };
    if found["columns"] != expected["columns"] {
        return format!("found columns {}, expected {}", found["columns"], expected["columns"]);
    }
    match rows.iter().zip(expected_rows).find(|(found, expected)| !same(found, expected)) {
        Some((found, expected)) => format!("found row {found}, expected {expected}"),
        None => format!("found {} rows, expected {}", rows.len(), expected_rows.len()),
    }
}

fn read_json(path: &Path) -> Result<Value> {
    let bytes = std::fs::read(path).with_context(|| format!("read {}", path.display()))?;
    Ok(serde_json::from_slice(&bytes)?)
}

fn array(value: &Value) -> Result<&Vec<Value>> {
    value.as_array().with_context(|| format!("expected an array, found {value}"))
}

fn string(value: &Value) -> Result<&str> {
    value.as_str().with_context(|| format!("expected a string, found {value}"))
}

fn integer(value: &Value) -> Result<u64> {
    value.as_u64().with_context(|| format!("expected an integer, found {value}"))
}

/// Reads `[first, end]` as a half-open range.
fn range(value: &Value) -> Result<Range<u64>> {
    Ok(integer(&value[0])?..integer(&value[1])?)
}

fn utf8(path: &Path) -> Result<&str> {
    path.to_str().with_context(|| format!("{} is not UTF-8", path.display()))
}
