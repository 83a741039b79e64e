//! The file `history/log`: a header, and then one checksummed line of JSON per change. It is
//! appended to, and rewritten when most of its lines are out of date.
//!
//! Unlike the stores, it fails open: a failed write is repeated later, and a damaged file is set
//! aside once its intact lines have been read.
//!
//! The header is `leveret history 1`. Each further line has the CRC-32C of its JSON in eight
//! hexadecimal digits, a space, and one of these objects:
//!
//! - `{"record":{"event":…}}`: a timeline entry as in the HTTP API, whose id is a hash of its
//!   content. Of two with the same id, the higher count stays.
//! - `{"record":{"period":…}}`: one node's peaks for a minute or for ten. Of two for the same
//!   period, the higher value of each figure stays.
//! - `{"run":…}`: `alive_at` and `is_stopped`, at the end of each write. A start that finds a last
//!   one without `is_stopped` records a crash.

use crate::config::data_files::HISTORY;
use crate::monitor::resources;
use crate::storage::private;
use leveret_engine::Timestamp;
use leveret_management::history::{Archive, Record};
use serde::{Deserialize, Serialize};
use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, BufWriter, Read as _, Write};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use tracing::{info, warn};

/// The first line, with the version of the format.
const HEADER: &[u8] = b"leveret history 1\n";

/// The start of the first line in every version.
const HEADER_START: &[u8] = b"leveret history ";

/// The file is rewritten at twice the size of its current records, plus this many bytes.
const SLACK_BYTES: u64 = 1 << 20;

/// The free disk space that is left to the stores, in bytes. Below it, only starts and stops are
/// written.
const FREE_BYTES_MIN: u64 = 32 << 20;

/// The longest line that is read, in bytes. A longer one counts as damaged.
const LINE_BYTES_MAX: u64 = 1 << 20;

/// The number of records that are read before they are merged.
const BATCH_RECORDS: usize = 4096;

/// The state of the process that wrote the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Run {
    /// The time of the write, in Unix milliseconds.
    pub(super) alive_at: u64,
    pub(super) is_stopped: bool,
}

impl Run {
    pub(super) fn alive(now: Timestamp) -> Self {
        Self { alive_at: now.0, is_stopped: false }
    }

    pub(super) fn stopped(now: Timestamp) -> Self {
        Self { alive_at: now.0, is_stopped: true }
    }
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Line {
    Run(Run),
    Record(Record),
}

/// The writer of the history file.
pub(super) struct HistoryFile {
    folder: PathBuf,
    /// The length of the valid content, or 0 if the file must be written anew.
    len: u64,
    /// The length that the file had or would have had right after a rewrite.
    live_len: u64,
    /// The version of the archive that the file has.
    version: u64,
    is_failing: bool,
    disk_free: fn(&Path) -> Option<u64>,
}

/// The result of reading the file.
#[derive(Default)]
struct Contents {
    run: Option<Run>,
    /// The end of the last intact line.
    len: u64,
    n_lines: u64,
    is_damaged: bool,
}

impl HistoryFile {
    /// Merges the file into `archive`, which must be empty. Also returns the last state of the
    /// previous process.
    pub(super) fn open(data_dir: &Path, archive: &Archive, now: Timestamp) -> (Self, Option<Run>) {
        let folder = data_dir.join(HISTORY);
        let mut contents = Contents::default();
        let path = folder.join("log");
        let aside = folder.join("log.damaged");
        let error = read(&path, archive, now, &mut contents).err();
        let error = error.filter(|error| error.kind() != io::ErrorKind::NotFound);
        if contents.is_damaged || error.is_some() {
            let is_kept = fs::rename(&path, &aside).is_ok();
            warn!(
                file = %path.display(), error = error.map(|it| it.to_string()),
                set_aside = is_kept.then(|| aside.display().to_string()),
                "the history file is damaged or of another version; continuing with its intact records"
            );
            contents = Contents { run: contents.run, ..Contents::default() };
        }
        let records = archive.changes_since(0);
        let Contents { run, len, n_lines, .. } = contents;
        let live_len = len / n_lines.max(1) * records.len() as u64;
        let version = records.last().map_or(0, |(version, _)| *version);
        let disk_free = resources::disk_free;
        (Self { folder, len, live_len, version, is_failing: false, disk_free }, run)
    }

    /// Writes the changes of the archive, unless the disk is nearly full. Does not fsync.
    pub(super) fn save(&mut self, archive: &Archive, run: Run) {
        let result = self.write(archive, run).map(drop);
        self.report(result);
    }

    /// Like [`Self::save`], for a start or a stop: writes `run` even to a nearly full disk, so that
    /// crashes are told from stops, and fsyncs.
    pub(super) fn mark(&mut self, archive: &Archive, run: Run) {
        let written = self.write(archive, run).or_else(|error| match self.len {
            0 => Err(error),
            _ => self.append(Vec::new(), run),
        });
        self.report(written.and_then(|file| file.sync_data()));
    }

    fn write(&mut self, archive: &Archive, run: Run) -> io::Result<File> {
        let is_due = self.len == 0 || self.len > 2 * self.live_len + SLACK_BYTES;
        let needed = FREE_BYTES_MIN + if is_due { self.live_len } else { 0 };
        if self.folder.parent().and_then(self.disk_free).is_some_and(|free| free < needed) {
            return Err(io::Error::other("the disk is nearly full"));
        }
        if is_due {
            return self.rewrite(archive.changes_since(0), run);
        }
        self.append(archive.changes_since(self.version), run)
    }

    fn append(&mut self, changes: Vec<(u64, Record)>, run: Run) -> io::Result<File> {
        let file = File::options().write(true).open(self.folder.join("log"));
        let file = file.inspect_err(|error| {
            if error.kind() == io::ErrorKind::NotFound {
                self.len = 0;
            }
        })?;
        let mut bytes = Vec::new();
        let version = write_lines(&mut bytes, changes, run)?;
        // A crash or a failed write may have left a partial line.
        if file.metadata()?.len() != self.len {
            file.set_len(self.len)?;
        }
        file.write_all_at(&bytes, self.len)?;
        self.len += bytes.len() as u64;
        self.version = self.version.max(version);
        Ok(file)
    }

    fn rewrite(&mut self, records: Vec<(u64, Record)>, run: Run) -> io::Result<File> {
        let draft = self.folder.join("log.draft");
        let write = || {
            private::create_dir(&self.folder)?;
            let mut out = BufWriter::new(private::create_file(&draft)?);
            out.write_all(HEADER)?;
            let version = write_lines(&mut out, records, run)?;
            let file = out.into_inner()?;
            file.sync_all()?;
            let len = file.metadata()?.len();
            fs::rename(&draft, self.folder.join("log"))?;
            io::Result::Ok((file, len, version))
        };
        let (file, len, version) = write().inspect_err(|_| drop(fs::remove_file(&draft)))?;
        (self.len, self.live_len, self.version) = (len, len, version);
        Ok(file)
    }

    fn report(&mut self, result: io::Result<()>) {
        let folder = self.folder.display();
        match (std::mem::replace(&mut self.is_failing, result.is_err()), result) {
            (false, Err(error)) => {
                warn!(%folder, %error, "cannot write the history; keeping it in memory meanwhile");
            }
            (true, Ok(())) => info!(%folder, "the history is written again"),
            _ => {}
        }
    }
}

/// Writes the records and then `run`. Returns the version of the last record, or 0.
fn write_lines(out: &mut impl Write, changes: Vec<(u64, Record)>, run: Run) -> io::Result<u64> {
    let version = changes.last().map_or(0, |(version, _)| *version);
    let records = changes.into_iter().map(|(_, record)| Line::Record(record));
    for line in records.chain([Line::Run(run)]) {
        let json = serde_json::to_string(&line)?;
        writeln!(out, "{:08x} {json}", crc32c::crc32c(json.as_bytes()))?;
    }
    Ok(version)
}

/// Merges the intact lines into `archive`. A partial last line is no damage.
fn read(path: &Path, archive: &Archive, now: Timestamp, found: &mut Contents) -> io::Result<()> {
    let mut file = BufReader::new(File::open(path)?);
    let mut line = Vec::new();
    let mut batch = Vec::new();
    let mut next_line = |line: &mut Vec<u8>| {
        line.clear();
        file.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', line)
    };
    let mut offset = next_line(&mut line)? as u64;
    found.is_damaged = line != HEADER;
    if found.is_damaged && line.starts_with(HEADER_START) {
        return Ok(());
    }
    found.len = offset;
    while next_line(&mut line)? > 0 {
        offset += line.len() as u64;
        match parse(&line) {
            Some(Line::Run(run)) => found.run = Some(run),
            Some(Line::Record(record)) => batch.push(record),
            None => {
                if line.ends_with(b"\n") {
                    // The line may have recorded the stop.
                    (found.is_damaged, found.run) = (true, None);
                }
                continue;
            }
        }
        found.is_damaged |= found.len + line.len() as u64 != offset;
        (found.len, found.n_lines) = (offset, found.n_lines + 1);
        if batch.len() == BATCH_RECORDS {
            archive.merge(std::mem::take(&mut batch), now);
        }
    }
    archive.merge(batch, now);
    Ok(())
}

fn parse(line: &[u8]) -> Option<Line> {
    let (checksum, json) = std::str::from_utf8(line).ok()?.strip_suffix('\n')?.split_once(' ')?;
    let is_intact = u32::from_str_radix(checksum, 16) == Ok(crc32c::crc32c(json.as_bytes()));
    is_intact.then(|| serde_json::from_str(json).ok()).flatten()
}

#[cfg(test)]
mod tests {
    use super::*;
    use leveret_config::testing::Tree;
    use leveret_engine::timeline::{Inbox, Note};

    const NOW: Timestamp = Timestamp(1000);

    /// Opens the file, and returns it with its archive and the last run.
    fn open(tree: &Tree) -> (HistoryFile, Archive, Option<Run>) {
        let archive = Archive::default();
        let (file, run) = HistoryFile::open(&tree.0, &archive, NOW);
        (HistoryFile { disk_free: |_| None, ..file }, archive, run)
    }

    fn add(archive: &Archive, n_messages: u64) {
        let inbox = Inbox::default();
        inbox.note(Note::purged(n_messages, NOW));
        archive.collect(&inbox, NOW);
    }

    /// Returns a data directory whose history has three events and a clean stop.
    fn filled() -> (Tree, PathBuf) {
        let tree = Tree::with(&[("other", "")]);
        let (mut file, archive, _) = open(&tree);
        for n in [11, 22, 33] {
            add(&archive, n);
            file.save(&archive, Run::alive(NOW));
        }
        file.mark(&archive, Run::stopped(NOW));
        let path = tree.0.join("history/log");
        (tree, path)
    }

    /// Peers exchange the JSON of these records too.
    #[test]
    fn lines_keep_their_released_bytes() {
        let released: &[u8] = include_bytes!("../../fixtures/0.3.0-history.txt");
        let (mut records, mut last_run) = (Vec::new(), None);
        for line in released[HEADER.len()..].split_inclusive(|byte| *byte == b'\n') {
            match parse(line).unwrap() {
                Line::Record(record) => records.push((0, record)),
                Line::Run(run) => last_run = Some(run),
            }
        }
        let mut written = HEADER.to_vec();
        write_lines(&mut written, records, last_run.unwrap()).unwrap();
        assert_eq!(String::from_utf8_lossy(&written), String::from_utf8_lossy(released));
    }

    #[test]
    fn file_that_is_cut_anywhere_opens_and_can_be_continued() {
        let (tree, path) = filled();
        assert_eq!(open(&tree).2, Some(Run::stopped(NOW)));
        let whole = fs::read(&path).unwrap();
        for len in (HEADER.len()..whole.len()).step_by(37) {
            fs::write(&path, &whole[..len]).unwrap();
            let (mut file, archive, run) = open(&tree);
            assert!(run.is_none_or(|run| !run.is_stopped), "{len}");
            add(&archive, 44);
            file.save(&archive, Run::alive(NOW));
            assert_eq!(open(&tree).1.changes_since(0).len(), archive.changes_since(0).len());
        }
        assert!(!path.with_extension("damaged").exists());
    }

    #[test]
    fn damaged_or_newer_file_is_set_aside_and_intact_records_stay() {
        let stopped = Some(Run::stopped(NOW));
        for (from, to, last_run, n_left) in [
            ("removed 22", "removed 23", stopped, 2),
            ("leveret history", "?everet history", stopped, 3),
            ("\"is_stopped\":true", "\"is_stopped\":tru?", None, 3),
            ("history 1", "history 2", None, 0),
        ] {
            let (tree, path) = filled();
            let damaged = fs::read_to_string(&path).unwrap().replace(from, to);
            fs::write(&path, &damaged).unwrap();
            let (mut file, archive, run) = open(&tree);
            file.save(&archive, Run::alive(NOW));
            assert_eq!((run, open(&tree).1.changes_since(0).len()), (last_run, n_left));
            assert_eq!(fs::read_to_string(path.with_extension("damaged")).unwrap(), damaged);
        }
    }

    #[test]
    fn nearly_full_disk_gets_only_the_stop_until_there_is_room() {
        let (tree, _) = filled();
        let (file, archive, _) = open(&tree);
        let mut file = HistoryFile { disk_free: |_| Some(FREE_BYTES_MIN - 1), ..file };
        add(&archive, 44);
        file.save(&archive, Run::alive(NOW));
        file.mark(&archive, Run::stopped(Timestamp(2000)));
        let (_, read, run) = open(&tree);
        assert_eq!((read.changes_since(0).len(), run), (3, Some(Run::stopped(Timestamp(2000)))));
        file.disk_free = |_| None;
        file.save(&archive, Run::alive(NOW));
        assert_eq!(open(&tree).1.changes_since(0).len(), 4);
    }

    #[test]
    fn file_is_rewritten_before_it_outgrows_its_records() {
        let (tree, path) = filled();
        let (mut file, archive, _) = open(&tree);
        (0..25_000).for_each(|_| file.save(&archive, Run::alive(NOW)));
        assert!(fs::metadata(&path).unwrap().len() < SLACK_BYTES / 2);
        assert_eq!(open(&tree).1.changes_since(0).len(), 3);
    }
}
