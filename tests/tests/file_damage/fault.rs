//! The files of a data directory, and the ways to damage one.

use std::ffi::OsString;
use std::fs::{self, File};
use std::ops::Range;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use leveret_tests::power;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    Flip,
    Halve,
    Empty,
    Delete,
    Unreadable,
}

pub(super) const FAULTS: [Fault; 5] =
    [Fault::Flip, Fault::Halve, Fault::Empty, Fault::Delete, Fault::Unreadable];

/// The effect of a fault.
pub(super) struct Damage {
    /// The former content of the file, or of all files of the directory.
    pub(super) content: Vec<u8>,
    /// The part of it that is gone.
    pub(super) range: Range<usize>,
    /// The file with a bad sector. It stays open, so that no other file gets its inode.
    unreadable: Option<File>,
}

impl Fault {
    pub(super) fn apply(self, path: &Path) -> Damage {
        if path.is_dir() {
            let read = |file: &PathBuf| fs::read(path.join(file)).unwrap();
            let content: Vec<u8> = files_in(path).iter().flat_map(read).collect();
            fs::remove_dir_all(path).unwrap();
            return Damage { range: 0..content.len(), content, unreadable: None };
        }
        let content = if path.ends_with("reserve") { vec![0; 2] } else { fs::read(path).unwrap() };
        let at = target_offset(path, &content);
        let range = match self {
            Self::Flip | Self::Unreadable => at..at + 1,
            Self::Halve => content.len() / 2..content.len(),
            Self::Empty | Self::Delete => 0..content.len(),
        };
        let file = File::options().write(true).open(path).unwrap();
        // A valid address of another host must not come out.
        let bit = if path.ends_with("cluster.former") { 0x80 } else { 1 };
        match self {
            Self::Flip => {
                let flipped = content.get(at).map(|byte| byte ^ bit);
                file.write_all_at(flipped.as_slice(), at as u64).unwrap();
            }
            Self::Halve | Self::Empty => file.set_len(range.start as u64).unwrap(),
            Self::Delete => fs::remove_file(path).unwrap(),
            Self::Unreadable => {}
        }
        Damage { content, range, unreadable: (self == Self::Unreadable).then_some(file) }
    }
}

impl Damage {
    /// Returns the environment in which a process meets the bad sector, if there is one.
    pub(super) fn environment(&self) -> Vec<(&'static str, OsString)> {
        let Some(file) = &self.unreadable else { return Vec::new() };
        let file = file.metadata().unwrap();
        let sector = format!("{}:{}:{}", file.dev(), file.ino(), self.range.start);
        vec![("LD_PRELOAD", power::library().into()), ("LEVERET_BAD_SECTOR", sector.into())]
    }
}

/// Returns the offset of a byte that matters: a number that names the file's format or owner, or
/// else the first byte in use from a third of the file on.
fn target_offset(path: &Path, content: &[u8]) -> usize {
    let after = |text: &[u8]| {
        content.windows(text.len()).position(|window| window == text).map(|at| at + text.len())
    };
    let number = match path.file_name().and_then(|name| name.to_str()) {
        Some("cluster.json") => after(b"\"node\": "),
        Some("FORMAT") => after(b"\nid "),
        _ => None,
    };
    number.or_else(|| (content.len() / 3..content.len()).find(|at| content[*at] != 0)).unwrap_or(0)
}

/// Returns the relative paths of the regular files in a directory and its subdirectories.
pub(super) fn files_in(directory: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in fs::read_dir(directory).unwrap().map(Result::unwrap) {
        let name = PathBuf::from(entry.file_name());
        if entry.path().is_dir() {
            files.extend(files_in(&entry.path()).iter().map(|file| name.join(file)));
        } else if entry.path().is_file() {
            files.push(name);
        }
    }
    files.sort();
    files
}

/// Returns a file's path with `N` in place of its number.
pub(super) fn kind_of(file: &Path) -> String {
    let name = file.file_name().unwrap().to_str().unwrap();
    let general = |part: &str| {
        let word = part.trim_end_matches(['.', '-']);
        let is_number = word.bytes().all(|byte| byte.is_ascii_hexdigit());
        if is_number { part.replace(word, "N") } else { part.to_owned() }
    };
    let name: String = name.split_inclusive(['.', '-']).map(general).collect();
    file.with_file_name(name).display().to_string()
}

pub(super) fn copy_directory(from: &Path, to: &Path) {
    for file in files_in(from) {
        let source = from.join(&file);
        let target = to.join(&file);
        fs::create_dir_all(target.parent().unwrap()).unwrap();
        if file.ends_with("reserve") {
            File::create(target).unwrap().set_len(source.metadata().unwrap().len()).unwrap();
        } else {
            fs::copy(source, target).unwrap();
        }
    }
}
