//! Gives a persistent session's QoS 2 messages the ids by which queues recognise a resent one.
//!
//! A message's key follows from its packet id, that id's [label](Labels) and its content. The label
//! is stored before the message is routed, and its next one before the client may use the id again.

use leveret_frontend::contract::Broker;
use leveret_model::record::send_id::SendId;

use super::saves::{SaveNumber, Saves};
use super::session::MqttSession;
use crate::codec::Publish;
use crate::limits::{LABEL_RUNS_MAX, LABEL_RUNS_MAX_IN_RESENDS};
use crate::store::labels::Labels;

/// The odd distance between a connection's successive labels. No two of them are close.
const LABEL_STEP: u64 = 0x9E37_79B9_7F4A_7C15;

pub(super) struct SendIds {
    labels: Labels,
    /// Orders the connections of the session.
    term: u64,
    /// The label that ids get when they become free. It begins as a random number.
    fresh_label: u64,
    /// The confirm tag of the last message that the client has resent.
    last_resent: u64,
    /// Whether the client may still resend a message that an earlier connection has routed. Some
    /// send new messages first, while they wait for the CONNACK.
    expects_resends: bool,
    /// Whether a queue has refused a message that the client will resend.
    has_refusal: bool,
    wait: Wait,
}

/// What must happen before the connection reads on.
#[derive(Clone, Copy)]
enum Wait {
    /// The labels are about to be replaced, so no message may depend on them.
    Answers,
    Save(SaveNumber),
}

/// How many of a connection's publishes with QoS 1 or 2 have an answer, and how many have none.
#[derive(Clone, Copy)]
pub(super) struct Answers {
    pub(super) n_sent: u64,
    pub(super) n_open: u64,
}

impl SendIds {
    /// Continues with the stored labels of an earlier connection.
    pub(super) fn resume(labels: Labels, session: &MqttSession, broker: &mut impl Broker) -> Self {
        let term = session.version();
        let fresh_label = random(broker);
        Self {
            expects_resends: !labels.is_settled,
            labels,
            term,
            fresh_label,
            last_resent: 0,
            has_refusal: false,
            wait: Wait::Save(0),
        }
    }

    /// Creates the labels of a session, and starts to store them.
    pub(super) fn start(
        session: &MqttSession,
        saves: &mut Saves,
        broker: &mut impl Broker,
    ) -> Self {
        let labels = Labels::new(random(broker), random(broker));
        let wait = Wait::Save(saves.note_qos2_change(session));
        Self { wait, expects_resends: false, ..Self::resume(labels, session, broker) }
    }

    /// Returns the labels to store. `is_final` says that the connection has ended, and that all its
    /// messages have their confirms.
    pub(super) fn labels(&self, is_final: bool) -> Labels {
        let mut labels = self.labels.clone();
        labels.is_settled = is_final && !self.expects_resends && !self.has_refusal;
        labels
    }

    /// Notes a PUBREL. If it follows an answer of this connection, the client has had the CONNACK.
    pub(super) fn note_release(&mut self, answers: Answers) {
        self.expects_resends &= answers.n_sent == 0;
    }

    pub(super) fn note_refusal(&mut self) {
        self.has_refusal = true;
    }

    #[inline]
    pub(super) fn is_waiting(&self, answers: Answers, saves: &Saves) -> bool {
        match self.wait {
            Wait::Answers => answers.n_open > 0,
            Wait::Save(save) => !saves.is_complete(save),
        }
    }

    /// Replaces the labels by a single run if they have too many. That would turn a resent message
    /// into a new one, so it waits for the end of the resends if it can.
    pub(super) fn limit_runs(
        &mut self,
        is_resent: bool,
        answers: Answers,
        session: &MqttSession,
        saves: &mut Saves,
    ) {
        let is_resent = is_resent || self.expects_resends;
        let most = if is_resent { LABEL_RUNS_MAX_IN_RESENDS } else { LABEL_RUNS_MAX };
        if self.labels.n_runs() <= most {
            // Freed ids may have merged runs meanwhile.
            if let Wait::Answers = self.wait {
                self.wait = Wait::Save(0);
            }
        } else if answers.n_open > 0 {
            self.wait = Wait::Answers;
        } else {
            self.labels = Labels::new(self.labels.sender, self.next_label());
            self.wait = Wait::Save(saves.note_qos2_change(session));
        }
    }

    /// Returns the send id of the next publish.
    pub(super) fn of(&mut self, publish: &Publish<'_>, digest: u32, answers: Answers) -> SendId {
        let serial = answers.n_sent + answers.n_open + 1;
        if publish.is_dup {
            self.last_resent = serial;
        }
        let are_resends_finished = !self.expects_resends && self.last_resent <= answers.n_sent;
        let content = u64::from(publish.id) << u32::BITS | u64::from(digest);
        SendId {
            moved: None,
            sender: self.labels.sender,
            term: self.term,
            serial,
            key: self.labels.get(publish.id).wrapping_add(content),
            finished_below: if are_resends_finished { answers.n_sent + 1 } else { 0 },
        }
    }

    /// Makes the next message with this packet id a new one.
    pub(super) fn free(&mut self, id: u16) {
        if self.labels.get(id) == self.fresh_label {
            self.next_label();
        }
        self.labels.set(id, self.fresh_label);
    }

    fn next_label(&mut self) -> u64 {
        self.fresh_label = self.fresh_label.wrapping_add(LABEL_STEP);
        self.fresh_label
    }
}

fn random(broker: &mut impl Broker) -> u64 {
    u128::from_le_bytes(broker.random()) as u64
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::Message;
    use crate::codec::properties::Properties;

    /// Queues store the key, and a later release computes it again when the client resends.
    #[test]
    fn key_keeps_its_released_value() {
        let mut ids = SendIds {
            labels: Labels::new(7, u64::MAX - 1),
            term: 3,
            fresh_label: 0,
            last_resent: 0,
            expects_resends: false,
            has_refusal: false,
            wait: Wait::Answers,
        };
        let properties = Properties(&[]);
        let message = Message { topic: "t", qos: 2, retain: false, properties, payload: &[] };
        let publish = Publish { id: 0x0102, is_dup: false, message };
        let id = ids.of(&publish, 0x0304_0508, Answers { n_sent: 4, n_open: 1 });
        let key = 0x0102_0304_0506;
        assert_eq!(
            id,
            SendId { sender: 7, term: 3, serial: 6, key, finished_below: 5, moved: None }
        );
    }
}
