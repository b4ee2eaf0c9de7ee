//! `cargo xtask quick`: runs a cargo command with the workspace's own crates unoptimised.
//!
//! The dependencies keep their settings, so they are shared with the ordinary build. Cargo keeps
//! both builds of our crates side by side, and switching between them recompiles nothing.

use std::path::Path;

use anyhow::{Result, ensure};

use crate::{cargo, metadata, process};

/// The package that compiles RocksDB, which must not be built a second time.
const ROCKSDB: &str = "alluvium-rocksdb-unity";

/// The default size of a thread's stack. Unoptimised futures have much larger frames.
const STACK_BYTES: usize = 64 << 20;

/// Runs the command.
pub fn run(root: &Path, args: &[String]) -> Result<()> {
    ensure!(!args.is_empty(), "usage: cargo xtask quick build | run | test [ARGUMENTS]");
    let mut command = cargo::command(root);
    for package in metadata::workspace(root)? {
        if package.name == ROCKSDB {
            continue;
        }
        // With many small codegen units, an edit recompiles little more than its own module.
        for setting in ["opt-level=0", "codegen-units=256", "incremental=true"] {
            command.arg("--config").arg(format!("profile.dev.package.{}.{setting}", package.name));
        }
    }
    process::run(command.args(args).env("RUST_MIN_STACK", STACK_BYTES.to_string()))
}
