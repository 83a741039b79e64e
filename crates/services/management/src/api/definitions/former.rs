//! Exports and imports the former arguments of changed queues, which older clients still declare.

use crate::api::App;
use crate::api::queue_changes::FEATURE_LEVEL;
use crate::body::Fields;
use crate::error::ApiError;
use crate::json;
use leveret_api::Object;
use leveret_model::limits::FORMER_ARGUMENTS_MAX;
use leveret_model::topology::Vhost;
use leveret_model::{QueueDeclare, QueueId, Table, TopologyCommand};
use std::collections::BTreeMap;
use std::sync::Arc;

const FIELD: &str = "leveret_former_arguments";

pub(super) type ByQueue = BTreeMap<QueueId, Vec<Object>>;

pub(super) fn of_vhosts(vhosts: &[&Vhost]) -> ByQueue {
    let mut all = ByQueue::new();
    for (queue, history) in vhosts.iter().flat_map(|vhost| vhost.histories()) {
        all.insert(queue, history.former.iter().map(|it| json::table(&it.arguments)).collect());
    }
    all
}

/// The former arguments of a queue that an import creates.
pub(super) struct Imported {
    vhost: Arc<str>,
    name: Arc<str>,
    sets: Vec<Table>,
}

impl Imported {
    /// Reads them from the entry of a queue, if it has any.
    pub(super) fn parse(queue: &QueueDeclare, entry: &Fields) -> Result<Option<Self>, ApiError> {
        let Some(value) = entry.get(FIELD) else { return Ok(None) };
        let invalid = || {
            ApiError::bad_request(format!(
                "{FIELD} must list at most {FORMER_ARGUMENTS_MAX} objects"
            ))
        };
        let list = value.as_array().filter(|list| list.len() <= FORMER_ARGUMENTS_MAX);
        let mut sets = Vec::new();
        for set in list.ok_or_else(invalid)? {
            let table = json::to_table(set.as_object().ok_or_else(invalid)?);
            table.check().map_err(|error| ApiError::bad_request(error.to_string()))?;
            sets.push(table);
        }
        let applies = queue.durable && !sets.is_empty();
        Ok(applies.then(|| Self { vhost: queue.vhost.clone(), name: queue.name.clone(), sets }))
    }

    /// Returns the command that restores them, which needs the id that the queue has got.
    pub(super) fn command(self, app: &App, user: &Arc<str>) -> Option<TopologyCommand> {
        let Self { vhost, name, sets } = self;
        if app.admin.feature_level() < FEATURE_LEVEL {
            tracing::warn!(
                vhost = &*vhost,
                queue = &*name,
                "skipping imported former arguments: they need feature level {FEATURE_LEVEL}"
            );
            return None;
        }
        let now = app.admin.now();
        app.read(|it| {
            Some(it.import_of_former_arguments(it.queue(&vhost, &name)?, &sets, user, now).into())
        })
    }
}
