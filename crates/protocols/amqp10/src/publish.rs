//! Passes a converted message to the frontend's publisher, or to its transaction. Hot path.

use std::cell::OnceCell;

use bytes::Bytes;
use leveret_amqp10::{BodyKind, Converted, Inbound, InboundOptions, Message};
use leveret_frontend::contract::Broker;
use leveret_frontend::{
    ChannelStats, ClientState, PublishContext, PublishError, PublishHooks, Publisher, Staged,
    assembly,
};
use leveret_model::record::sections::Sections;
use leveret_model::{BODY_BY_REFERENCE, Body, NewRecord, Timestamp};

use crate::fault::{Fault, Handled};
use crate::transactions::Work;

/// Converts a message. A large body of several data sections is put into the empty `joined`, which
/// queues can keep without a further copy.
#[inline]
pub(crate) fn convert_message<'a>(
    message: &Message<'a>,
    options: &InboundOptions,
    inbound: &'a mut Inbound,
    joined: &'a OnceCell<Bytes>,
) -> Handled<Converted<'a>> {
    let body = message.body;
    let is_split = body.kind() == BodyKind::Data && body.only_data().is_none();
    let converted = if is_split && body.encoded().len() >= BODY_BY_REFERENCE {
        let joined = joined.get_or_init(|| {
            let mut bytes: Vec<u8> = Vec::with_capacity(body.data().map(<[u8]>::len).sum());
            body.data().for_each(|payload| bytes.extend_from_slice(payload));
            Bytes::from(bytes)
        });
        inbound.convert_joined(message, Some(&joined[..]), options)
    } else {
        inbound.convert(message, options)
    };
    converted.map_err(|it| Fault::link(it.condition(), it.to_string()))
}

/// Publishes a converted message to an address, with these extension sections, or stages it in a
/// transaction.
#[inline]
pub(crate) fn publish_converted<B: Broker>(
    publisher: &mut Publisher,
    (address, converted, sections): (&[u8], &Converted<'_>, Sections<'_>),
    assembled: Option<&Bytes>,
    (client, stats): (&mut ClientState, &mut ChannelStats),
    mut transaction: Option<&mut Work>,
    broker: &mut B,
    now: Timestamp,
) -> Result<(), Box<PublishError>> {
    let Converted { properties, body, .. } = *converted;
    let shared_body = (body.len() >= BODY_BY_REFERENCE).then(|| assembly::share(body, assembled));
    let body = shared_body.as_ref().map_or(Body::Inline(body), Body::Shared);
    let message = leveret_frontend::Message { address, mandatory: false, properties, body };
    if !sections.is_empty() {
        broker.set_sections(sections);
    }
    if let Some(transaction) = &mut transaction {
        transaction.prepare_message(client, broker);
    }
    let hooks = Hooks { transaction, sections };
    let context = &mut PublishContext { client, stats, broker, hooks, now };
    let published = publisher.publish(&message, context);
    if !sections.is_empty() {
        broker.set_sections(Sections::NONE);
    }
    published
}

struct Hooks<'a> {
    transaction: Option<&'a mut Work>,
    sections: Sections<'a>,
}

impl PublishHooks for Hooks<'_> {
    fn return_message(&mut self, _address: &[u8], _record: &NewRecord<'_>) {
        unreachable!("no message is mandatory");
    }

    #[inline]
    fn is_transactional(&self) -> bool {
        self.transaction.is_some()
    }

    fn stage(&mut self, record: &NewRecord<'_>, staged: Staged<'_>) {
        if let Some(transaction) = &mut self.transaction {
            transaction.stage_message(record, self.sections, staged);
        }
    }
}
