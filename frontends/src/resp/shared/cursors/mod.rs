//! The cursors of FT.AGGREGATE on this node: finished rows that a client reads page by page.
//!
//! A cursor belongs to a user and not to a connection, because clients use pools. It is not
//! replicated, and its ID is random, so another node or a restarted one does not know it. An open
//! cursor always has unread rows, and only its owner or its idle timeout closes it.

mod rows;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use raftkv_storage::keyspace::acl::{Caller, IndexPrefixes};
use raftkv_storage::keyspace::command::Spec;
use raftkv_storage::keyspace::{DbIndex, Reply};
use ring::rand::{SystemRandom, generate};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use rows::{Budget, Rows};

use crate::large;
use crate::resp::codec::encode::Protocol;
use crate::resp::options::Options;

const CURSORS_MAX: usize = 10_000;
const PAGE_ROWS_DEFAULT: usize = 1_000;
const PAGE_ROWS_MAX: usize = 10_000;
const IDLE_MAX: Duration = Duration::from_secs(300);
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);
/// The largest cursor ID. JavaScript clients would round larger integers.
const ID_MAX: u64 = (1 << 53) - 1;

/// The page size and the idle timeout of a cursor.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Paging {
    rows: usize,
    idle: Duration,
}

/// COUNT, and MAXIDLE in milliseconds. Zero counts as absent.
pub(crate) type PagingOptions = (Option<usize>, Option<usize>);

impl Default for Paging {
    fn default() -> Self {
        Self { rows: PAGE_ROWS_DEFAULT, idle: IDLE_MAX }
    }
}

impl Paging {
    pub(crate) fn with(self, (rows, idle_ms): PagingOptions) -> Self {
        let idle = idle_ms.filter(|ms| *ms > 0).map(|ms| Duration::from_millis(ms as u64));
        Self {
            rows: rows.filter(|rows| *rows > 0).unwrap_or(self.rows).min(PAGE_ROWS_MAX),
            idle: idle.unwrap_or(self.idle).min(IDLE_MAX),
        }
    }
}

/// The user, database and index name of a call. All calls on a cursor must have the same ones.
#[derive(Debug)]
pub(crate) struct Owner {
    pub(crate) caller: Arc<Caller>,
    pub(crate) db: DbIndex,
    pub(crate) index: Vec<u8>,
}

#[derive(Debug)]
struct Cursor {
    owner: Owner,
    /// The command that has opened the cursor.
    spec: &'static Spec,
    /// The indexes' key prefixes when the cursor was opened. Its index may be redefined later.
    indexes: IndexPrefixes,
    paging: Paging,
    deadline: Instant,
    rows: Rows,
}

impl Cursor {
    fn is_open_for(&self, Owner { caller, db, index }: &Owner) -> bool {
        let owner = &self.owner;
        owner.caller.is_same_user(caller)
            && (owner.db, &owner.index) == (*db, index)
            && Instant::now() < self.deadline
    }

    /// Checks that the user may still run the query, in case its permissions have changed.
    fn authorize(&self, caller: &Caller) -> Result<(), Reply> {
        let (user, args) = (caller.user(), [&self.owner.index[..]]);
        if user == self.owner.caller.user() {
            return Ok(());
        }
        user.authorize(self.spec, &args).map_err(|denial| denial.reply_to(caller.name()))?;
        match user.authorize_index(|| self.indexes.clone(), self.owner.db, self.spec, &args) {
            Some(Ok(())) => Ok(()),
            _ => Err(Reply::error("NOPERM User may no longer read the keys of the cursor's index")),
        }
    }
}

#[derive(Debug)]
pub(crate) struct Cursors {
    table: Mutex<HashMap<u64, Cursor>>,
    budget: Arc<Budget>,
    opened: Notify,
}

impl Cursors {
    pub(crate) fn new(options: &Options) -> Self {
        let limit = usize::try_from(options.max_held_bytes / 2).unwrap_or(usize::MAX);
        Self { table: Mutex::default(), budget: Budget::new(limit).into(), opened: Notify::new() }
    }

    /// Returns the number of cursors, and the bytes of their rows.
    pub(crate) fn usage(&self) -> (usize, usize) {
        (self.table.lock().len(), self.budget.used())
    }

    /// Returns the first page of a command's reply, and keeps the other rows.
    pub(crate) async fn open(
        &self,
        owner: Owner,
        (spec, indexes): (&'static Spec, IndexPrefixes),
        reply: Reply,
        paging: Paging,
        protocol: Protocol,
    ) -> Result<Reply, Reply> {
        let (budget, is_large) = (Arc::clone(&self.budget), large::are_many([&reply]));
        let split = move || Rows::split(reply, paging.rows, protocol, budget);
        let (page, rest) = large::offload_if(is_large, split).await.ok_or_else(interrupted)??;
        let Some(rows) = rest else { return Ok(with_id(page, 0)) };
        let deadline = Instant::now() + paging.idle;
        match self.insert(Cursor { owner, spec, indexes, paging, deadline, rows }) {
            Ok(id) => Ok(with_id(page, id)),
            Err(error) => {
                large::discard(page);
                Err(error)
            }
        }
    }

    fn insert(&self, cursor: Cursor) -> Result<u64, Reply> {
        let mut table = self.table.lock();
        if table.len() >= CURSORS_MAX {
            return Err(Reply::error(format!(
                "ERR too many cursors: the fixed limit is {CURSORS_MAX} per node; read each to its \
                 end, or close it with FT.CURSOR DEL"
            )));
        }
        let mut id = 0;
        while id == 0 || table.contains_key(&id) {
            let random = generate(&SystemRandom::new())
                .map_err(|_| Reply::error("ERR the operating system provides no random bytes"))?;
            id = u64::from_le_bytes(random.expose()) & ID_MAX;
        }
        table.insert(id, cursor);
        self.opened.notify_one();
        Ok(id)
    }

    /// Returns the next page, and closes an exhausted cursor. `options` also apply to later reads.
    pub(crate) async fn read(
        &self,
        owner: &Owner,
        id: u64,
        options: PagingOptions,
        protocol: Protocol,
    ) -> Result<Reply, Reply> {
        let (page, next_id) = {
            let mut table = self.table.lock();
            let cursor = find(&mut table, owner, id)?;
            cursor.authorize(&owner.caller)?;
            cursor.paging = cursor.paging.with(options);
            cursor.deadline = Instant::now() + cursor.paging.idle;
            let page = cursor.rows.take(cursor.paging.rows);
            if cursor.rows.is_empty() {
                table.remove(&id);
                (page, 0)
            } else {
                (page, id)
            }
        };
        let decoded = large::offload_if(page.is_large(), move || page.decode(protocol)).await;
        Ok(with_id(decoded.ok_or_else(interrupted)?, next_id))
    }

    pub(crate) fn close(&self, owner: &Owner, id: u64) -> Result<(), Reply> {
        let mut table = self.table.lock();
        find(&mut table, owner, id)?;
        table.remove(&id);
        Ok(())
    }

    /// Frees the cursors that have timed out, and returns their number.
    pub(crate) fn sweep(&self) -> usize {
        let now = Instant::now();
        let expired: Vec<_> = self.table.lock().extract_if(|_, it| it.deadline <= now).collect();
        let count = expired.len();
        if count > 0 {
            large::free(expired);
        }
        count
    }

    /// Sweeps while there are cursors. Never returns.
    pub(crate) async fn close_idle_cursors(&self) {
        loop {
            self.opened.notified().await;
            while self.usage().0 > 0 {
                sleep(SWEEP_INTERVAL).await;
                self.sweep();
            }
        }
    }
}

/// Looks up a cursor. The error does not tell whether another user has it.
fn find<'a>(
    table: &'a mut HashMap<u64, Cursor>,
    owner: &Owner,
    id: u64,
) -> Result<&'a mut Cursor, Reply> {
    let cursor = table.get_mut(&id).filter(|cursor| cursor.is_open_for(owner));
    cursor.ok_or_else(|| Reply::error(format!("Cursor not found, id: {id}")))
}

fn with_id(page: Reply, id: u64) -> Reply {
    Reply::Array(vec![page, Reply::Integer(id.cast_signed())])
}

fn interrupted() -> Reply {
    Reply::error("ERR cannot build the page of a cursor; see the server's log")
}
