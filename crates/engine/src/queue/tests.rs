//! Tests of the queue: single rules here, and any sequence of steps against a model.

mod deduplication;
mod disk;
mod dispatch;
mod golden;
mod in_order;
mod latency;
mod loads;
mod model;
mod parked;
mod peek;
mod property;
mod released;
mod rules;
mod storage;
mod stream;
mod support;
