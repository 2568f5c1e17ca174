//! The messages, clients and servers that are generated from the `.proto` files of this folder.

#![allow(missing_docs, clippy::pedantic, reason = "generated")]

/// Declares a module for each package. Generated code finds imported messages by that path.
macro_rules! packages {
    ($($name:ident),*) => {$(
        pub mod $name {
            pub mod v1 {
                include!(concat!(env!("OUT_DIR"), "/raftkv.", stringify!($name), ".v1.rs"));
            }
        }
    )*};
}

packages!(admin, forward, raft, report, shards, spanning, subscriptions);
