//! Reports the messages that a destination has confirmed although they reached no queue.

use super::Progress;
use super::window::Tally;
use crate::{LinkContext, log};

const SHOVEL_WARNING: &str = "the destination drops messages that match no binding; set \
    dest-mandatory to keep them at the source";

const EXCHANGE_WARNING: &str = "messages from the upstream match no binding here and are dropped; \
    unless a binding was removed, they were routed by a BCC header, which this upstream does not \
    pass on; publish them with CC instead";

/// The report of one transfer.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Unroutable {
    /// A shovel's, which counts these messages as forwarded too, like RabbitMQ's.
    Shovel,
    /// A federated exchange's, which does not. A return precedes its confirm, so this many messages
    /// and body bytes have yet to be left out of the forwarded ones.
    Exchange { n_due: u64, due_bytes: u64 },
}

impl Unroutable {
    pub(crate) const EXCHANGE: Self = Self::Exchange { n_due: 0, due_bytes: 0 };

    /// Adds the returns of `tally` to the link's status, and corrects its forwarded messages.
    pub(super) fn report(&mut self, tally: &mut Tally, progress: &Progress, cx: &LinkContext) {
        let warning = match self {
            Self::Shovel => SHOVEL_WARNING,
            Self::Exchange { n_due, due_bytes } => {
                deduct(&mut tally.n_forwarded, n_due, tally.n_unroutable);
                deduct(&mut tally.forwarded_bytes, due_bytes, tally.returned_bytes);
                EXCHANGE_WARNING
            }
        };
        if tally.n_unroutable > 0 {
            let total = progress.add_unroutable(tally.n_unroutable);
            cx.status.set_field("unroutable", total.cast_signed().into());
            if total == tally.n_unroutable {
                log::warning(cx, warning);
            }
        }
    }
}

/// Subtracts `due` and `new` from `count`, and leaves in `due` the part that exceeds it.
fn deduct(count: &mut u64, due: &mut u64, new: u64) {
    let taken = (*count).min(*due + new);
    (*count, *due) = (*count - taken, *due + new - taken);
}
