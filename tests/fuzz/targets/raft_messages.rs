//! libFuzzer entry point of the `raft_messages` target.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| raftkv_fuzz_targets::raft_messages::run(data));
