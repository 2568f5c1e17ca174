//! libFuzzer entry point of the `snapshot_reader` target.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| raftkv_fuzz_targets::snapshot_reader::run(data));
