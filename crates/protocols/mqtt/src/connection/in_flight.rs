//! The deliveries with QoS 1 or 2 that a client has not completed, by packet id. Hot path.
//!
//! A message of the session's queue has an id that follows from its position, so a later connection
//! resends it under the same id.
//!
//! A client discards a QoS 2 message whose id it still holds. So a persistent session *reserves*
//! the id in the store before the PUBLISH, and an id whose message does not come back is released
//! before another message gets it.

use foldhash::HashMap;
use leveret_frontend::subscriber::{WindowSlot, WindowSlots};
use leveret_model::{Seq, Settlement};

use super::completed::Completions;
use super::saves::SaveNumber;
use crate::codec::AckKind;
use crate::fault::{Fault, Reason};
use crate::store::entry::{Completed, Qos2State, Released};

/// The ids from 1 to this one belong to the session's queue, and the others to shared queues and
/// retained messages.
const OWN_IDS: u16 = 32_768;

/// The number of those others.
pub(super) const SPARE_IDS: usize = (u16::MAX - OWN_IDS) as usize;

/// The distance between the ids of equal positions in successive priorities.
const IDS_PER_PRIORITY: u64 = 1_021;

/// A delivered message in the subscriber and in its queue.
#[derive(Clone, Copy, Debug)]
pub(super) struct Place {
    pub(super) tag: u64,
    pub(super) position: Seq,
}

#[derive(Default)]
pub(super) struct InFlight {
    by_id: HashMap<u16, InFlightMessage>,
    last_shared_id: u16,
    /// Absent until a persistent session gets a QoS 2 message.
    reservations: Option<Box<Reservations>>,
}

#[derive(Default)]
struct Reservations {
    by_id: HashMap<u16, Reservation>,
    /// Whether some are of an earlier connection, and whether some need a save.
    has_inherited: bool,
    has_unsaved: bool,
    /// The last complete save.
    saved: SaveNumber,
    /// The ids that need a PUBREL, because their messages are gone.
    abandoned: Vec<u16>,
    /// The messages that the client received before this connection, and that may still be queued.
    received_earlier: Vec<Completed>,
    completed: Completions,
}

struct Reservation {
    message: Released,
    /// The save that stores it, once that is requested.
    save: Option<SaveNumber>,
    is_inherited: bool,
}

impl Reservations {
    fn add(&mut self, message: Released) {
        self.has_unsaved = true;
        self.by_id.insert(message.id, Reservation { message, save: None, is_inherited: false });
    }

    /// Turns the chosen reservations into messages in flight that await PUBCOMP.
    fn abandon(
        &mut self,
        in_flight: &mut HashMap<u16, InFlightMessage>,
        is_gone: impl Fn(&Reservation) -> bool,
    ) {
        let gone = self.by_id.extract_if(|id, it| is_gone(it) && !in_flight.contains_key(id));
        for id in gone.map(|(id, _)| id).collect::<Vec<_>>() {
            // No message has that position, so none is taken for received.
            in_flight.insert(id, InFlightMessage::completing(u64::MAX, 0));
            self.abandoned.push(id);
        }
    }
}

struct InFlightMessage {
    stage: Stage,
    place: Place,
    digest: u32,
}

impl InFlightMessage {
    fn as_completed(&self) -> Completed {
        Completed { position: self.place.position.0, digest: self.digest }
    }

    fn completing(position: u64, digest: u32) -> Self {
        let place = Place { tag: 0, position: Seq(position) };
        Self { stage: Stage::AwaitsComplete, place, digest }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// If an operator or a timeout has requeued the message, its PUBACK only frees the id.
    AwaitsAck,
    AwaitsReceived,
    /// The PUBREC is being saved. The message is still in its queue.
    Saving,
    AwaitsComplete,
}

/// The consequence of a PUBACK, PUBREC or PUBCOMP.
pub(super) enum Progress {
    None,
    /// The delivery with this tag is settled.
    Settled(u64, Settlement),
    /// The client has the message. Save that, and then call [`InFlight::release`].
    Received,
    /// The PUBREL can be sent at once, because it was sent before or concerns no message.
    ReleasedBefore,
    Completed,
}

impl InFlight {
    pub(super) fn len(&self) -> usize {
        self.by_id.len()
    }

    /// Returns the id for a message of the session's queue, or `None` while another one has it.
    #[inline]
    pub(super) fn own_id(&self, position: Seq) -> Option<u16> {
        Some(id_of(position)).filter(|id| !self.by_id.contains_key(id))
    }

    /// Like [`Self::own_id`], for QoS 1. The client may never free the id of a requeued message, so
    /// another one stands in for it.
    #[inline]
    pub(super) fn own_or_spare_id(
        &mut self,
        position: Seq,
        is_requeued: impl FnOnce(u64) -> bool,
    ) -> Option<u16> {
        let id = id_of(position);
        match self.by_id.get(&id) {
            None => Some(id),
            Some(sent) if sent.stage == Stage::AwaitsAck && is_requeued(sent.place.tag) => {
                self.shared_id()
            }
            Some(_) => None,
        }
    }

    /// Reserves the id of the next QoS 2 message, and returns whether it can be sent.
    pub(super) fn reserve(&mut self, message: Released, is_redelivered: bool) -> bool {
        let all = self.reservations.get_or_insert_default();
        if all.completed.is_full() {
            return false;
        }
        // The messages that return to a queue precede its new ones.
        if !is_redelivered && std::mem::take(&mut all.has_inherited) {
            all.abandon(&mut self.by_id, |it| it.is_inherited);
        }
        match all.by_id.get_mut(&message.id) {
            Some(known) if known.message == message && (is_redelivered || !known.is_inherited) => {
                known.is_inherited = false;
                return known.save.is_some_and(|save| save <= all.saved);
            }
            Some(_) => all.abandon(&mut self.by_id, |it| it.message.id == message.id),
            None if self.by_id.contains_key(&message.id) => {}
            None => all.add(message),
        }
        false
    }

    /// Reserves the id of a later message if it is free, so that one save covers many.
    pub(super) fn reserve_ahead(&mut self, position: Seq, digest: impl FnOnce() -> u32) {
        if let (Some(id), Some(all)) = (self.own_id(position), &mut self.reservations)
            && !all.by_id.contains_key(&id)
        {
            all.add(Released { id, position: position.0, digest: digest() });
        }
    }

    /// Drops the reservation of a message that has left its queue without being sent.
    #[inline]
    pub(super) fn unreserve(&mut self, position: Seq) {
        if let Some(all) = &mut self.reservations {
            all.by_id.retain(|_, it| it.is_inherited || it.message.position != position.0);
        }
    }

    /// Returns whether [`Self::take_work`] has any.
    #[inline]
    pub(super) fn has_work(&self) -> bool {
        self.reservations.as_ref().is_some_and(|it| it.has_unsaved || !it.abandoned.is_empty())
    }

    /// Requests a save for the new reservations, and returns the ids that need a PUBREL.
    pub(super) fn take_work(&mut self, request: impl FnOnce() -> SaveNumber) -> Vec<u16> {
        let Some(all) = &mut self.reservations else { return Vec::new() };
        if std::mem::take(&mut all.has_unsaved) {
            let save = request();
            all.by_id.values_mut().for_each(|it| _ = it.save.get_or_insert(save));
        }
        std::mem::take(&mut all.abandoned)
    }

    #[inline]
    pub(super) fn note_saved(&mut self, save: SaveNumber) {
        if let Some(all) = &mut self.reservations {
            all.saved = save;
        }
    }

    /// Returns the reservations by id, so that the stored session does not depend on a hasher.
    pub(super) fn reserved(&self) -> Vec<Released> {
        let reservations = self.reservations.iter().flat_map(|all| all.by_id.values());
        let mut all: Vec<_> = reservations.map(|it| it.message).collect();
        all.sort_unstable_by_key(|it| it.id);
        all
    }

    /// Returns a free id for a message of a shared queue.
    pub(super) fn shared_id(&mut self) -> Option<u16> {
        let next = self.last_shared_id.max(OWN_IDS).checked_add(1).unwrap_or(OWN_IDS + 1);
        let mut ids = (next..=u16::MAX).chain(OWN_IDS + 1..next);
        self.last_shared_id = ids.find(|id| !self.by_id.contains_key(id))?;
        Some(self.last_shared_id)
    }

    #[inline]
    pub(super) fn insert(&mut self, id: u16, qos: u8, place: Place, digest: u32) {
        let stage = if qos == 1 { Stage::AwaitsAck } else { Stage::AwaitsReceived };
        let earlier = self.by_id.insert(id, InFlightMessage { stage, place, digest });
        debug_assert!(earlier.is_none(), "packet id {id} is in use");
    }

    #[inline]
    pub(super) fn on_ack(
        &mut self,
        kind: AckKind,
        id: u16,
        why: Reason,
    ) -> Result<Progress, Fault> {
        let Some(sent) = self.by_id.get_mut(&id) else {
            let is_received = kind == AckKind::Received && !why.is_error();
            return Ok(if is_received { Progress::ReleasedBefore } else { Progress::None });
        };
        if let (AckKind::Received, Stage::AwaitsReceived) = (kind, sent.stage)
            && let Some(all) = &mut self.reservations
        {
            all.by_id.remove(&id);
        }
        let progress = match (kind, sent.stage) {
            (AckKind::Ack, Stage::AwaitsAck) | (AckKind::Received, Stage::AwaitsReceived)
                if why.is_error() =>
            {
                Progress::Settled(sent.place.tag, Settlement::Reject)
            }
            (AckKind::Ack, Stage::AwaitsAck) => Progress::Settled(sent.place.tag, Settlement::Ack),
            (AckKind::Complete, Stage::AwaitsComplete) => {
                if let Some(all) = self.reservations.as_mut()
                    && id <= OWN_IDS
                {
                    all.completed.add(sent.as_completed());
                }
                Progress::Completed
            }
            (AckKind::Received, Stage::AwaitsReceived) => {
                sent.stage = Stage::Saving;
                return Ok(Progress::Received);
            }
            (AckKind::Received, Stage::Saving) => return Ok(Progress::None),
            (AckKind::Received, Stage::AwaitsComplete) => return Ok(Progress::ReleasedBefore),
            _ => return Err(Fault::protocol("an acknowledgement does not fit its message's QoS")),
        };
        self.by_id.remove(&id);
        Ok(progress)
    }

    /// Notes that a PUBREL is sent, and returns the tag of the delivery that is now settled.
    pub(super) fn release(&mut self, id: u16) -> Option<u64> {
        let sent = self.by_id.get_mut(&id).filter(|it| it.stage == Stage::Saving)?;
        sent.stage = Stage::AwaitsComplete;
        Some(sent.place.tag)
    }

    /// Returns the QoS 2 deliveries that must not be sent again, oldest first.
    pub(super) fn released(&self) -> Vec<Released> {
        let is_received =
            |it: &InFlightMessage| matches!(it.stage, Stage::Saving | Stage::AwaitsComplete);
        let received = self.by_id.iter().filter(|(_, it)| is_received(it));
        let stored = |(id, it): (&u16, &InFlightMessage)| Released {
            id: *id,
            position: it.place.position.0,
            digest: it.digest,
        };
        let mut all: Vec<_> = received.map(stored).collect();
        all.sort_unstable_by_key(|it| it.position);
        all
    }

    pub(super) fn completed(&self) -> Vec<Completed> {
        self.reservations.iter().flat_map(|all| all.completed.iter()).collect()
    }

    #[inline]
    pub(super) fn completions(&mut self) -> Option<&mut Completions> {
        self.reservations.as_mut().map(|all| &mut all.completed)
    }

    pub(super) fn restore(&mut self, state: Qos2State) {
        let Qos2State { released, reserved, completed, .. } = state;
        for Released { id, position, digest } in &released {
            self.by_id.insert(*id, InFlightMessage::completing(*position, *digest));
        }
        for message in reserved {
            let all = self.reservations.get_or_insert_default();
            all.has_inherited = true;
            all.by_id
                .insert(message.id, Reservation { message, save: Some(0), is_inherited: true });
        }
        if !released.is_empty() || !completed.is_empty() {
            let all = self.reservations.get_or_insert_default();
            all.completed.restore(&completed);
            all.received_earlier = completed;
            all.received_earlier.extend(self.by_id.values().map(InFlightMessage::as_completed));
        }
    }

    /// Returns whether the client has received this redelivered message, on this connection or an
    /// earlier one. A queue can reuse a position after a crash, so the digest must agree too.
    #[inline]
    pub(super) fn take_received(&mut self, position: Seq, digest: impl Fn() -> u32) -> bool {
        let is_same = |known: Completed| known.position == position.0 && known.digest == digest();
        let Some(all) = &mut self.reservations else { return false };
        if let Some(at) = all.received_earlier.iter().copied().position(is_same) {
            all.received_earlier.swap_remove(at);
            return true;
        }
        let released =
            self.by_id.get(&id_of(position)).filter(|sent| sent.stage == Stage::AwaitsComplete);
        all.completed.repeatable().chain(released.map(InFlightMessage::as_completed)).any(is_same)
    }

    /// Describes the window to the subscriber. A requeued QoS 2 message would arrive twice.
    pub(super) fn slots(&self) -> WindowSlots {
        let slot = |(&id, sent): (&u16, &InFlightMessage)| {
            (sent.place.tag, WindowSlot { id, is_pinned: sent.stage != Stage::AwaitsAck })
        };
        self.by_id.iter().map(slot).collect()
    }

    /// Empties the window, and frees its memory.
    pub(super) fn clear(&mut self) {
        self.by_id = HashMap::default();
    }
}

/// Returns the packet id of a message of the session's queue.
#[inline]
fn id_of(position: Seq) -> u16 {
    let spread = position.index() + u64::from(position.level()) * IDS_PER_PRIORITY;
    (spread % u64::from(OWN_IDS)) as u16 + 1
}

#[cfg(test)]
mod tests {
    use leveret_model::queue::lookup::Found;

    use super::*;

    #[test]
    fn completed_message_is_recognised_by_this_connection_and_the_next() {
        let (mut first, position) = (InFlight::default(), Seq(4));
        let message = Released { id: id_of(position), position: position.0, digest: 9 };
        first.reserve(message, false);
        first.insert(message.id, 2, Place { tag: 1, position }, message.digest);
        assert!(!first.take_received(position, || 9), "the client may not have it yet");
        first.on_ack(AckKind::Received, message.id, Reason::SUCCESS).unwrap();
        first.release(message.id);
        assert!(first.take_received(position, || 9));
        first.on_ack(AckKind::Complete, message.id, Reason::SUCCESS).unwrap();

        let mut next = InFlight::default();
        next.restore(Qos2State { completed: first.completed(), ..Qos2State::default() });
        for mut connection in [first, next] {
            assert!(!connection.take_received(position, || 8), "the position is reused");
            assert!(connection.take_received(position, || 9));
            let all = connection.completions().unwrap();
            (5..7).for_each(|position| all.add(Completed { position, digest: 0 }));
            assert!(all.take_request().is_some());
            all.on_answer(&Ok(Found::Done), 1);
            assert!(connection.completed().is_empty());
            assert!(connection.take_received(position, || 9), "a copy may be on its way");
        }
    }
}
