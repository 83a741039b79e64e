//! Reads configuration files as the broker sees them: on this machine, or through the mounts of a
//! container that `leveret doctor` examines.

use super::error::ConfigError;
use leveret_text::decode_text;
use std::collections::BTreeSet;
use std::io::{ErrorKind, Read as _};
use std::path::{Component, Path, PathBuf};

/// The configuration directory of RabbitMQ's image.
pub const HOME: &str = "/etc/rabbitmq";

/// The configuration directories of Bitnami's image. The first overrides the second.
pub(super) const BITNAMI_HOMES: [&str; 2] =
    ["/bitnami/rabbitmq/conf", "/opt/bitnami/rabbitmq/etc/rabbitmq"];

/// The maximum size of a configuration file in bytes. A larger file stops the start.
pub(super) const FILE_BYTES_MAX: u64 = 1024 * 1024;

/// The kernel's list of this process's mounts.
pub(super) const MOUNT_TABLE: &str = "/proc/self/mountinfo";

/// A view of the file system. The default is this machine's.
#[derive(Clone, Debug, Default)]
pub struct Files {
    mounts: Option<Vec<Mount>>,
}

/// A file or directory of this machine that appears at another path.
#[derive(Clone, Debug)]
pub struct Mount {
    /// The path that the broker uses.
    pub target: PathBuf,
    /// The path on this machine, or `None` for a volume that cannot be inspected.
    pub source: Option<PathBuf>,
}

/// A line of [`MOUNT_TABLE`].
pub(super) struct MountEntry<'a> {
    /// The mounted directory's path within its file system.
    pub(super) root: &'a str,
    pub(super) point: PathBuf,
    pub(super) is_writable: bool,
}

impl<'a> MountEntry<'a> {
    pub(super) fn parse(line: &'a str) -> Option<Self> {
        let mut fields = line.split(' ').skip(3);
        let root = fields.next()?;
        let point = PathBuf::from(fields.next()?.replace("\\040", " "));
        let is_writable = fields.next()?.starts_with("rw");
        Some(Self { root, point, is_writable })
    }
}

/// The decoded text of a file.
#[derive(Debug)]
pub struct TextFile {
    /// The path on this machine, for messages.
    pub path: PathBuf,
    pub text: String,
}

impl Files {
    /// Returns a view in which only the mounts exist. Of equal targets, the last one counts.
    pub fn mounted(mounts: Vec<Mount>) -> Self {
        Self { mounts: Some(mounts) }
    }

    /// Returns whether the view is this machine's.
    pub(super) fn is_local(&self) -> bool {
        self.mounts.is_none()
    }

    /// Returns the path on this machine, if the view has one.
    pub fn locate(&self, path: &Path) -> Option<PathBuf> {
        let Some(mounts) = &self.mounts else { return Some(path.to_owned()) };
        // `..` must not lead out of a mount, to this machine's other files.
        let path = if path.is_absolute() { absolute(path) } else { path.to_owned() };
        let covering = mounts.iter().filter(|mount| path.starts_with(&mount.target));
        let mount = covering.max_by_key(|mount| mount.target.components().count())?;
        let mut located = mount.source.clone()?;
        located.extend(path.strip_prefix(&mount.target).ok()?);
        Some(located)
    }

    /// Returns whether a file exists. One that cannot be inspected does, so that reading it fails.
    pub(super) fn is_file(&self, path: &Path) -> bool {
        match self.locate(path).map(std::fs::metadata) {
            // Docker mounts an empty directory in place of a missing file.
            Some(Ok(found)) => !found.is_dir(),
            Some(Err(error)) => !is_absence(&error),
            None => false,
        }
    }

    /// Returns the mount points. Comparing device numbers would not find them, because Docker
    /// volumes usually share one file system.
    pub(super) fn mount_points(&self) -> Vec<PathBuf> {
        if let Some(mounts) = &self.mounts {
            return mounts.iter().map(|mount| mount.target.clone()).collect();
        }
        let table = std::fs::read_to_string(MOUNT_TABLE).unwrap_or_default();
        table.lines().filter_map(MountEntry::parse).map(|entry| entry.point).collect()
    }

    /// Returns the entries of a directory in name order. A missing directory has none.
    pub fn list(&self, directory: &Path) -> Result<BTreeSet<PathBuf>, ConfigError> {
        let targets = self.mounts.iter().flatten().map(|mount| mount.target.clone());
        let mut found: BTreeSet<_> = targets.filter(|it| it.parent() == Some(directory)).collect();
        let Some(located) = self.locate(directory) else { return Ok(found) };
        let unreadable = |source| ConfigError::Unreadable { path: located.clone(), source };
        match std::fs::read_dir(Path::new(".").join(&located)) {
            Ok(entries) => {
                for entry in entries {
                    found.insert(directory.join(entry.map_err(unreadable)?.file_name()));
                }
            }
            Err(error) if is_absence(&error) => {}
            Err(error) => return Err(unreadable(error)),
        }
        Ok(found)
    }

    /// Returns the files that match a pattern with `*` and `?` in its last component, sorted.
    pub fn matching(&self, pattern: &Path) -> Result<Vec<PathBuf>, ConfigError> {
        let name = |path: &Path| path.file_name().unwrap_or_default().as_encoded_bytes().to_vec();
        let wanted = name(pattern);
        let mut found = vec![pattern.to_owned()];
        if wanted.iter().any(|byte| b"*?".contains(byte)) {
            let all = self.list(pattern.parent().unwrap_or(pattern))?;
            found = all.into_iter().filter(|path| matches(&wanted, &name(path))).collect();
        }
        found.retain(|path| self.is_file(path));
        Ok(found)
    }

    /// Reads and decodes a file of at most [`FILE_BYTES_MAX`].
    pub fn read(&self, path: &Path) -> Result<TextFile, ConfigError> {
        let Some(path) = self.locate(path) else {
            let source = ErrorKind::NotFound.into();
            return Err(ConfigError::Unreadable { path: path.to_owned(), source });
        };
        let mut bytes = Vec::new();
        let read = std::fs::File::open(&path)
            .and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes));
        match read {
            Ok(n) if n as u64 <= FILE_BYTES_MAX => {
                Ok(TextFile { path, text: decode_text(&bytes).into_owned() })
            }
            Ok(_) => Err(ConfigError::Unreadable { path, source: ErrorKind::FileTooLarge.into() }),
            Err(source) => Err(ConfigError::Unreadable { path, source }),
        }
    }
}

/// Returns whether a path has an extension, in any letter case.
pub fn has_extension(path: &Path, extension: &str) -> bool {
    path.extension().is_some_and(|found| found.eq_ignore_ascii_case(extension))
}

fn is_absence(error: &std::io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory)
}

/// Matches a name against a pattern with `*` and `?`, in any letter case.
fn matches(pattern: &[u8], name: &[u8]) -> bool {
    // `reached[n]`: the pattern so far matches the first `n` bytes.
    let mut reached: Vec<bool> = (0..=name.len()).map(|n| n == 0).collect();
    for wanted in pattern {
        let before = reached.clone();
        reached[0] &= *wanted == b'*';
        for (at, byte) in name.iter().enumerate() {
            reached[at + 1] = match wanted {
                b'*' => reached[at] || before[at + 1],
                _ => before[at] && (*wanted == b'?' || wanted.eq_ignore_ascii_case(byte)),
            };
        }
    }
    reached[name.len()]
}

/// Returns an absolute path without `.` and `..`.
pub fn absolute(path: &Path) -> PathBuf {
    let mut result = PathBuf::from("/");
    for component in path.components() {
        match component {
            Component::Normal(name) => result.push(name),
            Component::ParentDir => _ = result.pop(),
            _ => {}
        }
    }
    result
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcards_match_whole_names() {
        for (pattern, name, expected) in [
            ("*.conf", "10-a.CONF", true),
            ("*.conf", "a.conf.bak", false),
            ("?0-*a*", "10-a", true),
            ("a?", "a", false),
        ] {
            assert_eq!(matches(pattern.as_bytes(), name.as_bytes()), expected, "{pattern} {name}");
        }
    }

    #[test]
    fn innermost_mount_decides() {
        let mount = |target: &str, source: Option<&str>| Mount {
            target: target.into(),
            source: source.map(PathBuf::from),
        };
        let files = Files::mounted(vec![
            mount("/etc/a", Some("file")),
            mount("/etc", Some("all")),
            mount("/etc/volume", None),
        ]);
        let located = ["/etc/a", "/etc/b/c", "/etc/volume/d", "/etc/../proc"];
        let located = located.map(|path| files.locate(Path::new(path)));
        assert_eq!(located, [Some("file".into()), Some("all/b/c".into()), None, None]);
    }
}
