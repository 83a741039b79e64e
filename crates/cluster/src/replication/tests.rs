//! Replication tests: scenarios for single rules, a model checker, and a seeded simulator.

mod model;
mod replicas;
mod simulation;
mod slow_network;
