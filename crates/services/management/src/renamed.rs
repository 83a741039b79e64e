//! Deprecated aliases for the public names of release 0.1.0.

use crate::{PasswordHasher, SAMPLE_INTERVAL, dry_run_definitions};
use leveret_model::topology::Topology;
use std::time::Duration;

/// The former name of [`PasswordHasher`].
#[deprecated(note = "renamed to `PasswordHasher`")]
pub type Hashing = PasswordHasher;

/// The former name of [`SAMPLE_INTERVAL`].
#[deprecated(note = "renamed to `SAMPLE_INTERVAL`")]
pub const ROUND_EVERY: Duration = SAMPLE_INTERVAL;

/// The former name of [`dry_run_definitions`].
///
/// # Errors
/// See [`dry_run_definitions`].
#[deprecated(note = "renamed to `dry_run_definitions`")]
pub fn rehearse_definitions(topology: Topology, document: &[u8]) -> Result<Topology, String> {
    dry_run_definitions(topology, document)
}
