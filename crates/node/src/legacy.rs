//! Reads and writes the forms that feature levels 0 and 1 use. No other module knows them.

pub(crate) mod reply_address;
