//! The benchmark of queries for a few events, which `peers/selective.py` runs.

use anyhow::Result;

use crate::peers;

pub async fn run() -> Result<()> {
    peers::run_script("selective.py", &[], &[]).await
}
