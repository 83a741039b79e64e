//! A file for released output that needs no disk.

use std::io;

use crate::{Output, OutputFile};

/// An [`OutputFile`] in memory.
#[doc(hidden)]
#[derive(Debug, Default)]
pub struct MemoryFile(Vec<u8>);

impl OutputFile for MemoryFile {
    fn append(&mut self, out: &mut Output) -> io::Result<()> {
        self.0.drain(..self.0.len() - out.released_len());
        out.release_with(|bytes| {
            self.0.extend_from_slice(bytes);
            Ok(())
        })
    }

    fn read(&self, out: &Output, bytes_max: usize) -> io::Result<Vec<u8>> {
        let released = &self.0[self.0.len() - out.released_len()..];
        Ok(released[..released.len().min(bytes_max)].to_vec())
    }
}
