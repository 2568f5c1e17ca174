//! libFuzzer entry point of the `search` target.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| raftkv_fuzz_targets::search::run(data));
