//! Lock script emulation: translates well-known EVAL and EVALSHA calls into built-in commands.
//!
//! There is no Lua interpreter. But the lock classes of many client libraries use the same few
//! scripts: delete a key, or extend its TTL, if it still holds the caller's token.

use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::command::{Spec, internal, lookup};

use crate::resp::errors::unknown_command;

/// What a script is known by, and what it is here.
struct Script {
    command: &'static str,
    /// How many arguments there are behind the key.
    args: usize,
    /// How it is written, but for what makes no difference: space, the case of letters, and which
    /// quotes are used.
    texts: &'static [&'static [u8]],
    /// The SHA-1 of the text as redis-py has it, which calls the script by this name at once.
    digest: &'static [u8],
}

const SCRIPTS: [Script; 5] = [
    Script {
        command: "delifeq",
        args: 1,
        texts: &[
            b"ifredis.call('get',keys[1])==argv[1]thenreturnredis.call('del',keys[1])\
              elsereturn0end",
            b"ifredis.call('get',keys[1])==argv[1]thenreturnredis.call('del',keys[1])end;return0",
            b"localtoken=redis.call('get',keys[1])ifnottokenortoken~=argv[1]thenreturn0end\
              redis.call('del',keys[1])return1",
        ],
        digest: b"c3f8721cbb97f72bc19e972846bd7aaf91901658",
    },
    Script {
        command: "lock.expire",
        args: 2,
        texts: &[
            b"ifredis.call('get',keys[1])==argv[1]thenreturnredis.call('pexpire',keys[1],argv[2])\
              elsereturn0end",
            b"ifredis.call('get',keys[1])==argv[1]thenreturnredis.call('pexpire',keys[1],argv[2])\
              end;return0",
        ],
        // reacquire() until 8.1.
        digest: b"1cac51482acf5858da00f6d685d68f886cd6b6b2",
    },
    // extend() until 8.1.
    Script {
        command: "lock.expire",
        args: 3,
        texts: &[],
        digest: b"a4e8783852e6b949f9ef3a97212805108459a890",
    },
    // reacquire() from 8.2 on.
    Script {
        command: "lock.extend",
        args: 2,
        texts: &[],
        digest: b"86adac77e1e4eac7090cbbe12386ad98a2b4124c",
    },
    // extend() from 8.2 on.
    Script {
        command: "lock.extend",
        args: 3,
        texts: &[],
        digest: b"f335028e570b0f7f958d558097d9857b8dd9b09b",
    },
];
/// A longer text is another one.
const TEXT_BYTES_MAX: usize = 512;

/// Returns the built-in command and arguments equivalent to a known script call.
pub(super) fn translate<'a>(call: &[&'a [u8]]) -> Option<(&'static Spec, Vec<&'a [u8]>)> {
    let [name, script, b"1", key, args @ ..] = call else { return None };
    let known = if name.eq_ignore_ascii_case(b"eval") {
        let text = normalise(script)?;
        SCRIPTS.iter().find(|known| known.texts.contains(&text.as_slice()))
    } else if is_by_digest(name) {
        SCRIPTS.iter().find(|known| script.eq_ignore_ascii_case(known.digest))
    } else {
        None
    };
    let known = known.filter(|known| known.args == args.len())?;
    let spec = lookup(known.command.as_bytes()).or_else(|| internal(known.command))?;
    Some((spec, [&[spec.name.as_bytes(), key], args].concat()))
}

/// Returns the error for a call that is not supported. NOSCRIPT makes a client resend the script's
/// text with EVAL, which may then be recognised.
pub(super) fn unknown_script_or_command(name: &[u8], args: &[&[u8]]) -> Reply {
    if is_by_digest(name) && args.len() > 1 {
        return Reply::error("NOSCRIPT No matching script. Please use EVAL.");
    }
    unknown_command(name, args)
}

fn is_by_digest(name: &[u8]) -> bool {
    name.eq_ignore_ascii_case(b"evalsha")
}

/// Normalises whitespace, case and quotes, unless the text is too long to be a known script.
fn normalise(text: &[u8]) -> Option<Vec<u8>> {
    let letters = text.iter().filter(|byte| !byte.is_ascii_whitespace());
    let normalise = |byte: &u8| if *byte == b'"' { b'\'' } else { byte.to_ascii_lowercase() };
    (text.len() <= TEXT_BYTES_MAX).then(|| letters.map(normalise).collect())
}
