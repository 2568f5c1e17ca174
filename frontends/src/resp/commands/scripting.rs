//! The help texts of SCRIPT and FUNCTION.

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
