//! The parts of a publish that a known route spares: permissions, routing, rewriting, returns and
//! direct replies.

use leveret_codec::{ReplyCode, Summary, put_return};
use leveret_engine::drops::DropCause;
use leveret_engine::{
    BrokerError, Exchange, NewRecord, Permission, QueueId, ResourceName, Routable, Routed,
};
use leveret_frontend::{Broker, Screening, Watchers};
use smallvec::SmallVec;

use super::Checked;
use crate::channel::deliver::put_content;
use crate::channel::message::{self, Message, Scratch};
use crate::channel::{Channel, Mode};
use crate::connection::shared::Context;
use crate::error::{ChannelError, Fault};

impl Channel {
    /// The checks that concern exchange and user: permission, existence, internal, topic.
    // rabbitmq: basic.publish
    pub(super) fn check_exchange<B: Broker>(
        &mut self,
        message: &Message<'_>,
        context: &Context<'_, B>,
    ) -> Result<(), Fault> {
        let (exchange, routing_key) = message.names();
        let known = self.routes.is_checked(exchange);
        let name = String::from_utf8_lossy(exchange);
        let topology = context.broker.topology();
        let access = context.access(&topology);
        if !known {
            let resource = || ResourceName::exchange(access.vhost(), &*name);
            access.exchange(Permission::Write, &name)?;
            let found = access.find_exchange(&name);
            let found = found.ok_or_else(|| BrokerError::NotFound(resource()))?;
            if found.internal {
                return Err(BrokerError::InternalExchange(resource()).into());
            }
            let counters = context.broker.exchange_counters(access.vhost(), found);
            self.routes.checked(exchange, counters);
        }
        access.topic(&name, routing_key)?;
        Ok(())
    }

    pub(super) fn check_user_id<B: Broker>(
        &self,
        summary: &Summary<'_>,
        context: &Context<'_, B>,
    ) -> Result<(), ChannelError> {
        let Some(claimed) = summary.user_id else { return Ok(()) };
        let shared = &context.shared;
        let impersonates = shared.user.as_ref().is_some_and(|user| user.may_impersonate());
        if claimed == shared.user_name.as_bytes() || impersonates {
            return Ok(());
        }
        let claimed = String::from_utf8_lossy(claimed).into_owned();
        Err(ChannelError::UserId { claimed, user: shared.user_name.clone() })
    }

    /// Routes a message by all its keys; remembers the route where it depends on the address alone.
    pub(super) fn route_and_enqueue<B: Broker>(
        &mut self,
        message: &Message<'_>,
        checked: &Checked<'_>,
        context: &mut Context<'_, B>,
    ) -> Result<(), Fault> {
        let scratch = context.shared.scratch.take();
        let mut scratch =
            scratch.unwrap_or_else(|| Box::new(Scratch::new(context.broker.random())));
        let result = self.route_with(message, checked, &mut scratch, context);
        context.shared.scratch = Some(scratch);
        result
    }

    fn route_with<B: Broker>(
        &mut self,
        message: &Message<'_>,
        checked: &Checked<'_>,
        scratch: &mut Scratch,
        context: &mut Context<'_, B>,
    ) -> Result<(), Fault> {
        let Scratch { routed, properties, headers, address } = scratch;
        let mut record = checked.record(message);
        if checked.rewritten {
            let reply = self.reply_address(&checked.summary);
            message::rewritten(
                message.properties,
                &checked.summary,
                reply.as_deref(),
                headers,
                properties,
            )?;
            let [_, bcc] = message::selected(checked.summary.headers)?;
            record.properties = properties;
            record.address = message::hidden_address(message.address, bcc, address);
        }
        let (traced, screening) = self.route(message, checked, &record, routed, context)?;
        let targets = SmallVec::<[_; 4]>::from_slice(routed.queues());
        if traced || checked.followed {
            let watchers = Watchers { firehose: traced, traces: context.broker.followed() };
            let told = (&*context.shared, &mut *context.broker);
            self.tap_published(&record, &targets, watchers, told);
        }
        // With the firehose on no route is remembered, so that the next message comes this way too.
        let is_new = !traced && self.routes.find(message.address).is_none();
        if is_new {
            self.flows.make_room(context.broker);
        }
        if is_new
            && !checked.selects
            && routed.by_key_alone()
            && let Some(exchange) = self.flows.counters()
        {
            self.routes.put(message.address, &targets, exchange);
        }
        if routed.is_refused() {
            if let Some(ticket) = screening.ticket {
                context.broker.track(ticket, 0, None);
            }
            self.refuse(message, &record, context);
        } else if routed.only_waits() {
            self.enqueue_waiting(message, &record, &targets, screening, context);
        } else {
            context.shared.copies.n += targets.len() as u64;
            self.flows.routed(&targets, 1);
            self.enqueue(message, &record, &targets, screening, context);
        }
        Ok(())
    }

    /// Finds the queues of a message, and says whether its vhost copies messages to the firehose
    /// and what stateful exchanges have decided.
    fn route<B: Broker>(
        &self,
        message: &Message<'_>,
        checked: &Checked<'_>,
        record: &NewRecord<'_>,
        routed: &mut Routed,
        context: &Context<'_, B>,
    ) -> Result<(bool, Screening), Fault> {
        let (exchange, routing_key) = message.names();
        let mut keys = SmallVec::<[&[u8]; 4]>::new();
        keys.push(routing_key);
        let topology = context.broker.topology();
        let access = context.access(&topology);
        let name = String::from_utf8_lossy(exchange);
        if checked.selects {
            for array in message::selected(checked.summary.headers)? {
                keys.extend(message::strings(array));
            }
            for key in keys.iter().skip(1) {
                access.topic(&name, key)?;
            }
        }
        let (headers, properties) = (checked.summary.headers, message.properties);
        let routable = Routable { routing_keys: &keys, headers, properties };
        let is_preview = matches!(self.mode, Mode::Tx(_));
        let mut screening = Screening { is_preview, ..Screening::default() };
        let pass = |exchange: &Exchange| context.broker.screen(exchange, record, &mut screening);
        access.route(&name, &routable, pass, routed);
        Ok((context.shared.is_traced(&topology), screening))
    }

    /// Hands a message on that is only in its exchange's own queue: to its publisher it has reached none.
    // rabbitmq: x-delayed-message
    fn enqueue_waiting<B: Broker>(
        &mut self,
        message: &Message<'_>,
        record: &NewRecord<'_>,
        targets: &[QueueId],
        screening: Screening,
        context: &mut Context<'_, B>,
    ) {
        if let Mode::Tx(transaction) = &mut self.mode {
            transaction.wait(record, targets, message.mandatory, screening);
            return;
        }
        if message.mandatory {
            self.return_message(message.address, record, context);
        }
        self.enqueue(
            &Message { mandatory: false, ..*message },
            record,
            targets,
            screening,
            context,
        );
    }

    /// Gives a message up that an exchange has no room for: it is in no queue, and its publisher
    /// is told in every way there is.
    fn refuse<B: Broker>(
        &mut self,
        message: &Message<'_>,
        record: &NewRecord<'_>,
        context: &mut Context<'_, B>,
    ) {
        self.count(context.shared, |counters| counters.note_unroutable(message.mandatory));
        self.flows.unroutable(message.mandatory);
        if let Mode::Tx(transaction) = &mut self.mode {
            return transaction.refuse();
        }
        if message.mandatory {
            self.return_message(message.address, record, context);
        }
        if let Mode::Confirm(confirms) = &mut self.mode {
            confirms.refuse();
        } else if !message.mandatory {
            context.broker.dropped(&context.shared.vhost, message.names().0, DropCause::Refused);
        }
        self.mark_confirms(context);
    }

    /// Sends a mandatory message back.
    // rabbitmq: mandatory
    pub(crate) fn return_message<B: Broker>(
        &self,
        address: &[u8],
        record: &NewRecord<'_>,
        context: &mut Context<'_, B>,
    ) {
        let (code, number) = (ReplyCode::NO_ROUTE, self.key.number);
        put_return(context.out.buf(), number, code.0, code.name(), address);
        put_content(number, context.shared.frame_max, record.properties, record.body, context.out);
    }

    /// Takes a message for a direct reply-to consumer, which counts as routed whether or not the
    /// consumer is still there.
    // rabbitmq: direct reply-to
    pub(super) fn publish_reply<B: Broker>(
        &mut self,
        message: &Message<'_>,
        token: &str,
        context: &mut Context<'_, B>,
    ) -> Result<(), Fault> {
        self.check_exchange(message, context)?;
        let mut checked = Checked::default();
        self.check_properties(message, &mut checked, context)?;
        let bytes = message.body.len() as u64;
        self.count(context.shared, |counters| counters.note_publish(bytes));
        let record = checked.record(message);
        if let Mode::Tx(transaction) = &mut self.mode {
            transaction.reply(&record, token);
            return Ok(());
        }
        if !context.broker.reply(token, &record) {
            self.count(context.shared, |counters| counters.drop_unroutable += 1);
            context.broker.dropped(&context.shared.vhost, b"", DropCause::Unroutable);
        }
        self.confirm_unqueued(context);
        Ok(())
    }
}
