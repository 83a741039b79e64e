//! The replication of queues under test: rules one by one, a model that is searched, and a simulator.

mod model;
mod replicas;
mod simulation;
