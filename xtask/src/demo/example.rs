//! Reads an example from its directory under `examples/`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};

/// An example: its input files and the queries to run over them.
pub struct Example {
    pub dir: PathBuf,
    pub feeds: Vec<Feed>,
    pub queries: Vec<Query>,
    /// The query that is repeated while events are being ingested.
    pub live: Option<Query>,
    /// A query of a ranking, followed by the statements that correct its data, or nothing.
    pub correction: Vec<Query>,
}

/// A file and the stream that it is ingested into.
#[derive(Clone)]
pub struct Feed {
    pub stream: String,
    pub file: String,
    /// The ingest rate in rows per second, low enough to watch a view change. `None` is unlimited.
    pub rate: Option<String>,
}

/// A SQL query and its description.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Query {
    pub title: String,
    pub sql: String,
}

impl Example {
    pub fn read(root: &Path, name: &str) -> Result<Example> {
        let dir = root.join("examples").join(name);
        let read = |file: &str| {
            let path = dir.join(file);
            std::fs::read_to_string(&path).with_context(|| format!("read {}", path.display()))
        };
        let feeds = feeds(&read("example.toml")?).context("parse example.toml")?;
        let all = queries(&read("questions.sql")?);
        if feeds.is_empty() || all.is_empty() {
            bail!("examples/{name} has {} feeds and {} queries", feeds.len(), all.len());
        }
        let optional = |file: &str| match dir.join(file).is_file() {
            true => read(file).map(|text| queries(&text)),
            false => Ok(Vec::new()),
        };
        let (live, correction) = (optional("live.sql")?.pop(), optional("correction.sql")?);
        Ok(Example { dir, feeds, queries: all, live, correction })
    }
}

/// Parses the `[[feed]]` tables of an `example.toml`.
fn feeds(text: &str) -> Result<Vec<Feed>> {
    let mut file: toml::Table = text.parse()?;
    let tables: Vec<BTreeMap<String, String>> =
        file.remove("feed").context("there is no [[feed]]")?.try_into()?;
    let feeds = tables.into_iter().map(|mut table| {
        let stream = table.remove("stream").context("a feed has no stream")?;
        let file = table.remove("file").context("a feed has no file")?;
        Ok(Feed { stream, file, rate: table.remove("rate") })
    });
    feeds.collect()
}

/// Splits a file into statements, each with the comment above it as its title. A statement ends
/// with a `;` at the end of a line.
fn queries(text: &str) -> Vec<Query> {
    let mut queries = Vec::new();
    let (mut title, mut sql) = (String::new(), String::new());
    for line in text.lines() {
        if let Some(comment) = line.strip_prefix("--") {
            title.push_str(comment.trim());
            continue;
        }
        sql.push_str(line);
        sql.push('\n');
        if line.trim_end().ends_with(';') {
            let sql = std::mem::take(&mut sql).trim().to_string();
            queries.push(Query { title: std::mem::take(&mut title), sql });
        }
    }
    queries
}

#[cfg(test)]
mod tests {
    use super::{Example, queries};

    #[test]
    fn a_query_is_a_comment_and_a_statement() {
        let found = queries("-- Who won?\nSELECT a,\n  b FROM c;\n\n-- And who lost?\nSELECT 1;\n");
        let titles: Vec<&str> = found.iter().map(|query| query.title.as_str()).collect();
        assert_eq!(titles, ["Who won?", "And who lost?"]);
        assert_eq!(found[0].sql, "SELECT a,\n  b FROM c;");
        assert_eq!(found[1].sql, "SELECT 1;");
    }

    #[test]
    fn every_example_is_complete() {
        let root = crate::repository::root();
        let folders = std::fs::read_dir(root.join("examples")).expect("the examples");
        let mut count = 0;
        for folder in folders.flatten().filter(|entry| entry.path().is_dir()) {
            let name = folder.file_name().to_string_lossy().into_owned();
            // This directory has the files that the pages share.
            if name == "web" {
                continue;
            }
            if super::super::application::exists(&root, &name) {
                for file in ["README.md", "generate.py", "page.png", "schema.sql"] {
                    assert!(folder.path().join(file).is_file(), "{name}: {file}");
                }
                continue;
            }
            let example = Example::read(&root, &name).expect("a valid example");
            assert_eq!(example.queries.len(), 5, "{name}");
            for feed in &example.feeds {
                assert!(example.dir.join(&feed.file).is_file(), "{name}: {}", feed.file);
            }
            count += 1;
        }
        assert!(0 < count, "no example");
    }
}
