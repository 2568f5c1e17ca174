//! libFuzzer entry point of the `log_recovery` target.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| raftkv_fuzz_targets::log_recovery::run(data));
