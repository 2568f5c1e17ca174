//! Copies the users of shard 0 into the logs of the other shards.
//!
//! A copy is a linearizable read of shard 0 followed by a compare-and-swap, so any member may make
//! one at any time. Leaders poll, which also covers seeds, restores and shards that were down. An
//! empty replacement first copies the users from any other shard, because shard 0 may be lost.

use std::time::Duration;

use raftkv_frontends::Role;
use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::acl::Users;
use raftkv_storage::keyspace::command::Batch;
use raftkv_support::task;
use tokio::sync::Mutex;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use tonic::Status;
use tracing::{info, warn};

use super::links::proto::GetUsersRequest;
use super::links::{Client, Links, RETRY_INTERVAL, Recipient, Sender, call, refused};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The interval after a successful copy. A client's change does not wait for it.
const STEADY_INTERVAL: Duration = Duration::from_secs(3);
/// How long a problem lasts before it is logged, and before it is logged again.
const LOG_DELAY: Duration = Duration::from_secs(2);
const LOG_INTERVAL: Duration = Duration::from_secs(30);

/// Keeps the users of this node's shard current. Concurrent requests share one copy.
#[derive(Default)]
pub(super) struct Copier(Mutex<Poll>);

#[derive(Default)]
struct Poll {
    connection: Option<(Recipient, Client)>,
    failures: usize,
    /// When the last successful copy began.
    current_at: Option<Instant>,
}

impl Copier {
    /// The background task. On shard 0 it ends once the group has users.
    pub(super) async fn run(&self, links: &Links) {
        let (access, cluster) = (&links.shared.access, links.store.cluster());
        let (mut log_at, mut was_protected) = (Instant::now() + LOG_DELAY, false);
        for attempt in 0.. {
            let is_leader = cluster.borrow().role == Role::Leader;
            let is_serving = links.shards.is_serving();
            let has_table = access.applied().is_initialized();
            let is_replacement = links.shared.shard_record.borrow().is_some_and(|it| it.epoch > 0);
            let result = match links.decides_users() {
                true if !links.must_inherit_users() => return,
                _ if !is_serving => Ok(()),
                true => Box::pin(inherit(links, attempt)).await,
                false if is_leader => match self.refresh(links).await {
                    Err(_) if is_replacement && !has_table => {
                        Box::pin(inherit(links, attempt)).await
                    }
                    result => result,
                },
                false => Ok(()),
            };
            let interval = if is_leader && is_serving && result.is_ok() {
                STEADY_INTERVAL
            } else {
                POLL_INTERVAL
            };
            match result {
                Ok(()) => log_at = Instant::now() + interval + LOG_DELAY,
                Err(status) if Instant::now() >= log_at => {
                    log_at = Instant::now() + LOG_INTERVAL;
                    let effect =
                        if has_table { "keeping the last copy" } else { "this shard has none yet" };
                    warn!(error = status.message(), "cannot copy the users; {effect}");
                }
                Err(_) => {}
            }
            let is_protected = !links.decides_users() && access.is_protected_by_flags();
            if !std::mem::replace(&mut was_protected, is_protected) && is_protected {
                warn!(
                    "shard 0 requires no password, so this node enforces its own --requirepass or \
                     --aclfile; give the nodes of all shards the same flags"
                );
            }
            sleep(if has_table { interval } else { RETRY_INTERVAL }).await;
        }
    }

    /// Succeeds once this shard has every user change that shard 0 committed before the call.
    pub(super) async fn refresh(&self, links: &Links) -> Result<(), Status> {
        let asked = Instant::now();
        let mut poll = self.0.lock().await;
        if links.decides_users() || poll.current_at > Some(asked) {
            return Ok(());
        }
        let (began, attempt) = (Instant::now(), poll.failures);
        poll.failures += 1;
        let mut connection = match poll.connection.take() {
            Some(open) if links.active_members(0).contains(&open.0) => open,
            _ => links.connect(0, attempt).await?,
        };
        Box::pin(copy(links, &mut connection)).await?;
        *poll = Poll { connection: Some(connection), failures: 0, current_at: Some(began) };
        Ok(())
    }
}

/// As [`Copier::refresh`], on a new connection.
pub(super) async fn refresh_once(links: &Links, attempt: usize) -> Result<(), Status> {
    copy(links, &mut links.connect(0, attempt).await?).await
}

async fn copy(links: &Links, connection: &mut (Recipient, Client)) -> Result<(), Status> {
    let own = links.shared.access.applied();
    let Some((theirs, table)) = fetch(links, connection).await? else { return Ok(()) };
    if removes_protection(&own, &theirs) {
        return Err(refused(
            "shard 0 was restored or replaced, and requires no password; set one there",
        ));
    }
    replace(links, &own, table).await
}

/// On an empty replacement, adopts the newest user table among the other shards.
async fn inherit(links: &Links, attempt: usize) -> Result<(), Status> {
    let ask = |shard| {
        let links = links.clone();
        async move { fetch(&links, &mut links.connect(shard, attempt).await?).await }
    };
    let calls: JoinSet<_> = links.other_shards().map(ask).collect();
    let mut results = calls.join_all().await;
    // One copy is enough, because every acknowledged change has reached all shards.
    if results.iter().flatten().flatten().any(|(users, _)| users.is_initialized()) {
        results.retain(Result::is_ok);
    }
    let copies: Vec<_> = results.into_iter().collect::<Result<_, _>>()?;
    let newest = copies.into_iter().flatten().map(|(users, _)| users).max_by_key(rank);
    let (own, users) = (Users::default(), newest.unwrap_or_default());
    let version = if links.decides_users() { links.users_version() } else { users.source() };
    let table =
        users.to_wire(Some(version.ok_or_else(|| refused("no other shard has the users"))?));
    replace(links, &own, table).await?;
    info!("took over the users from the other shards");
    Ok(())
}

/// Returns another shard's users and their encoding, unless this node has that version.
async fn fetch(
    links: &Links,
    (to, client): &mut (Recipient, Client),
) -> Result<Option<(Users, Vec<u8>)>, Status> {
    let request = GetUsersRequest { header: Some(links.header(to)) };
    let table = call(client.get_users(request)).await?.table;
    if table.is_empty() {
        return Ok(None);
    }
    let decoded = task::spawn_blocking(move || Some((Users::decode(&table)?, table.into())));
    decoded.await.map_err(refused)?.map(Some).ok_or_else(|| refused("the users are malformed"))
}

async fn replace(links: &Links, own: &Users, table: Vec<u8>) -> Result<(), Status> {
    let batch = Batch::changing_users(&own.replacement(table));
    match links.commit(batch).await.map_err(refused)? {
        Reply::Error(text) => Err(refused(String::from_utf8_lossy(&text))),
        _ => Ok(()),
    }
}

/// Returns this shard's encoded users, or nothing if the sender has them.
pub(super) async fn serve(links: &Links, sender: Sender) -> Result<Vec<u8>, Status> {
    links.check_seeded()?;
    links.pass_barrier().await?;
    let users = links.shared.access.applied();
    let version = links.version_of(&users);
    if version.is_some() && version == sender.users {
        return Ok(Vec::new());
    }
    task::spawn_blocking(move || users.to_wire(version)).await.map_err(refused)
}

/// Returns whether copying `theirs` would remove a password that came from another group.
fn removes_protection(own: &Users, theirs: &Users) -> bool {
    let group = |users: &Users| users.source().map(|source| source.group);
    !own.is_open() && theirs.is_open() && group(own) != group(theirs)
}

/// Returns the sort key of a user table: one with a password ranks highest, then the newest.
fn rank(users: &Users) -> (bool, u64) {
    (!users.is_open(), users.source().map_or(users.revision(), |source| source.revision))
}

#[cfg(test)]
mod tests {
    use raftkv_storage::keyspace::acl::{Caller, DEFAULT_USER, Hash, Operation, Rules, Version};
    use raftkv_storage::types::ClusterId;

    use super::*;

    /// Returns the encoded users of a shard 0 that has set these passwords in turn.
    fn table(group: u128, passwords: &[&str]) -> Vec<u8> {
        let users = passwords.iter().fold(Users::default(), |users, password| {
            let rules = Rules::only_password(password.as_bytes());
            users.with(&Operation::Set(DEFAULT_USER.to_vec(), rules).into()).unwrap().0
        });
        users.to_wire(Some(Version { group: ClusterId(group), revision: users.revision() }))
    }

    fn copied(own: &Users, group: u128, passwords: &[&str]) -> Users {
        own.with(&own.replacement(table(group, passwords))).unwrap().0
    }

    #[test]
    fn copy_of_unconfigured_users_stays_unconfigured() {
        let users = copied(&Users::default(), 1, &[]);
        assert!(users.is_initialized() && users.revision() == 0);
    }

    #[test]
    fn delayed_copy_does_not_overwrite_a_later_one() {
        let own = copied(&Users::default(), 1, &["a"]);
        let delayed = own.replacement(table(1, &["a", "b"]));
        assert!(copied(&own, 1, &["a", "b", "a"]).with(&delayed).is_err());
    }

    #[test]
    fn older_table_of_a_restored_group_outdates_callers() {
        let own = copied(&Users::default(), 1, &["a", "b", "c"]);
        let caller = Caller::log_in(&own, own.revision(), DEFAULT_USER, Some(Hash::of(b"c")));
        let caller = caller.unwrap();
        assert!(caller.is_outdated(&copied(&own, 2, &["a"])));
        assert!(!caller.is_outdated(&copied(&own, 2, &["c"])));
    }

    #[test]
    fn another_group_cannot_remove_the_password() {
        let of = |group, passwords: &[&str]| copied(&Users::default(), group, passwords);
        let own = of(1, &["a"]);
        assert!(removes_protection(&own, &of(2, &[])) && removes_protection(&own, &of(2, &[""])));
        assert!(!removes_protection(&own, &of(2, &["b"])));
        assert!(!removes_protection(&own, &of(1, &["a", ""])));
        let ascending = [Users::default(), of(1, &["a", ""]), own, of(1, &["a", "b"])];
        assert!(ascending.is_sorted_by(|lower, higher| rank(lower) < rank(higher)));
    }
}
