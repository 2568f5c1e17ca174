//! libFuzzer entry point of the `restore` target.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| raftkv_fuzz_targets::restore::run(data));
