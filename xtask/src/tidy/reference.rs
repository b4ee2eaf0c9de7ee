//! Checks that the reference pages mention every system table, metric, configuration key and
//! environment variable that appears in the node's code.

use super::Finding;
use super::config::Documentation;
use super::source::{Source, is_word};

/// The prefix that the registry adds to the name of every metric.
const METRIC_PREFIX: &str = "alluvium_";

/// Reports the undocumented names in a file's strings, ignoring test code.
///
/// `crates` holds the workspace's crate names, which appear in log filters and look like metrics.
/// `read` returns the text of a page.
pub fn check(
    documentation: &Documentation,
    crates: &[String],
    source: &Source,
    read: impl Fn(&str) -> String,
) -> Vec<Finding> {
    if !source.path.starts_with("node/") {
        return Vec::new();
    }
    let mut names = declared(documentation, source);
    for (line, text) in &source.strings {
        for (prefix, pages) in [
            ("system.", &documentation.system_tables),
            (METRIC_PREFIX, &documentation.metrics),
            ("ALLUVIUM_", &documentation.environment_variables),
        ] {
            let words = words_with_prefix(text, prefix).into_iter();
            // The code completes a name that ends with `_`, such as that of a sink's own table.
            let words = words.filter(|word| !crates.contains(word) && !word.ends_with('_'));
            names.extend(words.map(|word| (*line, word, pages.as_slice())));
        }
    }
    let mut findings = Vec::new();
    for (line, name, pages) in names {
        if !source.test[line] && !pages.iter().any(|page| read(page).contains(&name)) {
            let message =
                format!("document `{}` in {}", name.trim_matches('`'), pages.join(" or "));
            findings.push(Finding::new(&source.path, line + 1, message));
        }
    }
    findings
}

/// Returns the metrics that a file registers and the configuration keys that it defines: the line,
/// the text to look for, and the pages to look in.
fn declared<'a>(
    documentation: &'a Documentation,
    source: &Source,
) -> Vec<(usize, String, &'a [String])> {
    let mut found = Vec::new();
    let defines_keys = source.path.ends_with("config/keys.rs");
    for (line, code) in source.code.iter().enumerate() {
        let is_metric = code.contains(".register(\"")
            || code.contains(".register_with_unit(\"")
            || code.trim_end().ends_with(".register(")
            || code.trim_end().ends_with(".register_with_unit(");
        let is_key = defines_keys && code.trim_start().starts_with("name: \"");
        let Some((at, text)) = source.strings.iter().find(|(at, _)| line <= *at) else { break };
        if is_metric {
            found.push((*at, format!("{METRIC_PREFIX}{text}"), documentation.metrics.as_slice()));
        } else if is_key {
            found.push((*at, format!("`{text}`"), documentation.configuration_keys.as_slice()));
        }
    }
    found
}

/// Returns the words in `text` that begin with `prefix` and are longer than it.
fn words_with_prefix(text: &str, prefix: &str) -> Vec<String> {
    let mut found = Vec::new();
    for (start, _) in text.match_indices(prefix) {
        let before = text[..start].chars().next_back();
        if before.is_some_and(|c| is_word(c) || matches!(c, '-' | '/' | '.')) {
            continue;
        }
        let rest = &text[start + prefix.len()..];
        let suffix: String = rest.chars().take_while(|c| is_word(*c)).collect();
        if !suffix.is_empty() {
            found.push(format!("{prefix}{suffix}"));
        }
    }
    found
}
