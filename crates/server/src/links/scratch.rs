//! The temporary files of links, which share their limits with those of unread output. Links have
//! threads of their own, so a slow disk delays no client.

use std::io;
use std::path::{Path, PathBuf};

use leveret_links::ScratchFile;

use crate::net::spool::SpoolFile;

struct LinkFile {
    file: SpoolFile,
    directory: PathBuf,
}

pub(super) fn create(directory: &Path) -> io::Result<Box<dyn ScratchFile>> {
    Ok(Box::new(LinkFile { file: SpoolFile::create(directory)?, directory: directory.to_owned() }))
}

impl ScratchFile for LinkFile {
    fn another(&self) -> io::Result<Box<dyn ScratchFile>> {
        create(&self.directory)
    }

    fn grow_to(&mut self, bytes: usize) -> io::Result<()> {
        self.file.grow_to(bytes as u64, &self.directory)
    }

    fn write_at(&self, offset: usize, bytes: &[u8]) -> io::Result<()> {
        self.file.write_at(offset as u64, bytes)
    }

    fn read_at(&self, offset: usize, bytes: &mut [u8]) -> io::Result<()> {
        self.file.read_at(offset as u64, bytes)
    }
}
