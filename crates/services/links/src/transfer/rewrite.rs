//! The hook with which a link readdresses, changes or skips each message.

use leveret_codec::{Properties, PropertiesWriter, SHORT_STRING_MAX};

use crate::LinkError;

/// Decides how a message is forwarded.
pub trait Rewrite: Send {
    /// Inspects a delivery. Anything that is not set in `out` is forwarded unchanged.
    ///
    /// # Errors
    /// An error ends the transfer and leaves the message at the source.
    fn rewrite(
        &mut self,
        delivery: &Delivery<'_>,
        out: &mut Outgoing,
    ) -> Result<MessageAction, LinkError>;
}

impl<F> Rewrite for F
where
    F: FnMut(&Delivery<'_>, &mut Outgoing) -> Result<MessageAction, LinkError> + Send,
{
    fn rewrite(
        &mut self,
        delivery: &Delivery<'_>,
        out: &mut Outgoing,
    ) -> Result<MessageAction, LinkError> {
        self(delivery, out)
    }
}

/// The fate of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MessageAction {
    /// It is published at the destination.
    Forward,
    /// It is acknowledged without being published.
    Skip,
}

/// A delivered message without its body.
#[derive(Clone, Copy, Debug)]
pub struct Delivery<'a> {
    /// The exchange to which it was published.
    pub exchange: &'a [u8],
    /// The routing key with which it was published.
    pub routing_key: &'a [u8],
    /// Whether the source may have delivered it before.
    pub redelivered: bool,
    /// The properties, which have not been validated.
    pub properties: Properties<'a>,
}

impl<'a> Delivery<'a> {
    /// Returns a copy of the properties, to change and pass to [`Outgoing::set_properties`].
    ///
    /// # Errors
    /// Fails if the properties are malformed.
    pub fn edit(&self) -> Result<PropertiesWriter<'a>, LinkError> {
        let from = self.properties;
        from.check().map_err(|error| LinkError::new(format!("malformed properties: {error}")))?;
        Ok(PropertiesWriter::copy_of(from))
    }
}

/// The changes to a message. Its buffers are reused for all messages.
#[derive(Debug, Default)]
pub struct Outgoing {
    address: Vec<u8>,
    properties: Vec<u8>,
}

impl Outgoing {
    /// Sets the exchange and the routing key. Each is cut off at 255 bytes.
    pub fn set_address(&mut self, exchange: &[u8], routing_key: &[u8]) {
        self.address.clear();
        for name in [exchange, routing_key] {
            let name = name.get(..SHORT_STRING_MAX).unwrap_or(name);
            self.address.push(name.len() as u8);
            self.address.extend_from_slice(name);
        }
    }

    /// Sets the properties.
    ///
    /// # Errors
    /// Fails if a string is longer than 255 bytes.
    pub fn set_properties(&mut self, properties: &PropertiesWriter<'_>) -> Result<(), LinkError> {
        self.properties.clear();
        let written = properties.write(&mut self.properties);
        written.map_err(|error| LinkError::new(format!("invalid properties: {error}")))
    }

    /// Returns the buffer for the encoded properties, which is empty until they are set.
    pub fn properties_mut(&mut self) -> &mut Vec<u8> {
        &mut self.properties
    }

    pub(super) fn clear(&mut self) {
        self.address.clear();
        self.properties.clear();
    }

    /// Returns the encoded address and properties, with the delivered ones as defaults.
    pub(super) fn or<'a>(&'a self, address: &'a [u8], properties: &'a [u8]) -> [&'a [u8]; 2] {
        let choose = |new: &'a [u8], old| if new.is_empty() { old } else { new };
        [choose(&self.address, address), choose(&self.properties, properties)]
    }
}
