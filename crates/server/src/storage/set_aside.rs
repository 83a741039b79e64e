//! Quarantines the messages of discarded replicas in the `set-aside` directory: one file per
//! replica, one JSON line per message. The broker only writes these files. Operators republish or
//! delete them.

use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};

use leveret_management::extended_message_json;
use leveret_node::QuarantinedReplica;
use tracing::warn;

use super::private;

/// The maximum number of characters of the queue name in a file name. File systems allow 255 bytes.
const NAME_CHARS_MAX: usize = 100;

/// An error in writing a quarantine file.
#[derive(Debug, thiserror::Error)]
#[error("cannot write the messages of a discarded replica to {file}: {source}")]
pub(super) struct QuarantineError {
    file: PathBuf,
    source: io::Error,
}

/// Writes a replica's messages to a file and fsyncs it. After a crash, the same file is rewritten.
pub(super) fn save(
    data_dir: &Path,
    replica: QuarantinedReplica<'_>,
) -> Result<(), QuarantineError> {
    let (vhost, queue) = replica.names();
    let plain = |c: char| if c.is_ascii_alphanumeric() || "-.".contains(c) { c } else { '_' };
    let name: String = queue.chars().map(plain).take(NAME_CHARS_MAX).collect();
    let folder = data_dir.join("set-aside");
    let file = folder.join(format!("{}-{name}.jsonl", replica.slot));
    let write = || {
        private::create_dir(&folder)?;
        let messages = write_lines(&private::create_file(&file)?, replica)?;
        File::open(&folder)?.sync_all()?;
        File::open(data_dir)?.sync_all()?;
        Ok(messages)
    };
    let messages = write().map_err(|source| QuarantineError { file: file.clone(), source })?;
    warn!(
        %vhost, %queue, messages, file = %file.display(),
        "local messages were set aside because an out-of-sync replica took over the queue or the \
         metadata does not know it; `leveret ctl publish_file QUEUE FILE` republishes them, \
         including any consumed since"
    );
    Ok(())
}

/// Writes one line per message and returns their number.
fn write_lines(file: &File, mut replica: QuarantinedReplica<'_>) -> io::Result<u64> {
    let mut out = BufWriter::new(file);
    let mut n = 0;
    while let Some(next) = replica.next_extended() {
        let (message, sections) = next.map_err(io::Error::other)?;
        writeln!(out, "{}", extended_message_json(&message, sections.view()))?;
        n += 1;
    }
    out.flush()?;
    file.sync_all()?;
    Ok(n)
}
