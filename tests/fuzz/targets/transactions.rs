//! libFuzzer entry point of the `transactions` target.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| raftkv_fuzz_targets::transactions::run(data));
