//! Redis Sentinel discovery protocol, served on a port of its own.
//!
//! Each node acts as a sentinel that monitors one master, the Raft leader, whose replicas are the
//! followers in redirect mode. It reports the node's view of the cluster: Raft detects failures and
//! elects.
//!
//! Each module imports only from those below it:
//!
//! | Module | Job |
//! |---|---|
//! | `server` | Accept loop and socket I/O |
//! | `listener` | Refuses connections while no master is known |
//! | `session` | Command dispatch and connection commands |
//! | `discovery` | SENTINEL subcommands and INFO |
//! | `subscriber`, `events` | Subscriptions, and events such as `+switch-master` |
//! | `monitor` | Options and server-wide state |
//! | `down_times` | Since when each instance has been down |
//! | `topology` | The cluster in Sentinel's terms |

mod discovery;
mod down_times;
mod events;
mod listener;
mod monitor;
mod server;
mod session;
mod subscriber;
mod topology;

pub use monitor::{HOLD_AFTER_LEADING_MS, Options, PeerTable};
pub use server::serve;
