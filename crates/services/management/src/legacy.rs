//! Older stored forms in input. After a rollback, release 0.1.0 shows and exports them as they are.

use leveret_model::parameter::owner;
use leveret_model::{ExchangeDeclare, ParameterValue};

/// Drops the owner's key from the value of a link. An owner is never taken from input.
pub(crate) fn link_value(value: &ParameterValue) -> ParameterValue {
    owner::without(value)
}

/// Restores the type of an exported `x-federation-upstream` exchange.
pub(crate) fn imported_exchange(mut declare: ExchangeDeclare) -> ExchangeDeclare {
    declare.convert_from_legacy();
    declare
}
