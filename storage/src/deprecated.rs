//! Deprecated names of public items. Each is an alias, so that existing programs keep compiling.

#![allow(missing_docs, reason = "each note names the documented item")]

use bytes::Bytes;

use crate::disk::background::{Schedule, Throttle};
use crate::disk::data_dir::DataDir;
use crate::disk::error::Error;
use crate::disk::fs::Place;
use crate::disk::snapshot::SnapshotWriter;
use crate::disk::wal::Wal;
use crate::keyspace::changes::Changes;
use crate::keyspace::command::{Batch, EntryHeader, Reads, Spec};
use crate::keyspace::waits::{Lane, WaitQueue};
use crate::keyspace::{DbIndex, DryRun, Keyspace, Lookups, Reply, watch};
use crate::types::Index;

#[deprecated = "use `Schedule`"]
pub type Due = Schedule;
#[deprecated = "use `DryRun`"]
pub type Foretold = DryRun;
#[deprecated = "use `Throttle`"]
pub type Pace = Throttle;
#[deprecated = "use `EntryHeader`"]
pub type Stamp = EntryHeader;

#[deprecated = "use `versions`"]
pub fn see(keys: &[&[u8]]) -> Batch {
    watch::versions(keys)
}

/// Defines deprecated methods, each of which calls the method that is named after its arrow.
macro_rules! renamed {
    ($type:ty: $(
        $old:ident($this:ty $(, $arg:ident: $arg_type:ty)*) $(-> $output:ty)? => $new:ident;
    )*) => {
        impl $type {$(
            #[deprecated = concat!("use `", stringify!($new), "`")]
            pub fn $old(self: $this $(, $arg: $arg_type)*) $(-> $output)? {
                self.$new($($arg),*)
            }
        )*}
    };
}

renamed! { Batch:
    set_for_any(&mut Self) => allow_follower_read;
    is_for_any(&Self) -> bool => allows_follower_read;
    has_scripts(&Self) -> bool => is_speculative;
}
renamed! { Changes:
    want(&mut Self, is_enabled: bool) => set_enabled;
    begin_anew(&mut Self) => reset;
}
renamed! { DataDir:
    pledge_us(&Self) -> u64 => lease_grant_us;
    record_pledge(&mut Self, lease_grant_us: u64) -> Result<(), Error> => record_lease_grant;
    set_aside(&mut Self, damaged: &Place) -> Result<Place, Error> => quarantine;
}
renamed! { Keyspace:
    apply_unheard(&mut Self, index: Index, payload: &Bytes) => apply_without_replies;
    lend(&mut Self) -> Self => offload;
    foretell(&Self, batch: &Batch, header: EntryHeader, elements_max: usize)
        -> Option<DryRun> => dry_run;
    read_idle(&Self, batch: &Batch, header: EntryHeader, elements_max: usize)
        -> Option<Vec<Reply>> => dry_run_replies;
    read_idle_counted(&Self, batch: &Batch, header: EntryHeader, elements_max: usize)
        -> Option<(Vec<Reply>, Lookups)> => dry_run_replies_counted;
}
renamed! { Place:
    is_there(&Self) -> Result<bool, Error> => is_present;
}
renamed! { Schedule:
    set_none(&Self) => set_nothing_due;
    set_all(&Self) => set_all_due;
    done_of(&Self, whole: usize) -> usize => progress_of;
}
renamed! { SnapshotWriter:
    with_rest(Self, throttle: impl FnMut(usize) + Send + 'static) -> Self => with_throttle;
}
renamed! { Spec:
    patience_ms(&Self, args: &[&[u8]]) -> Option<u64> => block_timeout_ms;
    brings(&Self, args: &[&[u8]]) -> (Vec<Lane>, usize) => unblocked_queues;
    surely_brings(&Self, args: &[&[u8]]) -> bool => always_adds_elements;
    has_its_keys(&Self, args: &[&[u8]]) -> bool => has_required_keys;
}
renamed! { Throttle:
    with_rests(Self, ratio: u32) -> Self => with_sleep_ratio;
    rest_after(&mut Self, bytes: usize) => pause_after;
}
renamed! { Wal:
    catch_up(&mut Self) => wait_for_next_segment;
}

impl Keyspace {
    #[deprecated = "use `available`"]
    pub fn there_is(&self, lane: &Lane) -> Result<usize, Reply> {
        self.available(&WaitQueue { lane: lane.clone(), db: DbIndex::ZERO })
    }

    #[deprecated = "use `estimate_cost`"]
    pub fn length(&self, reads: &Reads, elements_max: usize) -> Option<usize> {
        self.estimate_cost(reads, elements_max).elements()
    }

    #[deprecated = "use `estimate_entry_cost`"]
    pub fn length_of_entry(&self, payload: &[u8], elements_max: usize) -> Option<usize> {
        self.estimate_entry_cost(payload, elements_max).elements()
    }
}

impl Reply {
    #[deprecated = "use `exceed_parts`"]
    pub fn are_beyond<'a>(replies: impl IntoIterator<Item = &'a Self>, parts: usize) -> bool {
        Self::exceed_parts(replies, parts)
    }
}
