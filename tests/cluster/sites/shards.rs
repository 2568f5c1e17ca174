//! Sites with shards.
