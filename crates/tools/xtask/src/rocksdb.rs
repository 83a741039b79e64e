//! Compiles RocksDB once for all profiles, as a unity build.
//!
//! `librocksdb-sys` compiles about 340 files separately and for each profile, mostly parsing shared
//! headers: an hour of CPU time. A few large translation units take a quarter of an hour, once.
//! Platforms other than x86-64 Linux use the crate's own build.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Mutex, OnceLock};

use anyhow::{Context, bail};

use crate::checkout::Checkout;
use crate::process;

/// Number of translation units: two must compile within 4 GB, and fewer parse the headers less
/// often.
const PIECES: usize = 16;

/// The crate's compiler flags for Linux, with lz4 and hardware CRC32C.
const FLAGS: &[&str] = &[
    "-std=c++20",
    "-O2",
    "-w",
    "-fPIC",
    "-ffunction-sections",
    "-fdata-sections",
    "-fno-omit-frame-pointer",
    "-msse4.2",
    "-mpclmul",
    "-include",
    "cstdint",
    "-DNDEBUG=1",
    "-DLZ4=1",
    "-DOS_LINUX",
    "-DROCKSDB_PLATFORM_POSIX",
    "-DROCKSDB_LIB_IO_POSIX",
    "-DROCKSDB_SCHED_GETCPU_PRESENT",
    "-DROCKSDB_AUXV_GETAUXVAL_PRESENT",
    "-DROCKSDB_FALLOCATE_PRESENT",
    "-DROCKSDB_RANGESYNC_PRESENT",
    "-DHAVE_ALIGNED_NEW",
    "-DHAVE_UINT128_EXTENSION",
];

/// The library's directory, once [`prepare`] has found or built it.
static FOLDER: OnceLock<PathBuf> = OnceLock::new();

/// Makes cargo link the prebuilt library.
pub(crate) fn link(cargo: &mut Command) {
    if let Some(folder) = FOLDER.get() {
        cargo.env("ROCKSDB_LIB_DIR", folder).env("ROCKSDB_STATIC", "1");
    }
}

/// Compiles RocksDB if necessary; every later cargo command links it.
///
/// # Errors
/// Fails if the sources cannot be fetched or compiled.
pub(crate) fn prepare(checkout: &Checkout) -> anyhow::Result<()> {
    let known = cfg!(all(target_os = "linux", target_arch = "x86_64"));
    // Respects a library or build method that the user has chosen.
    let named =
        ["ROCKSDB_LIB_DIR", "ROCKSDB_COMPILE"].iter().any(|n| std::env::var_os(n).is_some());
    if !known || named || FOLDER.get().is_some() {
        return Ok(());
    }
    let version = locked_version(checkout.root(), "librocksdb-sys")?;
    let folder = checkout.target().join("rocksdb").join(version.replace('+', "-"));
    if !folder.join("librocksdb.a").exists() {
        process::show(&mut process::cargo(checkout.root(), &["fetch", "--locked"]))?;
        let sources = package(&format!("librocksdb-sys-{version}"))?;
        let lz4 = locked_version(checkout.root(), "lz4-sys")?;
        let lz4 = package(&format!("lz4-sys-{lz4}"))?.join("liblz4/lib");
        compile(&sources, &lz4, &folder)?;
    }
    FOLDER.get_or_init(|| folder);
    Ok(())
}

fn compile(sources: &Path, lz4: &Path, folder: &Path) -> anyhow::Result<()> {
    let list = std::fs::read_to_string(sources.join("rocksdb_lib_sources.txt"))
        .context("the list of RocksDB's sources cannot be read")?;
    std::fs::create_dir_all(folder)?;
    let pieces = pieces(&list, sources);
    let jobs = std::thread::available_parallelism().map_or(1, |n| n.get()).min(PIECES);
    println!("rocksdb: compiling {PIECES} pieces, {jobs} at a time: some minutes, once");
    let todo = Mutex::new(pieces.iter().enumerate().rev().collect::<Vec<_>>());
    let next = || todo.lock().ok().and_then(|mut todo| todo.pop());
    let work = || -> anyhow::Result<()> {
        while let Some((number, text)) = next() {
            compile_piece(number, text, sources, lz4, folder)?;
            println!("rocksdb: piece {} of {PIECES} is done", number + 1);
        }
        Ok(())
    };
    std::thread::scope(|scope| -> anyhow::Result<()> {
        let workers: Vec<_> = (0..jobs).map(|_| scope.spawn(work)).collect();
        for worker in workers {
            worker.join().unwrap_or_else(|_| bail!("a compiler's thread panicked"))?;
        }
        Ok(())
    })?;
    archive(folder)
}

/// Splits the source list into translation units of `#include` lines.
fn pieces(list: &str, sources: &Path) -> Vec<String> {
    let mut files: Vec<_> = list
        .lines()
        .map(str::trim)
        .filter(|file| !file.is_empty() && *file != "util/build_version.cc")
        .map(|file| sources.join("rocksdb").join(file))
        .collect();
    // The crate supplies its own `build_version.cc`.
    files.push(sources.join("build_version.cc"));
    files
        .chunks(files.len().div_ceil(PIECES))
        .map(|part| part.iter().map(|file| format!("#include \"{}\"\n", file.display())).collect())
        .collect()
}

fn compile_piece(
    number: usize,
    text: &str,
    sources: &Path,
    lz4: &Path,
    folder: &Path,
) -> anyhow::Result<()> {
    let source = folder.join(format!("piece-{number:02}.cc"));
    std::fs::write(&source, text)?;
    let compiler = std::env::var_os("CXX").unwrap_or_else(|| "c++".into());
    let status = process::command(compiler)
        .args(FLAGS)
        .current_dir(sources)
        .args(["-I", "rocksdb/include", "-I", "rocksdb", "-I", "."])
        .arg("-I")
        .arg(lz4)
        .arg("-c")
        .arg(&source)
        .arg("-o")
        .arg(source.with_extension("o"))
        .status()
        .context("cannot start the C++ compiler; `cargo xtask setup` names the package")?;
    if !status.success() {
        bail!(
            "RocksDB does not compile ({status}); set ROCKSDB_COMPILE=1 to use the crate's own build"
        );
    }
    Ok(())
}

/// Archives the objects. The final rename marks the library as complete.
fn archive(folder: &Path) -> anyhow::Result<()> {
    let draft = folder.join("draft.a");
    let objects = (0..PIECES).map(|n| folder.join(format!("piece-{n:02}.o")));
    let objects: Vec<_> = objects.filter(|object| object.exists()).collect();
    process::show(process::command("ar").arg("crs").arg(&draft).args(&objects))?;
    std::fs::rename(&draft, folder.join("librocksdb.a"))?;
    for object in objects {
        std::fs::remove_file(object)?;
    }
    Ok(())
}

/// Returns a package's version in Cargo.lock.
pub(crate) fn locked_version(root: &Path, name: &str) -> anyhow::Result<String> {
    let lock: toml::Table = std::fs::read_to_string(root.join("Cargo.lock"))?.parse()?;
    let packages = lock.get("package").and_then(|packages| packages.as_array());
    let mut packages = packages.into_iter().flatten();
    let package =
        packages.find(|package| package.get("name").is_some_and(|n| n.as_str() == Some(name)));
    let version = package.and_then(|package| package.get("version")?.as_str());
    version.map(str::to_owned).with_context(|| format!("{name} is not in Cargo.lock"))
}

/// Returns the directory of a package's sources in cargo's registry cache.
fn package(folder: &str) -> anyhow::Result<PathBuf> {
    let home = std::env::var_os("CARGO_HOME")
        .map(PathBuf::from)
        .or_else(|| Some(PathBuf::from(std::env::var_os("HOME")?).join(".cargo")));
    let registries = home.context("neither CARGO_HOME nor HOME is set")?.join("registry/src");
    let found = std::fs::read_dir(&registries)
        .with_context(|| format!("{} cannot be read", registries.display()))?
        .filter_map(|entry| Some(entry.ok()?.path().join(folder)))
        .find(|path| path.is_dir());
    found.with_context(|| format!("{folder} is not in {}", registries.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_file_is_in_one_piece() {
        let list: String = (0..100).map(|n| format!("db/file{n}.cc\n")).collect();
        let list = format!("{list}util/build_version.cc\n");
        let pieces = pieces(&list, Path::new("/s"));
        assert!(pieces.len() <= PIECES);
        let all = pieces.concat();
        assert_eq!(all.lines().count(), 101);
        assert!(
            all.contains("\"/s/rocksdb/db/file99.cc\"") && all.contains("\"/s/build_version.cc\"")
        );
        assert!(!all.contains("util/build_version.cc"));
    }
}
