//! `/shovels`, and the warnings for shovel and federation parameters. These parameters are stored
//! and exported, but leveret does not run them.

use super::parameters::select;
use super::{ApiResult, App};
use crate::caller::Caller;
use crate::list::ListQuery;
use axum::extract::{Path, State};
use leveret_engine::command::Command;
use serde_json::{Value, json};

/// The status reason of every shovel, and the warning for setting one.
const SHOVEL_WARNING: &str =
    "leveret does not run shovels; use `leveret ctl redrive` to move messages within a broker";

/// The error of every federation link, and the warning for setting an upstream.
pub(super) const FEDERATION_WARNING: &str =
    "leveret does not run federation links; the parameter is only stored and exported";

/// Returns a warning if the command sets a parameter that has no effect in leveret.
pub(super) fn no_effect_warning(command: &Command) -> Option<&'static str> {
    let Command::PutParameter { component, .. } = command else { return None };
    match &**component {
        "shovel" => Some(SHOVEL_WARNING),
        "federation-upstream" | "federation-upstream-set" => Some(FEDERATION_WARNING),
        _ => None,
    }
}

fn status(app: &App, parameter: &Value) -> Value {
    json!({
        "node": app.node.name(),
        "name": parameter["name"],
        "vhost": parameter["vhost"],
        "type": "dynamic",
        "state": "terminated",
        "reason": SHOVEL_WARNING,
    })
}

/// Lists the shovels of `vhost`, or of all vhosts.
// rabbitmq: rabbitmq_shovel_management
async fn status_of_all(
    app: App,
    caller: Caller,
    query: ListQuery,
    vhost: Option<String>,
) -> ApiResult {
    let keep = move |parameter: &Value| {
        parameter["component"] == "shovel"
            && vhost.as_ref().is_none_or(|vhost| parameter["vhost"] == **vhost)
    };
    let rows = move |_: &ListQuery| {
        select(&app, &caller, keep).into_values().map(|shovel| status(&app, &shovel)).collect()
    };
    query.reply(rows).await
}

pub(super) async fn shovels(State(app): State<App>, caller: Caller, query: ListQuery) -> ApiResult {
    caller.require_monitoring()?;
    status_of_all(app, caller, query, None).await
}

pub(super) async fn shovels_in(
    State(app): State<App>,
    Path(vhost): Path<String>,
    caller: Caller,
    query: ListQuery,
) -> ApiResult {
    caller.require_monitoring()?;
    app.check_vhost_exists(&vhost)?;
    status_of_all(app, caller, query, Some(vhost)).await
}
