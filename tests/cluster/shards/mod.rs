//! Sharded deployments.

mod backup;
mod import;
mod outages;
mod redis_cluster;
mod replicas;
mod reshard;
mod routing;
mod spanning;
mod startup;
mod tools;
