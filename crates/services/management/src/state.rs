//! [`Management`]: the state that all handlers share.

use crate::admin::{Admin, Feature};
use crate::error::ApiError;
use crate::hashing::PasswordHasher;
use crate::samples::Samples;
use leveret_model::Topology;
use std::sync::Arc;

/// The broker, the settings and the memory of the API and the metrics. Its clones share them.
#[doc(hidden)]
#[derive(Clone)]
pub struct Management {
    pub admin: Arc<dyn Admin>,
    /// Recent samples of counters. The server adds a round every `SAMPLE_INTERVAL`.
    pub samples: Arc<Samples>,
    /// Maximum size of a request body in bytes. Definitions files are the largest bodies.
    pub body_bytes_max: usize,
    /// The hasher for new passwords.
    pub hashing: PasswordHasher,
}

impl Management {
    /// Runs `f` with read access to the topology and returns its result.
    pub(crate) fn read<R>(&self, f: impl FnOnce(&Topology) -> R) -> R {
        let mut work = Some(f);
        let mut result = None;
        self.admin.with_topology(&mut |topology| {
            if let Some(work) = work.take() {
                result = Some(work(topology));
            }
        });
        #[expect(clippy::expect_used, reason = "with_topology always calls its closure")]
        result.expect("with_topology must call its closure")
    }

    /// Returns the broker, or the error of a feature's routes if the broker lacks that feature.
    pub(crate) fn admin_for(&self, feature: Feature) -> Result<&Arc<dyn Admin>, ApiError> {
        if self.admin.supports(feature) {
            return Ok(&self.admin);
        }
        let cannot = |action| ApiError::bad_request(format!("this broker cannot {action}"));
        Err(match feature {
            Feature::Mqtt | Feature::MqttTail => {
                ApiError::missing("this node has no MQTT listener")
            }
            Feature::QueueChanges => cannot("change queues in place"),
            Feature::Search => cannot("look for messages"),
            Feature::Streams => ApiError::not_found(),
            Feature::Traffic => ApiError::missing("this broker does not track publishers"),
            Feature::Workbench => cannot("browse or select messages"),
        })
    }
}
