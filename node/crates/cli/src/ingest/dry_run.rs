//! `--dry-run`: reads the whole input and reports its bad rows.

use alluvium_core::schema::StreamSchema;
use alluvium_formats::files::Findings;
use alluvium_formats::print::escaped;

use super::files::Files;
use crate::error::{CliError, say_notice};
use crate::output::print;
use crate::status::format_count;

/// Reads all files without storing anything.
pub fn check(files: &mut Files, schema: &StreamSchema) -> Result<Findings, CliError> {
    let mut findings = Findings::default();
    for index in 0..files.count() {
        findings.add(files.open(index, schema)?)?;
    }
    Ok(findings)
}

/// Prints the first bad rows and the counts. Fails if a row is bad.
pub fn report(findings: &Findings) -> Result<(), CliError> {
    let Findings { good_count, bad_count, first_bad, notices } = findings;
    notices.iter().for_each(|notice| say_notice(notice));
    for (_, message) in first_bad {
        print(&format!("{}\n", escaped(message)))?;
    }
    let unlisted = bad_count - first_bad.len() as u64;
    if unlisted != 0 {
        print(&format!("and {} more\n", format_count(unlisted)))?;
    }
    let [read, good, bad] = [good_count + bad_count, *good_count, *bad_count].map(format_count);
    print(&format!("{read} rows read: {good} good, {bad} bad; nothing stored\n"))?;
    if *bad_count == 0 {
        return Ok(());
    }
    Err(CliError::Failed(
        "the input has bad rows; correct them, or load it with --dead-letters TABLE".into(),
    ))
}
