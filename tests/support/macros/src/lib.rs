//! Attributes for tests that need other programs, privileges, or much time.
//!
//! libtest cannot ignore a test at run time, so the machine is probed when the test is compiled,
//! and a test with an unmet need gets `#[ignore = "needs ..."]`. If `CI` is set, nothing is ignored
//! and such a test fails. Tests are compiled again when `CI`, `PATH` or `RAFTKV_SERVERS` changes.
//! After installing a program, `--include-ignored` runs its tests without that.
//!
//! | Need | Met if |
//! |---|---|
//! | `redis-7.0` | `redis-server` on the `PATH` has that version |
//! | `redis-8.8`, `seaweedfs-4.18`, … | `.ci/install-servers` has put it in `RAFTKV_SERVERS` |
//! | `mount-namespaces` | `unshare` can make one |
//! | `open-files` | The limit can be raised to 16,000 |
//! | `raftkv` | Always |
//! | `slow-tests` | `CI` is set. This keeps a slow test out of a plain `cargo test` |
//! | Any other name | That program is on the `PATH` |

use std::env;
use std::path::Path;
use std::process::Command;

use proc_macro::{TokenStream, TokenTree};

/// `#[needs("curl", "jq")]`, placed above `#[test]`, ignores the test unless all needs are met.
#[proc_macro_attribute]
pub fn needs(names: TokenStream, test: TokenStream) -> TokenStream {
    let mut output = parse(&attributes(&strings(names)));
    output.extend(test);
    output
}

/// `#[test_each("redis-7.0", "redis-8.8")]`, in place of `#[test]`, makes one test for each need.
/// The function takes the need as a `&str`, and may be `async`.
#[proc_macro_attribute]
pub fn test_each(names: TokenStream, mut function: TokenStream) -> TokenStream {
    let words: Vec<String> = function.clone().into_iter().map(|it| it.to_string()).collect();
    let at = words.iter().position(|word| word == "fn").expect("test_each applies to a function");
    let (head, tail) = match words[..at].iter().any(|word| word == "async") {
        true => ("#[tokio::test] async fn", ".await"),
        false => ("#[test] fn", ""),
    };
    let name = &words[at + 1];
    let test = |need: String| {
        let (attributes, case) = (attributes(&[&need]), need.replace(['-', '.'], "_"));
        format!("{attributes} {head} {case}() {{ super::{name}({need:?}){tail} }}")
    };
    let tests: String = strings(names).into_iter().map(test).collect();
    function.extend(parse(&format!("mod {name} {{ {tests} }}")));
    function
}

fn parse(code: &str) -> TokenStream {
    code.parse().expect("the generated code is valid")
}

fn strings(list: TokenStream) -> Vec<String> {
    let string = |token| match token {
        TokenTree::Literal(literal) => Some(literal.to_string().trim_matches('"').to_owned()),
        TokenTree::Punct(_) => None,
        other => panic!("expected a string literal, found {other}"),
    };
    list.into_iter().filter_map(string).collect()
}

/// Returns the code that precedes a test. `option_env!` makes cargo track a variable.
fn attributes(needs: &[impl AsRef<str>]) -> String {
    let track = |name: &str| format!("const _: Option<&str> = option_env!({name:?});");
    if env::var_os("CI").is_some() {
        return track("CI");
    }
    let tracked = ["CI", "PATH", "RAFTKV_SERVERS"].map(track).concat();
    match needs.iter().find_map(|need| missing(need.as_ref())) {
        Some(what) => format!("{tracked} #[ignore = \"needs {what}\"]"),
        None => tracked,
    }
}

/// Describes a need that this machine does not meet.
fn missing(need: &str) -> Option<String> {
    let succeeds = |script| {
        Command::new("sh").args(["-c", script]).output().is_ok_and(|it| it.status.success())
    };
    let (is_met, what) = match need {
        "raftkv" => return None,
        "slow-tests" => (false, "CI or --include-ignored, because it is slow".into()),
        "redis-7.0" => {
            (succeeds("redis-server --version | grep -F v=7.0."), "redis-server 7.0".into())
        }
        "mount-namespaces" => (
            succeeds("unshare --map-root-user --mount mount --bind /etc/hosts /etc/hosts"),
            "unshare and mount namespaces".into(),
        ),
        "open-files" => (succeeds("ulimit -n 16000"), "a limit of 16,000 open files".into()),
        server if server.contains('.') => {
            let has_server = |root| Path::new(&root).join(server).join("bin").exists();
            let what = format!("{server} in RAFTKV_SERVERS; see .ci/install-servers");
            (env::var_os("RAFTKV_SERVERS").is_some_and(has_server), what)
        }
        program => {
            let path = env::var_os("PATH").unwrap_or_default();
            (env::split_paths(&path).any(|dir| dir.join(program).is_file()), program.into())
        }
    };
    (!is_met).then_some(what)
}
