//! Tests of `cjson`, `cmsgpack`, `struct`, `bit` and pattern matching, without the sandbox.

mod harness;
mod limits;
mod patterns;
mod redis;
