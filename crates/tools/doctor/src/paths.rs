//! File names and paths, as every reader of a deployment needs them.

use std::path::{Path, PathBuf};

/// The names of RabbitMQ's files.
pub(super) const OWN_FILES: [&str; 5] =
    ["advanced.config", "enabled_plugins", "rabbitmq-env.conf", "rabbitmq.conf", "rabbitmq.config"];

pub(super) fn directory_of(path: &Path) -> &Path {
    path.parent().unwrap_or(path)
}

pub(super) fn lower_name(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().to_ascii_lowercase()
}

/// Joins a relative path to a directory, without `.` components in between.
pub(super) fn joined(directory: &Path, relative: &str) -> PathBuf {
    directory.join(relative).components().collect()
}
