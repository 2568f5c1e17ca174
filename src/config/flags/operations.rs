//! The flags of `raftkv serve` for joining a cluster, scheduled backups, the archive and TLS.

use std::path::PathBuf;
use std::time::Duration;

use clap::builder::{FalseyValueParser, RangedU64ValueParser};
use clap::parser::ValueSource;
use clap::{ArgMatches, Command};
use raftkv_archive::{Access, Group, Location};
use raftkv_storage::keyspace::slots::Shard;
use raftkv_storage::members::{Site, parse_site};

use super::archive::ArchiveArgs;
use super::credentials::CredentialsArgs;
use super::security::Security;
use super::shards::ShardArgs;
use super::tls::TlsArgs;
use super::units::time_with_unit;
use super::users::UsersConfig;
use crate::addresses::{parse_advertised_host, parse_endpoint, with_https};
use crate::error::{ConfigError, invalid};
use crate::sources::environment::unless_empty;

const HOUR_MS: u64 = 3_600_000;
const YEAR_MS: u64 = 8_766 * HOUR_MS;
const BACKUP_RETAIN_DEFAULT: usize = 24;

// Not a doc comment: clap would show it as the description of the subcommand.
#[allow(missing_docs)]
#[derive(Clone, Debug, Default, clap::Args)]
pub struct OperationsArgs {
    #[command(flatten)]
    pub(crate) defaulted: Defaulted,
    /// Check the configuration and the files that it names, print any warnings, and exit: with
    /// status 0 if it is valid, or else 2. Opens no port and changes no file
    #[arg(long)]
    check: bool,
    /// Join a running cluster through these comma-separated HTTP addresses of its nodes. The node
    /// starts as a learner, and is promoted when it has caught up. If the list has this node's own
    /// address, and all nodes in it are empty, they found a cluster
    #[arg(long, env = unless_empty("RAFTKV_JOIN"), value_name = "URL,…")]
    #[arg(value_delimiter = ',', value_parser = parse_endpoint)]
    join: Vec<String>,
    /// Let --grpc-peers name nodes that have yet to join. If this node is removed, wait instead of
    /// exiting; once its id is added again, delete its old data and join
    #[arg(long, env = "RAFTKV_AUTO_JOIN", value_parser = FalseyValueParser::new())]
    auto_join: bool,
    /// Let the nodes in this node's --grpc-peers or --join be a minority of the voters.
    /// If those nodes then lose their disks, they can found an empty cluster
    #[arg(long, env = "RAFTKV_ALLOW_UNLISTED_VOTERS", value_parser = FalseyValueParser::new())]
    allow_unlisted_voters: bool,
    /// With --join: stay a learner (a read replica without a vote) until `raftkv cluster promote`
    #[arg(long, env = "RAFTKV_LEARNER", value_parser = FalseyValueParser::new())]
    learner: bool,
    /// With --learner: be a spare, which replaces a voter that has been unreachable for this long,
    /// with a unit (10m). That voter is removed
    #[arg(long, env = unless_empty("RAFTKV_REPLACE_DEAD_AFTER"), value_name = "TIME")]
    #[arg(value_parser = time_with_unit(1_000..=YEAR_MS))]
    replace_dead_after: Option<u64>,
    /// Keep leading, and claim --priority, even while this node's disk, CPU or network makes it
    /// much slower than another voter
    #[arg(long, env = "RAFTKV_KEEP_SLOW_LEADER", value_parser = FalseyValueParser::new())]
    keep_slow_leader: bool,
    /// Name of this node's region or data centre. Learners in a site without voters are a standby
    #[arg(long, env = unless_empty("RAFTKV_SITE"), value_name = "NAME", value_parser = parse_site)]
    site: Option<Site>,
    /// IP address or host name at which peers and clients reach this node, for containers and NAT
    /// [default: --host]
    #[arg(long, env = unless_empty("RAFTKV_ADVERTISE_HOST"), value_name = "HOST")]
    #[arg(value_parser = parse_advertised_host)]
    pub(crate) advertise_host: Option<String>,
    /// Directory for scheduled backups, created if missing, or s3://BUCKET/PREFIX [default: none
    /// are taken]
    #[arg(long, env = unless_empty("RAFTKV_BACKUP_DIR"), value_name = "DIR")]
    #[arg(hide_env_values = true)]
    backup_dir: Option<PathBuf>,
    /// Time between scheduled backups, with a unit (30m, 6h) [default: 1h]
    #[arg(long, env = unless_empty("RAFTKV_BACKUP_INTERVAL"), value_name = "TIME")]
    #[arg(value_parser = time_with_unit(10..=YEAR_MS))]
    backup_interval: Option<u64>,
    /// Number of scheduled backups to keep; older ones are deleted [default: 24]
    #[arg(long, env = unless_empty("RAFTKV_BACKUP_RETAIN"), value_name = "N")]
    #[arg(value_parser = RangedU64ValueParser::<usize>::from(1..=1_000_000))]
    backup_retain: Option<usize>,
    #[command(flatten)]
    tls: TlsArgs,
    #[command(flatten)]
    credentials: CredentialsArgs,
    #[command(flatten)]
    pub(crate) archive: ArchiveArgs,
    #[command(flatten)]
    pub(crate) shards: ShardArgs,
}

/// How a node becomes a member, and the address that it advertises to its peers.
#[derive(Clone, Debug, Default)]
pub struct MembershipConfig {
    /// HTTP URLs of the cluster to join; empty for a founder.
    pub join: Vec<String>,
    /// Whether the node stays a learner until an operator promotes it.
    pub stays_learner: bool,
    /// `--replace-dead-after`; zero if this learner is no spare.
    pub replace_after_ms: u64,
    /// The name of this node's region or data centre, from `--site`.
    pub site: Option<Site>,
    /// Whether the peer list may name future members, and a removed node waits to be added again.
    pub auto_join: bool,
    /// `--allow-unlisted-voters`.
    pub allows_unlisted_voters: bool,
    /// `--keep-slow-leader`: whether this node leads even while another voter would be much faster.
    pub keeps_slow_leader: bool,
    /// `--advertise-host`, without brackets for IPv6.
    pub advertise_host: Option<String>,
    /// This node's own entry in `--grpc-peers`, as `HOST:PORT`.
    pub own_grpc: Option<String>,
}

/// Where and how often a node takes backups.
#[derive(Clone, Debug)]
pub struct BackupSchedule {
    /// The directory of the backup files, or their URL.
    pub dir: PathBuf,
    /// The time between backups.
    pub interval: Duration,
    /// The number of backups to keep; at least one.
    pub retain: usize,
    pub location: Location,
    pub access: Access,
}

impl OperationsArgs {
    pub fn only_checks(&self) -> bool {
        self.check
    }

    pub(crate) fn joins(&self) -> bool {
        !self.join.is_empty()
    }

    pub(crate) fn security(&self, users: UsersConfig) -> Result<Security, ConfigError> {
        // A founder without users must not mistake --password for its protection.
        let has_users = users.requirepass.is_some() || users.acl_file.is_some();
        let join_credentials = match self.joins() || self.auto_join && has_users {
            true => self.credentials.check(users.requirepass.as_ref())?,
            false => self.credentials.check_unused().map(|()| None)?,
        };
        Ok(Security { users, tls: self.tls.check()?, join_credentials })
    }

    pub(crate) fn membership(
        &self,
        own_grpc: Option<String>,
        security: &Security,
    ) -> Result<MembershipConfig, ConfigError> {
        if self.learner && self.join.is_empty() {
            return Err(invalid("--learner", "needs --join: a learner cannot found a cluster"));
        }
        if self.replace_dead_after.is_some() && !self.learner {
            return Err(invalid("--replace-dead-after", "needs --learner: give it to the spare"));
        }
        if security.tls.is_none() && self.join.iter().any(|url| url.starts_with("https:")) {
            let reason = "an https:// URL needs --tls-cert-file, --tls-key-file and \
                          --tls-ca-cert-file";
            return Err(invalid("--join", reason));
        }
        let url = |url: &String| with_https(url, security.requires_tls());
        Ok(MembershipConfig {
            join: self.join.iter().map(url).collect(),
            stays_learner: self.learner,
            replace_after_ms: self.replace_dead_after.unwrap_or(0),
            site: self.site,
            auto_join: self.auto_join,
            allows_unlisted_voters: self.allow_unlisted_voters,
            keeps_slow_leader: self.keep_slow_leader,
            advertise_host: self.advertise_host.clone(),
            own_grpc,
        })
    }

    pub(crate) fn backups(
        &self,
        shard: Option<Shard>,
    ) -> Result<Option<BackupSchedule>, ConfigError> {
        let reason = "needs --backup-dir, without which no backups are taken";
        match &self.backup_dir {
            Some(dir) => {
                let location =
                    Location::parse(dir.as_os_str()).map_err(|it| invalid("--backup-dir", it))?;
                let (dir, location) = match shard.map(Group::path_of) {
                    Some(path) => (dir.join(&path), location.join(&path)),
                    None => (dir.clone(), location),
                };
                Ok(Some(BackupSchedule {
                    dir,
                    interval: Duration::from_millis(self.backup_interval.unwrap_or(HOUR_MS)),
                    retain: self.backup_retain.unwrap_or(BACKUP_RETAIN_DEFAULT),
                    access: self.archive.access(&location)?,
                    location,
                }))
            }
            None if self.backup_interval.is_some() => Err(invalid("--backup-interval", reason)),
            None if self.backup_retain.is_some() => Err(invalid("--backup-retain", reason)),
            None => Ok(None),
        }
    }
}

/// The flags that were left at their defaults, where that differs from giving the default value.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Defaulted {
    pub(crate) resp_port: bool,
}

impl clap::FromArgMatches for Defaulted {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        Ok(Self { resp_port: matches.value_source("resp_port") == Some(ValueSource::DefaultValue) })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        Self::from_arg_matches(matches).map(|parsed| *self = parsed)
    }
}

impl clap::Args for Defaulted {
    fn augment_args(command: Command) -> Command {
        command
    }

    fn augment_args_for_update(command: Command) -> Command {
        command
    }
}
