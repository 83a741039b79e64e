//! The node's memory budget, for the management API and the metrics.

use leveret_api::MemoryBudgetStats;
use leveret_frontend::memory::{MemoryBudget, MemoryUse};
use leveret_node::Node;

pub(super) fn stats(node: &Node) -> MemoryBudgetStats {
    let (used, limit) = node.resources().client_object_bytes();
    MemoryBudgetStats {
        client_objects_bytes: used as u64,
        client_objects_limit_bytes: limit as u64,
        ..stats_of(node.memory())
    }
}

fn stats_of(budget: &MemoryBudget) -> MemoryBudgetStats {
    let limits = budget.limits();
    let closes = budget.closes().by_reason();
    let messages = [
        MemoryUse::Messages,
        MemoryUse::Reads,
        MemoryUse::Queued,
        MemoryUse::Unstored,
        MemoryUse::Logs,
        MemoryUse::FanOuts,
    ];
    let sum = |uses: &[MemoryUse]| uses.iter().map(|it| budget.used_for(*it) as u64).sum();
    MemoryBudgetStats {
        limit_bytes: limits.total as u64,
        largest_message_bytes: limits.overdraft as u64,
        uploads_bytes: sum(&[MemoryUse::Uploads, MemoryUse::Unreserved, MemoryUse::HeldInput]),
        messages_bytes: sum(&messages),
        output_bytes: sum(&[MemoryUse::Output, MemoryUse::Deliveries]),
        waiting_reservations: budget.n_waiting() as u64,
        waiting_connections: budget.waiting_connections().len() as u64,
        closed_connections: closes.map(|(reason, n)| (reason.name().to_owned(), n)).collect(),
        ..MemoryBudgetStats::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use leveret_engine::ConnectionId;
    use leveret_frontend::memory::{Admission, CloseReason, MemoryLimits};
    use std::sync::Arc;
    use std::task::Waker;

    #[test]
    fn stats_separate_the_uses_the_waiters_and_the_reasons() {
        let budget = Arc::new(MemoryBudget::default());
        budget.set_limits(MemoryLimits::new(100, 50));
        let _charges = [
            (MemoryUse::Uploads, 1),
            (MemoryUse::Unreserved, 2),
            (MemoryUse::HeldInput, 4),
            (MemoryUse::Messages, 150),
            (MemoryUse::Reads, 50),
            (MemoryUse::Queued, 4),
            (MemoryUse::Deliveries, 2),
            (MemoryUse::Output, 3),
        ]
        .map(|(purpose, bytes)| budget.charge(purpose, bytes));
        let mut upload = budget.reservation(MemoryUse::Uploads, Some(ConnectionId(7)));
        let mut read = budget.reservation(MemoryUse::Reads, None);
        assert_eq!(upload.grow_to(10, Waker::noop()), Admission::Waiting);
        assert_eq!(read.grow_to(10, Waker::noop()), Admission::Waiting);
        budget.closes().add(CloseReason::UploadStalled);

        let stats = stats_of(&budget);
        assert_eq!([stats.limit_bytes, stats.largest_message_bytes], [100, 50]);
        assert_eq!([stats.uploads_bytes, stats.messages_bytes, stats.output_bytes], [7, 204, 5]);
        assert_eq!([stats.waiting_reservations, stats.waiting_connections], [2, 1]);
        assert_eq!(stats.closed_connections["upload_stalled"], 1);
        assert_eq!(stats.closed_connections["unread_output"], 0);
    }
}
