//! `raftkv serve --check`: checks a configuration and the files that it names, and starts nothing.
//!
//! It opens no socket and writes no file, so it can run beside the node.

use std::io::Write;
use std::sync::Arc;

use raftkv_config::protection;
use raftkv_config::{ServeArgs, checks};
use raftkv_frontends::access::{Access, Settings};
use raftkv_frontends::resp::check_command_name;
use raftkv_tls::reload;

use crate::log;

/// Logs the same warnings and returns the same errors as starting the node would.
pub(crate) fn run(args: ServeArgs) -> anyhow::Result<()> {
    log::parse_filter(&args.log)?;
    let flush = log::init("warn", args.log_format)?;
    let config = args.check()?;
    protection::check_protection(&config)?;
    checks::check_values(&config)?;
    if let Some(files) = config.security.tls.as_ref() {
        reload::check(config.node, files)?;
    }
    // Without a data directory in its settings, `Access` only reads the ACL file.
    let (users, mut settings) = (&config.security.users, Settings::default());
    settings.password = users.requirepass.as_ref().map(|password| password.expose().to_vec());
    settings.file = users.acl_file.clone().map(|path| (path, check_command_name as _));
    Access::new(settings, Arc::default())?;
    checks::check_data_dir(&config)?;
    raftkv_node::check_voter_list(&config)?;
    // A node would start, because the directory may return, but it would take no backups.
    if let Some(dir) = config.backups.as_ref().and_then(|backups| backups.location.as_path()) {
        checks::check_writable("--backup-dir", dir)?;
    }
    if let Some(dir) = config.archive.as_ref().and_then(|archive| archive.location.as_path()) {
        checks::check_writable("--archive", dir)?;
    }
    drop(flush);
    let _ = writeln!(std::io::stdout(), "the configuration of node {} is valid", config.node);
    Ok(())
}
