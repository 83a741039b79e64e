//! Classifies a failed read by what it says about the stored data.

use crate::{ReadError, StoreError};

/// The texts of the errors with which a device or a file system refuses damaged data: `EIO` in
/// glibc and musl, `ENODATA`, `EILSEQ` in both, `EBADMSG` and `EUCLEAN`. RocksDB passes on only the
/// text.
const MEDIUM_ERRORS: [&str; 7] = [
    "Input/output error",
    "I/O error",
    "No data available",
    "Invalid or incomplete multibyte",
    "Illegal byte sequence",
    "Bad message",
    "Structure needs cleaning",
];

/// The meaning of a failed read.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum ReadFault {
    /// The data is wrong or absent, so another read has the same result.
    Corrupt,
    /// The disk cannot read the data. Another read may succeed.
    Unreadable,
    /// The process lacks a resource, such as a file descriptor or memory. The data is unaffected.
    Transient,
}

impl ReadError {
    /// Returns what the error says about the item that was read.
    #[doc(hidden)]
    #[must_use]
    pub fn fault(&self) -> ReadFault {
        match self {
            Self::Damaged { detail, .. }
            | Self::Store(StoreError::Io { detail, .. } | StoreError::Damaged { detail, .. })
                if is_medium_error(detail) =>
            {
                ReadFault::Unreadable
            }
            Self::Damaged { .. }
            | Self::Missing { .. }
            | Self::Store(StoreError::Damaged { .. }) => ReadFault::Corrupt,
            Self::Store(_) => ReadFault::Transient,
        }
    }
}

/// Returns whether an error text reports that the disk cannot read some data.
pub(crate) fn is_medium_error(text: &str) -> bool {
    MEDIUM_ERRORS.iter().any(|words| text.contains(words))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[cfg(feature = "rocksdb")]
    #[test]
    fn repair_skips_every_error_that_the_broker_reports_as_unreadable() {
        let (eio, enodata, ebadmsg, eilseq, euclean) = (5, 61, 74, 84, 117);
        for code in [eio, enodata, ebadmsg, eilseq, euclean] {
            let error = std::io::Error::from_raw_os_error(code);
            assert!(crate::error::is_unreadable(&error), "{error}");
        }
    }

    #[test]
    fn lack_of_descriptors_or_memory_is_no_damage() {
        let fault = |code| {
            let error = std::io::Error::from_raw_os_error(code);
            ReadError::from(StoreError::from_io("reading a chunk", &error)).fault()
        };
        let (eio, enomem, eacces, emfile) = (5, 12, 13, 24);
        assert_eq!(fault(eio), ReadFault::Unreadable);
        assert_eq!([enomem, eacces, emfile].map(fault), [ReadFault::Transient; 3]);
    }
}
