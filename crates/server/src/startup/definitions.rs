//! Imports the configured definitions at startup, before any client can connect.

mod download;

pub(crate) use download::Download;

use crate::config::data_files::META;
use crate::config::definitions::{
    DefinitionsError, File, assume_referenced_objects, read_configured,
};
use crate::config::topology::dry_run_topology;
use leveret_config::Config;
use leveret_engine::Command;
use leveret_management::{DefinitionNote, Management, examine_definitions};
use sha2::{Digest as _, Sha256};
use std::fmt::Write as _;
use std::path::PathBuf;
use tracing::info;

/// The global parameter that stores the hash of the imported files.
// rabbitmq: definitions.skip_if_unchanged
const HASH: &str = "imported_definition_hash_value";

/// Imports all configured files, and then the document of the URL.
///
/// # Errors
/// Names the first file that cannot be read or is rejected.
pub(super) async fn load(state: &Management, whole: &Config) -> Result<(), DefinitionsError> {
    let config = &whole.definitions;
    if !config.has_sources() {
        return Ok(());
    }
    let mut files = read_configured(config)?;
    if let Some(download) = Download::new(whole)? {
        files.push(download.fetch().await?);
    }
    let hash = hash(&files);
    if config.skip_if_unchanged && stored_hash(state).as_deref() == Some(&hash) {
        info!("definitions are unchanged since the last start; skipping the import");
        return Ok(());
    }
    for (path, bytes) in &files {
        state
            .import_definitions(bytes)
            .await
            .map_err(|reason| DefinitionsError::Refused { path: path.clone(), reason })?;
        info!(file = %path.display(), "definitions imported");
    }
    if config.skip_if_unchanged {
        let command =
            Command::PutGlobalParameter { name: HASH.into(), value: hash.as_str().into() };
        state.admin.propose(command.into()).await.map_err(DefinitionsError::Hash)?;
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
    let mut topology = dry_run_topology(config);
    let mut checked = Vec::new();
    let has_data = config.data_dir.join(META).is_dir();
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

fn stored_hash(state: &Management) -> Option<String> {
    let mut stored = None;
    state.admin.with_topology(&mut |topology| {
        let value = topology.global_parameter(HASH);
        stored = value.and_then(|value| value.as_str()).map(str::to_owned);
    });
    stored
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
