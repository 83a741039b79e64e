//! Stores the keys of deduplication exchanges, in two append-only files for each exchange.
//!
//! ```text
//! record: version u8 | key 16 bytes | stamp u64 | expiry u64 | first 4 bytes of their SHA-256
//! ```
//!
//! A full file replaces the older one. The files are not fsynced: a key is written after its
//! message is durable, and a key that is lost or damaged only lets a duplicate through.

use std::collections::HashMap;
use std::fs::{self, File, OpenOptions};
use std::io::{self, BufReader, Read};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use leveret_cluster::wire::dedup::ExchangeName;
use leveret_engine::Timestamp;
use leveret_engine::exchange::deduplication::{Stamp, StampedKey};
use leveret_node::KeyStore;
use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use tracing::warn;

use super::{exit_on_failure, private};

/// The directory within the data directory.
const FOLDER: &str = "deduplication";

/// The extensions of an exchange's files, oldest first.
const EXTENSIONS: [&str; 2] = ["old", "new"];

const VERSION: u8 = 1;
const CHECKED_BYTES: usize = 33;
const RECORD_BYTES: usize = CHECKED_BYTES + 4;

/// The records from which a file replaces an older one whose keys have all expired.
const RECORDS_MIN: usize = 4096;

/// The key files in a data directory.
pub(crate) struct KeyFiles {
    folder: PathBuf,
    exchanges: Mutex<HashMap<ExchangeName, Files>>,
}

/// What is known of the files of one exchange.
#[derive(Default)]
struct Files {
    /// The records in the newer file.
    n_records: usize,
    /// When the last key of each file expires.
    expiries: [Timestamp; 2],
    /// Whether the last write has failed, which is logged once.
    is_failing: bool,
}

impl KeyFiles {
    pub(crate) fn new(data_dir: &Path) -> Self {
        Self { folder: data_dir.join(FOLDER), exchanges: Mutex::default() }
    }

    fn paths(&self, (vhost, name): &ExchangeName) -> [PathBuf; 2] {
        let digest = Sha256::digest(format!("{}:{vhost}{name}", vhost.len()));
        let stem: String = digest[..16].iter().map(|byte| format!("{byte:02x}")).collect();
        EXTENSIONS.map(|extension| self.folder.join(&stem).with_extension(extension))
    }

    fn write(&self, path: &Path, n_records: usize, keys: &[StampedKey]) -> io::Result<()> {
        if n_records == 0 {
            private::create_dir(&self.folder)?;
        }
        let file =
            OpenOptions::new().write(true).create(true).truncate(false).mode(0o600).open(path)?;
        let bytes: Vec<u8> = keys.iter().flat_map(encode).collect();
        // This overwrites a record that an earlier write has left incomplete.
        file.write_all_at(&bytes, (n_records * RECORD_BYTES) as u64)
    }

    /// Stops the process if it fails, because the keys would suppress a later exchange's messages.
    fn remove_files(&self, paths: impl IntoIterator<Item = PathBuf>) {
        let mut is_changed = false;
        for path in paths {
            match fs::remove_file(path) {
                Ok(()) => is_changed = true,
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => exit_on_failure(&error),
            }
        }
        if is_changed && let Err(error) = File::open(&self.folder).and_then(|it| it.sync_all()) {
            exit_on_failure(&error);
        }
    }
}

impl KeyStore for KeyFiles {
    fn load(&self, names: &[ExchangeName], restore: &mut dyn FnMut(&ExchangeName, &[StampedKey])) {
        let known: std::collections::HashSet<_> =
            names.iter().flat_map(|name| self.paths(name)).collect();
        let found = fs::read_dir(&self.folder).into_iter().flatten().flatten();
        self.remove_files(found.map(|entry| entry.path()).filter(|path| !known.contains(path)));
        for name in names {
            let mut files = Files::default();
            for (path, expiry) in self.paths(name).iter().zip(&mut files.expiries) {
                files.n_records = read(path, |key| {
                    *expiry = expiry_of(&key).max(*expiry);
                    restore(name, &[key]);
                });
            }
            self.exchanges.lock().insert(name.clone(), files);
        }
    }

    fn append(&self, name: &ExchangeName, keys: &[StampedKey], capacity: usize, now: Timestamp) {
        let [old, new] = self.paths(name);
        let mut exchanges = self.exchanges.lock();
        let files = exchanges.entry(name.clone()).or_default();
        let is_old_spent = files.n_records >= capacity || files.expiries[0] <= now;
        if is_old_spent && files.n_records >= RECORDS_MIN && fs::rename(&new, old).is_ok() {
            (files.n_records, files.expiries) = (0, [files.expiries[1], Timestamp(0)]);
        }
        let written = self.write(&new, files.n_records, keys);
        let was_failing = std::mem::replace(&mut files.is_failing, written.is_err());
        match written {
            Ok(()) => {
                files.n_records += keys.len();
                files.expiries[1] = keys.iter().map(expiry_of).fold(files.expiries[1], Ord::max);
            }
            Err(error) if !was_failing => {
                let vhost = &*name.0;
                let exchange = &*name.1;
                warn!(vhost, exchange, %error, "cannot store deduplication keys");
            }
            Err(_) => {}
        }
    }

    fn remove(&self, name: &ExchangeName) {
        self.exchanges.lock().remove(name);
        self.remove_files(self.paths(name));
    }
}

/// Passes on the intact keys of a file, and returns the number of its complete records.
fn read(path: &Path, mut restore: impl FnMut(StampedKey)) -> usize {
    let mut n_records = 0;
    let mut n_damaged = 0;
    let mut record = [0; RECORD_BYTES];
    let ended: io::Result<()> = File::open(path).map(BufReader::new).and_then(|mut file| {
        loop {
            file.read_exact(&mut record)?;
            n_records += 1;
            decode(&record).map_or_else(|| n_damaged += 1, &mut restore);
        }
    });
    let is_end = |kind| matches!(kind, io::ErrorKind::NotFound | io::ErrorKind::UnexpectedEof);
    let error = ended.err().filter(|error| !is_end(error.kind()));
    if n_damaged > 0 || error.is_some() {
        let path = path.display();
        warn!(%path, n_damaged, ?error, "cannot read deduplication keys; duplicates may be routed");
    }
    n_records
}

fn expiry_of(key: &StampedKey) -> Timestamp {
    key.expires_at.unwrap_or(Timestamp(u64::MAX))
}

fn encode(key: &StampedKey) -> [u8; RECORD_BYTES] {
    let mut record = [VERSION; RECORD_BYTES];
    record[1..17].copy_from_slice(&key.key);
    record[17..25].copy_from_slice(&key.stamp.0.to_le_bytes());
    record[25..CHECKED_BYTES].copy_from_slice(&expiry_of(key).0.to_le_bytes());
    let digest = Sha256::digest(&record[..CHECKED_BYTES]);
    record[CHECKED_BYTES..].copy_from_slice(&digest[..4]);
    record
}

fn decode(record: &[u8; RECORD_BYTES]) -> Option<StampedKey> {
    let number = |at: usize| record[at..].first_chunk().copied().map(u64::from_le_bytes);
    let expires_at = Some(Timestamp(number(25)?)).filter(|at| at.0 != u64::MAX);
    let key =
        StampedKey { key: *record[1..].first_chunk()?, stamp: Stamp(number(17)?), expires_at };
    (encode(&key) == *record).then_some(key)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn directory(test: &str) -> PathBuf {
        std::env::temp_dir().join(format!("leveret-keys-{test}-{}", std::process::id()))
    }

    fn name(exchange: &str) -> ExchangeName {
        ("/".into(), exchange.into())
    }

    fn keys(numbers: std::ops::Range<u64>, expires_at: Option<Timestamp>) -> Vec<StampedKey> {
        let key = |n| StampedKey { key: u128::from(n).to_le_bytes(), stamp: Stamp(n), expires_at };
        numbers.map(key).collect()
    }

    /// Returns a new store, and the keys that it has for `exchange`.
    fn restarted(directory: &Path, exchange: &str) -> (KeyFiles, Vec<StampedKey>) {
        let (store, mut found) = (KeyFiles::new(directory), Vec::new());
        store.load(&[name(exchange)], &mut |_, keys| found.extend(keys));
        (store, found)
    }

    #[test]
    fn files_keep_their_released_names_and_bytes() {
        let released: &[u8] = include_bytes!("../../fixtures/0.3.0-deduplication-keys.bin");
        let [_, path] = KeyFiles::new(Path::new("data")).paths(&name("a"));
        assert_eq!(path, Path::new("data/deduplication/87439125e210190488340966d024fa44.new"));
        let records = released.chunks(RECORD_BYTES);
        // A record decodes only if its key encodes to the same bytes.
        let found = records.map(|record| decode(record.try_into().unwrap()).unwrap());
        let found: Vec<_> = found.map(|key| (key.stamp.0, key.expires_at)).collect();
        assert_eq!(
            found,
            [
                (117_869_526_465_511_424, None),
                (117_869_526_465_904_640, Some(Timestamp(1_798_546_301_240)))
            ]
        );
    }

    #[test]
    fn damaged_records_are_skipped_and_unknown_exchanges_removed() {
        let directory = directory("damaged");
        let (store, _) = restarted(&directory, "a");
        store.append(&name("a"), &keys(0..3, None), 10, Timestamp(0));
        store.append(&name("b"), &keys(0..3, None), 10, Timestamp(0));
        let [_, path] = store.paths(&name("a"));
        let mut bytes = fs::read(&path).unwrap();
        bytes[5] ^= 1;
        bytes.pop();
        fs::write(&path, bytes).unwrap();
        let (store, found) = restarted(&directory, "a");
        assert_eq!(found, keys(1..2, None));
        store.append(&name("a"), &keys(2..4, None), 10, Timestamp(0));
        assert_eq!(restarted(&directory, "a").1, keys(1..4, None));
        assert_eq!(restarted(&directory, "b").1, []);
        fs::remove_dir_all(directory).unwrap();
    }

    #[test]
    fn files_are_bounded_by_the_capacity_or_by_expiry() {
        let n = RECORDS_MIN as u64;
        for (capacity, expires_at) in [(RECORDS_MIN, None), (usize::MAX, Some(Timestamp(1)))] {
            let directory = directory("bounded");
            let (store, _) = restarted(&directory, "a");
            for round in 0..4 {
                let keys = keys(round * n..(round + 1) * n, expires_at);
                store.append(&name("a"), &keys, capacity, Timestamp(2));
            }
            assert_eq!(restarted(&directory, "a").1, keys(2 * n..4 * n, expires_at));
            store.remove(&name("a"));
            assert_eq!(restarted(&directory, "a").1, []);
            fs::remove_dir_all(directory).unwrap();
        }
    }
}
