//! Reads the manifests and the manual, and runs helper programs.

use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;

/// Returns the absolute path of a file in the checkout.
pub(super) fn checkout(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(path)
}

/// Returns the directory of the programs that `.ci/install-kubernetes` installs under this name.
pub(super) fn installed(name: &str) -> PathBuf {
    let root = std::env::var_os("RAFTKV_SERVERS");
    root.map_or_else(|| checkout("target/servers"), PathBuf::from).join(name).join("bin")
}

pub(super) fn read(path: impl AsRef<Path>) -> String {
    let path = path.as_ref();
    std::fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// Runs a command. Returns its standard output, or a description of its failure.
pub(super) fn try_output(command: &mut Command) -> Result<String, String> {
    let output = command.output().map_err(|error| format!("{command:?}: {error}"))?;
    let [out, error] = [&output.stdout, &output.stderr].map(|it| String::from_utf8_lossy(it));
    match output.status.success() {
        true => Ok(out.trim().to_owned()),
        false => Err(format!("{command:?}: {}\n{out}{error}", output.status)),
    }
}

#[track_caller]
pub(super) fn output(command: &mut Command) -> String {
    match try_output(command) {
        Ok(output) => output,
        Err(error) => panic!("{error}"),
    }
}

/// Returns the documents of a YAML file in the checkout.
pub(super) fn yaml(path: &str) -> Vec<Value> {
    parse_yaml(&read(checkout(path)))
}

pub(super) fn parse_yaml(text: &str) -> Vec<Value> {
    let script = "import json, sys, yaml; print(json.dumps(list(yaml.safe_load_all(sys.argv[1]))))";
    let json = output(Command::new("/usr/bin/python3").args(["-c", script, text]));
    serde_json::from_str(&json).unwrap()
}

/// Returns the elements of a list, which may be absent.
pub(super) fn items(list: &Value) -> &[Value] {
    if list.is_null() { &[] } else { list.as_array().unwrap() }
}

#[track_caller]
pub(super) fn text(value: &Value) -> &str {
    value.as_str().unwrap()
}

pub(super) fn strings(list: &Value) -> Vec<String> {
    items(list).iter().map(|item| text(item).to_owned()).collect()
}

/// Returns the shell block after `<!-- name -->` in the pages about Kubernetes.
pub(super) fn manual_commands(name: &str) -> String {
    let pages =
        ["docs/operate/kubernetes.md", "docs/operate/reshard.md", "docs/reference/helm-chart.md"];
    let page = pages.map(|page| read(checkout(page))).concat();
    let (_, rest) = page.split_once(&format!("<!-- {name} -->\n```sh\n")).expect(name);
    rest.split_once("```").unwrap().0.to_owned()
}
