//! libFuzzer entry point of the `json_payloads` target.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| raftkv_fuzz_targets::json_payloads::run(data));
