//! The folder `set-aside` of the data directory: the messages of copies whose history was given up, a file for each copy and
//! a line of JSON for each message. The broker only writes them; reading and removing them is for people.

use std::fs::{self, File};
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};

use leveret_management::message_json;
use leveret_node::OldCopy;
use tracing::warn;

/// Characters of a queue's name in that of its file, at most: file systems take 255 bytes.
const NAME_CHARS_MAX: usize = 100;

/// Why a copy is not in a safe place.
#[derive(Debug, thiserror::Error)]
#[error("the messages of a copy that is given up cannot be written to {file}: {source}")]
pub(super) struct NotSetAside {
    file: PathBuf,
    source: io::Error,
}

/// Writes the messages of a copy to a file, and waits until that is on disk. After a crash the same file is written again.
pub(super) fn save(data_dir: &Path, copy: OldCopy<'_>) -> Result<(), NotSetAside> {
    let (vhost, queue) = copy.names();
    let plain = |c: char| if c.is_ascii_alphanumeric() || "-.".contains(c) { c } else { '_' };
    let name: String = queue.chars().map(plain).take(NAME_CHARS_MAX).collect();
    let folder = data_dir.join("set-aside");
    let file = folder.join(format!("{}-{name}.jsonl", copy.slot));
    let write = || {
        fs::create_dir_all(&folder)?;
        let messages = write_lines(&File::create(&file)?, copy)?;
        File::open(&folder)?.sync_all()?;
        File::open(data_dir)?.sync_all()?;
        Ok(messages)
    };
    let messages = write().map_err(|source| NotSetAside { file: file.clone(), source })?;
    warn!(
        %vhost, %queue, messages, file = %file.display(),
        "a mirror that lacked messages has taken this queue over, or the metadata does not know the queue, so what was here is set aside: \
         `leveret ctl publish_file QUEUE FILE` publishes it again, also what was consumed since"
    );
    Ok(())
}

/// Says how many lines there are.
fn write_lines(file: &File, copy: OldCopy<'_>) -> io::Result<u64> {
    let (mut out, mut n) = (BufWriter::new(file), 0);
    for message in copy {
        writeln!(out, "{}", message_json(&message.map_err(io::Error::other)?))?;
        n += 1;
    }
    out.flush()?;
    file.sync_all()?;
    Ok(n)
}
