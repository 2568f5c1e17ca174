//! Syntax of a redis.conf: one directive per line, with Redis' quoting, and `include`.

use std::path::Path;

use raftkv_support::inline;

use super::directives::{key_for, reason_for};

/// Bounds the work for files that include each other.
const INCLUDES_MAX: usize = 16;

/// Returns the text of an included file.
pub(super) type Reader<'a> = &'a dyn Fn(&Path) -> anyhow::Result<String>;

pub(super) struct Directive {
    /// In lower case.
    pub(super) name: String,
    /// There is at least one.
    pub(super) values: Vec<String>,
}

impl Directive {
    fn parse(line: &str) -> Option<Self> {
        let words = inline::split(line.as_bytes()).ok()?;
        let mut words = words.iter().map(|word| String::from_utf8_lossy(word).into_owned());
        let (name, values) = (words.next()?.to_ascii_lowercase(), words.collect::<Vec<_>>());
        let is_name = name.bytes().all(|it| it.is_ascii_alphanumeric() || b"-_.".contains(&it));
        // A password may begin with `=`, but in TOML a quote or a space follows.
        let rest = line.split_once(char::is_whitespace)?.1.trim_start();
        let is_toml =
            rest.starts_with('=') && (name != "requirepass" || rest.contains(['"', '\'', ' ']));
        (is_name && !is_toml && !values.is_empty()).then_some(Self { name, values })
    }

    pub(super) fn value(&self) -> &str {
        &self.values[0]
    }
}

/// The directives of a file and of those that it includes, in order.
#[derive(Default)]
pub(super) struct Directives {
    pub(super) all: Vec<Directive>,
    /// The lines and files that could not be read. No line is quoted: it may have a password.
    pub(super) problems: Vec<String>,
    includes: usize,
}

impl Directives {
    pub(super) fn add(&mut self, path: &Path, text: &str, read: Reader<'_>) {
        for (number, line) in lines(text) {
            let origin = format!("{}, line {number}", path.display());
            match Directive::parse(line) {
                Some(directive) if directive.name == "include" => {
                    if let Err(error) = self.include(Path::new(directive.value()), read) {
                        let file = directive.value();
                        self.problems.push(format!("{origin}: include {file}: {error}"));
                    }
                }
                Some(directive) => self.all.push(directive),
                None => self.problems.push(format!("{origin}: not of the form DIRECTIVE VALUE")),
            }
        }
    }

    fn include(&mut self, path: &Path, read: Reader<'_>) -> anyhow::Result<()> {
        self.includes += 1;
        anyhow::ensure!(self.includes <= INCLUDES_MAX, "more than {INCLUDES_MAX} files");
        anyhow::ensure!(!path.to_string_lossy().contains('*'), "wildcards are not expanded");
        self.add(path, &read(path)?, read);
        Ok(())
    }

    /// Returns the directive of this name that is in force.
    pub(super) fn last(&self, name: &str) -> Option<&Directive> {
        self.all.iter().rfind(|directive| directive.name == name)
    }
}

/// Tells a redis.conf from a TOML file, also from one with mistakes.
pub(crate) fn is_redis_conf(text: &str) -> bool {
    let directives: Vec<_> = lines(text).filter_map(|(_, line)| Directive::parse(line)).collect();
    let names = || directives.iter().map(|directive| directive.name.as_str());
    let is_known = |name| {
        key_for(name).or(reason_for(name)).is_some()
            || matches!(name, "requirepass" | "user" | "include")
    };
    2 * directives.len() > lines(text).count()
        && names().any(is_known)
        && !names().any(|name| matches!(name, "node-id" | "data-dir"))
}

/// Returns the lines that are neither empty nor comments, with their numbers.
fn lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let lines = (1..).zip(text.lines().map(str::trim));
    lines.filter(|(_, line)| !line.is_empty() && !line.starts_with('#'))
}
