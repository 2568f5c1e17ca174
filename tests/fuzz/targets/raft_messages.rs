//! The target `raft_messages`, for libFuzzer.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| raftkv_fuzz_targets::raft_messages::run(data));
