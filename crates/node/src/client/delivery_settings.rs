//! The settings of the topology that a connection's deliveries depend on. Hot path.

use leveret_frontend::Watchers;
use leveret_frontend::contract::Protocol;

use super::ClientServices;

/// The settings as of their last change that the connection has seen.
#[derive(Default)]
pub(super) struct DeliverySettings {
    version: u64,
    /// Whether the vhost's firehose is enabled.
    is_traced: bool,
}

impl DeliverySettings {
    /// Reads the settings again if a vhost or a queue may have changed. Returns who watches the
    /// deliveries.
    #[inline]
    pub(super) fn refresh(
        &mut self,
        connection: &mut impl Protocol,
        services: &ClientServices,
    ) -> Watchers {
        let version = services.state.settings_version();
        if self.version != version {
            let topology = services.state.topology().read();
            self.version = version;
            self.is_traced = connection.is_traced(&topology);
            connection.refresh_settings(&topology);
        }
        Watchers { firehose: self.is_traced, traces: services.stats.spans().sampler() }
    }
}
