//! Definitions at the start: reads the files that the configuration names and hands them to management's import, before
//! the first client can come in.

use super::kept::{FOLDER, topology_config};
use crate::config::{Config, Definitions};
use leveret_engine::command::{UserSpec, VhostSpec};
use leveret_engine::{BrokerError, Command, Timestamp, Topology};
use leveret_management::State;
use serde_json::Value;
use sha2::{Digest as _, Sha256};
use std::fmt::Write as _;
use std::io;
use std::path::{Path, PathBuf};
use tracing::info;

/// The global parameter that keeps the hash of what was taken in.
// rabbitmq: definitions.skip_if_unchanged
const HASH: &str = "imported_definition_hash_value";

/// The largest file, in bytes: some million queues.
const FILE_BYTES_MAX: u64 = 1024 * 1024 * 1024;

/// Why definitions are not taken in. The text is for the person who starts the broker.
#[derive(Debug, thiserror::Error)]
pub enum DefinitionsError {
    /// A file cannot be read.
    #[error("cannot read definitions from {}: {source}", path.display())]
    Unreadable {
        /// The file or directory.
        path: PathBuf,
        /// What the system said.
        source: io::Error,
    },
    /// What is in it is refused.
    #[error("definitions in {}: {reason}", path.display())]
    Refused {
        /// The file.
        path: PathBuf,
        /// Why.
        reason: String,
    },
    /// That they were taken in cannot be kept.
    #[error("the hash of the definitions cannot be kept: {0}")]
    Hash(BrokerError),
}

/// Takes in every file that is named.
///
/// # Errors
/// The first file that cannot be read or is refused.
pub(super) async fn load(state: &State, config: &Definitions) -> Result<(), DefinitionsError> {
    if config.load.is_empty() {
        return Ok(());
    }
    let files = read_named(config)?;
    let hash = hash(&files);
    if config.skip_if_unchanged && known_hash(state).as_deref() == Some(&hash) {
        info!("definitions are as they were at the last start");
        return Ok(());
    }
    for (path, bytes) in &files {
        leveret_management::import_definitions(state, bytes)
            .await
            .map_err(|reason| DefinitionsError::Refused { path: path.clone(), reason })?;
        info!(file = %path.display(), "definitions taken in");
    }
    if config.skip_if_unchanged {
        let command =
            Command::PutGlobalParameter { name: HASH.into(), value: hash.as_str().into() };
        state.propose.propose(command).await.map_err(DefinitionsError::Hash)?;
    }
    Ok(())
}

/// Whether a new broker can take in every file that is named, and which they are. One that has data already is taken to have
/// the vhosts and users that a file speaks of.
///
/// # Errors
/// The first file that cannot be read or would be refused.
pub(crate) fn check(config: &Config) -> Result<Vec<PathBuf>, DefinitionsError> {
    let mut topology = Topology::new(topology_config(config, 0));
    let mut paths = Vec::new();
    let has_data = config.data_dir.join(FOLDER).is_dir();
    for (path, bytes) in read_named(&config.definitions)? {
        if has_data {
            suppose(&mut topology, &bytes);
        }
        topology = leveret_management::rehearse_definitions(topology, &bytes)
            .map_err(|reason| DefinitionsError::Refused { path: path.clone(), reason })?;
        paths.push(path);
    }
    Ok(paths)
}

/// Makes the vhosts and users that a document speaks of.
fn suppose(topology: &mut Topology, document: &[u8]) {
    let document: Value = serde_json::from_slice(document).unwrap_or_default();
    let sections = document.as_object().into_iter().flat_map(|sections| sections.values());
    for entry in sections.filter_map(Value::as_array).flatten() {
        let vhost = entry["vhost"]
            .as_str()
            .map(|name| Command::PutVhost(VhostSpec { name: name.into(), ..VhostSpec::default() }));
        let user = entry["user"].as_str().map(|name| {
            Command::PutUser(UserSpec { name: name.into(), password: None, tags: Vec::new() })
        });
        for command in vhost.into_iter().chain(user) {
            // What does not fit is refused once more where it is used.
            let _refused = topology.apply(&command, Timestamp(0));
        }
    }
}

fn read_named(config: &Definitions) -> Result<Vec<File>, DefinitionsError> {
    let mut files = Vec::new();
    for named in &config.load {
        files.extend(read_all(Path::new(named))?);
    }
    Ok(files)
}

fn known_hash(state: &State) -> Option<String> {
    let mut known = None;
    state.registry.with_topology(&mut |topology| {
        let value = topology.global_parameter(HASH);
        known = value.and_then(|value| value.as_str()).map(str::to_owned);
    });
    known
}

/// Where it is and what is in it.
type File = (PathBuf, Vec<u8>);

/// The file, or every `*.json` of the directory by name.
fn read_all(path: &Path) -> Result<Vec<File>, DefinitionsError> {
    let unreadable =
        |path: &Path, source| DefinitionsError::Unreadable { path: path.into(), source };
    if !path.is_dir() {
        return Ok(vec![read(path).map_err(|source| unreadable(path, source))?]);
    }
    let mut names = Vec::new();
    for entry in std::fs::read_dir(path).map_err(|source| unreadable(path, source))? {
        let entry = entry.map_err(|source| unreadable(path, source))?.path();
        if entry.extension().is_some_and(|extension| extension == "json") {
            names.push(entry);
        }
    }
    names.sort();
    names.into_iter().map(|path| read(&path).map_err(|source| unreadable(&path, source))).collect()
}

fn read(path: &Path) -> io::Result<File> {
    let bytes = std::fs::metadata(path)?.len();
    if bytes > FILE_BYTES_MAX {
        return Err(io::Error::other(format!("{bytes} bytes are too many")));
    }
    Ok((path.to_owned(), std::fs::read(path)?))
}

fn hash(files: &[File]) -> String {
    let mut hash = Sha256::new();
    for (_, bytes) in files {
        hash.update((bytes.len() as u64).to_le_bytes());
        hash.update(bytes);
    }
    hash.finalize().iter().fold(String::new(), |mut text, byte| {
        let _infallible = write!(text, "{byte:02x}");
        text
    })
}
