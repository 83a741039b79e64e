//! [`Streams`]: checks the publishers with a reference and the groups of streams (S1 to S4).

use std::collections::{BTreeMap, BTreeSet};

use leveret_engine::limits::GROUP_HANDOVER_MS;

use super::ledger::{Actor, Ledger, Settled, Target};

/// The confirmed messages that a publisher sends again after its predecessor.
const N_RESENT: usize = 2;

#[derive(Default)]
pub(super) struct Streams {
    /// The messages of each reference, in order.
    sent: BTreeMap<String, Vec<usize>>,
    /// The offset at which each of those was seen.
    offsets: BTreeMap<usize, Option<u64>>,
    /// The offset after the highest one that was delivered, by stream.
    read_until: BTreeMap<usize, u64>,
    /// By stream and name.
    groups: BTreeMap<(usize, &'static str), Group>,
    /// The streams that a client has begun to delete, so that an offset may have two meanings.
    deleted: BTreeSet<usize>,
}

/// A consumer in a group.
#[derive(Clone, Copy)]
pub(super) struct Member {
    pub(super) stream: usize,
    pub(super) group: &'static str,
    pub(super) actor: Actor,
}

/// A delivery to a member.
#[derive(Clone, Copy)]
pub(super) struct Turn {
    /// How often the machine had been out of its cluster.
    pub(super) n_interruptions: Option<u64>,
    pub(super) machine: usize,
    pub(super) offset: u64,
    pub(super) at: u64,
}

#[derive(Default)]
struct Group {
    /// The unsettled deliveries, by member and offset.
    held: BTreeMap<(Actor, u64), Turn>,
    /// The message at each offset that a member has acknowledged, rejected or stored.
    processed: BTreeMap<u64, usize>,
    /// The offsets that a member has requeued, until their next delivery.
    requeued: BTreeSet<u64>,
    last_served: Option<Actor>,
}

impl Streams {
    pub(super) fn published(&mut self, reference: &str, number: usize) {
        self.sent.entry(reference.to_owned()).or_default().push(number);
        self.offsets.insert(number, None);
    }

    /// Returns the messages of a reference that are unconfirmed, or among its last.
    pub(super) fn to_resend(&self, reference: &str, ledger: &Ledger) -> Vec<usize> {
        let sent = self.sent.get(reference).map_or(&[][..], Vec::as_slice);
        let last = &sent[sent.len().saturating_sub(N_RESENT)..];
        let is_due = |number: &usize| !ledger.is_confirmed(*number) || last.contains(number);
        sent.iter().copied().filter(is_due).collect()
    }

    pub(super) fn delete_started(&mut self, queue: usize) {
        self.deleted.insert(queue);
    }

    pub(super) fn is_checked(&self, stream: usize) -> bool {
        !self.deleted.contains(&stream)
    }

    /// Checks that a stream has a message with a reference only once.
    pub(super) fn check_offset(&mut self, stream: usize, number: usize, offset: u64) {
        let read_until = self.read_until.entry(stream).or_default();
        *read_until = (offset + 1).max(*read_until);
        if self.is_checked(stream)
            && let Some(known) = self.offsets.get_mut(&number)
        {
            let first = *known.get_or_insert(offset);
            assert!(first == offset, "S1: {number} is stored at the offsets {first} and {offset}");
        }
    }

    /// Returns whether a consumer has reached the end of a stream with `n_messages`.
    pub(super) fn is_read(&self, stream: usize, n_messages: u64) -> bool {
        self.read_until.get(&stream).copied().unwrap_or(0) >= n_messages
    }

    /// Returns each reference with the last of its messages that was seen in a stream.
    pub(super) fn last_stored(
        &self,
        stream: usize,
        ledger: &Ledger,
    ) -> Vec<(String, Option<usize>)> {
        let is_stored = |number: &&usize| {
            ledger.target(**number) == Target::Queue(stream) && self.offsets[*number].is_some()
        };
        let last_of = |sent: &[usize]| sent.iter().rfind(is_stored).copied();
        self.sent.iter().map(|(reference, sent)| (reference.clone(), last_of(sent))).collect()
    }

    /// Returns whether the member's group has requeued an offset, and has not got it back yet.
    pub(super) fn is_requeued(&mut self, member: Member, offset: u64) -> bool {
        self.group(member).requeued.contains(&offset)
    }

    /// Records and checks a delivery, and returns whether it follows a handover. `may_be_out` says
    /// whether a machine may have ended its members without their knowledge.
    pub(super) fn delivered(
        &mut self,
        member: Member,
        turn: Turn,
        may_be_out: impl Fn(&Turn) -> bool,
    ) -> bool {
        let is_checked = self.is_checked(member.stream);
        let name = member.group;
        let group = self.group(member);
        let is_handover =
            group.last_served.replace(member.actor).is_some_and(|it| it != member.actor);
        if is_checked {
            let is_rival = |((actor, _), other): (&(Actor, u64), &Turn)| {
                // A late member loses its turn with the messages that it holds.
                let may_be_late = other.at + GROUP_HANDOVER_MS <= turn.at;
                *actor != member.actor && !may_be_out(other) && !may_be_late
            };
            assert!(!group.held.iter().any(is_rival), "S3: two members of {name} hold messages");
            for offset in 0..turn.offset {
                assert!(
                    group.processed.contains_key(&offset)
                        || group.requeued.contains(&offset) && !is_handover
                        || group.held.contains_key(&(member.actor, offset)),
                    "S2: {name} has skipped offset {offset}"
                );
            }
        }
        group.requeued.remove(&turn.offset);
        group.held.insert((member.actor, turn.offset), turn);
        is_handover
    }

    pub(super) fn settled(&mut self, member: Member, offset: u64, number: usize, how: Settled) {
        let group = self.group(member);
        group.held.remove(&(member.actor, offset));
        match how {
            Settled::Ack | Settled::Reject => _ = group.processed.insert(offset, number),
            Settled::Fail | Settled::Return | Settled::Defer => _ = group.requeued.insert(offset),
        }
    }

    /// Records that a member has lost its turn, and its unsettled messages.
    pub(super) fn dismissed(&mut self, member: Member) {
        self.group(member).held.retain(|(actor, _), _| *actor != member.actor);
    }

    /// Returns a confirmed message of a stream that a group has not processed.
    pub(super) fn unprocessed(
        &self,
        stream: usize,
        name: &'static str,
        ledger: &Ledger,
    ) -> Option<usize> {
        let group = self.groups.get(&(stream, name));
        let processed = BTreeSet::from_iter(group.iter().flat_map(|it| it.processed.values()));
        ledger.promised(stream).find(|number| !processed.contains(number))
    }

    fn group(&mut self, member: Member) -> &mut Group {
        self.groups.entry((member.stream, member.group)).or_default()
    }
}
