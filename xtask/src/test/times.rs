//! The latest time of each step and test, kept in the target directory.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};

use super::usage::Usage;
use crate::cargo;

/// A JSON object with the wall and CPU milliseconds of each name.
const FILE: &str = "test-times.json";

/// The contents of [`FILE`].
#[derive(Default)]
pub struct Times(BTreeMap<String, [u64; 2]>);

impl Times {
    /// Reads the times. They only order tests, so a missing or damaged file counts as empty.
    pub fn read(root: &Path) -> Result<Times> {
        let bytes = std::fs::read(cargo::target_dir(root)?.join(FILE)).unwrap_or_default();
        Ok(Times(serde_json::from_slice(&bytes).unwrap_or_default()))
    }

    /// Replaces the file.
    pub fn write(&self, root: &Path) -> Result<()> {
        let path = cargo::target_dir(root)?.join(FILE);
        std::fs::write(&path, serde_json::to_vec(&self.0)?)
            .with_context(|| format!("write {}", path.display()))
    }

    /// Sets the times of a step or test.
    pub fn insert(&mut self, name: &str, usage: Usage) {
        self.0.insert(name.to_owned(), [usage.wall, usage.cpu].map(|time| time.as_millis() as u64));
    }

    /// Returns the wall time of a step or test.
    pub fn wall(&self, name: &str) -> Option<Duration> {
        self.0.get(name).map(|&[wall, _cpu]| Duration::from_millis(wall))
    }
}
