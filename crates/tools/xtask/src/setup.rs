//! `cargo xtask setup`: checks for the system tools that the commands need.
//!
//! Missing tools are installed only as root on Debian-based systems; elsewhere the install command
//! is printed.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::bail;

use crate::{left_out, process};

/// The task that tools are needed for.
#[derive(Clone, Copy, Eq, PartialEq)]
pub(crate) enum Scope {
    /// Building and running the broker.
    Run,
    /// `cargo xtask test`, except for its `installed` step.
    Test,
    /// Installing the Debian package and the Docker image into a fresh Debian.
    Installed,
    /// `cargo xtask test --all`, except for its `installed` step.
    TestAll,
}

impl Scope {
    /// Whether this task needs the tools of `other`.
    fn includes(self, other: Self) -> bool {
        match other {
            Self::Run => true,
            Self::Test => self != Self::Run,
            Self::Installed | Self::TestAll => self == other,
        }
    }
}

/// A required system tool.
struct Need {
    name: &'static str,
    why: &'static str,
    scope: Scope,
    present: fn() -> bool,
    apt: &'static str,
    dnf: &'static str,
    brew: &'static str,
}

const NEEDS: [Need; 21] = [
    Need {
        name: "a C compiler",
        why: "the allocator and the TLS primitives are C",
        scope: Scope::Run,
        present: || process::output_of("cc", &["--version"]).is_some(),
        apt: "gcc libc6-dev",
        dnf: "gcc",
        brew: "gcc",
    },
    Need {
        name: "a C++ compiler",
        why: "RocksDB, the message store, is C++",
        scope: Scope::Run,
        present: || process::output_of("c++", &["--version"]).is_some(),
        apt: "g++",
        dnf: "gcc-c++",
        brew: "gcc",
    },
    Need {
        name: "make",
        why: "the allocator is built with it",
        scope: Scope::Run,
        present: || process::output_of("make", &["--version"]).is_some(),
        apt: "make",
        dnf: "make",
        brew: "make",
    },
    Need {
        name: "libclang",
        why: "the bindings to RocksDB are made from its headers",
        scope: Scope::Run,
        present: has_libclang,
        apt: "libclang-dev",
        dnf: "clang-devel",
        brew: "llvm",
    },
    Need {
        name: "Python 3.10 or later with venv",
        why: "the interop tests of pika and Celery, ruff and mypy",
        scope: Scope::Test,
        present: has_python,
        apt: "python3 python3-venv",
        dnf: "python3",
        brew: "python",
    },
    Need {
        name: "Node.js 26 or later with npm, from nodejs.org",
        why: "the interop tests of amqplib and of the web page, and ESLint",
        scope: Scope::Test,
        present: has_node,
        // The distributions' packages are too old.
        apt: "",
        dnf: "",
        brew: "node",
    },
    Need {
        name: "amqp-publish, amqp-consume, amqp-get and amqp-declare-queue",
        why: "the interop test of the C client's tools",
        scope: Scope::Test,
        present: || process::output_of("amqp-publish", &["--help"]).is_some(),
        apt: "amqp-tools",
        dnf: "librabbitmq-tools",
        brew: "rabbitmq-c",
    },
    Need {
        name: "Chromium",
        why: "the tests of the web page",
        scope: Scope::Test,
        present: has_browser,
        apt: "chromium",
        dnf: "chromium",
        brew: "--cask chromium",
    },
    Need {
        name: "Mosquitto",
        why: "the interop tests of an MQTT bridge",
        scope: Scope::Test,
        present: has_mosquitto,
        apt: "mosquitto",
        dnf: "mosquitto",
        brew: "mosquitto",
    },
    Need {
        name: "dpkg-shlibdeps",
        why: "the Debian package names the libraries that it needs",
        scope: Scope::Installed,
        present: || process::output_of("dpkg-shlibdeps", &["--version"]).is_some(),
        apt: "dpkg-dev",
        dnf: "dpkg-dev",
        brew: "dpkg",
    },
    Need {
        name: "debootstrap",
        why: "the Debian package and the image are installed into a fresh Debian",
        scope: Scope::Installed,
        present: || Path::new("/usr/sbin/debootstrap").exists(),
        apt: "debootstrap",
        dnf: "debootstrap",
        brew: "debootstrap",
    },
    Need {
        name: "a Docker daemon, its client and docker-compose",
        why: "the test of the image",
        scope: Scope::Installed,
        present: has_docker,
        // From Debian 13 on, the client and buildx are separate packages.
        apt: "docker.io docker-cli docker-buildx docker-compose iproute2",
        dnf: "moby-engine docker-compose",
        brew: "docker docker-compose",
    },
    Need {
        name: "unshare, ip and nft",
        why: "the tests that cut the network between brokers, on Linux",
        scope: Scope::Test,
        present: has_network_tools,
        apt: "util-linux iproute2 nftables",
        dnf: "util-linux iproute nftables",
        brew: "",
    },
    Need {
        name: "curl",
        why: "the interop test of failover",
        scope: Scope::Test,
        present: || process::output_of("curl", &["--version"]).is_some(),
        apt: "curl",
        dnf: "curl",
        brew: "curl",
    },
    Need {
        name: "HAProxy",
        why: "the tests of the PROXY protocol",
        scope: Scope::Test,
        present: || {
            let there = |program| process::output_of(program, &["-v"]).is_some();
            ["haproxy", "/usr/sbin/haproxy"].into_iter().any(there)
        },
        apt: "haproxy",
        dnf: "haproxy",
        brew: "haproxy",
    },
    Need {
        name: "slapd",
        why: "the tests of the LDAP backend",
        scope: Scope::Test,
        present: || Path::new("/usr/sbin/slapd").exists(),
        apt: "slapd",
        dnf: "openldap-servers",
        brew: "openldap",
    },
    Need {
        name: "promtool",
        why: "the tests of the alert rules",
        scope: Scope::Test,
        present: || process::output_of("promtool", &["--version"]).is_some(),
        // From Debian 13 on, promtool is a separate package.
        apt: "prometheus promtool",
        dnf: "golang-github-prometheus",
        brew: "prometheus",
    },
    Need {
        name: "Python's header files",
        why: "pip compiles Qpid Proton, for the tests of AMQP 1.0",
        scope: Scope::Test,
        present: has_python_headers,
        apt: "python3-dev",
        dnf: "python3-devel",
        brew: "",
    },
    Need {
        name: "Java",
        why: "the interop tests of openapi-generator",
        scope: Scope::Test,
        present: || process::output_of("java", &["-version"]).is_some(),
        apt: "default-jre-headless",
        dnf: "java-latest-openjdk-headless",
        brew: "openjdk",
    },
    Need {
        name: "rsync and flock",
        why: "the test of `.ci/run`",
        scope: Scope::Test,
        present: || {
            let there = |program| process::output_of(program, &["--version"]).is_some();
            ["rsync", "flock"].into_iter().all(there)
        },
        apt: "rsync util-linux",
        dnf: "rsync util-linux",
        brew: "rsync flock",
    },
    Need {
        name: "valgrind",
        why: "`bench cost` counts instructions with it",
        scope: Scope::TestAll,
        present: || process::output_of("valgrind", &["--version"]).is_some(),
        apt: "valgrind",
        dnf: "valgrind valgrind-gdb",
        brew: "valgrind",
    },
];

/// Debian packages that start a system service of the same name. The tests run their own servers.
const SERVICES: [&str; 4] = ["haproxy", "mosquitto", "prometheus", "slapd"];

/// Installs missing tools where possible.
///
/// # Errors
/// Fails, with the install command, if a tool is still missing.
pub(crate) fn run(scope: Scope) -> anyhow::Result<()> {
    let missing = missing(scope);
    if !missing.is_empty() && is_root_on_debian() {
        install(&missing)?;
    }
    let missing = self::missing(scope);
    if !missing.is_empty() {
        bail!("{}", advice(&missing));
    }
    if scope != Scope::Run {
        println!("setup: all tools are installed");
        if process::output_of("cargo", &["nextest", "--version"]).is_none() {
            println!("setup: cargo-nextest would run the tests in parallel; using `cargo test`");
        }
        if !has_namespaces() {
            left_out::report(
                "the Rust tests of network faults and full disks: namespaces or nftables are not \
                 available",
            )?;
        }
    }
    Ok(())
}

fn missing(scope: Scope) -> Vec<&'static Need> {
    NEEDS
        .iter()
        .filter(|need| scope.includes(need.scope))
        .filter(|need| !(need.present)())
        .collect()
}

fn install(missing: &[&Need]) -> anyhow::Result<()> {
    for need in missing.iter().filter(|need| !need.apt.is_empty()) {
        println!("setup: installing {} ({}): {}", need.apt, need.name, need.why);
    }
    process::show(Command::new("apt-get").args(["update", "-qq"]))?;
    // Some package names exist only in some releases.
    let packages =
        missing.iter().flat_map(|need| need.apt.split_whitespace()).filter(|name| has_apt(name));
    process::show(
        Command::new("apt-get")
            .env("DEBIAN_FRONTEND", "noninteractive")
            .args(["install", "-y", "-qq", "--no-install-recommends"])
            .args(packages),
    )?;
    services_of(missing).try_for_each(disable_service)
}

/// Returns the services that installing `needs` starts.
fn services_of(needs: &[&Need]) -> impl Iterator<Item = &'static str> {
    needs.iter().flat_map(|need| need.apt.split_whitespace()).filter(|name| SERVICES.contains(name))
}

/// Stops a service and keeps it from starting at boot, with systemd or without.
fn disable_service(name: &str) -> anyhow::Result<()> {
    process::show(Command::new("/usr/sbin/service").args([name, "stop"]))?;
    process::show(Command::new("/usr/sbin/update-rc.d").args([name, "disable"]))
}

fn advice(missing: &[&Need]) -> String {
    let mut text = String::from("required tools are missing:\n");
    for need in missing {
        text += &format!("  {}: {}\n", need.name, need.why);
    }
    text += "install them, then run the same command again:";
    let mut add = |command: &str, package: fn(&Need) -> &'static str| {
        let packages = missing.iter().map(|need| package(need)).filter(|names| !names.is_empty());
        let packages = Vec::from_iter(packages).join(" ");
        if !packages.is_empty() {
            text += &format!("\n  {command} {packages}");
        }
    };
    add("Debian, Ubuntu: sudo apt-get install", |need| need.apt);
    add("Fedora:         sudo dnf install", |need| need.dnf);
    add("macOS:          brew install", |need| need.brew);
    text
}

/// Whether packages can be installed without a prompt.
pub(crate) fn is_root_on_debian() -> bool {
    Path::new("/etc/debian_version").exists()
        && process::output_of("id", &["-u"]).as_deref() == Some("0")
}

/// Whether libclang is in a directory that bindgen searches.
fn has_libclang() -> bool {
    let named = std::env::var_os("LIBCLANG_PATH").map(PathBuf::from);
    let llvm = process::output_of("llvm-config", &["--libdir"]).map(PathBuf::from);
    let versions = entries(Path::new("/usr/lib"))
        .filter(|dir| name_of(dir).starts_with("llvm"))
        .map(|dir| dir.join("lib"));
    let usual = ["/usr/lib", "/usr/lib64", "/usr/local/lib", "/usr/lib/x86_64-linux-gnu"];
    let multiarch = ["/usr/lib/aarch64-linux-gnu", "/opt/homebrew/opt/llvm/lib"];
    let fixed = usual.into_iter().chain(multiarch).map(PathBuf::from);
    let mut folders = named.into_iter().chain(llvm).chain(versions).chain(fixed);
    folders.any(|folder| entries(&folder).any(|file| is_libclang(&file)))
}

fn entries(folder: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    let read = std::fs::read_dir(folder).ok();
    read.into_iter().flatten().filter_map(|entry| Some(entry.ok()?.path()))
}

fn name_of(path: &Path) -> String {
    path.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default()
}

/// Matches libclang itself, but not `libclang-cpp`.
fn is_libclang(file: &Path) -> bool {
    let name = name_of(file);
    let rest = name.strip_prefix("libclang");
    rest.is_some_and(|rest| rest.starts_with(".so") || rest.starts_with(".dylib"))
        || rest.and_then(|rest| rest.strip_prefix('-')).is_some_and(|rest| {
            rest.starts_with(|digit: char| digit.is_ascii_digit()) && rest.contains(".so")
        })
}

fn has_python() -> bool {
    let program = "import sys, venv, ensurepip; sys.exit(sys.version_info < (3, 10))";
    process::output_of("python3", &["-c", program]).is_some()
}

fn has_python_headers() -> bool {
    let program = "import sysconfig; print(sysconfig.get_path('include'))";
    let folder = process::output_of("python3", &["-c", program]);
    folder.is_some_and(|folder| Path::new(&folder).join("Python.h").exists())
}

/// Only Linux has network namespaces; elsewhere those tests report that they did not run.
fn has_network_tools() -> bool {
    let there = |program| process::output_of(program, &["-V"]).is_some();
    !cfg!(target_os = "linux") || ["unshare", "ip", "nft"].into_iter().all(there)
}

/// Tries everything without which the Rust tests that need namespaces pass without running.
fn has_namespaces() -> bool {
    let namespaces = ["--map-root-user", "--net", "--mount", "--pid", "--fork", "--mount-proc"];
    let script = ["sh", "-c", "nft list ruleset && mount -t tmpfs tmpfs /run"];
    process::output_of("unshare", &[&namespaces[..], &script].concat()).is_some()
}

/// Looks for the same browser names as `interop-tests/web/run`.
fn has_browser() -> bool {
    let named = std::env::var("CHROMIUM").ok();
    let usual = ["chromium", "chromium-browser", "google-chrome"];
    let mut all = named.as_deref().into_iter().chain(usual);
    all.any(|program| process::output_of(program, &["--version"]).is_some())
}

/// Looks in the same places as `interop-tests/mqtt/clients.py`. The program has no `--version`.
fn has_mosquitto() -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let usual = ["/usr/sbin", "/usr/local/sbin", "/opt/homebrew/sbin"].map(Into::into);
    std::env::split_paths(&path).chain(usual).any(|folder| folder.join("mosquitto").exists())
}

fn has_docker() -> bool {
    let there = |program| process::output_of(program, &["--version"]).is_some();
    let client = process::output_of("/usr/bin/docker", &["--version"]);
    ["dockerd", "docker-compose"].into_iter().all(there)
        && client.is_some_and(|client| {
            builds_without_buildx(&client)
                || process::output_of("/usr/bin/docker", &["buildx", "version"]).is_some()
        })
}

/// Whether a Docker client (`Docker version 20.10.24, build 297e128`) builds images without buildx.
fn builds_without_buildx(client: &str) -> bool {
    client.split(' ').nth(2).and_then(major_version).is_some_and(|major| major < 23)
}

/// Whether this Debian release has the package.
fn has_apt(name: &str) -> bool {
    process::output_of("apt-cache", &["show", "--no-all-versions", name]).is_some()
}

fn has_node() -> bool {
    let node = process::output_of("node", &["--version"]);
    node.as_deref().and_then(major_version).is_some_and(|major| major >= 26)
        && process::output_of("npm", &["--version"]).is_some()
}

/// Parses the major number of a version such as `v20.20.2`.
fn major_version(version: &str) -> Option<u32> {
    version.trim_start_matches('v').split('.').next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advice_names_each_missing_piece_and_one_command_per_system() {
        let text = advice(&[&NEEDS[4], &NEEDS[6]]);
        assert!(text.contains("pika and Celery"), "{text}");
        assert!(text.contains("sudo apt-get install python3 python3-venv amqp-tools\n"), "{text}");
        assert!(text.contains("sudo dnf install python3 librabbitmq-tools\n"), "{text}");
        assert!(text.ends_with("brew install python rabbitmq-c"), "{text}");
    }

    #[test]
    fn running_a_broker_needs_only_what_builds_it() {
        let names: Vec<_> =
            NEEDS.iter().filter(|need| need.scope == Scope::Run).map(|need| need.apt).collect();
        assert_eq!(names, ["gcc libc6-dev", "g++", "make", "libclang-dev"]);
    }

    #[test]
    fn only_the_longest_runs_need_valgrind() {
        let valgrind = NEEDS.iter().find(|need| need.name == "valgrind").unwrap();
        let scopes = [Scope::Run, Scope::Test, Scope::Installed, Scope::TestAll];
        assert_eq!(scopes.map(|scope| scope.includes(valgrind.scope)), [false, false, false, true]);
        assert_eq!(scopes.map(|other| Scope::TestAll.includes(other)), [true, true, false, true]);
    }

    #[test]
    fn only_services_that_setup_installs_are_disabled() {
        let (run, all): (Vec<_>, Vec<_>) = (NEEDS[..4].iter().collect(), NEEDS.iter().collect());
        assert_eq!(services_of(&run).count(), 0);
        assert_eq!(services_of(&all).count(), SERVICES.len());
    }

    #[test]
    fn similar_libraries_are_not_libclang() {
        let is = |name: &str| is_libclang(&Path::new("/usr/lib").join(name));
        assert!(is("libclang.so") && is("libclang.so.1") && is("libclang-14.so.1"));
        assert!(!is("libclang-cpp.so") && !is("libclang-common.a") && !is("libclangAST.a"));
    }

    #[test]
    fn newer_clients_of_docker_build_with_a_plugin() {
        assert!(builds_without_buildx("Docker version 20.10.24+dfsg1, build 297e128"));
        assert!(!builds_without_buildx("Docker version 26.1.5+dfsg1, build a72d7cd"));
        assert!(!builds_without_buildx("something else"));
    }

    #[test]
    fn major_version_of_node() {
        assert_eq!(major_version("v20.20.2"), Some(20));
        assert_eq!(major_version("garbage"), None);
    }
}
