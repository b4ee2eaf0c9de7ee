//! Installs the system packages that building and testing need in addition to a Rust toolchain.
//!
//! Missing packages are installed with apt-get if that needs no password. Otherwise the error names
//! the command to run. The `ensure_` functions fail without their packages. The `try_` functions
//! only warn, because the tests that need their packages report themselves as skipped.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail};

use crate::process::{self, succeeds};

/// Installs the build dependencies: a C++ compiler for RocksDB, libclang for RocksDB's
/// bindings, and make, pkg-config, OpenSSL and zlib for librdkafka.
pub fn ensure_build() -> Result<()> {
    let has_compiler = ["c++", "g++", "clang++"].iter().any(|it| succeeds(it, &["--version"]));
    let missing = missing(&[
        (has_compiler, "g++"),
        (has_libclang(), "libclang-dev"),
        (has_program("make"), "make"),
        (has_program("pkg-config"), "pkg-config"),
        (has_library("openssl") || std::env::var_os("OPENSSL_DIR").is_some(), "libssl-dev"),
        (has_library("zlib"), "zlib1g-dev"),
    ]);
    install(&missing)?;
    if !has_libclang() {
        bail!("libclang-dev is installed, but no libclang*.so was found: set LIBCLANG_PATH");
    }
    Ok(())
}

/// Installs the PostgreSQL server whose results the differential test expects.
pub fn ensure_postgres_server() -> Result<()> {
    install(&missing(&[(has_postgres_server(), "postgresql")]))
}

/// Installs the server beside which the benchmarks measure single events on three nodes.
pub fn ensure_etcd() -> Result<()> {
    install(&missing(&[(has_program("etcd"), "etcd-server")]))
}

/// Adds rustfmt and clippy to the toolchain.
pub fn ensure_components() -> Result<()> {
    for (command, component) in [("fmt", "rustfmt"), ("clippy", "clippy")] {
        if succeeds("cargo", &[command, "--version"]) {
            continue;
        }
        println!("Adding {component} to the toolchain");
        if !succeeds("rustup", &["component", "add", component]) {
            bail!("{component} is missing: run `rustup component add {component}`");
        }
    }
    Ok(())
}

/// Installs the programs with which cluster tests partition the network.
pub fn try_network() {
    let packages = [(has_program("ip"), "iproute2"), (has_program("nft"), "nftables")];
    try_install("network partitions", &packages);
}

/// Installs git, which lists the files of the repository.
pub fn ensure_git() -> Result<()> {
    install(&missing(&[(has_program("git"), "git")]))
}

/// Installs Python with its venv module.
pub fn ensure_python() -> Result<()> {
    let has_venv = succeeds("python3", &["-c", "import ensurepip"]);
    install(&missing(&[(has_venv, "python3-venv ca-certificates")]))
}

/// Installs the programs that check `deploy/`, `terraform/` and `ansible/`.
pub fn try_deploy_checks() {
    let packages = [(has_program("shellcheck"), "shellcheck"), (has_program("curl"), "curl")];
    try_install("deployment checks", &packages);
}

/// Installs the program that checks the alerts and the dashboard.
pub fn try_promtool() {
    try_install("the check of the alerts", &[(has_program("promtool"), "prometheus")]);
}

/// Installs the programs that build and run containers.
pub fn try_containers() {
    let packages = [
        (has_program("podman"), "podman crun iptables containernetworking-plugins"),
        (has_program("buildah"), "buildah"),
        (has_program("dnsmasq"), "dnsmasq-base golang-github-containernetworking-plugin-dnsname"),
    ];
    try_install("container tests", &packages);
}

/// Installs the programs with which the long deployment tests boot hosts.
pub fn try_hosts() {
    let packages = [
        (has_program("debootstrap"), "debootstrap"),
        (has_program("systemd-nspawn"), "systemd-container"),
        (has_program("ssh"), "openssh-client"),
        (has_program("qemu-system-x86_64"), "qemu-system-x86"),
        (has_program("mkfs.vfat"), "dosfstools"),
        (has_program("mcopy"), "mtools"),
    ];
    try_install("tests that boot hosts", &packages);
}

/// Installs the program that creates a minimal Debian.
pub fn try_debootstrap() {
    try_install("the test of the set-up", &[(has_program("debootstrap"), "debootstrap")]);
}

/// Installs the test clients that are not Python packages, and the programs that inject clock and
/// fsync faults.
pub fn try_clients() {
    let packages = [
        (has_program("psql"), "postgresql-client"),
        (has_postgres_server(), "postgresql"),
        (has_program("chromium"), "chromium"),
        (has_program("faketime"), "faketime"),
        (has_program("curl"), "curl"),
        (has_program("openssl"), "openssl"),
        (has_program("kcat"), "kcat"),
        (has_program("strace"), "strace"),
        (has_program("javac"), "default-jdk-headless"),
        (Path::new("/usr/share/java/postgresql.jar").is_file(), "libpostgresql-jdbc-java"),
        (succeeds("ruby", &["-ractive_record", "-rpg", "-e1"]), "ruby ruby-activerecord ruby-pg"),
        (has_program("go"), "golang-go"),
        (has_go_library("jackc/pgx/v4"), "golang-github-jackc-pgx-v4-dev"),
        (has_go_library("jackc/puddle"), "golang-github-jackc-puddle-dev"),
    ];
    try_install("client and fault tests", &packages);
}

/// Installs the emulator that runs the binary on an older CPU.
pub fn try_emulator() {
    try_install("the test of the CPU check", &[(has_program("qemu-x86_64"), "qemu-user")]);
}

fn try_install(purpose: &str, packages: &[(bool, &str)]) {
    if let Err(error) = install(&missing(packages)) {
        println!("warning: packages for {purpose} are missing: {error:#}");
    }
}

/// Returns the packages to install. Each pair holds a flag that is true if a requirement is met,
/// and the space-separated Debian packages that meet it.
fn missing<'a>(packages: &[(bool, &'a str)]) -> Vec<&'a str> {
    let absent = packages.iter().filter(|(present, _)| !present);
    absent.flat_map(|(_, names)| names.split(' ')).collect()
}

fn install(packages: &[&str]) -> Result<()> {
    if packages.is_empty() {
        return Ok(());
    }
    let manual = format!("apt-get install {}", packages.join(" "));
    if !has_program("apt-get") {
        bail!("install your system's equivalent of these Debian packages: {}", packages.join(" "));
    }
    let is_root = process::stdout(Command::new("id").arg("-u")).is_ok_and(|id| id.trim() == "0");
    if !is_root && !succeeds("sudo", &["-n", "true"]) {
        bail!("installing packages needs a password. Please run: sudo {manual}");
    }
    let apt = |args: &[&str]| {
        // `env` runs after sudo, which would otherwise drop the variable.
        let mut command = Command::new(if is_root { "env" } else { "sudo" });
        if !is_root {
            command.args(["-n", "env"]);
        }
        command.args(["DEBIAN_FRONTEND=noninteractive", "apt-get", "--quiet"]);
        // A machine that has just booted may be installing its updates.
        command.args(["--option", "DPkg::Lock::Timeout=300"]);
        process::run(command.args(args).stdin(Stdio::null()))
    };
    println!("Installing {}", packages.join(" "));
    let args = [&["install", "--yes", "--no-install-recommends"], packages].concat();
    if apt(&args).is_err() {
        // A fresh image has no package lists.
        apt(&["update"])?;
        apt(&args).with_context(|| format!("please run: {manual}"))?;
    }
    Ok(())
}

/// Returns true if a program is on `PATH`, or in an `sbin` directory, which `PATH` often lacks.
fn has_program(program: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let sbin = ["/usr/local/sbin", "/usr/sbin", "/sbin"].map(PathBuf::from);
    std::env::split_paths(&path).chain(sbin).any(|dir| dir.join(program).is_file())
}

/// Returns true if Debian's PostgreSQL server is installed, whose programs are not on `PATH`.
fn has_postgres_server() -> bool {
    let versions = Path::new("/usr/lib/postgresql");
    names_in(versions).iter().any(|version| versions.join(version).join("bin/initdb").is_file())
}

/// Returns true if pkg-config finds the development files of a library.
fn has_library(name: &str) -> bool {
    succeeds("pkg-config", &["--exists", name])
}

/// Returns true if Debian's package of a Go library from GitHub is installed.
fn has_go_library(name: &str) -> bool {
    Path::new("/usr/share/gocode/src/github.com").join(name).is_dir()
}

/// Returns true if libclang and its headers are in a directory that bindgen searches.
fn has_libclang() -> bool {
    if std::env::var_os("LIBCLANG_PATH").is_some_and(|path| !path.is_empty()) {
        return true;
    }
    let mut dirs = vec![
        PathBuf::from("/usr/lib/x86_64-linux-gnu"),
        PathBuf::from("/usr/lib/aarch64-linux-gnu"),
        PathBuf::from("/usr/lib64"),
        PathBuf::from("/usr/local/lib"),
    ];
    for parent in ["/usr/lib", "/usr/lib64", "/opt"] {
        for name in names_in(Path::new(parent)) {
            if name.starts_with("llvm") {
                dirs.push(Path::new(parent).join(name).join("lib"));
            }
        }
    }
    dirs.iter().any(|dir| names_in(dir).iter().any(|name| is_libclang(name)))
}

/// Returns true for `libclang.so` and `libclang-14.so`. The runtime package's `libclang-14.0.6.so`
/// is not enough, because it comes without the compiler's headers.
fn is_libclang(name: &str) -> bool {
    let inner = name.strip_prefix("libclang").and_then(|rest| rest.strip_suffix(".so"));
    let version = inner.map(|inner| inner.trim_start_matches('-'));
    version.is_some_and(|version| version.chars().all(|c| c.is_ascii_digit()))
}

fn names_in(dir: &Path) -> Vec<String> {
    let Ok(entries) = std::fs::read_dir(dir) else { return Vec::new() };
    entries.flatten().map(|entry| entry.file_name().to_string_lossy().into_owned()).collect()
}

#[cfg(test)]
mod tests {
    use super::is_libclang;

    #[test]
    fn only_a_development_package_counts() {
        for (name, expected) in [
            ("libclang.so", true),
            ("libclang-14.so", true),
            ("libclang-14.so.1", false),
            ("libclang-14.0.6.so", false),
            ("libclang-cpp.so", false),
            ("libclangAST.a", false),
        ] {
            assert_eq!(is_libclang(name), expected, "{name}");
        }
    }
}
