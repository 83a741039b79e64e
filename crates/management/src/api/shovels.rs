//! The warnings for shovel and federation parameters.

use leveret_engine::command::Command;

/// The status reason of every shovel, and the warning for setting one.
const SHOVEL_WARNING: &str =
    "leveret does not run shovels; use `leveret ctl redrive` to move messages within a broker";

/// The error of every federation link, and the warning for setting an upstream.
const FEDERATION_WARNING: &str =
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
