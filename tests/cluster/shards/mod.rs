//! Sharded deployments.

mod backup;
mod import;
mod outages;
mod redis_cluster;
mod reshard;
mod routing;
mod spanning;
mod startup;
mod tools;
