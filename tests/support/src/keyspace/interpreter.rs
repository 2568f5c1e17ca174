//! A minimal script interpreter, for tests that do not need Lua.

use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::command::{Spec, lookup};
use raftkv_storage::keyspace::memory::OUT_OF_MEMORY;
use raftkv_storage::keyspace::script::{Aborted, Host, Interpreter};

/// Runs `EVAL s COUNT KEY… command | command …`, and returns the last reply. `ABORT` kills it.
/// With `#!` in place of `s`, the memory limit treats it as a Lua script with a shebang.
pub struct Steps;

impl Interpreter for Steps {
    fn execute(
        &mut self,
        _: &'static Spec,
        args: &[&[u8]],
        host: &mut Host<'_>,
    ) -> Result<Reply, Aborted> {
        if args[0] == b"#!" && host.is_out_of_memory() && !host.request_reserve() {
            return Ok(OUT_OF_MEMORY);
        }
        let keys: usize = str::from_utf8(args[1]).ok().and_then(|it| it.parse().ok()).unwrap_or(0);
        args[2..].get(keys..).unwrap_or_default().split(|arg| arg == b"|").try_fold(
            Reply::Null,
            |last, words| match words.first().and_then(|name| lookup(name)) {
                Some(spec) => host.call(spec, &words[1..]),
                None if words == [b"ABORT"] => Err(Aborted(Reply::error("ERR aborted"))),
                None => Ok(last),
            },
        )
    }
}
