//! The single-threaded Tokio runtime of `raftkv dev` and `raftkv cluster`.

use anyhow::Context;

pub(super) fn start() -> anyhow::Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .context("cannot start the async runtime")
}
