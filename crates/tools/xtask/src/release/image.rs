//! Builds a Docker build context that contains the binary, so that the image builds in seconds.
//!
//! Its Dockerfile is the last stage of `docker/Dockerfile`, so the two images cannot diverge.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};

use crate::checkout::Checkout;
use crate::package::{self, Tree};

const COPY_FROM_STAGE: &str = "COPY --from=binary /leveret /usr/local/bin/leveret\n";

const COPY_FROM_CONTEXT: &str = "COPY leveret /usr/local/bin/leveret\n\
    # Fails the build if the base image has another architecture or too old a glibc.\n\
    RUN leveret --version\n";

/// Builds the archive of the context in `scratch` and returns its path.
pub(super) fn context(
    checkout: &Checkout,
    scratch: &Path,
    binary: &Path,
) -> anyhow::Result<PathBuf> {
    let dockerfile = last_stage(&fs::read_to_string(checkout.root().join("docker/Dockerfile"))?)?;
    let tree = Tree::new(scratch.join("image"));
    tree.write("Dockerfile", dockerfile.as_bytes())?;
    tree.copy_stripped(binary, "leveret")?;
    for file in copied_files(&dockerfile) {
        // Unlike `Tree::copy`, this keeps the permissions.
        fs::copy(checkout.root().join(file), tree.path(file)?)
            .with_context(|| format!("cannot copy {file}"))?;
    }
    let archive = scratch.join(format!("{}-image-context.tar.gz", package::stem()));
    package::archive(tree.root(), ".", &archive)?;
    Ok(archive)
}

/// Returns a Dockerfile with only the last stage, which takes the binary from the context.
fn last_stage(dockerfile: &str) -> anyhow::Result<String> {
    let base = dockerfile.lines().find(|line| line.starts_with("ARG BASE_IMAGE="));
    let base = base.context("the Dockerfile has no BASE_IMAGE")?;
    let (_, stage) = dockerfile.rsplit_once("\nFROM ").context("the Dockerfile has no stage")?;
    let stage = stage.replace(COPY_FROM_STAGE, COPY_FROM_CONTEXT);
    ensure!(!stage.contains("--from="), "the Dockerfile's last stage needs an earlier one");
    Ok(format!("{base}\nFROM {stage}"))
}

/// Returns the files of the repository that a Dockerfile copies.
fn copied_files(dockerfile: &str) -> impl Iterator<Item = &str> {
    let copies = dockerfile.lines().filter(|line| line.starts_with("COPY "));
    copies.flat_map(str::split_whitespace).filter(|word| word.starts_with("docker/"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn context_compiles_nothing_and_has_the_scripts() {
        let dockerfile = last_stage(include_str!("../../../../../docker/Dockerfile")).unwrap();
        assert!(dockerfile.contains(COPY_FROM_CONTEXT) && !dockerfile.contains("cargo"));
        let files: Vec<_> = copied_files(&dockerfile).collect();
        assert!(files.contains(&"docker/gosu") && files.contains(&"docker/rabbitmq.conf"));
    }

    #[test]
    fn copy_from_another_stage_is_refused() {
        assert!(last_stage("ARG BASE_IMAGE=a\nFROM a\nCOPY --from=build /b /b\n").is_err());
    }
}
