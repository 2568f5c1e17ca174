//! The replies of FUNCTION LIST and FUNCTION STATS.

use raftkv_frontends::script_monitor::RunningScript;
use raftkv_storage::keyspace::reply::TOO_MANY_STEPS;
use raftkv_storage::keyspace::{Reply, glob};

use super::catalog::Catalog;
use super::loader::{Function, Library};

const ENGINE: &str = "LUA";
/// The pattern matching work for all library names together.
const MATCH_STEPS_MAX: u64 = 64 * glob::STEPS_MAX;

pub(super) fn list(catalog: &Catalog, options: &[&[u8]]) -> Result<Reply, Reply> {
    let (mut with_code, mut pattern) = (false, None);
    let mut options = options.iter();
    while let Some(option) = options.next() {
        if !with_code && option.eq_ignore_ascii_case(b"withcode") {
            with_code = true;
        } else if pattern.is_none() && option.eq_ignore_ascii_case(b"libraryname") {
            let missing = Reply::error("ERR library name argument was not given");
            pattern = Some(options.next().ok_or(missing)?.to_ascii_lowercase());
        } else {
            return Err(Reply::error_quoting("ERR Unknown argument ", option, ""));
        }
    }
    let (pattern, mut steps) = (pattern.as_deref().unwrap_or(b"*"), MATCH_STEPS_MAX);
    let mut libraries = Vec::new();
    for library in catalog.libraries() {
        if glob::matches(pattern, &library.name.to_ascii_lowercase(), &mut steps) {
            libraries.push(describe_library(library, with_code));
        } else if steps == 0 {
            return Err(TOO_MANY_STEPS);
        }
    }
    Ok(Reply::Array(libraries))
}

fn describe_library(library: &Library, with_code: bool) -> Reply {
    let fields = [
        ("library_name", Reply::Bulk(library.name.clone())),
        ("engine", Reply::bulk(ENGINE)),
        ("functions", Reply::Array(library.functions.values().map(describe_function).collect())),
    ];
    let code = with_code.then(|| ("library_code", Reply::Bulk(library.source.clone())));
    map(fields.into_iter().chain(code))
}

fn describe_function(function: &Function) -> Reply {
    map([
        ("name", Reply::Bulk(function.name.clone())),
        ("description", function.description.clone().map_or(Reply::Null, Reply::Bulk)),
        ("flags", Reply::Set(function.flags.names().map(Reply::Simple).collect())),
    ])
}

/// FUNCTION STATS. `counts` are those of libraries and functions.
pub(crate) fn stats(running: Option<RunningScript>, counts: [usize; 2]) -> Reply {
    let running = running.and_then(|script| {
        Some(map([
            ("name", script.command.get(1)?.clone()),
            ("command", Reply::Array(script.command)),
            ("duration_ms", Reply::Integer(script.started.elapsed().as_millis() as i64)),
        ]))
    });
    let [libraries, functions] = counts.map(|count| Reply::Integer(count as i64));
    let engine = [(ENGINE, map([("libraries_count", libraries), ("functions_count", functions)]))];
    map([("running_script", running.unwrap_or(Reply::Null)), ("engines", map(engine))])
}

fn map(fields: impl IntoIterator<Item = (&'static str, Reply)>) -> Reply {
    Reply::Map(fields.into_iter().map(|(name, value)| (Reply::bulk(name), value)).collect())
}
