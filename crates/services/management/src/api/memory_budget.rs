//! The node's memory budget, as the API shows it.

use super::connection_names;
use crate::state::Management;
use leveret_api::{ConnectionDetails, MemoryBudgetStats};
use std::collections::HashMap;

/// The most waiting connections that a node's entry names.
pub(crate) const WAITING_NAMED_MAX: usize = 100;

/// Returns the figures of the budget, with the names of the first connections that wait.
pub(super) fn stats_with_names(state: &Management) -> Option<MemoryBudgetStats> {
    let stats = state.admin.memory_budget()?;
    let mut first_waiting = waiting_details(state);
    first_waiting.truncate(WAITING_NAMED_MAX);
    Some(MemoryBudgetStats { first_waiting, ..stats })
}

/// Returns the connections that wait, first in line first, without those that have closed since.
pub(super) fn waiting_details(state: &Management) -> Vec<ConnectionDetails> {
    let waiting = state.admin.memory_waiters();
    if waiting.is_empty() {
        return Vec::new();
    }
    let connections = state.admin.connections();
    let by_id: HashMap<_, _> = connections.iter().map(|view| (view.id, view)).collect();
    waiting.iter().filter_map(|id| by_id.get(id).copied()).map(connection_names::details).collect()
}
