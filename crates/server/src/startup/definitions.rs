//! Imports the configured definitions files at startup, before any client can connect.

use super::metadata::{FOLDER, initial_commands, topology_config};
use crate::config::files::has_extension;
use crate::config::{Config, Definitions};
use leveret_engine::command::{UserSpec, VhostSpec};
use leveret_engine::{BrokerError, Command, Topology};
use leveret_management::{DefinitionNote, State, decode_text, examine_definitions};
use serde_json::Value;
use sha2::{Digest as _, Sha256};
use std::fmt::Write as _;
use std::io;
use std::path::{Path, PathBuf};
use tracing::info;

/// The global parameter that stores the hash of the imported files.
// rabbitmq: definitions.skip_if_unchanged
const HASH: &str = "imported_definition_hash_value";

/// The maximum file size in bytes, enough for several million queues.
const FILE_BYTES_MAX: u64 = 1024 * 1024 * 1024;

/// An error in importing definitions.
#[derive(Debug, thiserror::Error)]
pub enum DefinitionsError {
    /// A file cannot be read.
    #[error("cannot read definitions from {}: {source}", path.display())]
    Unreadable {
        /// The file or directory.
        path: PathBuf,
        /// The system error.
        source: io::Error,
    },
    /// The file's contents were rejected.
    #[error("definitions in {}: {reason}", path.display())]
    Refused {
        /// The file.
        path: PathBuf,
        /// The reason.
        reason: String,
    },
    /// The hash of the imported files cannot be stored.
    #[error("cannot store the hash of the definitions: {0}")]
    Hash(BrokerError),
}

/// Imports all configured files.
///
/// # Errors
/// Names the first file that cannot be read or is rejected.
pub(super) async fn load(state: &State, config: &Definitions) -> Result<(), DefinitionsError> {
    if config.load.is_empty() {
        return Ok(());
    }
    let files = read_configured(config)?;
    let hash = hash(&files);
    if config.skip_if_unchanged && stored_hash(state).as_deref() == Some(&hash) {
        info!("definitions are unchanged since the last start; skipping the import");
        return Ok(());
    }
    for (path, bytes) in &files {
        leveret_management::import_definitions(state, bytes)
            .await
            .map_err(|reason| DefinitionsError::Refused { path: path.clone(), reason })?;
        info!(file = %path.display(), "definitions imported");
    }
    if config.skip_if_unchanged {
        let command =
            Command::PutGlobalParameter { name: HASH.into(), value: hash.as_str().into() };
        state.propose.propose_command(command.into()).await.map_err(DefinitionsError::Hash)?;
    }
    Ok(())
}

/// Imports the configured files into an in-memory topology. Returns each path with the entries that
/// an import would skip. If the data directory has data, the vhosts and users that a file refers to
/// are assumed to exist.
///
/// # Errors
/// Names the first file that cannot be read or would be rejected.
pub(crate) fn check(
    config: &Config,
) -> Result<Vec<(PathBuf, Vec<DefinitionNote>)>, DefinitionsError> {
    let mut topology = new_topology(config);
    let mut checked = Vec::new();
    let has_data = config.data_dir.join(FOLDER).is_dir();
    for (path, bytes) in read_configured(&config.definitions)? {
        if has_data {
            assume_referenced_objects(&mut topology, &bytes);
        }
        let refused = |reason| DefinitionsError::Refused { path: path.clone(), reason };
        let (changed, notes) = examine_definitions(topology, &bytes).map_err(refused)?;
        if let Some(fatal) = notes.iter().find(|note| note.is_fatal) {
            return Err(refused(fatal.to_string()));
        }
        topology = changed;
        checked.push((path, notes));
    }
    Ok(checked)
}

/// Returns the topology of a new broker before it imports definitions.
pub(crate) fn new_topology(config: &Config) -> Topology {
    let mut topology = Topology::new(topology_config(config, 0));
    if config.definitions.create_default_user {
        for command in initial_commands(config) {
            // The start reports an invalid default.
            let _ = topology.apply_command(&command);
        }
    }
    topology
}

/// Creates the vhosts and users that a document refers to.
pub(crate) fn assume_referenced_objects(topology: &mut Topology, document: &[u8]) {
    let document: Value = serde_json::from_str(&decode_text(document)).unwrap_or_default();
    let sections = document.as_object().into_iter().flat_map(|sections| sections.values());
    for entry in sections.filter_map(Value::as_array).flatten() {
        let vhost = entry["vhost"]
            .as_str()
            .map(|name| Command::PutVhost(VhostSpec { name: name.into(), ..VhostSpec::default() }));
        let user = entry["user"].as_str().map(|name| {
            Command::PutUser(UserSpec { name: name.into(), password: None, tags: Vec::new() })
        });
        for command in vhost.into_iter().chain(user) {
            // An invalid name is reported later, by the import that uses it.
            let _ = topology.apply_command(&command.into());
        }
    }
}

fn read_configured(config: &Definitions) -> Result<Vec<File>, DefinitionsError> {
    let mut files = Vec::new();
    for named in &config.load {
        files.extend(read_all(Path::new(named))?);
    }
    Ok(files)
}

fn stored_hash(state: &State) -> Option<String> {
    let mut stored = None;
    state.registry.with_topology(&mut |topology| {
        let value = topology.global_parameter(HASH);
        stored = value.and_then(|value| value.as_str()).map(str::to_owned);
    });
    stored
}

/// A file's path and contents.
type File = (PathBuf, Vec<u8>);

/// Reads a file, or the `*.json` files of a directory in name order.
pub(crate) fn read_all(path: &Path) -> Result<Vec<File>, DefinitionsError> {
    let unreadable =
        |path: &Path, source| DefinitionsError::Unreadable { path: path.into(), source };
    if !path.is_dir() {
        return Ok(vec![read(path).map_err(|source| unreadable(path, source))?]);
    }
    let mut names = Vec::new();
    for entry in std::fs::read_dir(path).map_err(|source| unreadable(path, source))? {
        let entry = entry.map_err(|source| unreadable(path, source))?.path();
        if has_extension(&entry, "json") {
            names.push(entry);
        }
    }
    names.sort();
    names.into_iter().map(|path| read(&path).map_err(|source| unreadable(&path, source))).collect()
}

fn read(path: &Path) -> io::Result<File> {
    let bytes = std::fs::metadata(path)?.len();
    if bytes > FILE_BYTES_MAX {
        return Err(io::Error::other(format!("the file is too large ({bytes} bytes)")));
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
        let _ = write!(text, "{byte:02x}");
        text
    })
}
