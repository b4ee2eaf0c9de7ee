//! The URL or path of a file, a directory or a glob.

use alluvium_core::foreign::Wrapper;
use glob::{MatchOptions, Pattern};
use percent_encoding::percent_decode_str;
use reqwest::Url;

use crate::{ConnectorError, Result};

const WILDCARDS: [char; 3] = ['*', '?', '['];

/// A parsed URL. Its path has no empty, `.` or `..` segment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Location {
    /// The kind of store.
    pub wrapper: Wrapper,
    /// The part before the path: `s3://bucket/`, `https://host/`, `/`, or nothing.
    pub(super) root: String,
    pub(super) path: String,
    /// The query string of a web address, which may hold a signature.
    pub(super) query: Option<String>,
}

impl Location {
    /// Parses a URL. Text without a scheme is a local path.
    pub fn parse(text: &str) -> Result<Location> {
        let invalid = |reason: &str| {
            let shown = text.rsplit('@').next().and_then(|it| it.split('?').next());
            ConnectorError::Invalid(format!("\"{}\" {reason}", shown.unwrap_or_default()))
        };
        let (scheme, rest) = text.split_once("://").unwrap_or(("file", text));
        let (bucket, key) = rest.split_once('/').unwrap_or((rest, ""));
        let is_bucket = !bucket.is_empty()
            && bucket.bytes().all(|it| it.is_ascii_alphanumeric() || b".-_".contains(&it));
        let (wrapper, root, path, query) = match scheme.to_ascii_lowercase().as_str() {
            "file" if rest.starts_with('/') => (Wrapper::File, "/".into(), rest.to_owned(), None),
            "file" => (Wrapper::File, String::new(), rest.to_owned(), None),
            "s3" | "az" if !is_bucket => return Err(invalid("names no bucket or container")),
            "s3" => (Wrapper::S3, format!("s3://{bucket}/"), key.to_owned(), None),
            "az" => (Wrapper::Azure, format!("az://{bucket}/"), key.to_owned(), None),
            "http" | "https" => {
                let url =
                    Url::parse(text).map_err(|error| invalid(&format!("is no URL: {error}")))?;
                if url.password().is_some() || !url.username().is_empty() {
                    return Err(invalid("must not have a user or password in its URL"));
                }
                let root = format!("{}/", url.origin().ascii_serialization());
                let path = percent_decode_str(url.path()).decode_utf8_lossy().into_owned();
                (Wrapper::Http, root, path, url.query().map(str::to_owned))
            }
            _ => return Err(invalid("is not a path, or a URL with s3://, az:// or https://")),
        };
        let segments: Vec<&str> = path.split('/').filter(|it| !["", "."].contains(it)).collect();
        if segments.contains(&"..") || path.contains(char::is_control) {
            return Err(invalid("must not contain .. or a control character"));
        }
        Ok(Location { wrapper, root, path: segments.join("/"), query })
    }

    /// Returns the length of this location's path if `other` is at or below it.
    #[must_use]
    pub fn covers(&self, other: &Location) -> Option<usize> {
        let rest = other.path.strip_prefix(&self.path)?;
        let is_below = self.path.is_empty() || rest.is_empty() || rest.starts_with('/');
        (self.root == other.root && is_below).then_some(self.path.len())
    }

    /// Returns the directory in which the first wildcard is, or `None` if this is not a glob.
    pub(super) fn glob_base(&self) -> Option<&str> {
        let first = self.path.find(WILDCARDS).filter(|_| self.wrapper != Wrapper::Http)?;
        Some(self.path[..first].rsplit_once('/').map_or("", |(base, _)| base))
    }

    /// Returns a test for the paths that the glob or directory includes. As in Hive and Spark, it
    /// passes over names that start with `.` or `_`, such as `_SUCCESS`, unless it asks for them.
    pub(super) fn matcher(&self) -> Result<impl Fn(&str) -> bool + Send + use<>> {
        let pattern = self.glob_base().map(|_| Pattern::new(&self.path)).transpose();
        let pattern = pattern.map_err(|error| {
            ConnectorError::Invalid(format!("\"{self}\" is not a valid glob: {}", error.msg))
        })?;
        let base = self.glob_base().unwrap_or(&self.path).len();
        let shows_hidden = has_hidden(&self.path[base..]);
        let options = MatchOptions { require_literal_separator: true, ..MatchOptions::new() };
        Ok(move |path: &str| {
            (shows_hidden || !has_hidden(path.get(base..).unwrap_or_default()))
                && pattern.as_ref().is_none_or(|pattern| pattern.matches_with(path, options))
        })
    }
}

fn has_hidden(path: &str) -> bool {
    path.split('/').any(|name| name.starts_with(['.', '_']) && !name.contains('='))
}

/// Writes the location without its query string.
impl std::fmt::Display for Location {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}{}", self.root, self.path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(text: &str) -> Location {
        Location::parse(text).unwrap()
    }

    #[test]
    fn a_prefix_covers_whole_segments_of_its_own_store() {
        assert!(at("s3://b/logs/").covers(&at("s3://b//logs/./a.csv")).is_some());
        assert!(at("s3://b").covers(&at("s3://b/a")).is_some());
        for other in ["s3://b/logs2/a", "s3://b/logs*", "s3://c/logs/a", "az://b/logs/a", "logs/a"]
        {
            assert_eq!(at("s3://b/logs").covers(&at(other)), None, "{other}");
        }
        assert_eq!(at("https://h/a").covers(&at("https://h/a/%2e%2e/b")), None);
    }

    #[test]
    fn errors_show_no_credentials() {
        for text in
            ["a/../b", "s3:///a", "ftp://h/a", "https://u:hidden@h/", "https://h/..%2f?hidden"]
        {
            assert!(!Location::parse(text).unwrap_err().to_string().contains("hidden"), "{text}");
        }
    }

    #[test]
    fn globs_and_directories_pass_over_markers() {
        let paths = ["d/a.csv", "d/x=1/b.csv", "d/_SUCCESS", "d/.tmp/c.csv", "d/_y=2/e.json"];
        let matched = |text| paths.map(at(text).matcher().unwrap()).map(u8::from);
        assert_eq!(matched("d"), [1, 1, 0, 0, 1]);
        assert_eq!(matched("d/*.csv"), [1, 0, 0, 0, 0]);
        assert_eq!(matched("d/**/*.csv"), [1, 1, 0, 0, 0]);
        assert_eq!(matched("d/_S*"), [0, 0, 1, 0, 0]);
    }
}
