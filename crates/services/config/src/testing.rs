//! A directory tree for tests, which stands in for the file system of a container.

#![expect(clippy::unwrap_used, reason = "test support")]

use super::environment::complete::IMAGE_DEFAULTS;
use super::files::{Files, Mount};
use super::load::{CheckParts, Validated, merge_layers};
use super::process::VOLUME;
use super::{ConfigError, Flags};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};

/// Names and values.
pub type Pairs<'a> = &'a [(&'a str, &'a str)];

/// Accepts the settings that this crate cannot judge.
pub const NO_PARTS: CheckParts = |_| Ok(Vec::new());

/// Loads a configuration on this machine, with the checks of this crate alone.
pub fn load(
    file: Option<&Path>,
    environment: impl IntoIterator<Item = (String, String)>,
    flags: &Flags,
    memory_total: Option<u64>,
) -> Result<Validated, ConfigError> {
    let environment = environment.into_iter().collect();
    let merged = merge_layers(file, environment, flags, memory_total, &Files::default())?;
    merged.validate(NO_PARTS)
}

/// A temporary directory that is removed on drop.
pub struct Tree(pub PathBuf);

impl Tree {
    /// Creates files from their relative paths and texts.
    pub fn with(files: Pairs<'_>) -> Self {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let name =
            format!("leveret-tree-{}-{}", std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed));
        let tree = Self(std::env::temp_dir().join(name));
        std::fs::create_dir_all(&tree.0).unwrap();
        files.iter().for_each(|(path, text)| tree.write(path, text.as_bytes()));
        tree
    }

    pub fn write(&self, path: &str, bytes: &[u8]) {
        let path = self.0.join(path);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, bytes).unwrap();
    }

    /// Loads the configuration as the container image does with this tree as its root. An error has
    /// the container's paths.
    pub fn load(&self, variables: Pairs<'_>) -> Result<Validated, String> {
        self.validate(None, variables)
    }

    /// Like [`Self::load`], with a configuration file.
    pub fn validate(&self, file: Option<&str>, variables: Pairs<'_>) -> Result<Validated, String> {
        self.validate_with(NO_PARTS, file, variables)
    }

    /// Like [`Self::validate`], with the checks of other crates.
    pub fn validate_with(
        &self,
        check_parts: CheckParts,
        file: Option<&str>,
        variables: Pairs<'_>,
    ) -> Result<Validated, String> {
        let files =
            Files::mounted(vec![Mount { target: "/".into(), source: Some(self.0.clone()) }]);
        let image = IMAGE_DEFAULTS.into_iter().chain([(VOLUME, "/var/lib/rabbitmq")]);
        let all = image.chain(variables.iter().copied());
        let all = all.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        let flags = Flags { data_dir: Some(self.0.join("data")), ..Flags::default() };
        let merged = merge_layers(file.map(Path::new), all, &flags, Some(8_000_000_000), &files);
        let loaded = merged.and_then(|merged| merged.validate(check_parts));
        loaded.map_err(|error| error.to_string().replace(self.0.to_str().unwrap(), ""))
    }
}

impl Drop for Tree {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.0);
    }
}
