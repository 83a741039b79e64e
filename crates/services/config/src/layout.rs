//! Finds RabbitMQ's configuration files by RabbitMQ's rules.
//!
//! A file that no variable names is looked for beside the main file and then, in the container
//! image, in the directories of Bitnami's and RabbitMQ's images.

// rabbitmq: rabbit_prelaunch_conf

use super::environment::Environment;
use super::error::ConfigError;
pub use super::files::HOME;
use super::files::{BITNAMI_HOMES, Files, has_extension};
use std::path::{Path, PathBuf};

/// The extension of RabbitMQ's `key = value` format.
const CONF: &str = "conf";

/// The extension of files with Erlang terms.
const TERMS: &str = "config";

/// The files to read. Later ones override earlier ones.
#[derive(Debug, Default)]
pub(super) struct Layout {
    /// The files in the `key = value` format.
    pub(super) conf: Vec<PathBuf>,
    /// The files with Erlang terms, which override the others.
    pub(super) terms: Vec<PathBuf>,
    /// Whether the main file is in one of Bitnami's directories.
    pub(super) has_bitnami_file: bool,
    pub(super) warnings: Vec<String>,
}

/// Returns whether a path given with `--config` is in one of RabbitMQ's formats.
pub fn is_rabbitmq_file(path: &Path) -> bool {
    has_extension(path, CONF) || has_extension(path, TERMS)
}

/// Returns the path of a file of terms that may be named without its extension.
pub(super) fn terms_file(named: &str, files: &Files) -> PathBuf {
    let is_complete = has_extension(Path::new(named), TERMS) || files.is_file(Path::new(named));
    if is_complete { named.into() } else { Path::new(named).with_added_extension(TERMS) }
}

impl Layout {
    /// Finds the files.
    ///
    /// # Errors
    /// Fails if a directory or a candidate cannot be read.
    pub(super) fn find(environment: &Environment, files: &Files) -> Result<Self, ConfigError> {
        let mut layout = Self::default();
        let mut stems = environment.image_homes().map(|home| home.join("rabbitmq"));
        let exists = |stem: &PathBuf| {
            [CONF, TERMS].iter().any(|e| files.is_file(&stem.with_added_extension(e)))
        };
        let main = environment.main_file().or_else(|| stems.find(exists));
        let mut reads_advanced = true;
        if let Some(main) = &main {
            layout.has_bitnami_file = BITNAMI_HOMES.iter().any(|home| main.starts_with(home));
            reads_advanced = layout.add_main(main, files)?;
        }
        layout.add_directories(main.as_deref(), environment, files)?;
        let named = environment.get("ADVANCED_CONFIG_FILE").map(|named| terms_file(named, files));
        match named.or_else(|| environment.find("advanced.config", files)) {
            Some(path) if !files.is_file(&path) => layout.skip_missing(&path),
            Some(path) if reads_advanced => layout.terms.insert(0, path),
            Some(path) => layout.skip_replaced(&path, files)?,
            None => {}
        }
        Ok(layout)
    }

    /// Adds the main file. Returns `false` if it has Erlang terms and replaces `advanced.config`.
    fn add_main(&mut self, named: &Path, files: &Files) -> Result<bool, ConfigError> {
        if has_extension(named, CONF) {
            let beside = named.with_extension(TERMS);
            self.terms.extend(Some(beside).filter(|path| files.is_file(path)));
            if files.is_file(named) {
                self.conf.push(named.to_owned());
            } else if self.terms.is_empty() {
                self.skip_missing(named);
            }
            return Ok(true);
        }
        let conf = named.with_added_extension(CONF);
        let terms = named.with_added_extension(TERMS);
        if files.is_file(named) {
            let is_terms = has_extension(named, TERMS)
                || first_statement(&files.read(named)?.text).is_some_and(|it| it.starts_with('['));
            let list = if is_terms { &mut self.terms } else { &mut self.conf };
            list.push(named.to_owned());
        } else if files.is_file(&terms) {
            self.terms.push(terms);
            if files.is_file(&conf) {
                self.skip_replaced(&conf, files)?;
            }
        } else if files.is_file(&conf) {
            self.conf.push(conf);
        } else {
            self.skip_missing(if has_extension(named, TERMS) { named } else { &conf });
        }
        Ok(self.terms.is_empty())
    }

    /// Adds the files of `conf.d`, and Bitnami's `custom.conf`.
    fn add_directories(
        &mut self,
        main: Option<&Path>,
        environment: &Environment,
        files: &Files,
    ) -> Result<(), ConfigError> {
        let mut homes: Vec<&Path> = environment.image_homes().collect();
        homes.reverse();
        if self.has_bitnami_file {
            // The image's own defaults must not override that file.
            homes.retain(|home| *home != Path::new(HOME));
        }
        let custom = environment.image_homes().filter(|home| *home != Path::new(HOME));
        let custom = custom.map(|home| home.join("custom.conf")).find(|it| files.is_file(it));
        self.conf.extend(custom);
        if homes.is_empty() {
            homes.extend(main.and_then(Path::parent));
        }
        let directories = match environment.get("CONFIG_FILES") {
            Some(named) => vec![PathBuf::from(named)],
            None => homes.iter().map(|home| home.join("conf.d")).collect(),
        };
        for named in directories {
            self.conf.extend(files.matching(&named)?);
            self.conf.extend(files.matching(&named.join("*.conf"))?);
        }
        Ok(())
    }

    // rabbitmq: starts even if a file named in the environment is missing
    fn skip_missing(&mut self, path: &Path) {
        self.warnings.push(format!("skipping {}: no such file", path.display()));
    }

    /// Warns about a file with settings that `rabbitmq.config` replaces.
    fn skip_replaced(&mut self, path: &Path, files: &Files) -> Result<(), ConfigError> {
        let file = files.read(path)?;
        if first_statement(&file.text).is_some_and(|line| line != "[].") {
            let main = self.terms.iter().map(|path| path.to_string_lossy()).collect::<String>();
            let skipped = file.path.display();
            self.warnings.push(format!("skipping {skipped}: as in RabbitMQ, {main} replaces it"));
        }
        Ok(())
    }
}

/// Returns the first line that is neither blank nor a comment.
fn first_statement(text: &str) -> Option<&str> {
    text.lines().map(str::trim).find(|line| !line.is_empty() && !line.starts_with(['#', '%']))
}

#[cfg(test)]
mod tests;
