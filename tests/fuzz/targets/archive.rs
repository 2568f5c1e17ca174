//! libFuzzer entry point of the `archive` target.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| raftkv_fuzz_targets::archive::run(data));
