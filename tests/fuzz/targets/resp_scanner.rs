//! The target `resp_scanner`, for libFuzzer.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| raftkv_fuzz_targets::resp_scanner::run(data));
