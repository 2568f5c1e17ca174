//! Builds the container image by interpreting the Dockerfile, with this machine as the base image.
//!
//! The build stage is not compiled: cargo only checks that the copied workspace is complete, and
//! the binary under test takes the place of its result. `apt-get` is skipped.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use raftkv_test_support::process::program;

use super::documents::{checkout, output, read};
use super::host::{Host, Settings};
use super::sandbox::Sandbox;

pub(super) struct Image {
    pub(super) layer: PathBuf,
    pub(super) settings: Settings,
    entrypoint: Vec<String>,
    arguments: Vec<String>,
}

impl Image {
    /// Builds `dockerfile`, with the checkout as the context.
    pub(super) fn build(sandbox: &Sandbox, dockerfile: &Path) -> Self {
        let text = read(dockerfile).replace("\\\n", "");
        let [_, build, run] = text.split("\nFROM ").collect::<Vec<_>>()[..] else {
            panic!("expected two stages");
        };
        let built = check_build_stage(sandbox, build);
        let host = Host::new(sandbox, "image", None);
        let mut settings = Settings { is_init: true, ..Settings::default() };
        let (mut entrypoint, mut arguments) = (Vec::new(), Vec::new());
        for (instruction, rest) in instructions(run) {
            match (instruction, &rest.split(' ').collect::<Vec<_>>()[..]) {
                ("RUN", ["apt-get", words @ ..]) => assert!(words.contains(&"ca-certificates")),
                ("EXPOSE" | "VOLUME", _) => {}
                ("RUN", _) => drop(host.shell(rest)),
                ("COPY", ["--from=build", from, to]) => {
                    assert_eq!(*from, built);
                    copy(Path::new(&program()), &host.path(to));
                }
                ("COPY", [from, to]) => copy(&checkout(from), &host.path(to)),
                ("USER", _) => settings.user = Some(rest.into()),
                ("WORKDIR", _) => settings.directory = Some(rest.into()),
                ("ENV", pairs) => {
                    let pairs = pairs.iter().map(|pair| pair.split_once('=').unwrap());
                    settings.environment.extend(pairs.map(|(k, v)| (k.into(), v.into())));
                }
                ("ENTRYPOINT", _) => entrypoint = serde_json::from_str(rest).unwrap(),
                ("CMD", _) => arguments = serde_json::from_str(rest).unwrap(),
                _ => panic!("cannot interpret {instruction} {rest}"),
            }
        }
        Self { layer: host.into_layer(), settings, entrypoint, arguments }
    }

    /// Returns the command of a container that may override the entry point and the arguments.
    pub(super) fn command(&self, entrypoint: Vec<String>, arguments: Vec<String>) -> Vec<String> {
        match (entrypoint.is_empty(), arguments.is_empty()) {
            (true, true) => [self.entrypoint.clone(), self.arguments.clone()].concat(),
            (true, false) => [self.entrypoint.clone(), arguments].concat(),
            (false, _) => [entrypoint, arguments].concat(),
        }
    }
}

/// Returns the instructions of a stage, whose first line is the base image.
fn instructions(stage: &str) -> impl Iterator<Item = (&str, &str)> {
    stage.lines().skip(1).filter(|line| !line.starts_with('#')).filter_map(|it| it.split_once(' '))
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to.parent().unwrap()).unwrap();
    fs::copy(from, to).unwrap();
}

/// Returns the path of the binary that the stage would build.
fn check_build_stage(sandbox: &Sandbox, stage: &str) -> String {
    assert!(stage.starts_with(concat!("rust:", env!("CARGO_PKG_RUST_VERSION"), "-")));
    let (context, mut directory) = (sandbox.new_directory(), "");
    for (instruction, rest) in instructions(stage) {
        match instruction {
            "ARG" => assert_eq!(rest, "SOURCE_COMMIT"),
            "WORKDIR" => directory = rest,
            "COPY" => {
                let (sources, to) = rest.rsplit_once(' ').unwrap();
                assert!(to == "./" || to == sources, "cannot interpret COPY {rest}");
                let script = format!("tar -c --exclude=target {sources} | tar -x -C \"$0\"");
                let mut shell = Command::new("sh");
                output(shell.args(["-c", &script]).arg(&context).current_dir(checkout(".")));
            }
            "RUN" => assert!(rest.contains("cargo build --profile packaged --locked"), "{rest}"),
            _ => panic!("cannot interpret {instruction} {rest}"),
        }
    }
    let mut cargo = Command::new(env!("CARGO"));
    output(cargo.args(["tree", "--locked", "--offline"]).current_dir(context));
    format!("{directory}/target/packaged/raftkv")
}
