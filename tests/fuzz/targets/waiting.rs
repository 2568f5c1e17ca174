//! libFuzzer entry point of the `waiting` target.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| raftkv_fuzz_targets::waiting::run(data));
