//! libFuzzer entry point of the `lua_libraries` target.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| raftkv_fuzz_targets::lua_libraries::run(data));
