//! Parsing of shebang lines, script flags, and the arguments that scripts and functions share.

use raftkv_storage::keyspace::Reply;
use raftkv_support::inline;

use super::codec::scanner;

/// In the order of FUNCTION LIST. `allow-stale` has no effect, because scripts run on the leader.
/// The last two matter only with strict slots.
const FLAG_NAMES: [&str; 5] =
    ["no-writes", "allow-oom", "allow-stale", "no-cluster", "allow-cross-slot-keys"];
/// Upstash's hint that a script needs only its declared keys locked. It is ignored. Functions
/// cannot have it, because Redis must be able to load every stored library.
const KEY_LOCKING_FLAG: &[u8] = b"allow-key-locking";
const SHEBANG_BYTES_MAX: usize = 64 << 10;

/// The declared flags of a script or function, as one bit per name.
#[derive(Clone, Copy, Debug, Default)]
pub struct ScriptFlags(u8);

impl ScriptFlags {
    /// Adds a flag, or returns `None` if it is unknown.
    pub fn with(self, name: &[u8]) -> Option<Self> {
        let bit = FLAG_NAMES.iter().position(|known| known.as_bytes() == name)?;
        Some(Self(self.0 | 1 << bit))
    }

    pub fn names(self) -> impl Iterator<Item = &'static str> {
        (0..)
            .zip(FLAG_NAMES)
            .filter_map(move |(bit, name)| (self.0 >> bit & 1 == 1).then_some(name))
    }

    pub fn has(self, name: &str) -> bool {
        self.names().any(|declared| declared == name)
    }
}

/// A first line of the form `#!engine option …`.
struct Shebang<'a> {
    engine: Vec<u8>,
    options: Vec<Vec<u8>>,
    /// Starts with the line break, which keeps line numbers right.
    body: &'a [u8],
}

impl<'a> Shebang<'a> {
    fn parse(source: &'a [u8]) -> Option<Self> {
        let end = source.iter().take(SHEBANG_BYTES_MAX).position(|byte| *byte == b'\n')?;
        let (line, body) = source.split_at(end);
        let mut words = inline::split(line).ok()?.into_iter();
        let engine = words.next()?.strip_prefix(b"#!")?.to_vec();
        Some(Self { engine, options: words.collect(), body })
    }
}

/// Returns the flags of a script, if it has a shebang line, and its Lua code.
pub fn parse_script(source: &[u8]) -> Result<(Option<ScriptFlags>, &[u8]), Reply> {
    if !source.starts_with(b"#!") {
        return Ok((None, source));
    }
    let Shebang { engine, options, body } =
        Shebang::parse(source).ok_or(Reply::error("ERR Invalid script shebang"))?;
    if engine != b"lua" {
        return Err(Reply::error_quoting(
            "ERR Unexpected engine in script shebang: #!",
            &engine,
            "",
        ));
    }
    let mut flags = ScriptFlags::default();
    for option in &options {
        let Some(names) = option.strip_prefix(b"flags=") else {
            return Err(Reply::error_quoting("ERR Unknown lua shebang option: ", option, ""));
        };
        let names = names.split(|byte| *byte == b',').filter(|_| !names.is_empty());
        for name in names.filter(|name| *name != KEY_LOCKING_FLAG) {
            flags = flags.with(name).ok_or_else(|| {
                Reply::error_quoting("ERR Unexpected flag in script shebang: ", name, "")
            })?;
        }
    }
    Ok((Some(flags), body))
}

/// Returns the name of a library and its Lua code.
pub fn parse_library(source: &[u8]) -> Result<(Vec<u8>, &[u8]), Reply> {
    if !source.starts_with(b"#!") {
        return Err(Reply::error("ERR Missing library metadata"));
    }
    let Shebang { engine, options, body } =
        Shebang::parse(source).ok_or(Reply::error("ERR Invalid library metadata"))?;
    let mut name = None;
    for option in &options {
        let parts = option.split_at_checked("name=".len());
        let Some((_, value)) = parts.filter(|(key, _)| key.eq_ignore_ascii_case(b"name=")) else {
            return Err(Reply::error_quoting("ERR Invalid metadata value given: ", option, ""));
        };
        if name.replace(value).is_some() {
            let text = "ERR Invalid metadata value, name argument was given multiple times";
            return Err(Reply::error(text));
        }
    }
    let name = name.ok_or(Reply::error("ERR Library name was not given"))?;
    check_name(name).map_err(|problem| Reply::error(format!("ERR {problem}")))?;
    if !engine.eq_ignore_ascii_case(b"lua") {
        return Err(Reply::error_quoting("ERR Engine '", &engine, "' not found"));
    }
    Ok((name.to_vec(), body))
}

/// Checks the name of a library or function.
pub fn check_name(name: &[u8]) -> Result<(), &'static str> {
    if name.is_empty() || !name.iter().all(|byte| byte.is_ascii_alphanumeric() || *byte == b'_') {
        return Err("Library names can only contain letters, numbers, or underscores(_) and must \
                    be at least one character long");
    }
    Ok(())
}

/// The keys and the other arguments of a script.
pub type Inputs<'a> = [&'a [&'a [u8]]; 2];

/// Splits the arguments after `numkeys`. `malformed` is the error if that is not an integer.
pub fn split_inputs<'a>(
    numkeys: &[u8],
    rest: &'a [&'a [u8]],
    malformed: &'static str,
) -> Result<Inputs<'a>, Reply> {
    let count = scanner::integer(numkeys).ok_or(Reply::error(malformed))?;
    let count =
        usize::try_from(count).map_err(|_| Reply::error("ERR Number of keys can't be negative"))?;
    let inputs = rest.split_at_checked(count).map(Inputs::from);
    inputs.ok_or(Reply::error("ERR Number of keys can't be greater than number of args"))
}

/// Returns whether these are valid options of SCRIPT FLUSH or FUNCTION FLUSH.
pub fn is_flush_mode(options: &[&[u8]]) -> bool {
    match options {
        [mode] => mode.eq_ignore_ascii_case(b"sync") || mode.eq_ignore_ascii_case(b"async"),
        _ => options.is_empty(),
    }
}
