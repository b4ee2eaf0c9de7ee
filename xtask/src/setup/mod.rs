//! Installs what building and testing need in addition to a Rust toolchain.
//!
//! Each command installs all of its prerequisites before it builds anything. [`system`] installs
//! Debian packages, and everything else goes into the user's cache.

mod system;

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;

pub use self::system::{
    ensure_build, ensure_etcd, ensure_postgres_server, ensure_python, try_network,
};
use crate::{lint, npm, process, python, tools};

/// The directory of the end-to-end tests.
const E2E_DIR: &str = "cluster-tests/e2e";

/// A group of programs that a step of `cargo xtask test` needs. The groups that are required come
/// first, so that a run that cannot succeed ends early.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Prerequisite {
    Git,
    Components,
    Compilers,
    Linters,
    Typos,
    Deny,
    DuckDb,
    Emulator,
    Network,
    Clients,
    DeployChecks,
    Containers,
    Hosts,
    Debootstrap,
}

impl Prerequisite {
    /// Installs what is missing. Only warns about a program without which tests are skipped.
    pub fn install(self, root: &Path) -> Result<()> {
        match self {
            Prerequisite::Git => system::ensure_git()?,
            Prerequisite::Components => system::ensure_components()?,
            Prerequisite::Compilers => ensure_build()?,
            Prerequisite::Linters => {
                ensure_python()?;
                lint::install(root)?;
            }
            Prerequisite::Typos => {
                ensure_python()?;
                tools::TYPOS.install(root)?;
            }
            Prerequisite::Deny => {
                ensure_python()?;
                tools::DENY.install(root)?;
            }
            Prerequisite::DuckDb => optional("DuckDB", duckdb_environment(root)),
            Prerequisite::Emulator => system::try_emulator(),
            Prerequisite::Network => try_network(),
            Prerequisite::Clients => install_clients(root),
            Prerequisite::DeployChecks => {
                system::try_deploy_checks();
                // Its package starts a server on all interfaces, which a developer must choose.
                if is_ci() {
                    system::try_promtool();
                }
                optional("some deployment tools", install_deploy_tools(root));
            }
            Prerequisite::Containers => system::try_containers(),
            Prerequisite::Hosts => system::try_hosts(),
            Prerequisite::Debootstrap => system::try_debootstrap(),
        }
        Ok(())
    }
}

/// Returns true on a CI machine, which the variable `CI` marks.
pub fn is_ci() -> bool {
    std::env::var_os("CI").is_some_and(|value| !value.is_empty())
}

/// Installs the Python clients, and returns the `bin` directory of their environment.
pub fn clients_environment(root: &Path) -> Result<PathBuf> {
    ensure_python()?;
    python::environment(root, "clients-venv", &format!("{E2E_DIR}/clients/requirements.txt"))
}

/// Installs DuckDB, and returns the `bin` directory of its environment.
pub fn duckdb_environment(root: &Path) -> Result<PathBuf> {
    ensure_python()?;
    python::environment(root, "slt-venv", "node/crates/query/slt/requirements.txt")
}

/// Installs the clients and servers of the end-to-end tests.
fn install_clients(root: &Path) {
    system::try_clients();
    optional("the Python clients", clients_environment(root));
    // dbt needs an older protobuf than the other clients.
    let requirements = format!("{E2E_DIR}/clients/dbt-requirements.txt");
    optional("dbt", python::environment(root, "dbt-venv", &requirements));
    // DuckDB's extension for PostgreSQL needs an older DuckDB.
    let requirements = format!("{E2E_DIR}/frameworks/requirements.txt");
    optional("the Python frameworks", python::environment(root, "frameworks-venv", &requirements));
    // Quix Streams needs an older confluent-kafka.
    let requirements = format!("{E2E_DIR}/event_bus/quix-requirements.txt");
    optional("Quix Streams", python::environment(root, "quix-venv", &requirements));
    let requirements = format!("{E2E_DIR}/event_bus/java-requirements.txt");
    optional("Kafka's Java client", python::unpack(root, "kafka-java", &requirements));
    for (name, source) in [
        ("clients-node", "clients/node"),
        ("frameworks-node", "frameworks/node"),
        ("azurite", "federation/azurite"),
    ] {
        optional(name, npm::environment(root, name, &format!("{E2E_DIR}/{source}")));
    }
    optional("SeaweedFS", tools::ensure_seaweedfs(root));
}

fn install_deploy_tools(root: &Path) -> Result<()> {
    ensure_python()?;
    process::run(&mut Command::new(root.join("deploy/test/tools.sh")))
}

fn optional<T>(name: &str, installation: Result<T>) {
    if let Err(error) = installation {
        println!("warning: tests will be skipped for lack of {name}: {error:#}");
    }
}
