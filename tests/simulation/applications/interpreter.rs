//! A deterministic stand-in for Lua, with four scripts.
//!
//! | Command | Behaviour |
//! |---|---|
//! | `EVAL call 0 COMMAND ARG...` | makes a random read, then runs the command |
//! | `EVAL add 0 INCRBY KEY N` | increments by GET and SET, so a stale read loses an update |
//! | `EVAL abort 0 COMMAND ARG...` | runs the command, and is then killed |
//! | `EVAL #! 0 COMMANDS` | runs several commands under the memory limit; see [`Steps`] |

use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::command::{Spec, lookup};
use raftkv_storage::keyspace::script::{Aborted, Host, Interpreter};
use raftkv_test_support::keyspace::interpreter::Steps;

pub(crate) struct TestInterpreter;

impl Interpreter for TestInterpreter {
    fn execute(
        &mut self,
        spec: &'static Spec,
        args: &[&[u8]],
        host: &mut Host<'_>,
    ) -> Result<Reply, Aborted> {
        if args[0] == b"#!" {
            return Steps.execute(spec, args, host);
        }
        let [script, _, name, args @ ..] = args else { panic!("malformed script: {args:?}") };
        let mut call = |name: &[u8], args: &[&[u8]]| host.call(lookup(name).unwrap(), args);
        if let (b"add", [key, amount]) = (*script, args)
            && let Reply::Bulk(old) = call(b"get", &[key])?
            && let Some(sum) = add(&old, amount)
        {
            call(b"set", &[key, sum.to_string().as_bytes(), b"keepttl"])?;
            return Ok(Reply::Integer(sum));
        }
        // This is not logged, so it must not change the random seed of the next command.
        call(b"randomkey", &[])?;
        let reply = call(name, args)?;
        if *script == b"abort" {
            Err(Aborted(Reply::error("ERR Script killed by user")))
        } else {
            Ok(reply)
        }
    }
}

fn add(left: &[u8], right: &[u8]) -> Option<i64> {
    let number = |text| str::from_utf8(text).ok()?.parse::<i64>().ok();
    number(left)?.checked_add(number(right)?)
}
