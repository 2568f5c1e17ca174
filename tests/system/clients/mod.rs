//! Client tests: real Redis [`libraries`] and [`applications`] while the leader is killed, and
//! [`services`] in Java and Go while their own node fails. With `--proxy`, applications and
//! [`workers`] connect through `raftkv proxy`, which must hide each fault of its node.
//!
//! ```text
//! cargo test --test system -- clients --all
//! cargo test --test system -- clients --only celery
//! ```
//!
//! Packages are downloaded once. The short form runs one client with one kill, if it is
//! already installed.

mod applications;
mod failover;
pub(crate) mod language;
mod libraries;
mod program;
mod proxied;
mod services;
mod workers;

use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::ExitCode;

use raftkv_test_support::command_line::{self, Parser};

use applications::{full_queue, limited_user, reshard, shards, tls};
use language::Language;

/// The client that the short form runs.
const SHORT: &str = "redis-py-cluster";

/// Returns the name and language of every library client and application.
fn clients() -> impl Iterator<Item = (&'static str, Language)> {
    let libraries = libraries::ALL.iter().map(|client| (client.name, client.library.language));
    let applications = applications::ALL.iter().map(|client| (client.name, client.language));
    let tls = tls::LIBRARIES.iter().map(|library| (tls::NAME, library.language));
    let bullmq = [shards::NAME, full_queue::NAME].map(|name| (name, Language::JavaScript));
    let reshard = reshard::LANGUAGES.map(|language| (reshard::NAME, language));
    let limited = limited_user::LIBRARIES.map(|(_, language, _)| (limited_user::NAME, language));
    let services = services::all().map(|service| (service.name, service.language));
    let others = libraries.chain(applications).chain(bullmq).chain(reshard).chain(limited);
    others.chain(tls).chain(workers::tests()).chain(services)
}

fn can_use_proxy(name: &str) -> bool {
    applications::ALL.iter().any(|it| it.name == name && it.takes_url())
        || workers::can_use_proxy(name)
        || services::all().any(|it| it.name == name && it.uses_proxy())
}

#[derive(Default)]
struct Arguments {
    all: bool,
    services: bool,
    /// Whether the clients connect through the proxy. Those that cannot are left out.
    uses_proxy: bool,
    only: Vec<&'static str>,
    kills: usize,
    /// Whether the clients are only to be installed.
    installs: bool,
    is_verbose: bool,
}

impl Arguments {
    /// Returns whether clients were selected. The short form selects none.
    fn is_explicit(&self) -> bool {
        self.all || self.services || !self.only.is_empty()
    }

    fn wants(&self, name: &str) -> bool {
        let is_short = !self.is_explicit() && name == SHORT;
        let is_service = services::all().any(|service| service.name == name);
        let is_in_group = if is_service { self.services } else { self.all };
        let is_possible = !self.uses_proxy || can_use_proxy(name);
        is_possible && (is_in_group || is_short || self.only.contains(&name))
    }
}

const USAGE: &str = "\
usage: cargo test --test system -- clients [OPTIONS]

  --all                 test every library and application, except the services
  --services            test every service; needs a JDK, Maven, Go and HAProxy
  --only NAME           test this client (repeatable)
  --proxy               connect through raftkv proxy, and stop, kill and pause each node
  --kills N             kill the leader N times (default 3; 1 in the short form)
  --install             only download and build the selected clients
  --verbose             print more detail
";

fn arguments() -> Result<Option<Arguments>, String> {
    let mut names: Vec<_> = clients().map(|(name, _)| name).collect();
    names.dedup();
    let mut words = Parser::new("clients", format!("{USAGE}\nclients: {}", names.join(", ")));
    let mut arguments = Arguments::default();
    while let Some(word) = words.next() {
        match word.as_str() {
            "--all" => arguments.all = true,
            "--services" => arguments.services = true,
            "--only" => arguments.only.push(words.choice(&word, &names)?),
            "--proxy" => arguments.uses_proxy = true,
            "--kills" => arguments.kills = usize::try_from(words.number(&word)?).unwrap(),
            "--install" => arguments.installs = true,
            "--verbose" => arguments.is_verbose = true,
            word if !words.libtest_argument(word)? => return Ok(None),
            _ => {}
        }
    }
    if (arguments.installs || arguments.uses_proxy) && !arguments.is_explicit() {
        return Err(words.error("--install and --proxy need --all, --services or --only"));
    }
    if let Some(name) = arguments.only.iter().find(|name| !arguments.wants(name)) {
        return Err(words.error(&format!("{name} cannot use the proxy")));
    }
    if arguments.kills == 0 {
        arguments.kills = if arguments.is_explicit() { 3 } else { 1 };
    }
    Ok(Some(arguments))
}

pub(crate) fn main() -> ExitCode {
    command_line::run(arguments(), |arguments| {
        let wanted = clients().filter(|(name, _)| arguments.wants(name));
        let languages: BTreeSet<Language> = wanted.map(|(_, language)| language).collect();
        let mut failures = Vec::new();
        if arguments.is_explicit() || command_line::is_ci() {
            failures.extend(languages.iter().filter_map(|language| language.install().err()));
        } else if !languages.iter().all(|language| language.has_packages()) {
            let install = command_line::replay_command("clients", "--all --install");
            return command_line::cannot_run(
                "clients",
                false,
                &format!("needs {SHORT}: {install}"),
            );
        }
        if failures.is_empty() && !arguments.installs {
            failures.extend(test_libraries(&arguments));
            failures.extend(test_applications(&arguments));
            failures.extend(services::test(|name| arguments.wants(name), arguments.is_verbose));
            failures.extend(workers::test(|name| arguments.wants(name), arguments.uses_proxy));
            if arguments.wants(tls::NAME) {
                failures.extend(test_tls());
            }
        }
        failures.iter().for_each(|failure| println!("FAILED {failure}"));
        if failures.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
    })
}

fn test_libraries(arguments: &Arguments) -> Vec<String> {
    let wanted: Vec<_> = libraries::ALL.iter().filter(|one| arguments.wants(one.name)).collect();
    if !wanted.is_empty() {
        println!("{}", libraries::TABLE_HEAD);
    }
    let test = |client: &libraries::Client| {
        failure_of(client.name, || libraries::run(client, arguments.kills, arguments.is_verbose))
    };
    wanted.into_iter().filter_map(test).collect()
}

fn test_applications(arguments: &Arguments) -> Vec<String> {
    let wanted: Vec<_> = applications::ALL.iter().filter(|one| arguments.wants(one.name)).collect();
    let others = [shards::NAME, reshard::NAME, limited_user::NAME, tls::NAME];
    if !wanted.is_empty() || others.iter().any(|name| arguments.wants(name)) {
        println!("\n{}", applications::TABLE_HEAD);
    }
    let mut failures = Vec::new();
    let routings =
        if arguments.uses_proxy { &[applications::PROXY] } else { applications::ROUTINGS };
    for routing in routings {
        let mut groups = BTreeMap::<_, Vec<_>>::new();
        for application in wanted.iter().filter(|it| it.routings.contains(routing)) {
            let is_apart = application.is_rest && *routing == "redirect";
            groups.entry((is_apart, application.flags)).or_default().push(*application);
        }
        for group in groups.into_values() {
            let test = || applications::run(&group, routing, arguments.kills);
            let failure = failure_of("applications", test);
            failures.extend(failure.map(|failure| format!("in {routing} mode: {failure}")));
        }
    }
    if arguments.wants(shards::NAME) {
        failures.extend(failure_of(shards::NAME, || shards::run(arguments.kills)));
    }
    if arguments.wants(full_queue::NAME) {
        failures.extend(failure_of(full_queue::NAME, full_queue::run));
    }
    if arguments.wants(reshard::NAME) {
        failures.extend(failure_of(reshard::NAME, reshard::run));
    }
    if arguments.wants(limited_user::NAME) {
        failures.extend(failure_of(limited_user::NAME, limited_user::run));
    }
    failures
}

/// Tests both routing modes at once, because each spends much of its time waiting.
fn test_tls() -> Vec<String> {
    let test = |routing| {
        let failure = failure_of(tls::NAME, || tls::run(routing))?;
        Some(format!("in {routing} mode: {failure}"))
    };
    std::thread::scope(|scope| {
        let spawn = |routing| scope.spawn(move || test(routing));
        let threads: Vec<_> = applications::ROUTINGS.iter().copied().map(spawn).collect();
        threads.into_iter().filter_map(|thread| thread.join().unwrap()).collect()
    })
}

/// Runs a test and returns its failure. A panic does not stop the remaining tests.
fn failure_of(name: &str, test: impl FnOnce() -> Result<(), String>) -> Option<String> {
    let result = catch_unwind(AssertUnwindSafe(test));
    result.unwrap_or_else(|_| Err(format!("{name}: the test panicked"))).err()
}
