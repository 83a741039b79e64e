//! Reads RabbitMQ's files and arguments as `rabbitmq.conf` keys, and translates those to leveret's.
//! From lowest to highest precedence:
//!
//! 1. Bitnami's variables
//! 2. files named by `-config`
//! 3. `rabbitmq.conf`, then `conf.d/*.conf` in name order
//! 4. `advanced.config` or `rabbitmq.config`
//! 5. arguments such as `-rabbit KEY VALUE`, of which the first counts
//!
//! A key of `rabbitmq.conf` that is unknown to RabbitMQ is an error with its line number. Keys
//! without effect in leveret are listed in one warning, and those among them that restrict access
//! are reported separately.

mod auth;
mod bitnami;
mod decoder;
mod definitions;
mod interceptors;
mod keys;
mod lines;
mod mqtt;
mod new_vhosts;
mod oauth2;
mod settings;
mod shovels;
mod sign_on;
mod stomp;
mod stream;
mod terms;
mod tls;
mod websocket;

use super::environment::Environment;
use super::environment::arguments::{self, Argument};
use super::error::ConfigError;
use super::files::Files;
use super::layout::{Layout, terms_file};
use super::spelling::nearest;
use super::unsupported::{self, Restriction};
use crate::erlang;
use bitnami::Bitnami;
use decoder::Decoder;
use settings::{Key, Origin, Setting, Settings};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use toml::Table;

/// The maximum depth of `include` lines. A deeper one, as in a cycle, is an error.
const INCLUDE_DEPTH_MAX: usize = 8;

/// The last segments of keys whose value is a keyword that is validated later.
const KEYWORD_KEYS: [&str; 3] = ["address_type", "http_method", "peer_discovery_backend"];

/// The result of translating RabbitMQ's settings.
#[derive(Debug, Default)]
pub(super) struct Translated {
    /// The settings as leveret keys.
    pub(super) table: Table,
    /// The RabbitMQ keys that have no effect in leveret, as written.
    pub(super) without_effect: Vec<String>,
    /// The keys without effect that restrict access.
    pub(super) restrictions: Vec<Restriction>,
    /// The keys that arguments set. They override RabbitMQ's variables.
    pub(super) from_arguments: Vec<String>,
    /// The files that were read.
    pub(super) files: Vec<PathBuf>,
    pub(super) warnings: Vec<String>,
}

/// Reads all of RabbitMQ's sources. `all` has every environment variable, and `memory_total` is the
/// base of relative limits.
///
/// # Errors
/// Returns the first invalid setting.
pub(super) fn read(
    environment: &Environment,
    all: &[(String, String)],
    files: &Files,
    memory_total: Option<u64>,
) -> Result<Translated, ConfigError> {
    let layout = Layout::find(environment, files)?;
    let arguments = environment.arguments();
    let named = arguments.iter().filter(|argument| argument.flag == "-config");
    let named = named.flat_map(|argument| &argument.words);
    let named: Vec<PathBuf> =
        named.map(|word| terms_file(arguments::unquoted(word), files)).collect();
    let setting = decoder_setting(named.iter().chain(&layout.terms), &arguments, files);
    let mut reader = Reader {
        files,
        variables: all,
        decoder: Decoder::new(setting, files),
        settings: Settings::default(),
        found: Translated { warnings: layout.warnings.clone(), ..Translated::default() },
    };
    let translated = reader
        .add_all(environment, &named, &layout)
        .and_then(|()| translate(&reader.settings, memory_total));
    let mut translated = translated.map_err(|error| reader.decoder.hide(error))?;

    let Reader { settings, mut found, .. } = reader;
    translated.table.extend(std::mem::take(&mut found.table));
    found.restrictions = restrictions(&settings, &translated.without_effect);
    found.without_effect.splice(..0, translated.without_effect);
    Ok(Translated { table: translated.table, ..found })
}

/// Finds `config_entry_decoder`, which may come after the values that need it. An invalid source is
/// reported when its settings are read.
fn decoder_setting<'a>(
    paths: impl Iterator<Item = &'a PathBuf>,
    arguments: &[Argument],
    files: &Files,
) -> Option<erlang::Term> {
    let own = arguments.iter().filter(|argument| argument.flag == "-rabbit");
    let mut pairs = own.flat_map(|argument| argument.words.chunks(2));
    if let Some(pair) = pairs.find(|pair| pair[0] == decoder::SETTING) {
        return arguments::term(pair.get(1)?);
    }
    let parsed = paths.filter_map(|path| erlang::parse_config(&files.read(path).ok()?.text).ok());
    let is_decoder =
        |entry: &erlang::Entry| entry.application == "rabbit" && entry.name == decoder::SETTING;
    parsed.flatten().filter(is_decoder).last().map(|entry| entry.value)
}

/// Collects the settings of the sources in order of precedence.
struct Reader<'a> {
    files: &'a Files,
    variables: &'a [(String, String)],
    decoder: Decoder<'a>,
    settings: Settings,
    found: Translated,
}

impl Reader<'_> {
    /// Adds every source. `named` are the files of `-config`.
    fn add_all(
        &mut self,
        environment: &Environment,
        named: &[PathBuf],
        layout: &Layout,
    ) -> Result<(), ConfigError> {
        named.iter().try_for_each(|path| self.add_terms(path))?;
        layout.conf.iter().try_for_each(|path| self.add_conf(path, 0))?;
        layout.terms.iter().try_for_each(|path| self.add_terms(path))?;
        let settings = &mut self.settings;
        let warnings = &mut self.found.warnings;
        Bitnami { environment, settings, warnings }.add(self.files, layout.has_bitnami_file);
        environment.arguments().iter().try_for_each(|argument| self.add_argument(argument))?;
        self.decrypt_lines()
    }

    /// Decrypts the values of `rabbitmq.conf` that no later source has replaced.
    fn decrypt_lines(&mut self) -> Result<(), ConfigError> {
        for (key, setting) in self.settings.iter_mut().filter(|(_, setting)| !setting.is_term) {
            if let Some(encoded) = setting.value.strip_prefix(decoder::PREFIX) {
                let refused = |reason| setting.origin.error(format!("{}: {reason}", key.join(".")));
                setting.value = self.decoder.decrypt_text(encoded).map_err(refused)?;
            }
        }
        Ok(())
    }

    /// Adds a file in the `key = value` format. `depth` counts the files that include it.
    fn add_conf(&mut self, path: &Path, depth: usize) -> Result<(), ConfigError> {
        let file = self.files.read(path)?;
        let variable = |name: &str| {
            let found = self.variables.iter().find(|(other, _)| other == name);
            found.map(|(_, value)| value.clone())
        };
        let origin = |line| Origin::Line(file.path.clone(), line);
        let lines = lines::read(&file.text, variable);
        self.found.files.push(file.path.clone());
        for line in lines.map_err(|bad| origin(bad.number).error(bad.reason))? {
            let origin = origin(line.number);
            if line.key != [lines::INCLUDE] {
                self.settings.set(line.key, Setting { value: line.value, origin, is_term: false });
                continue;
            }
            if depth == INCLUDE_DEPTH_MAX {
                let reason = format!("includes are nested more than {INCLUDE_DEPTH_MAX} deep");
                return Err(origin.error(reason));
            }
            let pattern = path.parent().unwrap_or(path).join(&line.value);
            let included = self.files.matching(&pattern)?;
            if included.is_empty() {
                // rabbitmq: not an error
                self.found.warnings.push(format!("{origin}: no file matches {}", line.value));
            }
            included.iter().try_for_each(|path| self.add_conf(path, depth + 1))?;
        }
        Ok(())
    }

    /// Adds a file of Erlang terms.
    fn add_terms(&mut self, path: &Path) -> Result<(), ConfigError> {
        let file = self.files.read(path)?;
        let origin = |line| Origin::Line(file.path.clone(), line);
        let entries = erlang::parse_config(&file.text)
            .map_err(|error| origin(error.line).error(error.to_string()))?;
        for erlang::Entry { application, name, value, line } in entries {
            match key_of(&application, &name) {
                Some(key) => self.add_term(&key, value, &origin(line))?,
                None => self.found.without_effect.push(format!("{application}.{name}")),
            }
        }
        self.found.files.push(file.path);
        Ok(())
    }

    /// Replaces a setting, which is a result of [`key_of`].
    fn add_term(
        &mut self,
        key: &str,
        mut term: erlang::Term,
        origin: &Origin,
    ) -> Result<(), ConfigError> {
        if key == decoder::SETTING {
            return Ok(());
        }
        let refused = |reason| origin.error(format!("{key}: {reason}"));
        self.decoder.decrypt_term(&mut term).map_err(refused)?;
        if key != shovels::SETTING {
            return terms::apply(&mut self.settings, key, &term, origin);
        }
        if term.has_code() {
            return Err(origin.error(format!("{key}: {}", terms::HAS_CODE)));
        }
        let all = shovels::convert(&term, &mut self.found.without_effect);
        self.found.table.insert("shovels".to_owned(), all.map_err(|it| origin.error(it))?.into());
        Ok(())
    }

    /// Adds a flag of the Erlang runtime.
    fn add_argument(&mut self, argument: &Argument) -> Result<(), ConfigError> {
        let Argument { variable, flag, words } = argument;
        let Some(application) = flag.strip_prefix('-').filter(|it| terms::is_application(it))
        else {
            let is_used = matches!(&**flag, "-config" | "-name" | "-sname" | "-setcookie");
            if !is_used && !self.found.without_effect.contains(flag) {
                self.found.without_effect.push(flag.clone());
            }
            return Ok(());
        };
        let origin = Origin::variable(variable);
        for pair in words.chunks(2) {
            let Some(key) = key_of(application, &pair[0]) else {
                self.found.without_effect.push(format!("{application}.{}", pair[0]));
                continue;
            };
            // The name is not shown: after a missing word, it could be a password.
            let term = pair.get(1).and_then(|word| arguments::term(word)).ok_or_else(|| {
                origin.error(format!("{flag} expects pairs of a name and an Erlang term"))
            })?;
            if !self.found.from_arguments.contains(&key) {
                self.add_term(&key, term, &origin)?;
                self.found.from_arguments.push(key);
            }
        }
        Ok(())
    }
}

/// Returns the key of an application's setting, if it can matter. Static shovels have no
/// `rabbitmq.conf` keys.
fn key_of(application: &str, name: &str) -> Option<String> {
    let full_name = Some(format!("{application}.{name}"));
    full_name.filter(|it| it == shovels::SETTING).or_else(|| terms::key_of(application, name))
}

fn translate(settings: &Settings, memory_total: Option<u64>) -> Result<Translated, ConfigError> {
    let mut translator = keys::Translator::new(memory_total);
    for (key, setting) in settings.iter() {
        let words: Vec<&str> = key.iter().map(String::as_str).collect();
        // A keyword may be in any letter case. Free text is never refused, so it keeps its case.
        let lower = setting.value.to_ascii_lowercase();
        let is_keyword = words.last().is_some_and(|last| KEYWORD_KEYS.contains(last));
        let added = translator
            .add(&words, if is_keyword { &lower } else { &setting.value })
            .or_else(|reason| translator.add(&words, &lower).map_err(|_| reason));
        match (added, setting.is_term) {
            (Ok(true), _) => {}
            (Ok(false), true) => translator.ignore(words.join(".")),
            (Ok(false), false) => return Err(setting.origin.error(unknown(&words))),
            (Err(reason), false) => return Err(setting.origin.error(reason)),
            (Err(reason), true) => {
                return Err(setting.origin.error(format!("{}: {reason}", words.join("."))));
            }
        }
    }
    Ok(translator.finish())
}

/// Classifies the ignored settings. Each is written as its key, optionally followed by its value.
fn restrictions(settings: &Settings, without_effect: &[String]) -> Vec<Restriction> {
    let ignored: BTreeMap<&str, &str> =
        without_effect.iter().map(|text| text.split_once(" = ").unwrap_or((text, ""))).collect();
    let classify = |(key, setting): (&Key, &Setting)| {
        let words: Vec<&str> = key.iter().map(String::as_str).collect();
        let origin = match *ignored.get(words.join(".").as_str())? {
            "" => setting.origin.to_string(),
            value => format!("{value}, {}", setting.origin),
        };
        // Terms have many tuning settings that `rabbitmq.conf` lacks.
        if setting.is_term && !unsupported::keys::has_rule(&words) {
            return None;
        }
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
