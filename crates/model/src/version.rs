//! The version that the broker reports to clients.

/// The RabbitMQ version that is advertised by default; see
/// `docs/internals/decisions/003-advertised-version.md`.
pub const PRODUCT_VERSION: &str = "4.3.6";
