//! libFuzzer entry point of the `resp_scanner` target.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| raftkv_fuzz_targets::resp_scanner::run(data));
