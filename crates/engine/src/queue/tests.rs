//! Tests of the queue: single rules here, and any sequence of steps against a model.

mod disk;
mod followed;
mod golden;
mod held;
mod in_order;
mod loads;
mod model;
mod peek;
mod property;
mod released;
mod rules;
mod seen;
mod storage;
mod stream;
mod support;
mod turns;
