//! The names that this node's proposals will create or delete once they are committed.
//!
//! A reservation belongs to its proposal, and ends with it, whether that is committed or fails. It
//! is local to this node and not part of snapshots.

use super::Topology;
use super::vhost::Vhost;
use crate::command::{Command, QueueDeclare, TopologyCommand};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The reserved names, each with the number of its proposals.
#[derive(Debug, Default)]
pub(super) struct Reservations(BTreeMap<Reservation, u32>);

/// The reservations of one proposal.
#[derive(Debug, Default)]
#[must_use = "the names stay reserved until `Topology::release_names`"]
pub struct ReservedNames(Vec<Reservation>);

/// A name that an uncommitted command will create or delete.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Reservation {
    kind: ReservationKind,
    vhost: Arc<str>,
    name: Arc<str>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ReservationKind {
    /// A durable queue with this name is being declared.
    Queue,
    /// A mirrored non-durable queue with this name is being declared.
    MirroredQueue,
    /// A durable exchange with this name is being declared.
    Exchange,
    /// An unused exchange with this name is being deleted.
    UnusedExchange,
}

impl Reservations {
    pub(super) fn has(&self, kind: ReservationKind, vhost: &Arc<str>, name: &Arc<str>) -> bool {
        !self.0.is_empty()
            && self.0.contains_key(&Reservation { kind, vhost: vhost.clone(), name: name.clone() })
    }

    /// Returns whether a mirrored non-durable queue of the same name is being declared.
    pub(super) fn has_mirrored(&self, declare: &QueueDeclare) -> bool {
        self.has(ReservationKind::MirroredQueue, &declare.vhost, &declare.name)
    }

    #[cfg(test)]
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl ReservedNames {
    /// Returns the names that a command can reserve.
    pub fn of(command: &TopologyCommand) -> Self {
        let parts = command.creation().into_iter().flat_map(|creation| &creation.commands);
        Self(parts.chain(command.basic()).filter_map(Reservation::of).collect())
    }

    /// Returns whether the proposal has reserved nothing.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl Reservation {
    fn of(command: &Command) -> Option<Self> {
        let (kind, vhost, name) = match command.inner() {
            Command::DeclareQueue(declare) if !declare.effective_durable() => {
                (ReservationKind::MirroredQueue, &declare.vhost, &declare.name)
            }
            Command::DeclareQueue(declare) => {
                (ReservationKind::Queue, &declare.vhost, &declare.name)
            }
            Command::DeclareExchange(declare) => {
                (ReservationKind::Exchange, &declare.vhost, &declare.name)
            }
            Command::DeleteExchange { vhost, name, if_unused: true }
            | Command::CollectExchange { vhost, name } => {
                (ReservationKind::UnusedExchange, vhost, name)
            }
            _ => return None,
        };
        Some(Self { kind, vhost: vhost.clone(), name: name.clone() })
    }

    /// Returns whether it is for a declare whose object exists.
    fn is_taken(&self, topology: &Topology) -> bool {
        match self.kind {
            ReservationKind::Queue | ReservationKind::MirroredQueue => {
                topology.queue(&self.vhost, &self.name).is_some()
            }
            ReservationKind::Exchange => topology.exchange(&self.vhost, &self.name).is_some(),
            ReservationKind::UnusedExchange => false,
        }
    }
}

impl Topology {
    /// Reserves the names of a command that is about to be proposed.
    #[doc(hidden)]
    pub fn reserve_names(&mut self, command: &TopologyCommand) -> ReservedNames {
        let mut names = ReservedNames::of(command);
        names.0.retain(|reservation| !reservation.is_taken(self));
        for reservation in &names.0 {
            *self.reservations.0.entry(reservation.clone()).or_insert(0) += 1;
        }
        names
    }

    /// Ends the reservations of a proposal.
    #[doc(hidden)]
    pub fn release_names(&mut self, names: ReservedNames) {
        for reservation in names.0 {
            // The released `apply_committed` also passes the names of other nodes' commands.
            let Some(n) = self.reservations.0.get_mut(&reservation) else { continue };
            *n -= 1;
            if *n == 0 {
                self.reservations.0.remove(&reservation);
            }
        }
    }

    /// Returns whether a declare that this node has proposed is about to take a queue name.
    #[doc(hidden)]
    #[must_use]
    pub fn is_queue_reserved(&self, vhost: &Arc<str>, name: &Arc<str>) -> bool {
        let kinds = [ReservationKind::Queue, ReservationKind::MirroredQueue];
        kinds.into_iter().any(|kind| self.reservations.has(kind, vhost, name))
            && !self.queue(vhost, name).is_some_and(|it| self.is_committed(it.id))
    }

    /// Counts the queues that proposals will add, to one vhost or to all.
    pub(super) fn n_proposed_queues(&self, vhost: Option<&Vhost>) -> u64 {
        let is_counted = |it: &&Reservation| {
            matches!(it.kind, ReservationKind::Queue | ReservationKind::MirroredQueue)
                && vhost.is_none_or(|vhost| *vhost.name() == it.vhost)
                && !it.is_taken(self)
        };
        self.reservations.0.keys().filter(is_counted).count() as u64
    }

    /// Counts the exchanges that proposals will add.
    pub(super) fn n_proposed_exchanges(&self) -> u64 {
        let is_counted =
            |it: &&Reservation| it.kind == ReservationKind::Exchange && !it.is_taken(self);
        self.reservations.0.keys().filter(is_counted).count() as u64
    }
}
