//! What is handed out: the program, built for this machine's processor, and all that is packed
//! around it by `deploy/release.sh`.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail};

use crate::{cargo, sbom, setup, tools};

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

/// Built by `cargo auditable`: the program says itself what it is built of. With the one profile
/// there is, so that what is handed out is what was tested and measured.
fn build(root: &Path) -> Result<PathBuf> {
    setup::ensure_build()?;
    let args = [&["auditable"][..], &cargo::BUILD, &["--bin", "alluvium"]].concat();
    tools::AUDITABLE.run(root, &args)?;
    Ok(cargo::target_dir()?.join("debug/alluvium"))
}
