//! Encodes properties for messages that the broker or its tools create.

use crate::properties::flag;
use crate::properties::rewrite::put_value;
use crate::{DecodeError, Properties, TableView};

/// The properties to encode. `None` fields are omitted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PropertiesWriter<'a> {
    /// MIME type of the body.
    pub content_type: Option<&'a [u8]>,
    /// MIME encoding of the body.
    pub content_encoding: Option<&'a [u8]>,
    /// The encoded headers table without its length prefix.
    pub headers: Option<&'a [u8]>,
    /// The delivery mode; 2 means persistent.
    pub delivery_mode: Option<u8>,
    /// The priority.
    pub priority: Option<u8>,
    /// The id that relates a reply to its request.
    pub correlation_id: Option<&'a [u8]>,
    /// The address for replies.
    pub reply_to: Option<&'a [u8]>,
    /// The per-message TTL in milliseconds, as decimal text.
    pub expiration: Option<&'a [u8]>,
    /// The message id chosen by the application.
    pub message_id: Option<&'a [u8]>,
    /// The timestamp, in seconds since the Unix epoch.
    pub timestamp: Option<u64>,
    /// The message type chosen by the application.
    pub type_: Option<&'a [u8]>,
    /// The user that the publisher claims to be.
    pub user_id: Option<&'a [u8]>,
    /// The id of the publishing application.
    pub app_id: Option<&'a [u8]>,
    /// The cluster id, which AMQP deprecates.
    pub cluster_id: Option<&'a [u8]>,
}

impl<'a> PropertiesWriter<'a> {
    /// Reads all properties of a valid encoding.
    #[doc(hidden)]
    #[must_use]
    #[inline]
    pub fn copy_of(from: Properties<'a>) -> Self {
        Self {
            content_type: from.content_type(),
            content_encoding: from.content_encoding(),
            headers: from.headers().map(TableView::as_bytes),
            delivery_mode: from.delivery_mode(),
            priority: from.priority(),
            correlation_id: from.correlation_id(),
            reply_to: from.reply_to(),
            expiration: from.expiration(),
            message_id: from.message_id(),
            timestamp: from.timestamp(),
            type_: from.type_(),
            user_id: from.user_id(),
            app_id: from.app_id(),
            cluster_id: from.cluster_id(),
        }
    }

    /// Appends the flags and values to `out`. On error `out` is unchanged.
    ///
    /// # Errors
    /// [`DecodeError::StringTooLong`] if a string exceeds 255 bytes.
    pub fn write(&self, out: &mut Vec<u8>) -> Result<(), DecodeError> {
        let start = out.len();
        out.extend_from_slice(&[0; 2]);
        match self.values(out) {
            Ok(flags) => {
                if let Some(target) = out.get_mut(start..start + 2) {
                    target.copy_from_slice(&flags.to_be_bytes());
                }
                Ok(())
            }
            Err(error) => {
                out.truncate(start);
                Err(error)
            }
        }
    }

    /// Encodes the flags and values into a new vector.
    ///
    /// # Errors
    /// [`DecodeError::StringTooLong`] if a string exceeds 255 bytes.
    pub fn to_bytes(&self) -> Result<Vec<u8>, DecodeError> {
        let mut out = Vec::new();
        self.write(&mut out)?;
        Ok(out)
    }

    fn values(&self, out: &mut Vec<u8>) -> Result<u16, DecodeError> {
        let timestamp = self.timestamp.map(u64::to_be_bytes);
        let fixed = |bytes: Option<&[u8]>, bit: u16, out: &mut Vec<u8>| {
            bytes.map_or(0, |bytes| {
                out.extend_from_slice(bytes);
                bit
            })
        };
        let counted = |bytes: Option<&[u8]>, bit: u16, out: &mut Vec<u8>| match bytes {
            Some(bytes) => put_value(bit, bytes, out).map(|()| bit),
            None => Ok(0),
        };
        Ok(counted(self.content_type, flag::CONTENT_TYPE, out)?
            | counted(self.content_encoding, flag::CONTENT_ENCODING, out)?
            | counted(self.headers, flag::HEADERS, out)?
            | fixed(
                self.delivery_mode.as_ref().map(std::slice::from_ref),
                flag::DELIVERY_MODE,
                out,
            )
            | fixed(self.priority.as_ref().map(std::slice::from_ref), flag::PRIORITY, out)
            | counted(self.correlation_id, flag::CORRELATION_ID, out)?
            | counted(self.reply_to, flag::REPLY_TO, out)?
            | counted(self.expiration, flag::EXPIRATION, out)?
            | counted(self.message_id, flag::MESSAGE_ID, out)?
            | fixed(timestamp.as_ref().map(<[u8; 8]>::as_slice), flag::TIMESTAMP, out)
            | counted(self.type_, flag::TYPE, out)?
            | counted(self.user_id, flag::USER_ID, out)?
            | counted(self.app_id, flag::APP_ID, out)?
            | counted(self.cluster_id, flag::CLUSTER_ID, out)?)
    }
}
