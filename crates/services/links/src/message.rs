//! A message on its way through a link, whose body is in memory or in a temporary file. Hot path.

use std::io;
use std::ops::Range;

use bytes::BytesMut;
use leveret_frontend::internal::PackedMessage;
use parking_lot::Mutex;

use crate::{Host, LinkError, ScratchFile};

/// Held while a file is in memory for a conversion, so that all links together have one there.
static CONVERSION: Mutex<()> = Mutex::new(());

#[derive(Default)]
pub(crate) struct Message {
    /// Its body is empty if there is a file.
    pub(crate) packed: PackedMessage,
    pub(crate) file: Option<Box<BodyFile>>,
}

impl Message {
    #[inline]
    pub(crate) fn file_bytes(&self) -> usize {
        self.file.as_ref().map_or(0, |file| file.len)
    }

    #[inline]
    pub(crate) fn body_bytes(&self) -> usize {
        self.packed.body().len() + self.file_bytes()
    }

    /// Returns the size of all parts.
    #[inline]
    pub(crate) fn n_bytes(&self) -> usize {
        self.packed.n_bytes() + self.file_bytes()
    }

    /// Passes a part of the body to `read`.
    #[inline]
    pub(crate) fn with_body<R>(
        &self,
        range: Range<usize>,
        read: impl FnOnce(&[u8]) -> R,
    ) -> Result<R, LinkError> {
        let Some(file) = &self.file else { return Ok(read(&self.packed.body()[range])) };
        let mut piece = BytesMut::new();
        file.copy_to(range, &mut piece)?;
        Ok(read(&piece))
    }

    /// Returns the whole message. The caller has reserved the memory.
    #[inline]
    pub(crate) fn load(&self) -> Result<PackedMessage, LinkError> {
        let Some(file) = &self.file else { return Ok(self.packed.clone()) };
        let head = [self.packed.sections(), self.packed.address(), self.packed.properties()];
        let mut bytes = BytesMut::with_capacity(self.n_bytes());
        head.iter().for_each(|part| bytes.extend_from_slice(part));
        file.copy_to(0..file.len, &mut bytes)?;
        Ok(PackedMessage::new(bytes, head.map(<[u8]>::len)))
    }
}

/// The bytes of a message for which the links have no memory.
pub(crate) struct BodyFile {
    file: Box<dyn ScratchFile>,
    len: usize,
}

impl BodyFile {
    /// Creates an empty file with disk space for `bytes`.
    pub(crate) fn create(host: &dyn Host, bytes: usize) -> io::Result<Self> {
        let mut file = host.services().ok_or(io::ErrorKind::Unsupported)?.scratch_file()?;
        file.grow_to(bytes)?;
        Ok(Self { file, len: 0 })
    }

    /// Writes `bytes` to a new file on the same disk.
    pub(crate) fn another(&self, bytes: &[u8]) -> io::Result<Self> {
        let mut other = Self { file: self.file.another()?, len: 0 };
        other.append(bytes)?;
        Ok(other)
    }

    pub(crate) fn n_bytes(&self) -> usize {
        self.len
    }

    /// Adds bytes to the end. After an error the earlier ones are still there.
    pub(crate) fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.file.grow_to(self.len + bytes.len())?;
        self.file.write_at(self.len, bytes)?;
        self.len += bytes.len();
        Ok(())
    }

    /// Appends a part of the file to `out`.
    pub(crate) fn copy_to(&self, range: Range<usize>, out: &mut BytesMut) -> Result<(), LinkError> {
        assert!(range.end <= self.len, "only written bytes are read");
        let start = out.len();
        out.resize(start + range.len(), 0);
        self.file.read_at(range.start, &mut out[start..]).map_err(|error| {
            LinkError::new(format!("cannot read a message from its temporary file: {error}"))
        })
    }

    /// Passes the whole file, followed by `rest`, to a conversion from or to AMQP 1.0.
    pub(crate) fn convert<R>(
        &self,
        rest: &[u8],
        convert: impl FnOnce(&[u8]) -> R,
    ) -> Result<R, LinkError> {
        let _alone = CONVERSION.lock();
        let mut whole = BytesMut::with_capacity(self.len + rest.len());
        self.copy_to(0..self.len, &mut whole)?;
        whole.extend_from_slice(rest);
        Ok(convert(&whole))
    }
}
