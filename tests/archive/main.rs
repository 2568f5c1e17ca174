//! The log archive without a running cluster: its objects, retention, replay and the offline tools.

#![allow(clippy::unwrap_used, reason = "tests panic on unexpected errors")]

mod container;
mod faulty_store;
mod history;
mod https;
mod mock_s3;
mod newest;
mod replay;
mod retention;
mod s3;
mod series;
mod stores;
mod tools;
mod transfers;
mod trust;
