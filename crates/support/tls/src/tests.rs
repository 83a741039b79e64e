//! Tests the parsers with files that OpenSSL wrote, and with mutations of them. The handshakes of a
//! listener are tested from its configuration, in `leveret-server`.

mod keys;
mod mutations;
mod names;
