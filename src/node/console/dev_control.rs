//! What `raftkv dev` and its nodes agree on: the lines that it writes to their standard input for
//! the playground, and the source address of the connections that it relays.

/// Starts dropping Raft messages and reports, in both directions.
pub const ISOLATE: &str = "isolate";
/// Ends the isolation.
pub const RECONNECT: &str = "reconnect";
/// Prefix of a line that lists, separated by spaces, all peers whose links are cut.
pub const CUT: &str = "cut:";
/// Starts recording Raft's messages and state to standard output.
pub const RECORD: &str = "record";
/// Prefix of a line that gives the URL of the console of `raftkv dev`.
pub const CONSOLE: &str = "console ";
