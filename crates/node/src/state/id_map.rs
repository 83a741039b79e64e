//! A hash map for ids that the node allocates itself.
//!
//! Clients cannot choose the keys, so the hash needs no random seed. The fixed seed makes iteration
//! order deterministic, which lets the simulator reproduce a run exactly.

pub(crate) type IdMap<K, V> = std::collections::HashMap<K, V, foldhash::fast::FixedState>;
