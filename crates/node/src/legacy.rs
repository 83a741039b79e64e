//! Reads and writes the forms that older feature levels use. No other module knows them.

pub(crate) mod chunk_repair;
pub(crate) mod reply_address;
