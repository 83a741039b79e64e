//! The messages that a client publishes, and their acknowledgements. Hot path.
//!
//! A QoS 2 message is routed at its PUBLISH. Its packet id is saved only after its queues have
//! confirmed it, so a crash between the two never loses it. The queues recognise it by its
//! [send id](super::send_ids) when the client then sends it again.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use leveret_frontend::contract::Broker;
use leveret_frontend::{ClientState, Confirmation, Output, check_body_size, reuse};
use leveret_model::record::send_id::SendId;
use leveret_model::{ChannelKey, Confirm};
use tracing::warn;

use super::aliases::Aliases;
use super::claim_check::ClaimCheck;
use super::saves::{SaveNumber, Saves};
use super::send_ids::{Answers, SendIds};
use super::session::MqttSession;
use super::turn::{Flow, Turn};
use crate::codec::encode::put_ack;
use crate::codec::{AckKind, Message, Publish, Version, properties};
use crate::fault::{Fault, Reason};
use crate::limits::QOS2_UNCHECKED_MAX;
use crate::message::inbound::Producer;
use crate::message::{Marks, digest};
use crate::store::entry::Qos2State;
use crate::store::labels::Labels;

pub(super) struct Publishes {
    pub(super) producer: Producer,
    body_bytes_max: u64,
    aliases: Aliases,
    /// The QoS 1 and 2 publishes without an answer. Their confirm tags are consecutive.
    unanswered: VecDeque<Unanswered>,
    /// The number of publishes that have left `unanswered`.
    n_answered: u64,
    /// The tag up to which all publishes have their confirm.
    confirmed_upto: u64,
    /// The QoS 2 messages that await PUBREL, by packet id.
    received: BTreeMap<u16, Received>,
    n_unconfirmed_qos2: usize,
    /// Absent until a persistent session publishes with QoS 2, and below feature level 3.
    send_ids: Option<Box<SendIds>>,
    claim_check: ClaimCheck,
    has_warned: bool,
}

struct Unanswered {
    id: u16,
    qos: u8,
    reason: Reason,
    is_confirmed: bool,
    /// Whether it was not routed, because it is refused or repeats a QoS 2 message.
    is_skipped: bool,
    /// Whether it is a QoS 2 message that the next connection would route again.
    is_open: bool,
    retain: bool,
    save: SaveNumber,
}

struct Received {
    digest: u32,
    is_confirmed: bool,
    /// Whether the client has already sent it again on this connection.
    is_resent: bool,
}

/// The parts of the connection that a publish needs.
pub(super) struct Context<'a> {
    pub(super) session: &'a MqttSession,
    pub(super) saves: &'a mut Saves,
    /// Whether the client has a subscription with No Local.
    pub(super) is_marked: bool,
}

impl Publishes {
    pub(super) fn new(key: ChannelKey, body_bytes_max: u64) -> Self {
        Self {
            producer: Producer::new(key),
            body_bytes_max,
            aliases: Aliases::default(),
            unanswered: VecDeque::new(),
            n_answered: 0,
            confirmed_upto: 0,
            received: BTreeMap::new(),
            n_unconfirmed_qos2: 0,
            send_ids: None,
            claim_check: ClaimCheck::default(),
            has_warned: false,
        }
    }

    pub(super) fn restore(
        &mut self,
        state: &Qos2State,
        session: &MqttSession,
        broker: &mut impl Broker,
    ) {
        let resume = |labels| Box::new(SendIds::resume(labels, session, broker));
        self.send_ids = state.labels.clone().map(resume);
        let stored = |digest| Received { digest, is_confirmed: true, is_resent: false };
        self.received.extend(state.received.iter().map(|(id, digest)| (*id, stored(*digest))));
    }

    /// Returns the QoS 2 messages that must not be routed again. A retained one behind an open one
    /// is left to its send id: the resend of the older one would otherwise replace it for good.
    pub(super) fn stored(&self) -> Vec<(u16, u32)> {
        let behind_open = self.unanswered.iter().skip_while(|it| !it.is_open);
        let later = behind_open.filter(|it| it.retain && !it.is_skipped && self.send_ids.is_some());
        let later = BTreeSet::from_iter(later.map(|it| it.id));
        let stored = self.received.iter().filter(|(id, it)| it.is_confirmed && !later.contains(id));
        stored.map(|(id, it)| (*id, it.digest)).collect()
    }

    pub(super) fn labels(&self, has_ended: bool) -> Option<Labels> {
        self.send_ids.as_ref().map(|ids| ids.labels(has_ended && !self.has_unconfirmed_qos2()))
    }

    /// Returns whether a message waits for the store, and so all further input does.
    #[inline]
    pub(super) fn is_waiting(&self, saves: &Saves) -> bool {
        self.claim_check.is_waiting(saves)
            || self.send_ids.as_ref().is_some_and(|ids| ids.is_waiting(self.answers(), saves))
    }

    fn answers(&self) -> Answers {
        Answers { n_sent: self.n_answered, n_open: self.unanswered.len() as u64 }
    }

    pub(super) fn n_unanswered(&self) -> usize {
        self.unanswered.len()
    }

    pub(super) fn has_unconfirmed_qos2(&self) -> bool {
        self.n_unconfirmed_qos2 > 0
    }

    #[inline]
    pub(super) fn publish<B: Broker>(
        &mut self,
        publish: Publish<'_>,
        parts: &mut Context<'_>,
        cx: &mut Turn<'_, B>,
    ) -> Result<Flow, Fault> {
        let Some(alias) = publish.message.properties.number(properties::TOPIC_ALIAS) else {
            return self.accept(&publish, parts, cx);
        };
        if alias == 0 || alias > cx.hub.settings.topic_alias_maximum.into() {
            return Err(Fault::new(Reason::INVALID_TOPIC_ALIAS, "the topic alias is out of range"));
        }
        let topic = self.aliases.resolve(alias, publish.message.topic, cx.client, &*cx.broker)?;
        let message = Message { topic: &topic, ..publish.message };
        self.accept(&Publish { message, ..publish }, parts, cx)
    }

    #[inline]
    fn accept<B: Broker>(
        &mut self,
        publish: &Publish<'_>,
        parts: &mut Context<'_>,
        cx: &mut Turn<'_, B>,
    ) -> Result<Flow, Fault> {
        let Publish { id, message: Message { qos, topic, payload, retain, .. }, .. } = *publish;
        if retain && cx.broker.environment().process.is_some() {
            let check = &mut self.claim_check;
            let connected_at = cx.core.connected_at();
            if !check.pass(parts.session, parts.saves, cx.client.id, connected_at, cx.now)? {
                return Ok(Flow::Repeat);
            }
        }
        let digest = if qos == 2 { digest(topic.as_bytes(), payload) } else { 0 };
        let is_repeat = qos == 2 && self.is_repeat(publish, digest)?;
        let mut send_id = None;
        if qos == 2 && !is_repeat && parts.session.is_durable() && self.has_send_ids(cx.broker) {
            send_id = self.send_id(publish, digest, parts, cx.broker);
            if send_id.is_none() {
                return Ok(Flow::Repeat);
            }
        }
        let routed = match is_repeat {
            true => Ok(Reason::SUCCESS),
            false => self.route(&publish.message, send_id, parts, cx),
        };
        let reason = match routed {
            Ok(reason) => reason,
            Err(_) if cx.must_repeat_checks() => return Ok(Flow::Repeat),
            Err(fault) => self.refuse(fault, qos, cx)?,
        };
        cx.operations.finish(cx.client, cx.now);
        if qos == 0 {
            return Ok(Flow::Done);
        }
        let is_new = !is_repeat && !reason.is_error();
        if !is_new {
            self.producer.skip_tag();
        } else if qos == 2 {
            // The first save tells a later connection to wait for this one.
            parts.saves.note_qos2_change(parts.session);
            self.n_unconfirmed_qos2 += 1;
            self.received.insert(id, Received { digest, is_confirmed: false, is_resent: false });
        }
        let mut save = if retain && is_new { parts.saves.request() } else { 0 };
        if let Some(ids) = self.send_ids.as_mut()
            && qos == 2
            && reason.is_error()
        {
            // A refusal frees the packet id, under which an earlier attempt may have been routed.
            ids.free(id);
            save = parts.saves.note_qos2_change(parts.session);
        }
        let is_skipped = !is_new;
        self.unanswered.push_back(Unanswered {
            id,
            qos,
            reason,
            is_confirmed: false,
            is_skipped,
            is_open: is_new && qos == 2,
            retain,
            save,
        });
        Ok(Flow::Done)
    }

    /// Stored labels prove the feature level, of which this node may not have learned yet.
    fn has_send_ids(&self, broker: &impl Broker) -> bool {
        self.send_ids.is_some() || broker.environment().level.supports_send_ids()
    }

    /// Returns the send id of a QoS 2 message, or `None` if it must wait for that.
    fn send_id(
        &mut self,
        publish: &Publish<'_>,
        digest: u32,
        parts: &mut Context<'_>,
        broker: &mut impl Broker,
    ) -> Option<SendId> {
        let answers = self.answers();
        let start = || Box::new(SendIds::start(parts.session, parts.saves, broker));
        let ids = self.send_ids.get_or_insert_with(start);
        ids.limit_runs(publish.is_dup, answers, parts.session, parts.saves);
        if ids.is_waiting(answers, parts.saves) {
            return None;
        }
        if self.received.contains_key(&publish.id) {
            // The client has given up another message with this packet id.
            ids.free(publish.id);
        }
        Some(ids.of(publish, digest, answers))
    }

    /// Another message with a known packet id comes from a client that has lost its state.
    fn is_repeat(&mut self, publish: &Publish<'_>, digest: u32) -> Result<bool, Fault> {
        let known = self.received.get_mut(&publish.id).filter(|known| known.digest == digest);
        let Some(known) = known else { return Ok(false) };
        // spec: 4.4, a client resends only after it has reconnected
        if publish.is_dup && std::mem::replace(&mut known.is_resent, true) {
            return Err(Fault::protocol("a QoS 2 message was resent twice on one connection"));
        }
        Ok(true)
    }

    #[inline]
    fn route<B: Broker>(
        &mut self,
        message: &Message<'_>,
        send_id: Option<SendId>,
        parts: &Context<'_>,
        cx: &mut Turn<'_, B>,
    ) -> Result<Reason, Fault> {
        check_body_size(message.payload.len() as u64, self.body_bytes_max)?;
        if message.qos == 2
            && self.received.len() >= QOS2_UNCHECKED_MAX
            && parts.session.is_durable()
        {
            parts.session.check_room(&cx.hub.settings)?;
        }
        let store = parts.session.store();
        let admit = || store.lock().admit_retained(message, &cx.hub.settings, cx.now);
        let stamp = match message.retain.then(admit).transpose() {
            Err(fault) if message.qos == 0 => {
                self.warn_once(&fault, "a message is routed but not retained");
                None
            }
            admitted => admitted?,
        };
        let publisher = parts.is_marked.then(|| parts.session.client_id().as_bytes());
        let marks = Marks { version: stamp.map(|it| it.version), is_copy: false, publisher };
        let reason = self.producer.publish(
            message,
            parts.session.client_id(),
            marks,
            send_id,
            cx.origin(),
        )?;
        if let Some(stamp) = stamp {
            store.lock().retain(message, stamp, cx.now);
        }
        Ok(reason)
    }

    /// Returns the reason code for a refused message if the connection can stay open. Before
    /// MQTT 5 an acknowledgement cannot say no.
    #[cold]
    fn refuse<B>(&mut self, fault: Fault, qos: u8, cx: &Turn<'_, B>) -> Result<Reason, Fault> {
        let is_tolerated = fault.reason == Reason::QUOTA_EXCEEDED
            || fault.reason == Reason::NOT_AUTHORIZED
                && !cx.hub.settings.disconnect_on_unauthorized;
        if !is_tolerated || qos > 0 && cx.version != Version::V5 {
            return Err(fault);
        }
        self.warn_once(&fault, "a message is refused");
        Ok(fault.reason)
    }

    fn warn_once(&mut self, fault: &Fault, event: &str) {
        if !std::mem::replace(&mut self.has_warned, true) {
            warn!(reason = &*fault.text, "{event}; further ones of this connection are not logged");
        }
    }

    /// Handles a PUBREL, and returns whether its packet id was known.
    pub(super) fn release(&mut self, id: u16) -> bool {
        let is_known = self.received.remove(&id).is_some();
        let answers = self.answers();
        if let Some(ids) = self.send_ids.as_mut()
            && is_known
        {
            ids.note_release(answers);
            ids.free(id);
        }
        is_known
    }

    #[inline]
    pub(super) fn on_confirm(&mut self, confirm: &Confirm, client: &mut ClientState) {
        self.producer.on_confirm(confirm, client);
    }

    /// Notes the outcome of the publishes that all their queues have answered.
    #[inline]
    pub(super) fn collect(
        &mut self,
        session: &MqttSession,
        saves: &mut Saves,
        version: Version,
        client: &mut ClientState,
    ) {
        let Self { producer, unanswered, received, n_unconfirmed_qos2, send_ids, .. } = self;
        let n_answered = self.n_answered;
        let upto = &mut self.confirmed_upto;
        producer.take_confirms(client, |confirmation| {
            let (tags, is_stored) = match confirmation {
                Confirmation::Ack { tag, multiple: true } => {
                    (std::mem::replace(upto, tag).max(n_answered) + 1..=tag, true)
                }
                Confirmation::Ack { tag, .. } => (tag..=tag, true),
                Confirmation::Nack { tag } => (tag..=tag, false),
            };
            for at in tags.map(|tag| (tag - n_answered - 1) as usize) {
                let publish = &mut unanswered[at];
                if std::mem::replace(&mut publish.is_confirmed, true) {
                    continue;
                }
                let id = publish.id;
                let is_first = publish.qos == 2 && !publish.is_skipped;
                *n_unconfirmed_qos2 -= usize::from(is_first);
                publish.is_open &= !is_stored && version != Version::V5;
                if is_stored && is_first {
                    received.entry(id).and_modify(|it| it.is_confirmed = true);
                    publish.save = publish.save.max(saves.note_qos2_change(session));
                } else if !is_stored {
                    publish.reason = Reason::QUOTA_EXCEEDED;
                }
                if !is_stored && is_first {
                    received.remove(&id);
                    // Only in MQTT 5 does a refusal end the message. Earlier clients resend it.
                    match send_ids {
                        Some(ids) if version == Version::V5 => {
                            ids.free(id);
                            publish.save = saves.note_qos2_change(session);
                        }
                        Some(ids) => ids.note_refusal(),
                        None => {}
                    }
                    let repeats =
                        unanswered.range_mut(at..).filter(|it| it.is_skipped && it.id == id);
                    repeats.for_each(|it| it.reason = Reason::QUOTA_EXCEEDED);
                }
            }
        });
    }

    /// Sends the acknowledgements that are ready, in the order of the publishes.
    #[inline]
    pub(super) fn answer(
        &mut self,
        saves: &Saves,
        version: Version,
        out: &mut Output,
    ) -> Result<(), Fault> {
        let is_ready = |it: &&Unanswered| it.is_confirmed && saves.is_complete(it.save);
        while let Some(&Unanswered { id, qos, reason, .. }) =
            self.unanswered.front().filter(is_ready)
        {
            if reason.is_error() && version != Version::V5 {
                return Err(Fault::new(reason, "a queue has refused a message"));
            }
            self.unanswered.pop_front();
            self.n_answered += 1;
            let kind = if qos == 1 { AckKind::Ack } else { AckKind::Received };
            put_ack(out.buf(), version, kind, id, reason);
        }
        reuse::release_if_empty(&mut self.unanswered);
        Ok(())
    }
}
