//! Reads `rabbitmq.conf` and then `conf.d/*.conf` in name order, as RabbitMQ does, and translates
//! them to leveret's keys. Later lines win.
//!
//! A key unknown to RabbitMQ is an error with its line number. Keys without effect in leveret are
//! listed in one warning, and those among them that restrict access are reported separately.

mod auth;
mod keys;
mod lines;
mod new_vhosts;
mod oauth2;
mod tls;

use super::load::{ConfigError, nearest};
use super::unsupported::{self, Restriction};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use toml::Table;

pub(super) use keys::{level, matches_pattern};

/// The directory of additional files, beside the main file.
const DIRECTORY: &str = "conf.d";

/// The file extension of RabbitMQ's format.
pub(super) const EXTENSION: &str = "conf";

/// The result of translating `rabbitmq.conf`.
#[derive(Debug, Default)]
pub(super) struct Translated {
    /// The settings as leveret keys.
    pub(super) table: Table,
    /// The RabbitMQ keys that have no effect in leveret, as written.
    pub(super) without_effect: Vec<String>,
    /// The keys without effect that restrict access.
    pub(super) restrictions: Vec<Restriction>,
}

/// A setting's location and value.
#[derive(Debug)]
struct Setting {
    path: PathBuf,
    line: usize,
    value: String,
}

/// Settings by key segments.
type Settings = BTreeMap<Vec<String>, Setting>;

/// Reads `file` and the files in `directory`, which defaults to `conf.d` beside the file. Missing
/// files are skipped. `variable` looks up environment variables, and `memory_total` is the base of
/// relative limits.
///
/// # Errors
/// Returns the first invalid line.
pub(super) fn read(
    file: Option<&Path>,
    directory: Option<&Path>,
    variable: impl Fn(&str) -> Option<String>,
    memory_total: Option<u64>,
) -> Result<Translated, ConfigError> {
    let beside = file.and_then(Path::parent).map(|parent| parent.join(DIRECTORY));
    let directory = directory.map(Path::to_owned).or(beside);
    let mut paths: Vec<PathBuf> = file.map(Path::to_owned).into_iter().collect();
    paths.extend(directory.map(|directory| files_of(&directory)).transpose()?.unwrap_or_default());
    let mut settings = Settings::new();
    for path in paths.into_iter().filter(|path| path.exists()) {
        add(&mut settings, &path, &variable)?;
    }
    translate(&settings, memory_total)
}

/// Lists the `.conf` files of a directory in name order. A missing directory has none, and a file
/// stands for itself.
fn files_of(directory: &Path) -> Result<Vec<PathBuf>, ConfigError> {
    let unreadable = |source| ConfigError::Unreadable { path: directory.to_owned(), source };
    if directory.is_file() {
        return Ok(vec![directory.to_owned()]);
    }
    if !directory.is_dir() {
        return Ok(Vec::new());
    }
    let mut files = Vec::new();
    for entry in std::fs::read_dir(directory).map_err(unreadable)? {
        let path = entry.map_err(unreadable)?.path();
        if path.extension().is_some_and(|extension| extension == EXTENSION) {
            files.push(path);
        }
    }
    files.sort();
    Ok(files)
}

fn add(
    settings: &mut Settings,
    path: &Path,
    variable: impl Fn(&str) -> Option<String>,
) -> Result<(), ConfigError> {
    let unreadable = |source| ConfigError::Unreadable { path: path.to_owned(), source };
    let bytes = std::fs::metadata(path).map_err(unreadable)?.len();
    if bytes > lines::FILE_BYTES_MAX {
        let reason = format!("the file is too large for a rabbitmq.conf ({bytes} bytes)");
        return Err(ConfigError::BadLine { path: path.to_owned(), line: 1, reason });
    }
    let text = std::fs::read_to_string(path).map_err(unreadable)?;
    let lines = lines::read(&text, variable).map_err(|bad| ConfigError::BadLine {
        path: path.to_owned(),
        line: bad.number,
        reason: bad.reason,
    })?;
    for line in lines {
        let setting = Setting { path: path.to_owned(), line: line.number, value: line.value };
        settings.insert(line.key, setting);
    }
    Ok(())
}

fn translate(settings: &Settings, memory_total: Option<u64>) -> Result<Translated, ConfigError> {
    let mut translator = keys::Translator::new(memory_total);
    for (key, setting) in settings {
        let words: Vec<&str> = key.iter().map(String::as_str).collect();
        let bad = |reason| ConfigError::BadLine {
            path: setting.path.clone(),
            line: setting.line,
            reason,
        };
        // rabbitmq: config_entry_decoder
        if setting.value.starts_with("encrypted:") {
            let reason = format!(
                "{}: encrypted values are not supported; use the output of `rabbitmqctl decode`, or $(VARIABLE)",
                words.join(".")
            );
            return Err(bad(reason));
        }
        if !translator.add(&words, &setting.value).map_err(bad)? {
            return Err(bad(unknown(&words)));
        }
    }
    let mut translated = translator.finish();
    translated.restrictions = restrictions(settings, &translated.without_effect);
    Ok(translated)
}

/// Classifies the ignored settings. Each is written as its key, optionally followed by its value.
fn restrictions(settings: &Settings, without_effect: &[String]) -> Vec<Restriction> {
    let ignored: BTreeMap<&str, &str> =
        without_effect.iter().map(|text| text.split_once(' ').unwrap_or((text, ""))).collect();
    let classify = |(key, setting): (&Vec<String>, &Setting)| {
        let words: Vec<&str> = key.iter().map(String::as_str).collect();
        let place = format!("{}:{}", setting.path.display(), setting.line);
        let origin = match ignored.get(words.join(".").as_str())?.strip_prefix("= ") {
            Some(value) => format!("{value}, {place}"),
            None => place,
        };
        let parent = key.split_last()?.1;
        let siblings = settings.iter().filter(|(other, _)| other.starts_with(parent));
        let siblings = siblings.map(|(_, sibling)| sibling.value.as_str());
        unsupported::keys::restriction(&words, &setting.value, siblings, origin)
    };
    settings.iter().filter_map(classify).collect()
}

// rabbitmq: cuttlefish's error text
fn unknown(words: &[&str]) -> String {
    let key = words.join(".");
    let hint = nearest(&key, &keys::known_keys_like(words))
        .map_or_else(String::new, |meant| format!("; did you mean `{meant}`?"));
    format!("Conf file attempted to set unknown variable: {key}{hint}")
}

#[cfg(test)]
mod tests;
