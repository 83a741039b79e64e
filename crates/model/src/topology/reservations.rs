//! The names that this node's proposals will create or delete once they are committed.
//!
//! A reservation belongs to its proposal, and ends when that is applied or can no longer be. It is
//! local to this node and not part of snapshots.

use super::Topology;
use super::vhost::Vhost;
use crate::command::{Command, QueueDeclare, TopologyCommand};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The reserved names, each with the number of its proposals. They have their own lock, because the
/// Raft thread ends them and must not wait for the topology's.
#[derive(Clone, Debug, Default)]
pub(super) struct Reservations(Arc<Mutex<BTreeMap<Reservation, u32>>>);

/// Keeps the names of one proposal reserved until it is dropped.
#[derive(Debug, Default)]
#[must_use]
pub struct ReservedNames(Vec<(Reservations, Reservation)>);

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
        let all = self.lock();
        !all.is_empty()
            && all.contains_key(&Reservation { kind, vhost: vhost.clone(), name: name.clone() })
    }

    /// Returns whether a mirrored non-durable queue of the same name is being declared.
    pub(super) fn has_mirrored(&self, declare: &QueueDeclare) -> bool {
        self.has(ReservationKind::MirroredQueue, &declare.vhost, &declare.name)
    }

    #[cfg(test)]
    pub(super) fn is_empty(&self) -> bool {
        self.lock().is_empty()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Reservation, u32>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn count(&self, is_counted: impl Fn(&Reservation) -> bool) -> u64 {
        self.lock().keys().filter(|it| is_counted(it)).count() as u64
    }

    fn end(&self, reservation: &Reservation) {
        let mut all = self.lock();
        // `Topology::release_names_of` also gets the commands of other nodes.
        let Some(n) = all.get_mut(reservation) else { return };
        *n -= 1;
        if *n == 0 {
            all.remove(reservation);
        }
    }
}

impl ReservedNames {
    /// Keeps the names until [`Topology::release_names_of`], for the released API. That has no
    /// value that a caller could hold, so the names of a proposal that fails stay reserved.
    pub fn keep(mut self) {
        self.0.clear();
    }

    /// Returns whether the proposal has reserved no name.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl Drop for ReservedNames {
    fn drop(&mut self) {
        self.0.iter().for_each(|(all, reservation)| all.end(reservation));
    }
}

impl Reservation {
    fn all_of(command: &TopologyCommand) -> impl Iterator<Item = Self> {
        command.basic_commands().filter_map(Self::of)
    }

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

    /// Returns whether a transient object has the name. Admission then lets only the declare pass
    /// that makes it a mirrored one.
    fn is_conversion(&self, topology: &Topology) -> bool {
        let Self { vhost, name, .. } = self;
        match self.kind {
            ReservationKind::Queue | ReservationKind::MirroredQueue => {
                topology.queue(vhost, name).is_some_and(|it| !topology.is_committed(it.id))
            }
            ReservationKind::Exchange => {
                topology.exchange(vhost, name).is_some_and(|it| !topology.is_committed_exchange(it))
            }
            ReservationKind::UnusedExchange => false,
        }
    }
}

impl Topology {
    /// Reserves the names of a command that is about to be proposed.
    #[doc(hidden)]
    pub fn reserve_names(&self, command: &TopologyCommand) -> ReservedNames {
        let mut names = ReservedNames::default();
        // Clients may redeclare an object during its conversion.
        for reservation in Reservation::all_of(command).filter(|it| !it.is_conversion(self)) {
            *self.reservations.lock().entry(reservation.clone()).or_insert(0) += 1;
            names.0.push((self.reservations.clone(), reservation));
        }
        names
    }

    /// Ends the reservations that [`ReservedNames::keep`] has kept for a command.
    #[doc(hidden)]
    pub fn release_names_of(&self, command: &TopologyCommand) {
        Reservation::all_of(command).for_each(|it| self.reservations.end(&it));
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
        self.reservations.count(|it| {
            matches!(it.kind, ReservationKind::Queue | ReservationKind::MirroredQueue)
                && vhost.is_none_or(|vhost| *vhost.name() == it.vhost)
                && self.queue(&it.vhost, &it.name).is_none()
        })
    }

    /// Counts the exchanges that proposals will add.
    pub(super) fn n_proposed_exchanges(&self) -> u64 {
        self.reservations.count(|it| {
            it.kind == ReservationKind::Exchange && self.exchange(&it.vhost, &it.name).is_none()
        })
    }
}
