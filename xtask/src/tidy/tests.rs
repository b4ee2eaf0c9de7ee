//! Tests that each check detects a violation, and that the repository has none.

use super::config::{Config, Restriction};
use super::source::Source;
use super::{
    Finding, check, cycles, directions, documents, names, patterns, profiles, reference, sizes,
    unit_tests, wrap,
};
use crate::features::HACK;
use crate::metadata::{Package, Target};

const CONFIG: &str = r#"
[dependencies]
core = []
store = ["core"]

[documentation]
system_tables = ["SQL.md"]
metrics = ["METRICS.md"]
configuration_keys = ["CONFIGURATION.md"]
environment_variables = ["CONFIGURATION.md", "CLI.md"]

[[restrict]]
names = ["arrow"]
only_in = ["node/views/"]
tests = true

[[restrict]]
names = ["Instant::now", "rand::"]
only_in = ["node/clock.rs"]
tests = false

[[restrict]]
names = [".unwrap()", "HashMap"]
never_in = ["node/core/"]
tests = false
"#;

fn config() -> Config {
    Config::parse(CONFIG).expect("a valid configuration")
}

fn rules() -> Vec<Restriction> {
    config().restrictions
}

fn found(findings: &[Finding]) -> Vec<String> {
    findings.iter().map(ToString::to_string).collect()
}

/// Returns the number of restricted names in a file.
fn name_findings(path: &str, text: &str) -> usize {
    names::check(&rules(), &Source::parse(path, text)).len()
}

#[test]
fn a_restricted_name_is_found() {
    for (path, text, expected) in [
        ("node/core/a.rs", "use arrow::array;", 1),
        ("node/core/a.rs", "use arrow_schema::Field;", 1),
        ("node/core/a.rs", "use ::arrow::array;", 1),
        ("node/views/a.rs", "use arrow::array;", 0),
        ("node/core/a.rs", "use crate::arrow::array;", 0),
        ("node/core/a.rs", "let narrow = arrows;", 0),
        ("node/core/a.rs", "// arrow::array", 0),
        ("node/core/a.rs", "let a = \"arrow::array\";", 0),
        ("node/core/a.rs", "let t = std::time::Instant::now();", 1),
        ("node/clock.rs", "let t = Instant::now();", 0),
        ("node/core/a.rs", "let x = y.unwrap();", 1),
        ("node/core/a.rs", "let x = y.unwrap_or(1);", 0),
        ("node/store/a.rs", "let x: HashMap<u8, u8>;", 0),
        ("node/core/a.rs", "#[cfg(test)]\nmod tests {\n  fn a() { b.unwrap() }\n}\n", 0),
        ("node/core/a.rs", "#[cfg(test)]\nmod tests {\n  use arrow::a;\n}\n", 1),
        ("node/core/a.rs", "#[cfg(test)]\nmod tests;\nfn a() { b.unwrap() }\n", 1),
    ] {
        assert_eq!(name_findings(path, text), expected, "{path}: {text}");
    }
}

#[test]
fn an_ineffective_rule_is_rejected() {
    let parse = |rule: &str| Config::parse(&format!("{CONFIG}[[restrict]]\nnames = ['a']\n{rule}"));
    assert!(parse("only_in = ['b/']\ntests = true").is_ok());
    assert!(parse("tests = true").is_err());
    assert!(parse("only_in = ['b/']\ntests = 'perhaps'").is_err());
    assert!(parse("only_in = ['b/']\nnever = ['b/c/']\ntests = true").is_err());
    assert!(Config::parse("# Nothing here\n").is_err());
}

#[test]
fn a_missing_path_in_a_rule_is_found() {
    assert_eq!(names::check_paths(&rules(), |path| path != "node/clock.rs").len(), 1);
}

#[test]
fn a_forbidden_dependency_is_found() {
    let package = |name, used: &[&str]| Package::for_test(name, &format!("node/{name}"), used);
    let allowed = config().dependencies;
    let good = [package("core", &["bytes"]), package("store", &["core"])];
    assert_eq!(found(&directions::check(&allowed, &good)), [""; 0]);
    let bad = [package("core", &["store"]), package("store", &[]), package("new", &[])];
    assert_eq!(directions::check(&allowed, &bad).len(), 2);
    assert_eq!(directions::check(&allowed, &good[..1]).len(), 1, "an entry without a crate");

    let uses_arrow = |name, dir| {
        names::check_manifest(&rules(), &Package::for_test(name, dir, &["arrow"])).len()
    };
    assert_eq!(uses_arrow("core", "node/core"), 1);
    assert_eq!(uses_arrow("views", "node/views"), 0);
    assert_eq!(uses_arrow("node", "node"), 0);
    assert_eq!(uses_arrow(HACK, "node/hack"), 0);
}

/// Returns the findings for a crate that consists of the given files under `src/`.
fn cycles_in(files: &[(&str, &str)]) -> Vec<String> {
    found(&cycles::check("src/lib.rs", |path| {
        let file = files.iter().find(|(name, _)| path == format!("src/{name}"));
        file.map(|(_, text)| text.to_string())
    }))
}

#[test]
fn a_cycle_is_printed_with_one_import_per_edge() {
    let findings = cycles_in(&[
        ("lib.rs", "mod a; pub mod b; pub(crate) mod c; mod d;"),
        ("a.rs", "use crate::b::B;\nuse crate::b::Other;"),
        ("b/mod.rs", "mod inner;"),
        ("b/inner.rs", "use crate::{\n    d,\n    c::{self, C},\n};"),
        ("c.rs", "fn f() { super::a::g() }"),
        ("d.rs", ""),
    ]);
    let expected = "src/lib.rs:1: modules form a cycle: a -> b -> c -> a
    src/a.rs:1: crate::b::B
    src/b/inner.rs:3: crate::c
    src/c.rs:1: super::a::g";
    assert_eq!(findings, [expected]);
}

#[test]
fn every_way_of_referring_to_a_module_is_resolved() {
    // `a` depends on `b`, so there is a cycle exactly if the code in `b` refers to `a`.
    for (root, b, expected) in [
        ("", "use crate::a;", 1),
        ("", "use super::a::A;", 1),
        ("", "use crate::{b::B, a::{A as Renamed}};", 1),
        ("", "fn f() -> Vec<crate::a::A> { crate::b::g::<u8>() }", 1),
        ("", "macro_rules! m { () => { $crate::a::A }; }", 1),
        ("", "mod inline { use super::super::a::A; }", 1),
        ("", "mod inline { fn f() {} }\nuse super::a::A;", 1),
        ("", "mod inline { use super::a::A; }", 0),
        ("", "mod a; use self::a::A; use a::B;", 0),
        ("pub use a::A;", "use crate::A;", 1),
        ("pub use self::a::{A as Renamed, Other};", "use super::Renamed;", 1),
        ("use crate::a::A;", "use crate::A;", 1),
        ("pub use a::*;", "use crate::A;", 1),
        ("pub use a::*; pub struct Own;", "use crate::Own;", 0),
        ("pub use std::fmt::Debug;", "use crate::Debug;", 0),
        ("", "// use crate::a;\nconst S: &str = \"crate::a\";", 0),
        ("", "#[cfg(test)]\nuse crate::a;", 0),
        ("", "#[cfg(test)]\nmod tests { use crate::a; }", 0),
        ("", "#[cfg(test)] use std::fmt;\nuse crate::a;", 1),
        ("", "#[cfg(test)]\n#[allow(unused)]\nmod child;", 0),
        ("", "mod child;", 1),
    ] {
        let findings = cycles_in(&[
            ("lib.rs", &format!("mod a; mod b; {root}")),
            ("a.rs", "use crate::b; pub struct A;"),
            ("b.rs", b),
            ("b/child.rs", "use crate::a;"),
        ]);
        assert_eq!(findings.len(), expected, "lib.rs: {root}\nb.rs: {b}");
    }
}

#[test]
fn diverging_profiles_are_found() {
    let check = |release: &str| {
        let manifest = format!(
            "[profile.dev]\noverflow-checks = true\npackage.a.opt-level = 1\n\
             [profile.release]\n{release}"
        );
        profiles::check(&manifest.parse().expect("valid TOML")).len()
    };
    assert_eq!(check("overflow-checks = true\npackage.a = { opt-level = 1 }"), 0);
    assert_eq!(check("overflow-checks = true\npackage.a.opt-level = 2"), 1);
    assert_eq!(check("overflow-checks = true\npackage.b.opt-level = 1"), 2);
    assert_eq!(check("overflow-checks = false\npackage.a.opt-level = 1"), 1);
    assert_eq!(check("package.a.opt-level = 1"), 1);
    assert_eq!(check("overflow-checks = true\ncodegen-units = 1\npackage.a.opt-level = 1"), 1);
    assert_eq!(profiles::check(&toml::Table::new()).len(), 2);
}

#[test]
fn overlong_functions_and_lines_are_found() {
    let size = |text: &str| sizes::check(&Source::parse("a.rs", text)).len();
    let doc = "//! A doc.\n";
    assert_eq!(size(doc), 0);
    assert_eq!(size("fn a() {}\n"), 1, "no module doc");
    let statement = "    // A reason.\n    b(\n        c,\n    );\n\n";
    let function = |count: usize| format!("{doc}fn a() {{\n{}}}\n", statement.repeat(count));
    assert_eq!(size(&function(60)), 0);
    assert_eq!(size(&function(61)), 1);
    assert_eq!(size(&format!("{doc}// {}\n", "b".repeat(97))), 0);
    assert_eq!(size(&format!("{doc}// {}\n", "b".repeat(98))), 1);
    assert_eq!(size(&format!("{doc}const A: &str = \"{}\";\n", "b".repeat(98))), 0);
}

#[test]
fn statements_and_match_arms_are_counted() {
    for (body, expected) in [
        ("b(); c();", 2),
        ("// b(); c => d\n\n/* e(); */", 0),
        ("b(\"; =>\", ';', '(');", 1),
        ("let b: [u8; 4] = [0; 4];", 1),
        ("b(|c| {\nd();\ne();\n});", 3),
        ("match b {\n0 => c(),\n_ => {\nd();\n}\n}", 3),
    ] {
        let text = format!("fn a(b: [u8; 2]) {{\n{body}\n}}\nfn z() {{ y(); }}\n");
        let source = Source::parse("a.rs", &text);
        let (_, first, last) = source.functions()[0];
        assert_eq!(source.statements(first, last), expected, "{body}");
    }
}

#[test]
fn unfinished_work_is_found() {
    let code = |path: &str, text: &str| patterns::check_code(&Source::parse(path, text)).len();
    assert_eq!(code("a.rs", "fn a() { todo!() }"), 1);
    assert_eq!(code("a.rs", "// todo!"), 0);
    assert_eq!(code("a.rs", "#[ignore = \"slow\"]"), 1);
    assert_eq!(code("a.rs", "std::thread::sleep(a);"), 0);
    assert_eq!(code("tests.rs", "std::thread::sleep(a);"), 1);
    assert_eq!(code("node/tests/it/main.rs", "tokio::time::sleep(a).await;"), 1);
}

#[test]
fn machine_paths_and_stray_whitespace_are_found() {
    let home = concat!("/ro", "ot/");
    for (text, expected) in [
        (format!("see `{home}me/x`\n"), 1),
        (format!("{home}me/x\n"), 1),
        (format!("a{home}\n"), 0),
        ("a \n".to_string(), 1),
        ("a".to_string(), 1),
        ("a\n".to_string(), 0),
    ] {
        assert_eq!(patterns::check_text("a.md", &text).len(), expected, "{text:?}");
    }
}

#[test]
fn an_undocumented_name_is_found() {
    let page = |page: &str| match page {
        "SQL.md" => "system.streams".to_owned(),
        "METRICS.md" => "alluvium_up".to_owned(),
        "CONFIGURATION.md" => "`listen` alluvium_down".to_owned(),
        _ => "ALLUVIUM_ADDR".to_owned(),
    };
    let undocumented = |text: &str| {
        let source = Source::parse("node/src/config/keys.rs", text);
        reference::check(&config().documentation, &["alluvium_core".into()], &source, page).len()
    };
    assert_eq!(undocumented("name: \"listen\","), 0);
    assert_eq!(undocumented("name: \"seeds\","), 1);
    assert_eq!(undocumented("a(\"ALLUVIUM_ADDR\")"), 0);
    assert_eq!(undocumented("a(\"SELECT * FROM system.streams\")"), 0);
    assert_eq!(undocumented("a(\"system.secrets\")"), 1);
    assert_eq!(undocumented("a(\"alluvium_up\")"), 0);
    assert_eq!(undocumented("a(\"alluvium_down\")"), 1);
    assert_eq!(undocumented("a(\"alluvium_down_{id}\")"), 0);
    assert_eq!(undocumented("a(\"ALLUVIUM_X\")"), 1);
    assert_eq!(undocumented("a(\"warn,alluvium_core=debug\")"), 0);
    assert_eq!(undocumented("// system.secrets"), 0);
    assert_eq!(undocumented("registry.register(\"up\", \"Up\", a)"), 0);
    assert_eq!(undocumented("registry.register_with_unit(\n  \"down\", \"Down\", a)"), 1);
}

#[test]
fn a_broken_reference_in_a_document_is_found() {
    let check = |path: &str, text: &str| {
        documents::check(path, text, &["demo"], |path| path == "docs/A.md").len()
    };
    for (path, text, expected) in [
        ("README.md", "[a](docs/A.md)", 0),
        ("docs/B.md", "[a](A.md#part)", 0),
        ("docs/adr/B.md", "[a](../A.md)", 0),
        ("docs/adr/B.md", "[a](A.md)", 1),
        ("README.md", "see `docs/A.md:12`", 0),
        ("README.md", "see `docs/C.md`", 1),
        ("README.md", "see `docs/*.md`", 0),
        ("README.md", "`cargo xtask demo`", 0),
        ("README.md", "`cargo xtask dance`", 1),
        ("README.md", "```\n`docs/C.md`\n```", 0),
    ] {
        assert_eq!(check(path, text), expected, "{path}: {text}");
    }
}

#[test]
fn code_is_separated_from_comments_and_strings() {
    let text = "a(\"b // c\"); /* d /* e */ f */ g('\"', b'\\'', r#\"h \" i\"#, 'j'); // k\nl";
    let source = Source::parse("a.rs", text);
    let words: Vec<&str> =
        source.code.iter().flat_map(|line| line.split(|c: char| !c.is_alphanumeric())).collect();
    let kept: String = words.concat();
    assert_eq!(kept, "agbl");
    let strings: Vec<&str> = source.strings.iter().map(|(_, text)| text.as_str()).collect();
    assert_eq!(strings, ["b // c", "h \" i"]);
    assert_eq!(source.code.len(), source.lines.len());
    assert_eq!(source.code[0].chars().count(), source.lines[0].chars().count());
}

#[test]
fn a_wide_comment_is_wrapped() {
    let wide = format!("//! {}end", "word ".repeat(20));
    let wrapped = |text: &str| wrap::wrap("a.rs", text);
    let kept = format!("//! {}", "word ".repeat(19).trim_end());
    assert_eq!(wrapped(&format!("{wide}\n")), format!("{kept}\n//! word end\n"));
    assert_eq!(wrapped(&format!("{wide}\n//! of it.\n")), format!("{kept}\n//! word end of it.\n"));
    assert_eq!(wrapped(&format!("{wide}\n//! - b\n")), format!("{kept}\n//! word end\n//! - b\n"));
    assert_eq!(wrapped(&format!("{wide}\n\nfn a() {{}}\n")), {
        format!("{kept}\n//! word end\n\nfn a() {{}}\n")
    });
    let item = format!("    // - {}end\n", "word ".repeat(19));
    assert_eq!(wrapped(&item), {
        format!("    // - {}\n    //   word end\n", "word ".repeat(18).trim_end())
    });
    for untouched in [
        format!("//! | {} |\n", "word ".repeat(30)),
        format!("const A: &str = \"{}\";\n", "word ".repeat(30)),
        format!("const A: &str = r\"\n// {}\n\";\n", "word ".repeat(30)),
        format!("//! ```text\n//! {}\n//! ```\n", "word ".repeat(30).trim_end()),
    ] {
        assert_eq!(wrapped(&untouched), untouched);
    }
}

#[test]
fn the_repository_is_tidy() {
    let findings = check(&crate::repository::root()).expect("a readable repository");
    assert_eq!(found(&findings), [""; 0], "run `cargo xtask tidy`");
}

#[test]
fn tests_that_would_never_run_are_found() {
    let text = "// #[test]\n#[test]\nfn a() {}\n#[tokio::test]\nasync fn b() {}\n";
    let lines = |path: &str, is_tested: bool| {
        let mut package = Package::for_test("sql", "sql", &[]);
        package.targets.push(Target {
            kind: "lib".into(),
            path: "sql/src/lib.rs".into(),
            is_tested,
        });
        let findings = unit_tests::check(&[package], &Source::parse(path, text));
        Vec::from_iter(findings.iter().map(|finding| finding.line))
    };
    assert_eq!(lines("sql/src/a.rs", false), [2, 4]);
    assert!(lines("sql/src/a.rs", true).is_empty());
    assert!(lines("sql/tests/a.rs", false).is_empty());
}
