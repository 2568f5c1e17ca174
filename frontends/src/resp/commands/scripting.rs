//! The parts of SCRIPT and FUNCTION that need no interpreter.

use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::command::Spec;

/// Returns the reply to a FUNCTION subcommand in a cluster below feature level 3, which can hold no
/// library. A follower cannot forward it then, because the leader may run an earlier release.
pub(crate) fn without_libraries(subcommand: &Spec, args: &[&[u8]]) -> Option<Reply> {
    let is = |arg: &[u8], word: &str| arg.eq_ignore_ascii_case(word.as_bytes());
    let field = |name: &str, value| (Reply::bulk(name), value);
    Some(match (subcommand.name, args.get(1..)?) {
        ("function|flush", []) => Reply::Ok,
        ("function|flush", [mode]) if is(mode, "sync") || is(mode, "async") => Reply::Ok,
        ("function|flush", [_]) => {
            Reply::error("ERR FUNCTION FLUSH only supports SYNC|ASYNC option")
        }
        ("function|flush", _) => Reply::unknown_subcommand_or_arity("function", args[0]),
        ("function|list", [option]) if !is(option, "withcode") => {
            Reply::error_quoting("ERR Unknown argument ", option, "")
        }
        ("function|list", _) => Reply::Array(Vec::new()),
        ("function|kill", _) => Reply::error("NOTBUSY No scripts in execution right now."),
        ("function|stats", _) => {
            let counts = ["libraries_count", "functions_count"];
            let counts = counts.map(|name| field(name, Reply::Integer(0)));
            let engines = Reply::Map(vec![field("LUA", Reply::Map(counts.into()))]);
            Reply::Map(vec![field("running_script", Reply::Null), field("engines", engines)])
        }
        _ => return None,
    })
}

pub(super) const SCRIPT_HELP: &[&str] = &[
    "SCRIPT <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "DEBUG NO",
    "    Has no effect: there is no debugger.",
    "EXISTS <sha1> [<sha1> ...]",
    "    Return 1 for each script that is cached, and 0 for the others.",
    "FLUSH [ASYNC|SYNC]",
    "    Empty the script cache.",
    "KILL",
    "    Stop the running script and discard its writes.",
    "LOAD <script>",
    "    Cache a script for EVALSHA, and return its SHA-1 digest.",
    "HELP",
    "    Prints this help.",
];

pub(super) const FUNCTION_HELP: &[&str] = &[
    "FUNCTION <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "DELETE <library>",
    "    Remove a library and its functions.",
    "DUMP",
    "    Serialize all libraries for RESTORE.",
    "FLUSH [ASYNC|SYNC]",
    "    Remove all libraries.",
    "KILL",
    "    Stop the running function and discard its writes.",
    "LIST [LIBRARYNAME <pattern>] [WITHCODE]",
    "    Describe libraries and their functions.",
    "LOAD [REPLACE] <code>",
    "    Add a library. Its first line is '#!lua name=<library>'.",
    "RESTORE <payload> [APPEND|FLUSH|REPLACE]",
    "    Load the libraries of a DUMP. With APPEND, the default, a name conflict is an error.",
    "STATS",
    "    Show the running function, and count libraries and functions.",
    "HELP",
    "    Prints this help.",
];
