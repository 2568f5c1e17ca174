//! libFuzzer entry point of the `forwarding` target.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| raftkv_fuzz_targets::forwarding::run(data));
