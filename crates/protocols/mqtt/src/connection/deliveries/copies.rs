//! Sends a message once for each subscription identifier, to the clients that need that.
//!
//! The copy with the highest QoS goes last, and is the ordinary delivery. Its answer shows that the
//! client has read the others, so it alone settles the message and has a stored id.
// spec: 3.3.4, overlapping subscriptions

use leveret_model::Seq;

use super::{Deliveries, Recipient};
use crate::codec::Version;
use crate::connection::in_flight::Place;
use crate::connection::retained::NO_TAG;
use crate::connection::subscriptions::Grant;
use crate::message::outbound::{Header, Stored, SubscriptionIds};

/// The identifiers that the delivery `tag` was sent with before the window was full.
#[derive(Default)]
pub(super) struct Copies {
    tag: u64,
    sent: SubscriptionIds,
}

/// The delivery tag, packet id and QoS of the copy that settles the message.
#[derive(Clone, Copy)]
pub(super) struct LastCopy {
    pub(super) tag: u64,
    pub(super) id: u16,
    pub(super) qos: u8,
}

impl Deliveries {
    pub(in crate::connection) fn copy_per_subscription(&mut self) {
        self.copies = Some(Box::default());
    }

    /// Sends the copies before the last, if the client gets any, and narrows `grant` to the last.
    /// Returns `false` if a copy has to wait for the window.
    #[inline(never)]
    pub(super) fn send_copies(
        &mut self,
        message: &Stored<'_>,
        grant: &mut Grant,
        last: LastCopy,
        to: &mut Recipient<'_>,
    ) -> bool {
        let highest = grant.identified.iter().copied().max_by_key(|options| options.qos);
        let (Some(copies), Some(highest), Version::V5) = (&mut self.copies, highest, to.version)
        else {
            return true;
        };
        if std::mem::replace(&mut copies.tag, last.tag) != last.tag {
            copies.sent.clear();
        }
        // A client that resumes with a QoS 2 id that is not stored would discard its next message.
        let qos_max = if self.is_durable { last.qos.min(1) } else { last.qos };
        let marks = message.marks;
        for options in &grant.identified {
            if options.id == highest.id || copies.sent.contains(&options.id) {
                continue;
            }
            // Several filters can share an identifier.
            let same_id = grant.identified.iter().filter(|other| other.id == options.id);
            let qos = same_id.fold(0, |qos, other| other.qos.max(qos)).min(qos_max);
            let id = match qos {
                0 => Some(0),
                _ if self.in_flight.len() >= self.window => None,
                _ => self.in_flight.shared_id().filter(|id| *id != last.id),
            };
            let Some(id) = id else { return false };
            let header = Header {
                qos,
                id,
                is_dup: false,
                retain: marks.is_copy || options.retain_as_published && marks.version.is_some(),
                properties: Some(message.properties(&[options.id], to.now, &mut self.properties)),
            };
            copies.sent.push(options.id);
            if !message.put(&header, self.packet_bytes_max, to.out) {
                continue;
            }
            to.counters.deliver_bytes += message.record.body_len() as u64;
            if qos == 0 {
                to.counters.deliver_no_ack += 1;
            } else {
                to.counters.deliver += 1;
                self.in_flight.insert(id, qos, Place { tag: NO_TAG, position: Seq(u64::MAX) }, 0);
            }
        }
        if last.qos > 0 && self.in_flight.len() >= self.window {
            return false;
        }
        copies.sent.clear();
        *grant = Grant::default();
        grant.add(highest);
        true
    }
}
