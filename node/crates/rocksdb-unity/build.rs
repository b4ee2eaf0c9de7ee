//! A unity build of RocksDB.
//!
//! `librocksdb-sys` compiles more than 300 files one by one, and most of that time goes into
//! parsing the same headers and instantiating the same templates. This script compiles the sources
//! that the store needs as a few translation units, as RocksDB's own `make unity.a` does.
//!
//! `.cargo/config.toml` sets `ROCKSDB_LIB_DIR` to [`UNITY`], which tells `librocksdb-sys` to
//! generate bindings only and this script to compile. With any other value the archive in that
//! directory is linked. Without the variable, or with `ROCKSDB_COMPILE=1`, `librocksdb-sys`
//! compiles RocksDB itself. `cargo install` does not read that file, so the README sets it.

use std::error::Error;
use std::fmt::Write;
use std::path::PathBuf;
use std::{env, fs};

/// The value of `ROCKSDB_LIB_DIR` that selects this build.
const UNITY: &str = "unity";

/// The numbers of optimised and of unoptimised translation units. Fewer take less CPU time, but
/// more memory and fewer cores.
const HOT_UNITS: usize = 4;
const COLD_UNITS: usize = 1;

/// The sources, by prefix, that only unused functions of the C API refer to. The linker discards
/// those functions. If it reports an undefined symbol, remove that symbol's source from this list.
const OMITTED: &[&str] = &[
    "db/db_impl/db_impl_follower",
    "db/repair",
    "table/sst_file_dumper",
    "test_util/transaction_test_util",
    "tools/",
    "util/build_version",
    "utilities/agg_merge/",
    "utilities/backup/",
    "utilities/blob_db/",
    "utilities/cache_dump",
    "utilities/checkpoint/",
    "utilities/copy_engine/",
    "utilities/env_mirror",
    "utilities/fault_injection",
    "utilities/option_change_migration/",
    "utilities/persistent_cache/",
    "utilities/secondary_index/",
    "utilities/simulator_cache/",
    "utilities/sorted_run_builder/",
    "utilities/transactions/lock/",
    "utilities/transactions/optimistic",
    "utilities/transactions/pessimistic",
    "utilities/transactions/transaction_",
    "utilities/transactions/write_",
];

/// The sources, by prefix, that are not optimised: the handling of options, and the features that
/// the store does not turn on. No read, write, flush or compaction spends time in them.
const COLD: &[&str] = &[
    "cache/clock_cache",
    "cache/compressed_secondary",
    "cache/secondary_cache",
    "cache/tiered_secondary",
    "db/blob/blob_file_partition",
    "db/blob/blob_write_batch",
    "db/compaction/compaction_picker_fifo",
    "db/compaction/compaction_picker_universal",
    "db/compaction/compaction_service",
    "db/db_filesnapshot",
    "db/db_impl/compacted_db",
    "db/db_impl/db_impl_experimental",
    "db/db_impl/db_impl_readonly",
    "db/db_impl/db_impl_secondary",
    "db/db_info_dumper",
    "db/event_helpers",
    "db/experimental",
    "db/external_sst",
    "db/forward_iterator",
    "db/import_column",
    "db/transaction_log",
    "db/wal_manager",
    "env/env_chroot",
    "env/env_encryption",
    "env/file_system_tracer",
    "env/fs_on_demand",
    "env/fs_remap",
    "env/mock_env",
    "memtable/hash_",
    "memtable/vectorrep",
    "memtable/wbwi",
    "monitoring/persistent_stats",
    "monitoring/statistics",
    "options/cf_options",
    "options/configurable",
    "options/customizable",
    "options/db_options",
    "options/options_",
    "table/adaptive/",
    "table/block_based/multi_scan",
    "table/cuckoo/",
    "table/external_table",
    "table/plain/",
    "table/sst_file_reader",
    "trace_replay/trace_",
    "util/auto_tune_compressor",
    "util/io_dispatcher",
    "util/simple_mixed",
    "utilities/",
];

/// The macros that `librocksdb-sys` defines on Linux with the features `lz4` and `zstd`.
const DEFINES: [&str; 12] = [
    "LZ4",
    "ZSTD",
    "NDEBUG",
    "HAVE_ALIGNED_NEW",
    "HAVE_UINT128_EXTENSION",
    "OS_LINUX",
    "ROCKSDB_PLATFORM_POSIX",
    "ROCKSDB_LIB_IO_POSIX",
    "ROCKSDB_SCHED_GETCPU_PRESENT",
    "ROCKSDB_AUXV_GETAUXVAL_PRESENT",
    "ROCKSDB_FALLOCATE_PRESENT",
    "ROCKSDB_RANGESYNC_PRESENT",
];

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-env-changed=ROCKSDB_LIB_DIR");
    println!("cargo::rerun-if-env-changed=ROCKSDB_COMPILE");
    let selected = env::var("ROCKSDB_LIB_DIR").is_ok_and(|dir| dir == UNITY);
    // Clippy runs the build scripts of workspace members a second time, and links nothing.
    if cfg!(clippy) || !selected || env::var("ROCKSDB_COMPILE").is_ok_and(|value| value == "1") {
        return Ok(());
    }
    if env::var("CARGO_CFG_TARGET_OS")? != "linux" {
        return Err("the unity build of RocksDB needs Linux: set ROCKSDB_COMPILE=1".into());
    }
    let package = PathBuf::from(env::var("DEP_ROCKSDB_CARGO_MANIFEST_DIR")?);

    let mut build = cc::Build::new();
    build.cpp(true).std("c++20").warnings(false).flag("-include").flag("cstdint");
    for dir in ["rocksdb/include", "rocksdb", "rocksdb/third-party/gtest-1.8.1/fused-src", "."] {
        build.include(package.join(dir));
    }
    build.include(env::var("DEP_LZ4_INCLUDE")?).include(env::var("DEP_ZSTD_INCLUDE")?);
    for name in DEFINES {
        build.define(name, "1");
    }
    // RocksDB chooses hardware CRC32C at compile time, so it must target the same CPU as rustc.
    if let Some(cpu) = target_cpu() {
        let option = if env::var("CARGO_CFG_TARGET_ARCH")? == "x86_64" { "march" } else { "mcpu" };
        build.flag(format!("-{option}={cpu}"));
    }
    // GCC collects its garbage less often if it may use 1 GiB first.
    build.flag_if_supported("--param=ggc-min-heapsize=1048576");

    let list = fs::read_to_string(package.join("rocksdb_lib_sources.txt"))?;
    let sources = list.split_whitespace().filter(|source| !is_among(source, OMITTED));
    let (cold, hot): (Vec<&str>, Vec<&str>) = sources.partition(|source| is_among(source, COLD));
    let mut hot_build = build.clone();
    hot_build.files(write_units("hot", &hot, HOT_UNITS)?);
    let mut cold_build = build.clone();
    cold_build.opt_level(0).files(write_units("cold", &cold, COLD_UNITS)?);
    cold_build.file(package.join("build_version.cc"));

    // The linker keeps the first copy of each inline function, so the optimised objects go first.
    build.objects(hot_build.compile_intermediates()).objects(cold_build.compile_intermediates());
    // The `rocksdb` crate may follow this one on the linker's command line.
    build.link_lib_modifier("+whole-archive").compile("rocksdb");
    Ok(())
}

fn is_among(source: &str, prefixes: &[&str]) -> bool {
    prefixes.iter().any(|prefix| source.starts_with(prefix))
}

/// The value of rustc's `-Ctarget-cpu`, if any.
fn target_cpu() -> Option<String> {
    let flags = env::var("CARGO_ENCODED_RUSTFLAGS").ok()?;
    flags.rsplit('\x1f').find_map(|flag| Some(flag.split_once("target-cpu=")?.1.to_string()))
}

/// Writes the translation units. Each includes neighbouring sources, which share most headers.
fn write_units(name: &str, sources: &[&str], count: usize) -> Result<Vec<PathBuf>, Box<dyn Error>> {
    let out = PathBuf::from(env::var("OUT_DIR")?);
    let mut units = Vec::new();
    for (index, sources) in sources.chunks(sources.len().div_ceil(count)).enumerate() {
        let mut text = String::new();
        for source in sources {
            writeln!(text, "#include \"{source}\"")?;
        }
        let path = out.join(format!("{name}{index}.cc"));
        fs::write(&path, text)?;
        units.push(path);
    }
    Ok(units)
}
