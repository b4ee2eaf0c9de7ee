//! Checks that `docs/FUNCTIONS.md` lists the registered functions. `UPDATE_GOLDENFILES=1` rewrites
//! the page from our declarations and from the entries in `upstream_functions.txt`.

use std::collections::BTreeSet;
use std::path::Path;
use std::{env, fs};

use alluvium_functions::declaration::{Declaration, Subject};
use alluvium_query::testing::functions;

const INTRODUCTION: &str = "\
# Functions

<!-- Generated: run the test function_reference of alluvium-query with UPDATE_GOLDENFILES=1. -->

Arguments in brackets are optional, `…` stands for more arguments, and positions count from 1.
A function that returns `setof` gives several rows. [Expressions](EXPRESSIONS.md) describes
operators and the forms that stand for other calls, such as `mod`, `date` and `json_agg`.
[Views](VIEWS.md) lists the aggregates that a view can maintain, and
[Constraints](CONSTRAINTS.md) the functions of sequences. The results of `to_jsonb`,
`jsonb_build_array`, `jsonb_build_object` and `jsonb_strip_nulls` are sent as `jsonb`.
";

/// The functions that share a description.
struct Row {
    calls: Vec<String>,
    aliases: Vec<String>,
    description: &'static str,
}

/// Reads the entries of `upstream_functions.txt`, whose first lines describe the format.
fn upstream_declarations(text: &'static str) -> Vec<Declaration> {
    let mut declarations = Vec::new();
    let mut subject = None;
    for line in text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        if let Some(heading) = line.strip_prefix("= ") {
            assert!(Subject::ALL.contains(&Subject(heading)), "unknown subject: {heading}");
            subject = Some(Subject(heading));
        } else if let Some(names) = line.strip_prefix("internal: ") {
            declarations.extend(names.split(' ').map(Declaration::internal));
        } else {
            let subject = subject.expect("a subject precedes the first entry");
            let (calls, description) = line.split_once(" | ").expect(line);
            for call in calls.split("; ") {
                let (name, signature) = call.split_at(call.find('(').expect(line));
                declarations.push(Declaration::public(subject, name, signature, description));
            }
        }
    }
    declarations
}

/// Returns the rows of one section, in the order of the declarations.
fn rows(
    subject: Subject,
    declarations: &[Declaration],
    registered: &BTreeSet<(String, String)>,
) -> Vec<Row> {
    let mut rows: Vec<Row> = Vec::new();
    for declaration in declarations {
        let Some(usage) = declaration.usage.filter(|usage| usage.subject == subject) else {
            continue;
        };
        let call = format!("`{}{}`", usage.sql_name, usage.signature);
        let aliases = registered
            .iter()
            .filter(|(key, name)| name == declaration.name && key != name)
            .map(|(alias, _)| format!("`{alias}`"));
        let description = usage.description;
        if let Some(row) = rows.iter_mut().find(|row| row.description == description) {
            row.calls.push(call);
            row.aliases.extend(aliases);
        } else {
            rows.push(Row { calls: vec![call], aliases: aliases.collect(), description });
        }
    }
    rows
}

fn page(declarations: &[Declaration], registered: &BTreeSet<(String, String)>) -> String {
    let mut lines = vec![INTRODUCTION.to_owned()];
    for &subject in Subject::ALL {
        lines.push(format!("## {}\n", subject.0));
        lines.push("| function | description | other names |\n|---|---|---|".to_owned());
        let mut rows = rows(subject, declarations, registered);
        rows.sort_by(|left, right| left.calls.cmp(&right.calls));
        for row in rows {
            let calls = row.calls.join(", ");
            lines.push(format!("| {calls} | {} | {} |", row.description, row.aliases.join(", ")));
        }
        lines.push(String::new());
    }
    lines.join("\n")
}

#[test]
fn the_reference_lists_the_registered_functions() {
    let package = Path::new(env!("CARGO_MANIFEST_DIR"));
    let upstream = fs::read_to_string(package.join("tests/it/upstream_functions.txt")).unwrap();
    let mut declarations = functions::declarations();
    declarations.extend(upstream_declarations(upstream.leak()));
    let temp_dir = tempfile::tempdir().unwrap();
    let registered = functions::registered(temp_dir.path());

    let path = package.join("../../../docs/FUNCTIONS.md");
    let expected = page(&declarations, &registered);
    if env::var("UPDATE_GOLDENFILES").is_ok_and(|value| value == "1") {
        fs::write(&path, &expected).unwrap();
    }

    // Collect all problems, so that one run shows everything that is to be mended.
    let declared: BTreeSet<&str> = declarations.iter().map(|entry| entry.name).collect();
    let names: BTreeSet<&str> = registered.iter().map(|(_, name)| name.as_str()).collect();
    let mut problems = Vec::new();
    for name in names.difference(&declared) {
        problems
            .push(format!("{name} has no entry: declare it, or add it to upstream_functions.txt"));
    }
    for name in declared.difference(&names) {
        problems.push(format!("{name} is no registered function's main name: remove its entry"));
    }
    if fs::read_to_string(&path).unwrap_or_default() != expected {
        problems.push("docs/FUNCTIONS.md is stale: run with UPDATE_GOLDENFILES=1".to_owned());
    }
    assert!(problems.is_empty(), "{}", problems.join("\n"));
}
