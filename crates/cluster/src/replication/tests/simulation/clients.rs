//! Clients and their origin nodes. Publishes are numbered, retained until confirmed, and resent.
//! Consumers attach to the current leader.

use super::content::Op;
use super::world::{Event, Packet, World, id_of, index_of};
use crate::ids::{Epoch, ProducerId};
use crate::replication::{Duplicates, PublishRange};
use rand::RngExt;

/// The most unconfirmed publishes per client.
const WINDOW: usize = 20;

/// How long a node waits for a confirm before resending, in milliseconds.
const RESEND_AFTER: u64 = 1_500;

impl World {
    fn session(&self, node: usize) -> Option<ProducerId> {
        let incarnation = self.machines[node].process.as_ref()?.incarnation?;
        Some(ProducerId { incarnation, channel: 1 })
    }

    /// Returns the leader according to a node's applied metadata.
    fn believed_leader(&self, node: usize) -> Option<(usize, Epoch)> {
        let process = self.machines[node].process.as_ref()?;
        let assignment = self.raft.state(process.seen).queue(self.queue)?;
        Some((index_of(assignment.leader?.node), assignment.epoch))
    }

    pub(super) fn beat_clients(&mut self, node: usize, beats: u64) {
        let (Some(session), Some(leader)) = (self.session(node), self.believed_leader(node)) else {
            return;
        };
        if beats.is_multiple_of(2) {
            let incarnation = session.incarnation;
            self.send(node, leader.0, Packet::Attach { incarnation });
        }
        let now = self.now;
        let Some(process) = &mut self.machines[node].process else { return };
        let waits = !process.unconfirmed.is_empty();
        let overdue = waits && process.progress_at + RESEND_AFTER <= now;
        if process.sent_to != Some(leader) || overdue {
            process.sent_to = Some(leader);
            process.progress_at = now;
            self.resend(node, session, leader.0);
        }
        let room = self.machines[node]
            .process
            .as_ref()
            .is_some_and(|process| process.unconfirmed.len() < WINDOW);
        if self.injects_faults() && room && self.random.random_bool(0.7) {
            self.publish(node, session, leader.0);
        }
    }

    fn publish(&mut self, node: usize, session: ProducerId, leader: usize) {
        let n = self.random.random_range(1..4);
        let ids: Vec<u32> = (self.next_id..self.next_id + n).collect();
        self.next_id += n;
        let Some(process) = &mut self.machines[node].process else { return };
        let first = process.published + 1;
        for (id, number) in ids.iter().zip(first..) {
            if process.unconfirmed.is_empty() {
                process.progress_at = self.now;
            }
            process.unconfirmed.push_back((number, *id));
            self.checker.published(*id, session, number);
        }
        process.published += u64::from(n);
        self.send(node, leader, Packet::Publish { session, first, ids, again: false });
    }

    fn resend(&mut self, node: usize, session: ProducerId, leader: usize) {
        let Some(process) = &self.machines[node].process else { return };
        let Some((first, _)) = process.unconfirmed.front().copied() else { return };
        // Confirms may arrive out of order and leave holes, so resend each consecutive run
        // separately.
        let mut runs: Vec<(u64, Vec<u32>)> = vec![(first, Vec::new())];
        for (number, id) in &process.unconfirmed {
            match runs.last_mut() {
                Some((from, ids)) if *from + ids.len() as u64 == *number => ids.push(*id),
                _ => runs.push((*number, vec![*id])),
            }
        }
        for (first, ids) in runs {
            self.send(node, leader, Packet::Publish { session, first, ids, again: true });
        }
    }

    pub(super) fn publish_here(
        &mut self,
        node: usize,
        _from: usize,
        session: ProducerId,
        first: u64,
        ids: &[u32],
        again: bool,
    ) {
        let n = u32::try_from(ids.len()).unwrap();
        let Some(process) = &self.machines[node].process else { return };
        let (Some(replica), Some(_)) = (&process.replica, &process.leading) else { return };
        let Ok(Duplicates { skip, confirmed }) = replica.admit(PublishRange { session, first, n })
        else {
            return;
        };
        if confirmed > 0 {
            self.confirm(node, session, first, confirmed);
        }
        let new = &ids[skip as usize..];
        if new.is_empty() {
            return;
        }
        let origin = PublishRange { session, first: first + u64::from(skip), n: n - skip };
        let op = Op::publish(new, origin);
        let process = self.machines[node].process.as_mut();
        if let Some(leading) = process.and_then(|process| process.leading.as_mut())
            && again
        {
            // An earlier leader may have delivered them before they were truncated.
            leading.seen.extend(new);
        }
        self.append(node, |replica, now, fx| replica.append(op, now, fx).ok());
    }

    pub(super) fn confirmed(&mut self, node: usize, session: ProducerId, first: u64, n: u32) {
        if self.session(node) != Some(session) {
            return;
        }
        let now = self.now;
        let Some(process) = &mut self.machines[node].process else { return };
        process.progress_at = now;
        let numbers = first..first + u64::from(n);
        for (number, id) in &process.unconfirmed {
            if numbers.contains(number) {
                self.checker.confirmed(*id);
            }
        }
        process.unconfirmed.retain(|(number, _)| !numbers.contains(number));
    }

    pub(super) fn delivered(&mut self, node: usize, id: u32, from: (usize, Epoch)) {
        let boot = self.machines[node].boot;
        let takes = match self.random.random_range(0..20) {
            0 => self.random.random_range(1_000..6_000),
            _ => self.random.random_range(5..100),
        };
        self.at(takes, Event::ClientAcks { node, boot, id, from });
    }

    /// Sends an ack to the leader that delivered the message, unless a later leader is known.
    pub(super) fn client_acks(&mut self, node: usize, id: u32, from: (usize, Epoch)) {
        let later = self.believed_leader(node).filter(|(_, epoch)| *epoch > from.1);
        let (leader, _) = later.unwrap_or(from);
        self.send(node, leader, Packet::Acks { id });
    }

    /// Returns the node on which operators issue commands.
    pub(super) fn operator(&self) -> crate::ids::NodeId {
        id_of(0)
    }
}
