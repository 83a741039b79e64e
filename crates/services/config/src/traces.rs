//! The `[traces]` section.

use leveret_settings::values::Secret;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::path::PathBuf;

/// Settings for exporting OpenTelemetry spans.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Traces {
    /// OTLP/HTTP JSON endpoint, such as `http://collector:4318/v1/traces`. Empty disables the
    /// export. Set it on all nodes. It costs a header check per delivered message, and more for
    /// traced messages.
    pub url: String,
    /// Additional HTTP header for the collector, as `NAME: VALUE`.
    pub header: Secret,
    /// PEM file with the CA certificates that an `https` collector is verified against. Empty uses
    /// the system's.
    pub cacertfile: PathBuf,
    /// Fraction of the traces sampled by their publishers that get broker spans, from 0 to 1. Spans
    /// beyond 10000 per second are dropped.
    #[serde(rename = "sample_ratio", alias = "share")]
    pub share: f64,
}

impl Default for Traces {
    fn default() -> Self {
        Self {
            url: String::new(),
            header: Secret::default(),
            cacertfile: PathBuf::new(),
            share: 1.0,
        }
    }
}
