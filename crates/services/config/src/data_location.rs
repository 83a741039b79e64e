//! Chooses the data directory in the container image, and finds it again for commands such as
//! `leveret ctl`.
//!
//! The image names its volume in [`VOLUME`]. Unless one of leveret's own settings names a
//! directory, data goes to `leveret` below RabbitMQ's `mnesia` directory: both customary mounts
//! cover that path, it does not depend on the host name, and it is not a RabbitMQ node directory. A
//! volume with data in `data`, the directory of version 0.1.0, keeps using it. A mount on
//! one node's directory below `mnesia` covers neither, so the data goes into that mount.

pub mod rabbitmq_nodes;
#[doc(hidden)]
pub mod volumes;

use super::environment::Environment;
use super::error::ConfigError;
use super::files::Files;
use super::layout::is_rabbitmq_file;
use super::model::Config;
use super::process::host_name;
use crate::data_files::{JOINING, MEMBER, MESSAGES, META};
pub use crate::process::VOLUME;
use rabbitmq_nodes::SIBLING_SUFFIXES;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// The data directory of the 0.1.0 image, relative to the volume.
const LEGACY: &str = "data";

/// The default of `RABBITMQ_MNESIA_BASE`, relative to the volume.
const MNESIA: &str = "mnesia";

/// The data directory, relative to `RABBITMQ_MNESIA_BASE`. It cannot clash with RabbitMQ's node
/// directories, whose names contain `@`.
const OWN: &str = "leveret";

/// A directory holds a broker's data if it has one of these.
const CONTENTS: [&str; 4] = [MESSAGES, META, MEMBER, JOINING];

/// The directories of a container that may hold the data.
#[derive(Debug)]
pub(super) struct Container {
    legacy: PathBuf,
    /// The directory for new data if RabbitMQ's variables are not set.
    usual: PathBuf,
    /// The directory for new data.
    current: PathBuf,
    /// The directory that holds RabbitMQ's node directories, unless a variable names the node's.
    base: Option<PathBuf>,
    /// The name of this node's directory in `base`.
    node_name: String,
    mount_points: Vec<PathBuf>,
}

impl Container {
    /// Returns `None` outside the container image.
    pub(super) fn of(environment: &[(String, String)]) -> Option<Self> {
        let path = |name| variable(environment, name).map(PathBuf::from);
        let volume = path(VOLUME)?;
        let usual = volume.join(MNESIA).join(OWN);
        let base = path("RABBITMQ_MNESIA_BASE").unwrap_or_else(|| volume.join(MNESIA));
        let node_directory = path("RABBITMQ_MNESIA_DIR");
        let node_name = variable(environment, "RABBITMQ_NODENAME");
        Some(Self {
            legacy: volume.join(LEGACY),
            usual,
            current: node_directory.clone().unwrap_or_else(|| base.join(OWN)),
            base: node_directory.is_none().then_some(base),
            node_name: node_name.map_or_else(|| format!("rabbit@{}", host_name()), str::to_owned),
            mount_points: Files::default().mount_points(),
        })
    }

    /// Chooses the data directory. `explicit` is the one named by leveret's own settings.
    ///
    /// # Errors
    /// Fails if two directories hold data or one cannot be inspected, because a guess could start a
    /// broker without its messages.
    pub(super) fn data_dir(
        &self,
        explicit: Option<PathBuf>,
        warnings: &mut Vec<String>,
    ) -> Result<PathBuf, ConfigError> {
        let chosen = explicit.map_or_else(|| self.choose(warnings), Ok)?;
        let is_used = |directory: &&PathBuf| has_data(directory).unwrap_or(false);
        let inside = self.inside_mounted_nodes();
        let mut others = [&self.legacy, &self.current, &self.usual].into_iter().chain(&inside);
        if !is_used(&&chosen)
            && let Some(other) = others.find(is_used)
        {
            let chosen = chosen.display();
            let other = other.display();
            warnings.push(format!(
                "the data directory {chosen} is new, and the data in {other} is not used; set LEVERET_DATA_DIR={other} to use it"
            ));
        }
        Ok(chosen)
    }

    fn choose(&self, warnings: &mut Vec<String>) -> Result<PathBuf, ConfigError> {
        let beside = self.choose_beside_nodes(warnings)?;
        let inside = match self.choose_inside_node() {
            // A choice between empty volumes must not keep existing data from opening.
            Err(_) if has_data(&beside)? && self.are_mounted_nodes_empty() => None,
            inside => inside?,
        };
        let Some(inside) = inside else { return Ok(beside) };
        match (has_data(&beside)?, has_data(&inside)?) {
            (true, true) => Err(both_hold_data(&beside, &inside)),
            (true, false) => {
                warnings.push(format!(
                    "the existing data in {} is used, and is not on the volume of the node's \
                     directory; to keep it when this container is replaced, stop the broker and \
                     move it to {}",
                    beside.display(),
                    inside.display()
                ));
                Ok(beside)
            }
            // A mount on the data directory itself is the more specific one.
            (false, false) if self.is_mounted(&beside) => Ok(beside),
            (false, _) => Ok(inside),
        }
    }

    /// Returns the data directory in a volume that is mounted on a node's directory, if any is.
    fn choose_inside_node(&self) -> Result<Option<PathBuf>, ConfigError> {
        let all = self.inside_mounted_nodes();
        let mut chosen = Vec::new();
        for directory in &all {
            if has_data(directory)? {
                chosen.push(directory);
            }
        }
        let own = Path::new(&self.node_name).join(OWN);
        if let Some(own) = all.iter().find(|directory| directory.ends_with(&own))
            && (chosen.is_empty() || chosen.contains(&own))
        {
            return Ok(Some(own.clone()));
        }
        if chosen.is_empty() {
            chosen.extend(&all);
        }
        match chosen[..] {
            [] => Ok(None),
            [only] => Ok(Some(only.clone())),
            [first, second, ..] => Err(unusable(format!(
                "both {} and {} are on volumes of other nodes' names; choose one with \
                 LEVERET_DATA_DIR",
                first.display(),
                second.display()
            ))),
        }
    }

    fn are_mounted_nodes_empty(&self) -> bool {
        self.inside_mounted_nodes().iter().all(|directory| matches!(has_data(directory), Ok(false)))
    }

    /// Returns the data directory in each volume that is mounted on a node's directory.
    fn inside_mounted_nodes(&self) -> Vec<PathBuf> {
        let Some(base) = &self.base else { return Vec::new() };
        let is_node = |point: &&PathBuf| {
            let name = point.file_name().unwrap_or_default().to_string_lossy();
            let is_sibling = SIBLING_SUFFIXES.iter().any(|suffix| name.ends_with(suffix));
            point.parent() == Some(base.as_path())
                && (name.contains('@') || name == self.node_name)
                && !is_sibling
                && !point.is_file()
        };
        let nodes: BTreeSet<_> = self.mount_points.iter().filter(is_node).collect();
        nodes.into_iter().map(|node| node.join(OWN)).collect()
    }

    fn choose_beside_nodes(&self, warnings: &mut Vec<String>) -> Result<PathBuf, ConfigError> {
        let legacy = self.legacy.display();
        let current = self.current.display();
        let is_same = self.legacy.canonicalize().ok() == self.current.canonicalize().ok();
        let chosen = match (has_data(&self.legacy)?, has_data(&self.current)?) {
            (true, true) if !is_same => return Err(both_hold_data(&self.legacy, &self.current)),
            (_, true) => &self.current,
            (true, false) => {
                if self.current_is_provided() && !self.is_mounted(&self.legacy) {
                    warnings.push(format!(
                        "the existing data in {legacy} is used, not {current}; if only the latter outlives this container, stop \
                         the broker and move the data there"
                    ));
                }
                &self.legacy
            }
            // An empty `data` is left over from the old image, unless a volume was mounted there to
            // receive the data.
            (false, false) if self.is_mounted(&self.legacy) && !self.current_is_provided() => {
                &self.legacy
            }
            (false, false) => &self.current,
        };
        Ok(chosen.clone())
    }

    /// Returns whether the operator has selected the current directory with a variable or a mount.
    fn current_is_provided(&self) -> bool {
        self.current != self.usual || self.usual.ancestors().take(2).any(|at| self.is_mounted(at))
    }

    fn is_mounted(&self, directory: &Path) -> bool {
        self.mount_points.iter().any(|point| point == directory)
    }
}

/// Returns the data directories that a broker with this environment and no flags may use: normally
/// one, two if both hold data and the broker would refuse to start, and none if no setting names
/// one. The caller has already handled `LEVERET_DATA_DIR`.
pub fn candidates(environment: &[(String, String)]) -> Vec<PathBuf> {
    // The command may not be allowed to read the files. The broker reports any errors in them.
    let files = Files::default();
    let host = host_name();
    let given = variable(environment, "LEVERET_CONFIG").map(Path::new);
    let file = given.and_then(|file| {
        let table: toml::Table = toml::from_str(&files.read(file).ok()?.text).ok()?;
        table.get("data_dir")?.as_str().map(PathBuf::from)
    });
    let mut completed = environment.to_vec();
    let given = given.filter(|file| is_rabbitmq_file(file));
    let rabbitmq = Environment::complete(&mut completed, given, &files)
        .unwrap_or_else(|_| Environment::of(environment));
    match Container::of(&completed) {
        Some(container) => match container.data_dir(file, &mut Vec::new()) {
            Ok(directory) => vec![directory],
            Err(_) => {
                let inside = container.inside_mounted_nodes();
                [container.current, container.legacy].into_iter().chain(inside).collect()
            }
        },
        None if file.is_some() && !is_named_by_variable(environment) => Vec::from_iter(file),
        None => Vec::from_iter(rabbitmq.data_dir(&host).map(|named| {
            existing_or(named, &by_process_variables(environment, &host), &mut Vec::new())
        })),
    }
}

/// Returns the data directory outside the container image if only RabbitMQ's own variables in the
/// process environment count, as in version 0.1.0.
pub(super) fn by_process_variables(environment: &[(String, String)], host: &str) -> PathBuf {
    Environment::of(environment).data_dir(host).unwrap_or_else(|| Config::default().data_dir)
}

/// Returns `named`, unless it is new and `earlier` has data. `rabbitmq-env.conf`, `-sname` and
/// Bitnami's node name must not move an existing broker to an empty directory.
pub(super) fn existing_or(named: PathBuf, earlier: &Path, warnings: &mut Vec<String>) -> PathBuf {
    if has_data(&named).unwrap_or(true) || !has_data(earlier).unwrap_or(false) {
        return named;
    }
    warnings.push(format!(
        "the existing data in {} is used, not the new directory {}; move the data there, or choose \
         a directory with LEVERET_DATA_DIR",
        earlier.display(),
        named.display()
    ));
    earlier.to_owned()
}

/// Returns whether the process environment has one of RabbitMQ's variables for the data directory.
/// Those override leveret's file, whereas the same names in `rabbitmq-env.conf` do not.
pub(super) fn is_named_by_variable(environment: &[(String, String)]) -> bool {
    Environment::of(environment).data_dir("").is_some()
}

/// Returns a warning about directories with RabbitMQ's data, the newest first, if there are any.
fn unread_warning(nodes: &[PathBuf]) -> Option<String> {
    let (newest, older) = nodes.split_first()?;
    let more =
        if older.is_empty() { String::new() } else { format!(" (and {} more)", older.len()) };
    Some(format!(
        "{}{more} holds RabbitMQ data, which leveret neither reads nor changes; `leveret migrate` moves definitions and messages \
         from a running RabbitMQ",
        newest.display()
    ))
}

/// Returns the directories with RabbitMQ's data that a broker leaves unread, and warns about them.
/// In a container they may be on another volume than `data_dir`.
pub(super) fn unread_data(
    data_dir: &Path,
    container: Option<&Container>,
    warnings: &mut Vec<String>,
) -> Vec<PathBuf> {
    let others = container.into_iter().flat_map(|it| [it.current.as_path(), it.usual.as_path()]);
    let mut unread = Vec::new();
    for place in std::iter::once(data_dir).chain(others) {
        let mut nodes = rabbitmq_nodes::near(place);
        let warning = unread_warning(&nodes);
        nodes.retain(|node| !unread.contains(node));
        if !nodes.is_empty()
            && let Some(warning) = warning
        {
            warnings.push(warning);
        }
        unread.append(&mut nodes);
    }
    unread
}

/// Returns whether a broker has run in a directory. A reset leaves its stores under other names.
pub fn has_run_in(data_dir: &Path) -> bool {
    let mut entries = std::fs::read_dir(data_dir).into_iter().flatten().flatten();
    let retired = format!("{META}.");
    has_data(data_dir).unwrap_or(false)
        || entries.any(|entry| entry.file_name().to_string_lossy().starts_with(&retired))
}

fn has_data(directory: &Path) -> Result<bool, ConfigError> {
    for name in CONTENTS {
        match directory.join(name).try_exists() {
            Ok(false) => {}
            Ok(true) => return Ok(true),
            Err(error) if error.kind() == std::io::ErrorKind::NotADirectory => break,
            Err(error) => {
                return Err(unusable(format!(
                    "cannot determine whether {} holds data: {error}; correct that, or choose a directory with LEVERET_DATA_DIR",
                    directory.display()
                )));
            }
        }
    }
    Ok(false)
}

fn both_hold_data(first: &Path, second: &Path) -> ConfigError {
    unusable(format!(
        "both {} and {} hold data; move one of them away, or choose one with LEVERET_DATA_DIR",
        first.display(),
        second.display()
    ))
}

fn unusable(reason: String) -> ConfigError {
    ConfigError::Unusable { key: "data_dir", reason }
}

/// Returns the value of a variable. An empty value counts as unset.
fn variable<'a>(environment: &'a [(String, String)], name: &str) -> Option<&'a str> {
    let (_, value) = environment.iter().find(|(key, value)| key == name && !value.is_empty())?;
    Some(value)
}

#[cfg(test)]
mod tests;
