//! `cargo xtask release`: builds the files of a release for this machine's architecture, and
//! publishes nothing. The procedure is in docs/internals/releasing.md.

mod image;
mod sbom;

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use clap::Args;

use crate::build::{self, Profile};
use crate::checkout::Checkout;
use crate::{package, process};

const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The directory that contains the Helm chart's directory.
const CHARTS: &str = "docker/helm";

#[derive(Args)]
pub(crate) struct Options {
    /// Package this binary, which was built from this checkout, instead of building one.
    #[arg(long, value_name = "PATH")]
    program: Option<PathBuf>,
    /// Fail unless this git tag is `v` followed by the workspace's version.
    #[arg(long)]
    tag: Option<String>,
}

pub(crate) fn run(checkout: &Checkout, options: &Options) -> anyhow::Result<()> {
    if let Some(tag) = &options.tag {
        ensure!(tag.strip_prefix('v') == Some(VERSION), "the tag is {tag}, not v{VERSION}");
    }
    check_chart(&fs::read_to_string(checkout.root().join(CHARTS).join("leveret/Chart.yaml"))?)?;
    // Checked here because the build takes minutes.
    ensure!(
        process::output_of("dpkg-shlibdeps", &["--version"]).is_some(),
        "a release is built on Debian or Ubuntu, and needs the package dpkg-dev"
    );
    let program = match &options.program {
        Some(program) => std::path::absolute(program)?,
        None => build::binary(checkout, Profile::Release)?,
    };
    let banner = process::output_of(&program.to_string_lossy(), &["--version"]);
    check_banner(&banner.with_context(|| format!("cannot run {}", program.display()))?)?;

    let output = checkout.scratch("release")?;
    let scratch = checkout.scratch("release-parts")?;
    let files = [
        package::tarball(checkout, &scratch, &program)?,
        package::make(checkout, &scratch, &program)?,
        image::context(checkout, &scratch, &program)?,
        chart(checkout, &scratch)?,
        sbom::write(checkout, &scratch)?,
    ];
    let mut checksums = process::command("sha256sum");
    for file in &files {
        let name = file.file_name().context("a file of the release has no name")?;
        fs::rename(file, output.join(name))?;
        checksums.arg(name);
    }
    let checksums = process::stdout(checksums.current_dir(&output))?;
    fs::write(output.join("SHA256SUMS"), &checksums)?;
    fs::remove_dir_all(&scratch)?;
    println!("\n{checksums}\n{}", output.display());
    Ok(())
}

/// Checks that the chart, and the image tag that it defaults to, have the workspace's version.
fn check_chart(chart: &str) -> anyhow::Result<()> {
    for key in ["version:", "appVersion:"] {
        let value = chart.lines().find_map(|line| line.strip_prefix(key));
        let value = value.map(|value| value.trim().trim_matches('"'));
        ensure!(value == Some(VERSION), "set `{key} {VERSION}` in {CHARTS}/leveret/Chart.yaml");
    }
    Ok(())
}

/// Checks the output of `leveret --version`, because the files are named by the workspace's.
fn check_banner(banner: &str) -> anyhow::Result<()> {
    let matches = banner.split(' ').take(2).eq(["leveret", VERSION]);
    ensure!(matches, "the program is `{banner}`, not leveret {VERSION}");
    Ok(())
}

/// Archives the chart under the name that `helm package` would give it.
fn chart(checkout: &Checkout, scratch: &Path) -> anyhow::Result<PathBuf> {
    let archive = scratch.join(format!("leveret-{VERSION}.tgz"));
    package::archive(&checkout.root().join(CHARTS), "leveret", &archive)?;
    Ok(archive)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chart_must_have_the_version_of_the_workspace() {
        check_chart(include_str!("../../../../docker/helm/leveret/Chart.yaml")).unwrap();
        let error = check_chart(&format!("version: {VERSION}\nappVersion: \"0.0.1\"\n"));
        assert!(error.unwrap_err().to_string().contains("appVersion"));
    }

    #[test]
    fn program_of_another_version_is_refused() {
        check_banner(&format!("leveret {VERSION} (abc)")).unwrap();
        assert!(check_banner(&format!("leveret {VERSION}1 (abc)")).is_err());
        assert!(check_banner("").is_err());
    }
}
