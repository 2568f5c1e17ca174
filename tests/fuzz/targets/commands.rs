//! libFuzzer entry point of the `commands` target.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| raftkv_fuzz_targets::commands::run(data));
