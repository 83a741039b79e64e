//! The reserved header, in which the broker names a message's sender.
//!
//! Like `user-id`, only an impersonator may choose its value. It is removed rather than refused, so
//! that a consumer can still publish a message with the headers that it has received.

use leveret_codec::{
    Change, DecodeError, Properties, PropertyChanges, TableView, TableWriter, rewrite,
};

use super::message::{Message, malformed};
use super::{PublishContext, PublishHooks, Publisher};
use crate::broker::Broker;
use crate::client::ClientState;
use crate::error::PublishError;

/// Returns whether `headers` have the reserved one, and the user may not set it.
#[inline]
pub(crate) fn is_claimed(
    headers: TableView<'_>,
    client: &ClientState,
    broker: &impl Broker,
) -> bool {
    let Some(name) = broker.environment().reserved_header.get() else { return false };
    headers.fields().map_while(Result::ok).any(|field| field.key == name.as_bytes())
        && !client.user.as_ref().is_some_and(|user| user.may_impersonate())
}

/// Returns the headers that a consumer adds to a message, without the reserved one unless its user
/// may set that.
#[must_use]
pub fn permitted_headers(headers: &[u8], client: &ClientState, broker: &impl Broker) -> Vec<u8> {
    let table = TableView::new(headers);
    if is_claimed(table, client, broker) { without(table, broker) } else { headers.to_vec() }
}

/// Returns the properties without the reserved header.
pub(crate) fn without_claim(
    properties: &[u8],
    broker: &impl Broker,
) -> Result<Vec<u8>, DecodeError> {
    let headers = without(Properties::new(properties).headers().unwrap_or_default(), broker);
    let changes = PropertyChanges { headers: Change::Set(&headers), ..Default::default() };
    let mut permitted = Vec::new();
    rewrite(properties, &changes, &mut permitted)?;
    Ok(permitted)
}

/// Returns the other fields of `headers`.
fn without(headers: TableView<'_>, broker: &impl Broker) -> Vec<u8> {
    let name = broker.environment().reserved_header.get().map(|name| name.as_bytes());
    let mut others = Vec::new();
    let mut writer = TableWriter::new(&mut others);
    for field in headers.fields().map_while(Result::ok).filter(|field| Some(field.key) != name) {
        writer.copy(&field);
    }
    others
}

impl Publisher {
    #[cold]
    pub(super) fn publish_without_claim<B: Broker, H: PublishHooks>(
        &mut self,
        message: &Message<'_>,
        context: &mut PublishContext<'_, B, H>,
    ) -> Result<(), Box<PublishError>> {
        let properties = without_claim(message.properties, context.broker)
            .map_err(|error| malformed(error, message.properties))?;
        self.admit(&Message { properties: &properties, ..*message }, context)
    }
}
