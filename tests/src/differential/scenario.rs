//! Loads scenario files: a header of `name: value` lines, an empty line, then one step per line.

use std::fmt;
use std::path::{Path, PathBuf};

use super::step::Step;
use super::text::Order;

/// The file extension of scenarios.
const SUFFIX: &str = ".scenario";

/// The file that lists known failures.
const NOT_YET: &str = "not-yet.txt";

/// A scripted conversation with a broker.
#[derive(Clone, Debug)]
pub struct Scenario {
    /// The directory and file name without extension, such as `2.04-bindings/bind-missing`.
    pub name: String,
    /// A one-line description.
    pub title: String,
    /// The reason why leveret follows RabbitMQ 3.10 and not 4.3.
    pub follows: Option<String>,
    /// The reason why leveret differs from both versions.
    pub differs: Option<String>,
    /// The names of the methods, arguments or properties that an intended difference concerns.
    pub(super) about: Vec<String>,
    /// Whether the order of fields in tables is compared.
    pub(super) order: Order,
    /// The steps, as source line and parsed form.
    pub(super) steps: Vec<(String, Step)>,
    path: PathBuf,
}

/// A scenario file that cannot be read or parsed.
#[derive(Debug)]
pub struct LoadError {
    path: PathBuf,
    line: usize,
    what: String,
}

impl fmt::Display for LoadError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}: {}", self.path.display(), self.line, self.what)
    }
}

impl std::error::Error for LoadError {}

/// All scenarios and the list of known failures.
#[derive(Debug)]
pub struct Library {
    /// The scenarios, sorted by name.
    pub scenarios: Vec<Scenario>,
    /// The known failures, as pattern and reason.
    not_yet: Vec<(String, String)>,
}

impl Library {
    /// Loads the scenarios from the subdirectories of `folder`.
    ///
    /// # Errors
    /// If a file cannot be read or parsed.
    pub fn load(folder: &Path) -> Result<Self, LoadError> {
        let mut scenarios: Vec<Scenario> = Vec::new();
        for group in entries(folder)? {
            if group.is_dir() {
                for path in entries(&group)? {
                    if path.to_string_lossy().ends_with(SUFFIX) {
                        scenarios.push(Scenario::load(folder, &path)?);
                    }
                }
            }
        }
        let path = folder.join(NOT_YET);
        let not_yet = read(&path)?
            .lines()
            .filter(|line| !line.is_empty() && !line.starts_with('#'))
            .filter_map(|line| line.split_once(' '))
            .map(|(pattern, why)| (pattern.to_owned(), why.trim().to_owned()))
            .collect();
        Ok(Self { scenarios, not_yet })
    }

    /// Returns the reason if the scenario is a known failure.
    #[must_use]
    pub fn not_yet(&self, name: &str) -> Option<&str> {
        let found = self.not_yet.iter().find(|(pattern, _)| matches(pattern, name));
        found.map(|(_, why)| why.as_str())
    }

    /// Returns whether the known failures list this scenario by its exact name.
    #[must_use]
    pub fn is_named_not_yet(&self, name: &str) -> bool {
        self.not_yet.iter().any(|(pattern, _)| pattern == name)
    }

    /// Returns the known failures, as pattern and reason.
    pub fn not_yet_patterns(&self) -> impl Iterator<Item = (&str, &str)> {
        self.not_yet.iter().map(|(pattern, why)| (pattern.as_str(), why.as_str()))
    }
}

/// Returns whether `name` matches `pattern`. A trailing `*` matches any suffix.
#[must_use]
pub(super) fn matches(pattern: &str, name: &str) -> bool {
    match pattern.strip_suffix('*') {
        Some(start) => name.starts_with(start),
        None => pattern == name,
    }
}

impl Scenario {
    fn load(folder: &Path, path: &Path) -> Result<Self, LoadError> {
        let name = path.strip_prefix(folder).unwrap_or(path).to_string_lossy();
        let name = name.trim_end_matches(SUFFIX).to_owned();
        let mut scenario = Self {
            name,
            title: String::new(),
            follows: None,
            differs: None,
            about: Vec::new(),
            order: Order::ByKey,
            steps: Vec::new(),
            path: path.to_owned(),
        };
        let text = read(path)?;
        let mut in_head = true;
        for (number, line) in (1..).zip(text.lines()) {
            let line = line.trim_end();
            let result = if line.is_empty() {
                in_head = false;
                Ok(())
            } else if line.starts_with('#') {
                Ok(())
            } else if in_head {
                scenario.read_head(line)
            } else {
                Step::read(line).map(|step| scenario.steps.push((line.to_owned(), step)))
            };
            result.map_err(|what| LoadError { path: path.to_owned(), line: number, what })?;
        }
        if scenario.title.is_empty() || scenario.steps.is_empty() {
            let what = "a scenario needs a title and steps".to_owned();
            return Err(LoadError { path: path.to_owned(), line: 1, what });
        }
        Ok(scenario)
    }

    fn read_head(&mut self, line: &str) -> Result<(), String> {
        let (name, value) = line.split_once(": ").ok_or("`name: value` expected")?;
        let value = value.trim().to_owned();
        match name {
            "title" => self.title = value,
            "follows 3.10" => self.follows = Some(value),
            "differs" => self.differs = Some(value),
            "about" => self.about = value.split_whitespace().map(ToOwned::to_owned).collect(),
            "tables" if value == "in order" => self.order = Order::AsReceived,
            _ => return Err(format!("unknown scenario header `{name}`")),
        }
        Ok(())
    }

    /// Returns the section number that starts the directory name.
    #[must_use]
    pub fn section(&self) -> (u32, u32) {
        let number = self.name.split('-').next().unwrap_or_default();
        let mut parts = number.split('.').map(|part| part.parse().unwrap_or_default());
        (parts.next().unwrap_or_default(), parts.next().unwrap_or_default())
    }

    /// Returns whether both RabbitMQ versions are recorded.
    #[must_use]
    pub fn is_recorded(&self) -> bool {
        super::recordings::Recordings::read(self).are_complete()
    }

    /// Returns the directory name.
    #[must_use]
    pub fn group(&self) -> &str {
        self.name.split('/').next().unwrap_or_default()
    }

    /// Returns the path of the sibling file with `suffix`.
    pub(super) fn beside(&self, suffix: &str) -> PathBuf {
        let path = self.path.to_string_lossy();
        PathBuf::from(format!("{}{suffix}", path.trim_end_matches(SUFFIX)))
    }
}

fn entries(folder: &Path) -> Result<Vec<PathBuf>, LoadError> {
    let found = std::fs::read_dir(folder).and_then(|entries| {
        entries.map(|entry| entry.map(|entry| entry.path())).collect::<Result<Vec<_>, _>>()
    });
    let mut paths = found.map_err(|error| failed(folder, &error))?;
    paths.sort();
    Ok(paths)
}

fn read(path: &Path) -> Result<String, LoadError> {
    std::fs::read_to_string(path).map_err(|error| failed(path, &error))
}

fn failed(path: &Path, error: &std::io::Error) -> LoadError {
    LoadError { path: path.to_owned(), line: 0, what: error.to_string() }
}
