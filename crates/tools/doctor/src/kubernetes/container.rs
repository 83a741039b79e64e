//! A broker's container whose files exist only in manifests.
//!
//! The loaders of definitions and certificates read from disk, so the files are written to a
//! private temporary directory for the time of the examination.

use crate::deployment::{Deployment, PLACEHOLDER};
use crate::report::Report;
use crate::{Host, commands, secrets};
use anyhow::Context as _;
use leveret_config::files::{Mount, absolute};
use leveret_config::plugins::parse_names;
use leveret_text::decode_text;
use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

/// The directory of the files that the container gets in a way that is not examined.
const ELSEWHERE: &str = "/elsewhere";

/// The limit on the sum of a container's files. A container with more is not examined.
pub(super) const FILES_BYTES_MAX: usize = 64 * 1024 * 1024;

/// The description of a container.
pub(super) struct Container {
    pub(super) deployment: Deployment,
    /// The contents of files, by their paths in the container.
    files: BTreeMap<PathBuf, Vec<u8>>,
    /// The size of all files that were added, including those over the limit.
    n_file_bytes: usize,
    /// Whether scripts or missing objects may add files and variables.
    pub(super) is_partial: bool,
}

impl Container {
    pub(super) fn new(name: String, image: &str) -> Self {
        let deployment = Deployment { name, image: image.to_owned(), ..Deployment::default() };
        Self { deployment, files: BTreeMap::new(), n_file_bytes: 0, is_partial: false }
    }

    pub(super) fn set_replicas(&mut self, count: &str) {
        self.deployment.n_brokers = count.parse().unwrap_or(1);
    }

    pub(super) fn set(&mut self, name: &str, value: &str) {
        self.deployment.variables.insert(name.to_owned(), value.to_owned());
    }

    pub(super) fn add_plugins(&mut self, list: &str) {
        let lines = list.lines().map(|line| line.split(['%', '#']).next().unwrap_or_default());
        let list = lines.collect::<Vec<_>>().join(" ").replace(['[', ']', '.'], " ");
        self.deployment.plugins.extend(parse_names(&list));
    }

    /// Adds a file, unless it is empty.
    pub(super) fn add_file(&mut self, path: impl AsRef<Path>, bytes: impl Into<Vec<u8>>) {
        let bytes = bytes.into();
        self.n_file_bytes += bytes.len();
        if self.n_file_bytes <= FILES_BYTES_MAX && !bytes.trim_ascii().is_empty() {
            self.files.insert(absolute(path.as_ref()), bytes);
        }
    }

    /// Adds a file that the configuration may name in any directory.
    pub(super) fn add_loose_file(&mut self, name: &str, bytes: Vec<u8>) {
        self.add_file(Path::new(ELSEWHERE).join(name), bytes);
    }

    pub(super) fn add_mount_point(&mut self, path: &str) {
        self.deployment.mounts.push(Mount { target: absolute(Path::new(path)), source: None });
    }

    /// Returns whether a file of this name is in one of RabbitMQ's directories or has a variable.
    pub(super) fn has_own_file(&self, name: &str) -> bool {
        let is_named = |path: &Path| {
            let mut values = self.deployment.variables.values();
            values.any(|value| {
                Path::new(value) == path || Path::new(value) == path.with_extension("")
            })
        };
        let is_home = |path: &Path| {
            path.ends_with("etc/rabbitmq") || path == Path::new("/bitnami/rabbitmq/conf")
        };
        let mut paths = self.files.keys().filter(|path| path.ends_with(name));
        paths.any(|path| path.parent().is_some_and(is_home) || is_named(path))
    }

    /// Records that an object is missing, so that the verdicts do not cover it.
    pub(super) fn miss(&mut self, object: &str, report: &mut Report) {
        self.is_partial = true;
        report.skip(&format!("{object} of {}: it is not in these files", self.deployment.name));
    }

    /// Adds the findings.
    pub(super) fn examine(mut self, host: Host, report: &mut Report) -> anyhow::Result<()> {
        if self.n_file_bytes > FILES_BYTES_MAX {
            report.skip(&format!("{}: its files exceed 64 MiB", self.deployment.name));
            return Ok(());
        }
        self.add_stand_ins();
        let scratch = Scratch::new().context("cannot create a temporary directory")?;
        let mut deployment = self.deployment;
        for (path, bytes) in self.files {
            let text = decode_text(&bytes);
            deployment.secrets.extend(secrets::in_file(&text));
            if text.starts_with("#!") || path.extension().is_some_and(|it| it == "sh") {
                commands::in_container(&text, &deployment.name, report);
                deployment.plugins.extend(commands::enabled_plugins(&text));
            }
            match scratch.write(&path, &bytes) {
                Ok(source) => deployment.mounts.push(Mount { target: path, source: Some(source) }),
                Err(error) => report.skip(&format!("{}: {error}", path.display())),
            }
        }
        // A directory of definitions is read as a whole.
        for mount in deployment.mounts.iter_mut().filter(|mount| mount.source.is_none()) {
            mount.source = Some(scratch.locate(&mount.target)).filter(|path| path.exists());
        }
        deployment.loose_in = self.is_partial.then(|| scratch.locate(Path::new(ELSEWHERE)));
        report
            .without_prefix(&scratch.0.to_string_lossy(), |it| drop(deployment.examine(host, it)));
        Ok(())
    }

    /// Adds stand-ins for the credentials and variables that missing objects may hold.
    fn add_stand_ins(&mut self) {
        if !self.is_partial {
            return;
        }
        let mut used = BTreeSet::new();
        for bytes in self.files.values() {
            let text = decode_text(bytes);
            let names = text.split("$(").skip(1).filter_map(|rest| Some(rest.split_once(')')?.0));
            used.extend(names.map(str::to_owned));
        }
        for name in used.into_iter().filter(|name| !name.starts_with("RABBITMQ_NODE")) {
            self.deployment.variables.entry(name).or_insert_with(|| PLACEHOLDER.to_owned());
        }
        for (name, path) in &self.deployment.variables {
            if name.ends_with("_FILE") && secrets::is_login(name) {
                self.files.entry(absolute(Path::new(path))).or_insert_with(|| PLACEHOLDER.into());
            }
        }
    }
}

/// A directory that only this user can read. It is removed when it is dropped.
struct Scratch(PathBuf);

impl Scratch {
    #[expect(clippy::disallowed_methods, reason = "other users must not guess the name")]
    fn new() -> std::io::Result<Self> {
        let name = format!("leveret-doctor-{:016x}", rand::random::<u64>());
        let path = std::env::temp_dir().join(name);
        std::fs::DirBuilder::new().mode(0o700).create(&path)?;
        Ok(Self(path))
    }

    /// Returns the place of a path that [`absolute`] has returned.
    fn locate(&self, path: &Path) -> PathBuf {
        self.0.iter().chain(path.iter().skip(1)).collect()
    }

    fn write(&self, path: &Path, bytes: &[u8]) -> std::io::Result<PathBuf> {
        let located = self.locate(path);
        std::fs::create_dir_all(located.parent().unwrap_or(&self.0))?;
        std::fs::write(&located, bytes)?;
        Ok(located)
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        // A failure leaves a directory that only this user can read.
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt as _;

    #[test]
    fn container_with_too_many_bytes_keeps_no_more_and_is_not_judged() {
        let mut container = Container::new("mq".to_owned(), "rabbitmq");
        container.add_file("/etc/rabbitmq/enabled_plugins", "[rabbitmq_mqtt].");
        container.add_file("/large", vec![b'x'; FILES_BYTES_MAX]);
        assert_eq!(container.files.len(), 1);
        let mut report = Report::new("");
        container.examine(crate::tests::HOST, &mut report).unwrap();
        assert_eq!(report.count(crate::report::Status::Unsupported), 0);
    }

    #[test]
    fn files_stay_in_a_private_directory_that_is_removed() {
        let scratch = Scratch::new().unwrap();
        let root = scratch.0.clone();
        let written = scratch.write(&absolute(Path::new("a/../../b/./c")), b"x").unwrap();
        assert_eq!(written, root.join("b/c"));
        assert_eq!(root.metadata().unwrap().permissions().mode() & 0o777, 0o700);
        drop(scratch);
        assert!(!root.exists());
    }
}
