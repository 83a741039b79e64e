//! The `[shovels]` section: static shovels, in the keys of a shovel parameter.

use leveret_model::ParameterValue;
use leveret_model::parameter::uris;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;

/// The keys of the declarations at the source and at the destination.
pub const DECLARATIONS: [&str; 2] = ["src-declarations", "dest-declarations"];

/// The settings of a static shovel. Its `Debug` form has no credentials.
#[derive(Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
pub struct ShovelSettings(
    #[schemars(with = "BTreeMap<String, serde_json::Value>")] pub ParameterValue,
);

impl fmt::Debug for ShovelSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        uris::without_secrets(&self.0).fmt(f)
    }
}

impl ShovelSettings {
    /// Removes the credentials and queries of the URIs.
    pub(super) fn redact(&mut self) {
        self.0 = uris::without_secrets(&self.0);
    }
}
