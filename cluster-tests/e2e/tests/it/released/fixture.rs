//! The files recorded from one release, and the copies on which tests run.

use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use cluster_e2e::fake_clock::FakeClock;
use cluster_e2e::paths;
use serde_json::Value;
use tempfile::TempDir;

use super::session::{Session, Settings, alluvium};
use super::{array, integer, read_json, string, utf8};

/// The age that a fixture has for its nodes, unless a test sets another: beyond every default
/// period of the product. The tests thus do today what they will do on any later day.
const AGE_SECONDS: i64 = 400 * 86_400;

/// The key with which the fixtures' secrets are encrypted.
const SECRET_KEY: &str = "fixture key fixture key fixture key fixture key ";

/// The files recorded from one release.
pub struct Fixture {
    pub dir: PathBuf,
    /// The contents of `expected.json`.
    pub expected: Value,
    /// The contents of `upgrade.json`.
    pub upgrade: Value,
    /// The clock of the fixture's nodes, or the reason why they have the machine's.
    clock: Result<FakeClock, String>,
    scratch: TempDir,
}

/// Runs `test` on every subdirectory of `fixtures/`. Fails if there is none.
pub async fn for_each_fixture(test: impl AsyncFn(&Fixture) -> Result<()>) -> Result<()> {
    let mut count = 0;
    for entry in std::fs::read_dir(paths::package_dir().join("fixtures"))? {
        let dir = entry?.path();
        if dir.is_dir() {
            let fixture = Fixture::open(dir)?;
            test(&fixture).await.with_context(|| format!("fixture {}", fixture.dir.display()))?;
            count += 1;
        }
    }
    ensure!(0 < count, "there are no fixtures");
    Ok(())
}

impl Fixture {
    /// Reads the fixture in `dir`.
    pub fn open(dir: PathBuf) -> Result<Fixture> {
        let fixture = Fixture {
            expected: read_json(&dir.join("expected.json"))?,
            upgrade: read_json(&dir.join("upgrade.json"))?,
            dir,
            clock: FakeClock::new(),
            scratch: tempfile::tempdir()?,
        };
        if fixture.clock.is_ok() {
            fixture.set_age(AGE_SECONDS)?;
        }
        Ok(fixture)
    }

    /// Sets the nodes' clock to some time after the recording. If the clock cannot be set, reports
    /// the test as skipped and returns false.
    pub fn set_age(&self, seconds: i64) -> Result<bool> {
        let now = i64::try_from(SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs())?;
        let made_at = i64::try_from(integer(&self.expected["made_at"])?)?;
        match &self.clock {
            Ok(clock) => clock.set(made_at + seconds - now)?,
            Err(reason) => crate::skip(reason),
        }
        Ok(self.clock.is_ok())
    }

    /// Returns a new folder with the data directory, the tiered storage and the import directory.
    pub async fn copy(&self) -> Result<PathBuf> {
        self.unpack("copy", &["data", "tier", "files"]).await
    }

    /// Returns a new folder with the backup, a data directory restored from it, and the import
    /// directory. The tiered storage is empty.
    pub async fn restore(&self) -> Result<PathBuf> {
        let folder = self.unpack("restored", &["backup", "files"]).await?;
        let backup = folder.join("backup");
        let data = folder.join("data");
        let words = ["backup", "restore", utf8(&backup)?, "--data-dir", utf8(&data)?];
        alluvium(&words, &self.clock_settings()).await?;
        Ok(folder)
    }

    /// Starts a node on a folder, with the flags of the recording and further `settings`.
    pub async fn start(&self, folder: &Path, mut settings: Settings) -> Result<Session> {
        let key_file = folder.join("secret.key");
        std::fs::write(&key_file, SECRET_KEY)?;
        let mut flags = Vec::new();
        for flag in self.expected["flags"].as_array().into_iter().flatten() {
            flags.push(match string(flag)? {
                "secret.key" => utf8(&key_file)?.to_owned(),
                flag => flag.replace("FOLDER", utf8(folder)?),
            });
        }
        settings.extend(self.clock_settings());
        Session::start(folder, flags, settings).await
    }

    /// Returns the number of materialized views that the recording has audited.
    pub fn view_count(&self) -> Result<usize> {
        Ok(self.expected["data"]["audits"].as_object().context("there are no audits")?.len())
    }

    /// Returns the views that have a partition without stored state.
    pub fn stateless(&self) -> Result<Vec<&str>> {
        array(&self.upgrade["stateless"])?.iter().map(string).collect()
    }

    /// Returns the views that an upgrade may build again, or must because they are stateless.
    pub fn rebuilt(&self) -> Result<Vec<&str>> {
        let rebuilt = array(&self.upgrade["rebuilt"])?.iter();
        rebuilt.chain(array(&self.upgrade["stateless"])?).map(string).collect()
    }

    fn clock_settings(&self) -> Settings {
        self.clock.as_ref().map(FakeClock::settings).unwrap_or_default()
    }

    /// Unpacks archives into a new folder. `NAME.tar.gz` holds the directory `NAME`.
    async fn unpack(&self, folder: &str, names: &[&str]) -> Result<PathBuf> {
        let folder = self.scratch.path().join(folder);
        std::fs::create_dir(&folder)?;
        std::fs::create_dir(folder.join("tier"))?;
        let archives = names.iter().map(|name| self.dir.join(format!("{name}.tar.gz")));
        for archive in archives.filter(|archive| archive.exists()) {
            let mut tar = tokio::process::Command::new("tar");
            tar.args(["--no-same-owner", "--warning=no-timestamp", "-xzf"]).arg(&archive);
            let status = tar.arg("-C").arg(&folder).status().await?;
            ensure!(status.success(), "cannot unpack {}", archive.display());
        }
        Ok(folder)
    }
}
