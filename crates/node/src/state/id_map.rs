//! Maps whose keys are numbers that the node gives out itself. No client chooses these, so their hashes need no secret; and
//! without one a map is walked in the same order in every run, which lets the simulator repeat a run byte for byte.

pub(crate) type IdMap<K, V> = std::collections::HashMap<K, V, foldhash::fast::FixedState>;
