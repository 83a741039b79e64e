//! Keeps data directories and backups, which hold messages and password hashes, private to their
//! owner.
//!
//! Only files that this process's account owns are changed. A volume that belongs to another
//! account, as with `docker run --user` or a Kubernetes `fsGroup`, keeps its mode, and the files
//! in it are private all the same.

use rustix::fs::Mode;
use std::fs::{self, DirBuilder, File, Metadata, Permissions};
use std::io;
use std::os::unix::fs::{
    DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _,
};
use std::path::Path;
use tracing::{info, warn};

/// The permission bits of the group and of other accounts.
const NOT_OWNER: u32 = 0o077;

/// The bit of directories that are meant for several accounts, such as `/tmp`.
const STICKY: u32 = 0o1000;

/// The directories in a data directory. Repair and leaving a cluster add suffixes to these names.
const OWN_DIRECTORIES: [&str; 5] = ["deduplication", "history", "messages", "meta", "set-aside"];

/// The files in a data directory.
const OWN_FILES: [&str; 11] = [
    "cluster.damaged",
    "cluster.draft",
    "cluster.former",
    "cluster.joining",
    "cluster.json",
    "cluster.leaving",
    "delivered.draft",
    "delivered.json",
    "leveret.lock",
    "leveret.sock",
    "reserve",
];

/// Makes every file that this process creates private. RocksDB has no option for file modes, and
/// a socket is reachable before its mode can be changed.
pub(crate) fn restrict_umask() {
    let private = Mode::RWXG | Mode::RWXO;
    let inherited = rustix::process::umask(private);
    rustix::process::umask(inherited | private);
}

/// Creates a private directory and its missing parents. An existing directory is left unchanged.
pub(crate) fn create_dir(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)
}

/// Creates a private file, or truncates an existing one.
pub(crate) fn create_file(path: &Path) -> io::Result<File> {
    File::options().write(true).create(true).truncate(true).mode(0o600).open(path)
}

/// Removes the access of other accounts from the broker's files in `data_dir`, and from the
/// directory itself unless it has other uses. A failure is only logged, because some file systems
/// have no modes.
pub(crate) fn restrict(data_dir: &Path) {
    match restrict_own_entries(data_dir) {
        Ok(0) => {}
        Ok(files) => {
            info!(path = %data_dir.display(), files, "made the data private to this account");
        }
        Err(error) => warn!(
            path = %data_dir.display(), %error,
            "cannot make the data private; other accounts may be able to read it"
        ),
    }
}

/// Returns the number of changed files and directories.
fn restrict_own_entries(data_dir: &Path) -> io::Result<u64> {
    let top = fs::metadata(data_dir)?;
    let mut n_changed = 0;
    let mut has_other_uses = top.mode() & STICKY != 0;
    for entry in fs::read_dir(data_dir)? {
        let entry = entry?;
        let name = entry.file_name();
        let path = entry.path();
        let name = name.to_string_lossy();
        // A store may be a link to another disk, so links are followed at this level only.
        match fs::metadata(&path) {
            Ok(metadata) if is_own(&name, &metadata) => {
                n_changed += restrict_tree(&path, &metadata)?;
            }
            _ => has_other_uses |= name != "lost+found",
        }
    }
    if !has_other_uses {
        n_changed += restrict_one(data_dir, &top)?;
    }
    Ok(n_changed)
}

fn is_own(name: &str, metadata: &Metadata) -> bool {
    if metadata.is_dir() {
        OWN_DIRECTORIES.contains(&name.split_once('.').map_or(name, |(stem, _)| stem))
    } else {
        OWN_FILES.contains(&name)
    }
}

fn restrict_tree(path: &Path, metadata: &Metadata) -> io::Result<u64> {
    let mut n_changed = restrict_one(path, metadata)?;
    // Another account could swap the entries of its own directory for links.
    if metadata.is_dir() && is_owned(metadata) {
        for entry in fs::read_dir(path)? {
            let entry = entry?;
            let metadata = entry.metadata()?;
            if !metadata.is_symlink() {
                n_changed += restrict_tree(&entry.path(), &metadata)?;
            }
        }
    }
    Ok(n_changed)
}

fn restrict_one(path: &Path, metadata: &Metadata) -> io::Result<u64> {
    if !is_owned(metadata) || metadata.mode() & NOT_OWNER == 0 {
        return Ok(0);
    }
    fs::set_permissions(path, Permissions::from_mode(metadata.mode() & 0o7777 & !NOT_OWNER))?;
    Ok(1)
}

fn is_owned(metadata: &Metadata) -> bool {
    metadata.uid() == rustix::process::geteuid().as_raw()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::PathBuf;

    /// A directory whose files every account can read.
    struct Open(PathBuf);

    impl Open {
        fn new(name: &str, files: &[&str]) -> Self {
            let name = format!("leveret-private-{name}-{}", std::process::id());
            let top = std::env::temp_dir().join(name);
            for file in files.iter().map(|file| top.join(file)) {
                fs::create_dir_all(file.parent().unwrap()).unwrap();
                fs::write(&file, "x").unwrap();
                for path in file.ancestors().take_while(|path| path.starts_with(&top)) {
                    let mode = if path.is_dir() { 0o755 } else { 0o644 };
                    fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
                }
            }
            Self(top)
        }

        fn modes<const N: usize>(&self, paths: [&str; N]) -> [u32; N] {
            paths.map(|path| fs::metadata(self.0.join(path)).unwrap().mode() & 0o7777)
        }
    }

    impl Drop for Open {
        fn drop(&mut self) {
            let _ = fs::remove_dir_all(&self.0);
        }
    }

    #[test]
    fn existing_data_directory_becomes_private() {
        let files = ["messages/db/1.sst", "meta.damaged-1/LOG", "cluster.json", "lost+found/1"];
        let dir = Open::new("own", &files);
        restrict(&dir.0);
        assert_eq!(dir.modes(["", "messages/db", "lost+found"]), [0o700, 0o700, 0o755]);
        assert_eq!(dir.modes(files), [0o600, 0o600, 0o600, 0o644]);
    }

    #[test]
    fn directory_with_other_uses_keeps_its_mode_and_its_other_files() {
        let dir = Open::new("mixed", &["meta/CURRENT", "leveret.toml", "messages.txt"]);
        std::os::unix::fs::symlink(dir.0.join("leveret.toml"), dir.0.join("meta/link")).unwrap();
        restrict(&dir.0);
        assert_eq!(dir.modes(["", "leveret.toml", "messages.txt"]), [0o755, 0o644, 0o644]);
        assert_eq!(dir.modes(["meta", "meta/CURRENT"]), [0o700, 0o600]);
    }

    #[test]
    fn volume_of_another_account_keeps_its_mode() {
        let dir = Open::new("volume", &["meta/CURRENT"]);
        let other = rustix::process::geteuid().as_raw() + 1;
        if std::os::unix::fs::chown(&dir.0, Some(other), None).is_err() {
            eprintln!("not run: changing the owner needs root");
            return;
        }
        restrict(&dir.0);
        assert_eq!(dir.modes(["", "meta"]), [0o755, 0o700]);
    }
}
