//! Finds the reason why a shovel or upstream parameter can never run.

use leveret_model::parameter::ParameterValue;

use crate::federation::{Selected, Upstream};
use crate::{LinkError, Shovel};

/// Returns the error with which the links of a parameter would be stopped, whatever the topology.
#[must_use]
pub fn defect(component: &str, value: &ParameterValue) -> Option<LinkError> {
    match component {
        "shovel" => Shovel::new(value).err(),
        "federation-upstream" => {
            Upstream::new(&Selected { name: "".into(), value: value.clone() }, "/").err()
        }
        _ => None,
    }
}
