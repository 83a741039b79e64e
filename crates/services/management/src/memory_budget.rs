//! The node's memory budget for large messages, as the API and the metrics show it.

use crate::State;
use crate::api::connection_details;
use leveret_api::{ConnectionDetails, MemoryBudgetStats};
use leveret_model::ConnectionId;
use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};

/// The most waiting connections that a node's entry names.
pub(crate) const WAITING_NAMED_MAX: usize = 100;

/// Read access to the memory budget of this node.
pub trait MemoryBudgetView: Send + Sync {
    /// Returns the current figures, without `first_waiting`.
    fn stats(&self) -> MemoryBudgetStats;
    /// Returns the connections that wait, first in line first.
    fn waiting_connections(&self) -> Vec<ConnectionId>;
}

/// Holds the view. It is part of `Samples`, because the released [`State`] cannot get a field.
#[derive(Default)]
pub(crate) struct BudgetSlot(Mutex<Option<Arc<dyn MemoryBudgetView>>>);

impl BudgetSlot {
    fn get(&self) -> Option<Arc<dyn MemoryBudgetView>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

/// Makes the routers of `state` and of its clones show a budget.
pub fn attach(state: &State, view: Arc<dyn MemoryBudgetView>) {
    *state.samples.memory_budget.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(view);
}

/// Returns the figures of the budget, if the node has one.
pub(crate) fn stats(state: &State) -> Option<MemoryBudgetStats> {
    Some(state.samples.memory_budget.get()?.stats())
}

/// Like [`stats`], with the names of the first connections that wait.
pub(crate) fn stats_with_names(state: &State) -> Option<MemoryBudgetStats> {
    let stats = stats(state)?;
    let mut first_waiting = waiting_details(state);
    first_waiting.truncate(WAITING_NAMED_MAX);
    Some(MemoryBudgetStats { first_waiting, ..stats })
}

/// Returns the connections that wait, first in line first.
pub(crate) fn waiting_ids(state: &State) -> Vec<ConnectionId> {
    state.samples.memory_budget.get().map(|view| view.waiting_connections()).unwrap_or_default()
}

/// Like [`waiting_ids`], with names. A connection that has closed meanwhile is left out.
pub(crate) fn waiting_details(state: &State) -> Vec<ConnectionDetails> {
    let waiting = waiting_ids(state);
    if waiting.is_empty() {
        return Vec::new();
    }
    let connections = state.registry.connections();
    let by_id: HashMap<_, _> = connections.iter().map(|view| (view.id, view)).collect();
    waiting.iter().filter_map(|id| by_id.get(id).copied()).map(connection_details).collect()
}
