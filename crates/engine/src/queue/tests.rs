//! Queue tests: one scenario per rule, and property tests against a reference model.

mod annotations;
mod browse;
mod deduplication;
mod demand;
mod disk;
mod dispatch;
mod golden;
mod groups;
mod in_order;
mod latency;
mod letters;
mod loads;
mod model;
mod paged_deaths;
mod parked;
mod peek;
mod property;
mod released;
mod released_level_1;
mod rules;
mod steps;
mod storage;
mod stream;
mod support;
