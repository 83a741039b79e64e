//! Links libstdc++ statically on Linux, so that the binary needs only glibc and libgcc.
//!
//! `librocksdb-sys` asks for `-lstdc++`. The linker takes the first directory that has the library
//! in either form, so this script puts a directory with only the archive ahead of the system's.
//!
//! It also links `cpu_check.cc` into a binary whose RocksDB needs SSE 4.2.

use std::env;
use std::path::PathBuf;
use std::process::Command;

const ARCHIVE: &str = "libstdc++.a";

const CPU_CHECK: &str = "cpu_check.cc";

/// The variables with RocksDB's compiler flags.
const FLAG_VARIABLES: [&str; 2] = ["CXXFLAGS", "CXXFLAGS_x86_64_unknown_linux_gnu"];

fn main() -> std::io::Result<()> {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rerun-if-env-changed=CXX");
    let target = env::var("TARGET").unwrap_or_default();
    // A cross build has another compiler, whose archive is unknown here.
    if !target.contains("linux-gnu") || env::var("HOST").ok() != Some(target) {
        return Ok(());
    }
    if cfg!(target_arch = "x86_64") && needs_sse_4_2() {
        link_cpu_check()?;
    }
    let (Some(archive), Some(directory)) = (find_archive(), env::var_os("OUT_DIR")) else {
        println!("cargo::warning={ARCHIVE} is not installed, so libstdc++ is linked dynamically");
        return Ok(());
    };
    let directory = PathBuf::from(directory);
    std::fs::copy(&archive, directory.join(ARCHIVE))?;
    println!("cargo::rerun-if-changed={}", archive.display());
    println!("cargo::rustc-link-search=native={}", directory.display());
    Ok(())
}

fn needs_sse_4_2() -> bool {
    FLAG_VARIABLES.iter().any(|name| {
        println!("cargo::rerun-if-env-changed={name}");
        env::var(name).is_ok_and(|flags| flags.contains("-msse4.2"))
    })
}

/// Compiles the check without RocksDB's flags. It is linked as an object, because the linker would
/// skip the member of an archive that nothing calls.
fn link_cpu_check() -> std::io::Result<()> {
    println!("cargo::rerun-if-changed={CPU_CHECK}");
    let object = PathBuf::from(env::var_os("OUT_DIR").unwrap_or_default()).join("cpu_check.o");
    if !compiler().args(["-fPIC", "-c", CPU_CHECK, "-o"]).arg(&object).status()?.success() {
        return Err(std::io::Error::other(format!("cannot compile {CPU_CHECK}")));
    }
    println!("cargo::rustc-link-arg-bins={}", object.display());
    Ok(())
}

/// Returns the C++ compiler, which may follow a wrapper such as `ccache`.
fn compiler() -> Command {
    let line = env::var("CXX").unwrap_or_default();
    let mut words = line.split_whitespace();
    let mut command = Command::new(words.next().unwrap_or("c++"));
    command.args(words);
    command
}

/// Asks the C++ compiler for its archive. It answers with the bare name if it has none.
fn find_archive() -> Option<PathBuf> {
    let output = compiler().arg(format!("-print-file-name={ARCHIVE}")).output().ok()?;
    let path = PathBuf::from(String::from_utf8(output.stdout).ok()?.trim());
    (path.is_absolute() && path.is_file()).then_some(path)
}
