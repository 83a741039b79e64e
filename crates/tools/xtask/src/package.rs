//! `cargo xtask package`: builds a tarball, and a Debian package with a systemd service, a system
//! user and a configuration file. The packaged files other than the binary are in
//! `crates/tools/xtask/debian`.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use anyhow::Context;
use clap::Args;

use crate::build::{self, Profile};
use crate::checkout::Checkout;
use crate::{manual, process};

#[derive(Args)]
pub(crate) struct Options {
    /// Package this binary instead of building a release binary.
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
}

/// RabbitMQ's command names, each with the script in `docker` that implements it. They are
/// installed in a separate directory so that RabbitMQ can be installed alongside.
const COMMANDS: [(&str, &str); 8] = [
    ("rabbitmq-diagnostics", "rabbitmqctl"),
    ("rabbitmq-plugins", "rabbitmq-plugins"),
    ("rabbitmq-queues", "rabbitmqctl"),
    ("rabbitmq-server", "rabbitmq-server"),
    ("rabbitmq-streams", "rabbitmqctl"),
    ("rabbitmq-upgrade", "rabbitmqctl"),
    ("rabbitmqadmin", "rabbitmqadmin"),
    ("rabbitmqctl", "rabbitmqctl"),
];

/// The maintainer scripts that dpkg runs.
const SCRIPTS: [&str; 3] = ["postinst", "postrm", "prerm"];

pub(crate) fn run(checkout: &Checkout, options: &Options) -> anyhow::Result<()> {
    let binary = match &options.binary {
        Some(binary) => binary.clone(),
        None => build::binary(checkout, Profile::Release)?,
    };
    let scratch = checkout.scratch("package")?;
    println!("\n{}", tarball(checkout, &scratch, &binary)?.display());
    if architecture().is_err() {
        println!("no Debian package was built, because dpkg is not installed");
        return Ok(());
    }
    let package = make(checkout, &scratch, &binary)?;
    println!("\n{0}\ninstall it with: apt-get install {0}", package.display());
    Ok(())
}

/// Builds the tarball of `binary` in `scratch` and returns its path.
///
/// # Errors
/// Fails if a file cannot be written or `tar` fails.
pub(crate) fn tarball(
    checkout: &Checkout,
    scratch: &Path,
    binary: &Path,
) -> anyhow::Result<PathBuf> {
    let name = stem();
    let tree = Tree::new(scratch.join(&name));
    tree.copy_stripped(binary, "bin/leveret")?;
    copy_commands(checkout, &tree, "sbin")?;
    tree.write_all("doc", &manual::collect(checkout.root())?)?;
    tree.copy(&checkout.root().join("LICENSE"), "LICENSE")?;
    let tarball = scratch.join(format!("{name}.tar.gz"));
    archive(scratch, &name, &tarball)?;
    Ok(tarball)
}

/// Returns the start of the names of files that are specific to a version and a platform.
pub(crate) fn stem() -> String {
    use std::env::consts::{ARCH, OS};
    format!("leveret-{}-{OS}-{ARCH}", env!("CARGO_PKG_VERSION"))
}

/// Writes the entry `name` of `directory` to a gzipped tar file, with root as the owner.
///
/// # Errors
/// Fails if `tar` fails.
pub(crate) fn archive(directory: &Path, name: &str, file: &Path) -> anyhow::Result<()> {
    let mut tar = process::command("tar");
    tar.current_dir(directory).args(["--owner=0", "--group=0", "-czf"]).arg(file).arg(name);
    process::show(&mut tar)
}

fn copy_commands(checkout: &Checkout, tree: &Tree, directory: &str) -> anyhow::Result<()> {
    for (command, script) in COMMANDS {
        let script = checkout.root().join("docker").join(script);
        tree.copy_program(&script, &format!("{directory}/{command}"))?;
    }
    Ok(())
}

/// Builds the Debian package of `binary` in `scratch` and returns its path.
///
/// # Errors
/// Fails if a file cannot be written or a Debian tool fails.
pub(crate) fn make(checkout: &Checkout, scratch: &Path, binary: &Path) -> anyhow::Result<PathBuf> {
    let tree = Tree::new(scratch.join("root"));
    fill(checkout, &tree, binary)?;
    let libraries = libraries(scratch, &tree.root.join("usr/bin/leveret"))?;
    tree.write("DEBIAN/control", control(&tree, &libraries)?.as_bytes())?;
    let architecture = architecture()?;
    let package = scratch.join(format!("leveret_{}_{architecture}.deb", debian_version()));
    let mut build = process::command("dpkg-deb");
    build.args(["--build", "--root-owner-group"]).arg(&tree.root).arg(&package);
    process::show(&mut build)?;
    Ok(package)
}

/// Writes everything except the control file into the package tree.
fn fill(checkout: &Checkout, tree: &Tree, binary: &Path) -> anyhow::Result<()> {
    let texts = checkout.root().join("crates/tools/xtask/debian");
    let program = tree.copy_stripped(binary, "usr/bin/leveret")?;
    tree.copy(&texts.join("leveret.service"), "usr/lib/systemd/system/leveret.service")?;
    tree.copy(&texts.join("leveret.toml"), "etc/leveret/leveret.toml")?;
    // dpkg does not overwrite a conffile that the administrator has changed.
    tree.write("DEBIAN/conffiles", b"/etc/leveret/leveret.toml\n")?;
    for script in SCRIPTS {
        tree.copy_program(&texts.join(script), &format!("DEBIAN/{script}"))?;
    }
    copy_commands(checkout, tree, "usr/lib/leveret/bin")?;
    tree.write_all("usr/share/doc/leveret", &manual::collect(checkout.root())?)?;
    tree.copy(&checkout.root().join("LICENSE"), "usr/share/doc/leveret/copyright")?;
    let completion = process::stdout(process::command(&program).args(["completion", "bash"]))?;
    tree.write("usr/share/bash-completion/completions/leveret", completion.as_bytes())
}

/// The directory tree of a package.
pub(crate) struct Tree {
    root: PathBuf,
}

impl Tree {
    pub(crate) fn new(root: PathBuf) -> Self {
        Self { root }
    }

    pub(crate) fn root(&self) -> &Path {
        &self.root
    }

    /// Returns the path of a file in the tree, creating its parent directory.
    pub(crate) fn path(&self, name: &str) -> anyhow::Result<PathBuf> {
        let path = self.root.join(name);
        if let Some(folder) = path.parent() {
            fs::create_dir_all(folder)?;
        }
        Ok(path)
    }

    pub(crate) fn write(&self, name: &str, bytes: &[u8]) -> anyhow::Result<()> {
        fs::write(self.path(name)?, bytes).with_context(|| format!("{name} cannot be written"))
    }

    pub(crate) fn write_all(&self, directory: &str, files: &manual::Files) -> anyhow::Result<()> {
        files.iter().try_for_each(|(name, bytes)| self.write(&format!("{directory}/{name}"), bytes))
    }

    pub(crate) fn copy(&self, from: &Path, name: &str) -> anyhow::Result<()> {
        let bytes = fs::read(from).with_context(|| format!("{} is missing", from.display()))?;
        self.write(name, &bytes)
    }

    /// Copies a binary without its symbols, and returns the path of the copy.
    pub(crate) fn copy_stripped(&self, binary: &Path, name: &str) -> anyhow::Result<PathBuf> {
        let program = self.path(name)?;
        process::show(process::command("strip").arg(binary).arg("-o").arg(&program))?;
        Ok(program)
    }

    /// Copies a file and makes it executable.
    fn copy_program(&self, from: &Path, name: &str) -> anyhow::Result<()> {
        self.copy(from, name)?;
        let executable = fs::Permissions::from_mode(0o755);
        fs::set_permissions(self.path(name)?, executable).map_err(Into::into)
    }

    /// Returns the installed size in kilobytes.
    fn kilobytes(&self) -> anyhow::Result<u64> {
        process::disk_usage_kib(&self.root, &["--exclude=DEBIAN"])
    }
}

fn control(tree: &Tree, libraries: &str) -> anyhow::Result<String> {
    Ok(format!(
        "Package: leveret\n\
         Version: {}\n\
         Architecture: {}\n\
         Maintainer: The leveret project\n\
         Installed-Size: {}\n\
         Section: net\n\
         Priority: optional\n\
         Depends: adduser, ca-certificates, init-system-helpers, {libraries}\n\
         Description: RabbitMQ-compatible AMQP 0-9-1 message broker\n \
         RabbitMQ's clients, tools, policies and definitions work with it unchanged. It stores\n \
         messages on disk, replicates queues across a cluster, and is a single binary.\n",
        debian_version(),
        architecture()?,
        tree.kilobytes()?,
    ))
}

/// Returns the version in Debian's spelling, in which `0.3.0~dev` sorts before `0.3.0`. A hyphen
/// would start the package revision, and sort after it.
fn debian_version() -> String {
    env!("CARGO_PKG_VERSION").replace('-', "~")
}

fn architecture() -> anyhow::Result<String> {
    process::output_of("dpkg", &["--print-architecture"]).context("dpkg is not installed")
}

/// Returns the versioned dependencies on the shared libraries that the binary links.
fn libraries(scratch: &Path, program: &Path) -> anyhow::Result<String> {
    // dpkg-shlibdeps must run in a source package directory.
    fs::create_dir_all(scratch.join("debian"))?;
    fs::write(
        scratch.join("debian/control"),
        "Source: leveret\n\nPackage: leveret\nArchitecture: any\n",
    )?;
    let mut tool = process::command("dpkg-shlibdeps");
    let output = tool.current_dir(scratch).arg("-O").arg(program).output();
    let output = output.context("dpkg-shlibdeps is not installed: apt-get install dpkg-dev")?;
    let text = String::from_utf8_lossy(&output.stdout);
    let found = text.trim().strip_prefix("shlibs:Depends=").map(str::to_owned);
    found.with_context(|| format!("dpkg-shlibdeps: {}", String::from_utf8_lossy(&output.stderr)))
}
