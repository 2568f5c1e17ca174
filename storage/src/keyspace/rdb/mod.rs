//! Redis' RDB serialisation of values and function libraries: for DUMP, RESTORE, import and export.
//!
//! Values are written in simple encodings of Redis 7.0, or of 7.4 for hash fields with deadlines.
//! All encodings up to Redis 8.10 and Valkey 9.1 are read. Input is untrusted: every value is
//! decoded element by element and rebuilt. Our own snapshots do not use this format.

mod crc64;
mod decode;
mod encoding;
pub(super) mod export;
pub(super) mod file;
pub(super) mod functions;
mod intset;
pub(super) mod join;
mod legacy;
pub(super) mod listpack;
mod lzf;
pub(super) mod part;
pub(super) mod payload;
pub(super) mod restore;
mod stream;
mod value;
mod ziplist;
