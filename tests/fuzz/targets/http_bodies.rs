//! libFuzzer entry point of the `http_bodies` target.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| raftkv_fuzz_targets::http_bodies::run(data));
