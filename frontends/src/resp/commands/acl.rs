//! ACL subcommands, and the CONFIG parameters that belong to the users.
//!
//! A change is parsed here, which replaces its passwords by hashes, and is then committed through
//! the log from any node. With shards, that is the log of shard 0.

use std::sync::Arc;

use raftkv_storage::keyspace::acl::{
    CATEGORIES, Change, DEFAULT_USER, Denial, Hash, MODULE_CATEGORIES, NO_AUTH, Operation, Rules,
    Selector, UNKNOWN_NAME, User, Users, check_name,
};
use raftkv_storage::keyspace::command::{self as table, Batch};
use raftkv_storage::keyspace::{DbIndex, Reply};
use raftkv_storage::outcome::{Error, Unavailable};
use raftkv_support::contain;
use ring::rand::{SecureRandom, SystemRandom};

use super::classify;
use super::command::differences;
use super::help::help;
use crate::login::Login;
use crate::resp::codec::scanner;
use crate::resp::errors::{self, Failure};
use crate::resp::shared::registry::Client;
use crate::resp::shared::{ServerState, barrier};
use crate::services::access::{self, Access, FileError};

/// The most bytes of arguments of one ACL SETUSER.
const RULES_BYTES_MAX: usize = 1 << 20;
const GENPASS_BITS_MAX: i64 = 4096;
const NO_FILE: &str = "ERR This Redis instance is not configured to use an ACL file. Start the \
                       node with --aclfile. Users are replicated and need no file to persist.";
const EMPTY_FILE: &str = "ERR The ACL file defines no users, so the users were not changed. To \
                          delete users, run ACL DELUSER.";

/// The context in which one connection runs ACL commands.
#[derive(Clone, Copy)]
pub(super) struct Acl<'a> {
    pub(super) shared: &'a ServerState,
    pub(super) client: &'a Client,
    pub(super) login: &'a Login,
}

impl Acl<'_> {
    /// `args` begin with the name of the subcommand as the client wrote it.
    pub(super) async fn run(
        self,
        db: DbIndex,
        subcommand: &str,
        args: &[&[u8]],
    ) -> Result<Reply, Failure> {
        let log = &self.shared.access.log;
        Ok(match (subcommand, &args[1..]) {
            ("setuser", [name, rules @ ..]) => self.set_user(name, rules).await?,
            ("deluser", names) => {
                let names = names.iter().filter(|name| check_name(name).is_ok());
                let names: Vec<_> = names.map(|name| name.to_vec()).collect();
                let action = format!("ACL DELUSER {}", shown(&names.join(&b' ')));
                self.commit(Operation::Delete(names).into(), &action).await?
            }
            ("getuser", [name]) => self.users()?.get(name).map_or(Reply::Null, describe),
            ("list", []) => {
                let users = self.users()?;
                strings(users.iter().map(|(name, user)| access::line(name, user)))
            }
            ("users", []) => strings(self.users()?.iter().map(|(name, _)| name)),
            ("whoami", []) => Reply::bulk(self.login.caller().ok_or(NO_AUTH)?.name()),
            ("cat", []) => strings(categories().map(|name| &name[1..])),
            ("cat", [category]) => commands_in(category)?,
            ("genpass", []) => generate_password(Some(256))?,
            ("genpass", [bits]) => generate_password(scanner::integer(bits))?,
            ("dryrun", [user, name, args @ ..]) => dry_run(self, db, user, name, args)?,
            ("log", []) => log.reply(10),
            ("log", [word]) if word.eq_ignore_ascii_case(b"reset") => {
                log.clear();
                Reply::Ok
            }
            ("log", [count]) => {
                let count = scanner::integer(count).ok_or_else(errors::not_an_integer)?;
                log.reply(count.try_into().unwrap_or(0))
            }
            ("load", []) => self.load().await?,
            ("save", []) => self.save().await?,
            ("help", []) => help(HELP),
            _ => Reply::unknown_subcommand_or_arity("acl", args[0]),
        })
    }

    pub(super) fn users(self) -> Result<Arc<Users>, Failure> {
        let in_force = self.shared.access.in_force();
        in_force.map(|it| it.users).ok_or_else(|| Error::Unavailable(Unavailable::Loading).into())
    }

    /// `CONFIG SET requirepass`.
    pub(super) async fn set_password(self, password: &[u8]) -> Result<(), Failure> {
        let is_open = self.users()?.get(DEFAULT_USER).is_some_and(User::needs_no_password);
        if password.is_empty() && is_open && !self.is_sharded() {
            return Ok(());
        }
        let operation = Operation::Set(DEFAULT_USER.to_vec(), Rules::only_password(password));
        self.commit(operation.into(), "CONFIG SET requirepass").await.map(drop)
    }

    /// `CONFIG SET acl-pubsub-default`.
    pub(super) async fn set_all_channels_by_default(self, all: bool) -> Result<(), Failure> {
        if self.users()?.has_all_channels_by_default() != all || self.is_sharded() {
            let change = Operation::AllChannelsByDefault(all).into();
            self.commit(change, "CONFIG SET acl-pubsub-default").await?;
        }
        Ok(())
    }

    /// Returns whether there are shards. If so, even a change without local effect is submitted.
    fn is_sharded(self) -> bool {
        self.shared.backend.services.shards.is_some()
    }

    async fn set_user(self, name: &[u8], rules: &[&[u8]]) -> Result<Reply, Failure> {
        check_name(name)?;
        if rules.iter().map(|rule| rule.len()).sum::<usize>() > RULES_BYTES_MAX {
            return Err(
                Reply::error(format!("ERR the rules exceed {RULES_BYTES_MAX} bytes")).into()
            );
        }
        let rules =
            access::parse_rules(rules, check_command_name).map_err(|error| error.reply())?;
        let action = format!("ACL SETUSER {}", shown(name));
        self.commit(Operation::Set(name.to_vec(), rules).into(), &action).await
    }

    /// A file without users changes nothing, and is an error if it would have deleted a user.
    async fn load(self) -> Result<Reply, Failure> {
        let users = self.with_file(Access::read_file).await?;
        self.prepare().await?;
        let before = self.shared.access.applied();
        if users.is_empty() {
            let has_only_default = before.iter().all(|(name, _)| name == DEFAULT_USER);
            return if has_only_default {
                Ok(Reply::Ok)
            } else {
                Err(Reply::error(EMPTY_FILE).into())
            };
        }
        let seed = self.shared.access.file_seed(users.clone());
        let reply = self.commit_file(seed, Operation::Replace(users), "ACL LOAD").await;
        access::log_deleted_users(&before, &self.shared.access.applied());
        reply
    }

    /// Also marks the new file as applied, or the next start would undo all later changes.
    async fn save(self) -> Result<Reply, Failure> {
        self.shared.access.file_path().ok_or(Reply::error(NO_FILE))?;
        self.prepare().await?;
        let users = self.users()?;
        self.with_file(move |access| access.write_file(&users)).await?;
        let seed = self.shared.access.file_seed(self.with_file(Access::read_file).await?);
        self.commit_file(seed, Operation::Nothing, "ACL SAVE").await
    }

    /// Commits an operation that makes `seed` the latest ACL file of the cluster and of this node.
    async fn commit_file(
        self,
        seed: Change,
        operation: Operation,
        action: &str,
    ) -> Result<Reply, Failure> {
        let note = |is_applied| {
            let seed = seed.clone();
            self.with_file(move |access| {
                access.note_file(&seed, is_applied);
                Some(Ok(()))
            })
        };
        note(false).await?;
        let reply =
            self.commit(self.users()?.reissue(&seed).superseded_by(operation), action).await?;
        note(true).await.map(|()| reply)
    }

    async fn with_file<T: Send + 'static>(
        self,
        work: impl FnOnce(&Access) -> Option<Result<T, FileError>> + Send + 'static,
    ) -> Result<T, Failure> {
        let access = Arc::clone(&self.shared.access);
        let done = contain::on_worker("acl", move || work(&access)).await;
        let done = done.ok_or(Error::Unknown)?.ok_or(Reply::error(NO_FILE))?;
        done.map_err(|error| Reply::error(format!("ERR {error}")).into())
    }

    /// Waits for a leader, and commits this node's seeds, which would otherwise override a change.
    async fn prepare(self) -> Result<(), Failure> {
        let ServerState { backend, access, .. } = self.shared;
        barrier::pass(backend, self.client, barrier::DEADLINE).await?;
        // With shards, the node commits the users from flags itself, because a new shard 0 may
        // first have to inherit the old users.
        for seed in if self.is_sharded() { Vec::new() } else { access.pending_seeds() } {
            self.execute(Batch::changing_users(&seed)).await?;
        }
        Ok(())
    }

    /// Commits a change, and returns its reply once this node has applied it.
    async fn commit(self, change: Change, action: &str) -> Result<Reply, Failure> {
        self.prepare().await?;
        self.login.audit(action);
        self.client.set_changing_users(true);
        let reply = self.submit(change).await;
        if reply.is_ok() {
            barrier::catch_up(&self.shared.backend, self.client).await;
        }
        self.client.set_changing_users(false);
        reply
    }

    async fn submit(self, change: Change) -> Result<Reply, Failure> {
        if !self.is_sharded() {
            let mut batch = Batch::changing_users(&change);
            self.login.attach_caller(&mut batch);
            return self.execute(batch).await;
        }
        let caller = self.login.caller().ok_or(NO_AUTH)?.as_ref().clone();
        result(self.shared.backend.admin.change_sharded_users(change, caller).await)
    }

    async fn execute(self, mut batch: Batch) -> Result<Reply, Failure> {
        batch.set_forwardable();
        let outcome = self.shared.backend.store.execute(batch).await;
        result(outcome.map(|mut replies| replies.pop().unwrap_or(Reply::Ok)))
    }
}

/// Returns the store's reply, unless it is an error.
fn result(outcome: Result<Reply, Error>) -> Result<Reply, Failure> {
    match outcome? {
        error @ Reply::Error(_) => Err(error.into()),
        reply => Ok(reply),
    }
}

/// Checks the command of an ACL rule. The Redis commands that raftkv lacks are accepted, so that
/// existing rules such as `-debug` load.
///
/// # Errors
///
/// Redis' explanation.
pub fn check_command_name(
    allows: bool,
    command: &str,
    first: Option<&str>,
) -> Result<(), &'static str> {
    let is_absent = |name: &str| name == "sentinel" || differences::is_absent(name);
    let Some(spec) = table::lookup(command.as_bytes()) else {
        return if is_absent(command) { Ok(()) } else { Err(UNKNOWN_NAME) };
    };
    let Some(first) = first else { return Ok(()) };
    let is_subcommand = |name: &str| {
        spec.subcommand(name.as_bytes()).is_some() || is_absent(&format!("{command}|{name}"))
    };
    match first.split_once('|') {
        Some((subcommand, _)) if is_subcommand(subcommand) => {
            Err("Allowing first-arg of a subcommand is not supported")
        }
        None if is_subcommand(first) || allows && spec.subcommands.is_empty() => Ok(()),
        _ => Err(UNKNOWN_NAME),
    }
}

fn shown(name: &[u8]) -> String {
    name[..name.len().min(1024)].escape_ascii().to_string()
}

fn strings(items: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Reply {
    Reply::Array(items.into_iter().map(Reply::bulk).collect())
}

/// ACL GETUSER.
fn describe(user: &User) -> Reply {
    let fields = |selector: &Selector| {
        selector.describe().map(|(name, rules)| (Reply::bulk(name), Reply::bulk(rules)))
    };
    let others = user.selectors().skip(1).map(|selector| Reply::Map(fields(selector).into()));
    let mut all = vec![
        (Reply::bulk("flags"), Reply::Set(user.flags().iter().map(Reply::bulk).collect())),
        (Reply::bulk("passwords"), strings(user.passwords().iter().copied().map(Hash::to_hex))),
    ];
    all.extend(user.selectors().take(1).flat_map(fields));
    all.push((Reply::bulk("selectors"), Reply::Array(others.collect())));
    Reply::Map(all)
}

fn categories() -> impl Iterator<Item = &'static str> {
    CATEGORIES.into_iter().chain(MODULE_CATEGORIES.map(|(name, _)| name))
}

/// ACL CAT with a category.
fn commands_in(name: &[u8]) -> Result<Reply, Reply> {
    let is_meant = |known: &&str| known.as_bytes()[1..].eq_ignore_ascii_case(name);
    let unknown =
        || Reply::error_quoting("ERR Unknown category '", &name[..name.len().min(128)], "'");
    let category = categories().find(is_meant).ok_or_else(unknown)?;
    let specs = table::all().iter().flat_map(|spec| std::iter::once(spec).chain(spec.subcommands));
    Ok(strings(
        specs.filter(|spec| spec.categories().any(|it| it == category)).map(|spec| spec.name),
    ))
}

fn generate_password(bits: Option<i64>) -> Result<Reply, Reply> {
    let bits = bits.ok_or_else(errors::not_an_integer)?;
    if !(1..=GENPASS_BITS_MAX).contains(&bits) {
        return Err(Reply::error(format!(
            "ERR ACL GENPASS argument must be the number of bits for the output password, a \
             positive number up to {GENPASS_BITS_MAX}"
        )));
    }
    random_hex((bits as usize).div_ceil(4)).map(Reply::bulk)
}

pub(super) fn random_hex(length: usize) -> Result<Vec<u8>, Reply> {
    let mut digits = vec![0; length];
    let filled = SystemRandom::new().fill(&mut digits);
    filled.map_err(|_| Reply::error("ERR the operating system provides no random bytes"))?;
    digits.iter_mut().for_each(|digit| *digit = b"0123456789abcdef"[usize::from(*digit & 15)]);
    Ok(digits)
}

fn dry_run(
    acl: Acl<'_>,
    db: DbIndex,
    user_name: &[u8],
    name: &[u8],
    args: &[&[u8]],
) -> Result<Reply, Failure> {
    let users = acl.users()?;
    let not_found = |kind: &str, name| Reply::error_quoting(kind, name, "' not found");
    let user = users.get(user_name).ok_or_else(|| not_found("ERR User '", user_name))?;
    let spec = table::lookup(name).filter(|spec| classify::resolve(spec, args).is_some());
    let spec = spec.ok_or_else(|| not_found("ERR Command '", name))?;
    classify::Command::new(spec, args).check_arity(args)?;
    // As in Redis, a script with a wrong key count is a syntax error, not a denial.
    let args =
        if spec.has_optional_keys() && !spec.has_required_keys(args) { &args[..1] } else { args };
    let of_index = || user.authorize_index(|| acl.shared.access.indexes(), db, spec, args)?.err();
    let Some(denial) = user.authorize(spec, args).err().or_else(of_index) else {
        return Ok(Reply::Ok);
    };
    let verb = if matches!(denial, Denial::Command(_)) { "run" } else { "access" };
    let action = format!(" has no permissions to {verb} the '");
    let (object, reason) = (denial.object(), denial.reason().as_bytes());
    Ok(Reply::bulk([b"User ", user_name, action.as_bytes(), object, b"' ", reason].concat()))
}

const HELP: &[&str] = &[
    "ACL <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "CAT [<category>]",
    "    List the categories, or the commands of one.",
    "DELUSER <username> [<username> ...]",
    "    Delete users on all nodes, and close their connections.",
    "DRYRUN <username> <command> [<arg> ...]",
    "    Check whether a user may make a call, without running it.",
    "GENPASS [<bits>]",
    "    Return a random password, of 256 bits by default.",
    "GETUSER <username>",
    "    Return a user's flags, password hashes and permissions.",
    "LIST",
    "    Return all users as lines of an ACL file.",
    "LOAD",
    "    Replace the cluster's users by those in this node's ACL file.",
    "LOG [<count> | RESET]",
    "    Show or clear this node's recent denials and failed logins.",
    "SAVE",
    "    Write the users to this node's ACL file.",
    "SETUSER <username> [<rule> ...]",
    "    Create or change a user on all nodes.",
    "USERS",
    "    Return the names of all users.",
    "WHOAMI",
    "    Return the user of this connection.",
    "HELP",
    "    Prints this help.",
];
