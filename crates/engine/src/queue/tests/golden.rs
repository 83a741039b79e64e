//! Golden files: named byte strings that a release wrote, one `name hex` pair per line, in the
//! crate's `fixtures` directory.
//!
//! A file is written once, by the code of its release, and never changes. The tests of other
//! crates include this module too.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// The contents of one golden file.
pub(crate) struct Golden(BTreeMap<String, Vec<u8>>);

impl Golden {
    /// Loads `file` and asserts that it holds exactly the names and bytes of `encoded`.
    ///
    /// With `LEVERET_WRITE_FIXTURES` set, a missing file is created from `encoded`. An existing
    /// file is never overwritten.
    pub(crate) fn check(file: &str, encoded: &[(String, Vec<u8>)]) -> Self {
        let path = path_of(file);
        if std::env::var_os("LEVERET_WRITE_FIXTURES").is_some() && !path.exists() {
            let lines = encoded.iter().map(|(name, bytes)| format!("{name} {}\n", hex(bytes)));
            std::fs::write(&path, lines.collect::<String>()).unwrap();
        }
        let golden = Self::load(file);
        for (name, bytes) in encoded {
            assert_eq!(hex(bytes), hex(golden.bytes(name)), "{file}: `{name}` has changed");
        }
        assert_eq!(golden.0.len(), encoded.len(), "{file}: every line needs exactly one sample");
        golden
    }

    /// Loads `file`, for a test that only reads the released bytes.
    pub(crate) fn load(file: &str) -> Self {
        let text = std::fs::read_to_string(path_of(file));
        Self(
            text.unwrap_or_else(|error| panic!("{file}: {error}"))
                .lines()
                .map(parse_line)
                .collect(),
        )
    }

    /// Returns the released bytes of one sample.
    pub(crate) fn bytes(&self, name: &str) -> &[u8] {
        self.0.get(name).unwrap_or_else(|| panic!("the release has no sample `{name}`"))
    }
}

fn path_of(file: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("fixtures").join(file)
}

fn parse_line(line: &str) -> (String, Vec<u8>) {
    let (name, hex) = line.rsplit_once(' ').unwrap();
    let byte = |at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap();
    (name.to_owned(), (0..hex.len()).step_by(2).map(byte).collect())
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().concat()
}
