//! An empty crate whose manifest lists the features that tests add to the server's dependencies.
//!
//! It is a default member of the workspace, so `cargo run` and `cargo test` compile the libraries
//! only once. `cargo install` and `--package raftkv` leave it out. `tests/tidy` checks the list.
