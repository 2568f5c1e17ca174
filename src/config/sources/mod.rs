//! Sources of flag values besides the command line: the environment, files and `redis.conf`.

pub mod environment;
pub mod file;
pub mod paths;
pub mod redis_conf;
pub mod secret;
pub mod source;
