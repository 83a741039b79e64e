//! The frame type and framing constants. `splitter` extracts frames from a stream.

/// The octet that ends every frame.
pub const FRAME_END: u8 = 0xCE;
/// Framing bytes per frame: a seven-byte header and the end octet.
pub const FRAME_OVERHEAD: usize = 8;

/// The type of a frame. Values that AMQP does not define are preserved.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct FrameKind(pub u8);

impl FrameKind {
    /// A method with its arguments.
    pub const METHOD: Self = Self(1);
    /// A content header.
    pub const HEADER: Self = Self(2);
    /// A piece of a content body.
    pub const BODY: Self = Self(3);
    /// A heartbeat. The receiver checks that its payload is empty and its channel is 0.
    pub const HEARTBEAT: Self = Self(8);
    /// A field table that describes the subject of the next reply. The broker sends it only to a
    /// shovel or federation link that has asked for it.
    #[doc(hidden)]
    pub const DESCRIPTION: Self = Self(201);
}

/// A whole frame, borrowed from the read buffer.
// spec: 4.2.3 general frame format
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Frame<'a> {
    /// The frame type.
    pub kind: FrameKind,
    /// The channel; 0 is the connection itself.
    pub channel: u16,
    /// The bytes between the header and the end octet.
    pub payload: &'a [u8],
}
