//! What is handed out: the program, built for this machine's processor, and all that is packed
//! around it by `deploy/release.sh`.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail};

use crate::{cargo, sbom};

/// What the program is built of, beside the packages.
const SBOM: &str = "alluvium.cdx.json";

/// Builds it into a folder: the one that was named, or one beside the build results.
pub fn run(root: &Path, args: &[String]) -> Result<()> {
    let into = match args {
        [] => cargo::target_dir()?.join("packages"),
        [into] => std::env::current_dir().context("the present folder")?.join(into),
        _ => bail!("cargo xtask release [FOLDER]"),
    };
    let program = build(root)?;
    std::fs::create_dir_all(&into).with_context(|| format!("make {}", into.display()))?;
    let sbom = into.join(SBOM);
    std::fs::write(&sbom, format!("{}\n", sbom::text(root)?))
        .with_context(|| format!("write {}", sbom.display()))?;
    let status = Command::new(root.join("deploy/release.sh")).arg(program).arg(&into).status();
    let status = status.context("start deploy/release.sh")?;
    if !status.success() {
        bail!("deploy/release.sh failed ({status})");
    }
    println!("in {}", into.display());
    Ok(())
}

/// Built by `cargo auditable` where that is installed: then the program says itself what it is
/// built of.
fn build(root: &Path) -> Result<PathBuf> {
    let mut args = vec!["build", "--locked", "--release", "--package", "alluvium"];
    let mut probe = cargo::command(root);
    probe.args(["auditable", "--version"]).stdout(Stdio::null()).stderr(Stdio::null());
    if probe.status().is_ok_and(|status| status.success()) {
        args.insert(0, "auditable");
    } else {
        println!("cargo install cargo-auditable lets the program say what it is built of");
    }
    cargo::run(root, &args)?;
    Ok(cargo::target_dir()?.join("release/alluvium"))
}
