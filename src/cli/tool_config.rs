//! `--config` of the administrative commands: turns `admin.toml` or a node's file into their flags.
//!
//! The command line overrides the file, and the file overrides the environment, so that a variable
//! for one cluster never redirects a command that names the file of another. `RAFTKV_CONFIG` is for
//! nodes only.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Args, Command};
use raftkv_config::ServeArgs;
use raftkv_config::addresses::{is_wildcard, parse_host_port, parse_peers, url_host};
use raftkv_config::sources::file::{self, Setting};

/// The subcommands that take the flag.
const TOOLS: [&str; 9] = [
    "cluster",
    "backup",
    "restore",
    "recover",
    "export",
    "import",
    "archive",
    "inspect",
    "force-start",
];
const FLAG: &str = "config";

/// Adds `--config` to an administrative command.
pub(crate) fn add_flag(command: Command) -> Command {
    if !TOOLS.contains(&command.get_name()) {
        return command;
    }
    let help = "The admin.toml of 'raftkv init', or a node's configuration file. It gives the \
                address, login, keys and directories. Flags override it, and it overrides variables";
    let flag = Arg::new(FLAG).long(FLAG).value_name("FILE").global(true).long_help(help);
    let flag = flag.help("The admin.toml of 'raftkv init', or a node's configuration file");
    command.arg(flag.value_parser(clap::value_parser!(PathBuf)))
}

/// The settings of a node's file or of `admin.toml`, which may also have the key `endpoint`.
pub(crate) struct ToolConfig(pub(crate) Vec<Setting>);

impl ToolConfig {
    pub(crate) fn load(path: &Path) -> anyhow::Result<Self> {
        let endpoint = Arg::new("endpoint").long("endpoint").value_name("URL,…");
        let keys = ServeArgs::augment_args(Command::new("serve")).arg(endpoint);
        let mut config = Self(file::load_all(&keys.mut_args(|arg| arg.env(None)), path)?);
        if config.get("endpoint").is_some() {
            config.find_files_beside(&path.canonicalize().unwrap_or_else(|_| path.to_owned()));
        }
        Ok(config)
    }

    /// Makes `admin.toml` use the files in the directory `certs` beside it, wherever the two were
    /// moved. An absolute path, as version 0.1.3 wrote it, is kept if its file exists.
    fn find_files_beside(&mut self, admin: &Path) {
        let beside = |argument: &str| {
            let (flag, path) = argument.split_once('=').filter(|it| it.0.ends_with("-file"))?;
            let path = Path::new(path);
            let own = Path::new("certs").join(path.file_name()?);
            let moved = admin.with_file_name(&own);
            let is_meant = path == own || path.ends_with(&own) && !path.exists();
            (is_meant && moved.exists()).then(|| format!("{flag}={}", moved.display()))
        };
        for argument in self.0.iter_mut().filter_map(|it| it.argument.as_mut()) {
            if let Some(moved) = beside(argument) {
                *argument = moved;
            }
        }
    }

    /// Returns a key's value. That of a switch which is on is empty.
    pub(crate) fn get(&self, key: &str) -> Option<&str> {
        let setting = self.0.iter().find(|it| it.flag.strip_prefix("--") == Some(key))?;
        Some(setting.argument.as_ref()?.split_once('=').map_or("", |(_, value)| value))
    }

    /// Returns `endpoint`, or else the address of the node whose file this is.
    fn endpoint(&self) -> Option<String> {
        if let Some(endpoint) = self.get("endpoint") {
            return Some(endpoint.to_owned());
        }
        self.get("node-id").or(self.get("http-port")).or(self.get("host"))?;
        let peers = parse_peers("", self.get("grpc-peers").unwrap_or_default(), parse_host_port);
        let own = || Some(peers.ok()?.remove(&self.get("node-id")?.parse().ok()?)?.0);
        let host = match self.get("advertise-host").or(self.get("host")) {
            Some(host) if is_wildcard(host) => own(),
            host => host.map(str::to_owned),
        };
        let host = url_host(host.as_deref().unwrap_or("127.0.0.1").trim_matches(['[', ']']));
        let scheme = if self.get("tls-cert-file").is_some() { "https" } else { "http" };
        Some(format!("{scheme}://{host}:{}", self.get("http-port").unwrap_or("8001")))
    }
}

/// The arguments that a file adds to one command line.
struct Additions<'a> {
    config: &'a ToolConfig,
    /// The innermost subcommand, and what the command line gives it.
    command: &'a Command,
    given: &'a ArgMatches,
    flags: Vec<OsString>,
}

impl Additions<'_> {
    fn find(&self, name: &str) -> Option<&Arg> {
        self.command.get_arguments().find(|arg| arg.get_long() == Some(name))
    }

    fn is_given(&self, arg: &Arg) -> bool {
        self.given.value_source(arg.get_id().as_str()) == Some(ValueSource::CommandLine)
    }

    fn has_any(&self, names: &[&str]) -> bool {
        names.iter().filter_map(|name| self.find(name)).any(|arg| self.is_given(arg))
    }

    /// Adds a flag, if the command has it and the command line lacks it.
    fn add(&mut self, name: &str, value: Option<&str>) {
        if let Some((arg, value)) = self.find(name).filter(|arg| !self.is_given(arg)).zip(value) {
            let is_switch = !arg.get_action().takes_values();
            let flag = if is_switch { format!("--{name}") } else { format!("--{name}={value}") };
            self.flags.push(flag.into());
        }
    }

    /// Adds settings that belong together, unless the command line gives one of them.
    fn add_group(&mut self, names: &[&str]) {
        if !self.has_any(names) {
            names.iter().for_each(|name| self.add(name, self.config.get(name)));
        }
    }

    fn add_login(&mut self) {
        let config = self.config;
        self.add("endpoint", config.endpoint().as_deref());
        self.add_group(&["tls-ca-cert-file"]);
        self.add_group(&["tls-cert-file", "tls-key-file"]);
        let has_own = config.get("password").or(config.get("password-file")).is_some();
        let key = if has_own { "password" } else { "requirepass" };
        let (literal, file) = (config.get(key), config.get(&format!("{key}-file")));
        if literal.or(file).is_some() && !self.has_any(&["password", "password-file", "user"]) {
            self.add("user", config.get("user").filter(|_| has_own).or(Some("default")));
            self.add("password", literal);
            self.add("password-file", file);
        } else {
            self.add("user", config.get("user"));
        }
    }

    fn add_store(&mut self) {
        let secret = ["archive-secret-access-key", "archive-secret-access-key-file"];
        self.add_group(&secret);
        for name in self.config.0.iter().map(|it| it.flag.trim_start_matches('-')) {
            if name.starts_with("archive-") && !secret.contains(&name) {
                self.add_group(&[name]);
            }
        }
    }

    /// Adds what `restore` and `recover` need to know of the node.
    fn add_node(&mut self, path: &Path) {
        let config = self.config;
        if config.get("data-dir").is_some() && !self.has_any(&["node-id", "data-dir"]) {
            self.add("node-config", Some(&path.to_string_lossy()));
        }
        self.add_group(&["node-id"]);
        self.add_group(&["data-dir"]);
        self.add_group(&["shards", "shard"]);
        self.add("source-in", config.get("archive"));
        self.add("source-in", config.get("backup-dir"));
    }

    /// Returns the path of an `archive`, `backup` or `inspect` command, if it is missing.
    fn operand(&self, tool: &str) -> Option<String> {
        self.command.get_positionals().next().filter(|arg| !self.is_given(arg))?;
        let (key, suffix) = match (tool, self.command.get_name()) {
            ("archive", _) => ("archive", ""),
            ("backup", _) => ("backup-dir", "/"),
            ("inspect", "backup") => ("backup-dir", ""),
            ("inspect", "writes") => ("data-dir", ""),
            ("inspect", "wal") => ("data-dir", "/wal"),
            _ => return None,
        };
        Some(format!("{}{suffix}", self.config.get(key)?))
    }
}

/// Adds the settings of an administrative command's `--config` to `args`, and returns them.
pub(crate) fn apply(program: &Command, args: &mut Vec<OsString>) -> anyhow::Result<Vec<Setting>> {
    let tool = args.get(1).and_then(|name| TOOLS.into_iter().find(|tool| name == tool));
    let has_flag = args.iter().any(|arg| arg.as_encoded_bytes().starts_with(b"--config"));
    let Some(tool) = tool.filter(|_| has_flag) else { return Ok(Vec::new()) };
    // The file may supply required arguments. The final parse reports any error.
    let mut program = program.clone().ignore_errors(true);
    program.build();
    let Ok(matches) = program.try_get_matches_from_mut(&*args) else { return Ok(Vec::new()) };
    let (mut command, mut given) = (&program, &matches);
    while let Some((name, inner)) = given.subcommand() {
        (command, given) = (command.find_subcommand(name).expect("it has matched"), inner);
    }
    let Ok(Some(path)) = given.try_get_one::<PathBuf>(FLAG) else { return Ok(Vec::new()) };
    let config = ToolConfig::load(path)?;
    let mut additions = Additions { config: &config, command, given, flags: Vec::new() };
    additions.add_login();
    additions.add_store();
    if matches!(tool, "restore" | "recover" | "force-start") {
        let has_dir = config.get("data-dir").is_some() || given.contains_id("data_dir");
        anyhow::ensure!(
            has_dir || config.get("endpoint").is_none(),
            "--config: {} is for a whole cluster; give the node's own file, or add --data-dir",
            path.display()
        );
        additions.add_node(path);
    }
    let operand = additions.operand(tool);
    let end = args.iter().position(|arg| arg == "--").unwrap_or(args.len());
    args.splice(end..end, additions.flags);
    args.extend(operand.map(OsString::from));
    Ok(config.0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Program, invocation};

    const NODE: &str = r#"
        node-id = "A"
        data-dir = "/d"
        host = "::"
        grpc-peers = { A = "[fd00::1]:9001" }
        requirepass-file = "/p"
        tls-cert-file = "/c"
        tls-key-file = "/k"
        backup-dir = "/b"
        archive = "/a"
        archive-key-file = "/s"
        archive-allow-unencrypted = true
        shards = 2
        shard = 1
    "#;

    /// Returns the arguments that the file adds to a command line, which must then be valid.
    fn added(text: &str, line: &str) -> String {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, text).unwrap();
        let path = file.path().to_str().unwrap();
        let line = format!("raftkv {line} --config {path}");
        let mut args = Vec::from_iter(line.split(' ').map(OsString::from));
        let (program, count) = (invocation::definition::<Program>(), args.len());
        apply(&program, &mut args).unwrap();
        program.try_get_matches_from(&args).unwrap();
        args[count..].join(" ".as_ref()).to_string_lossy().replace(path, "FILE")
    }

    #[test]
    fn node_file_gives_each_tool_only_what_it_needs() {
        let login = "--tls-cert-file=/c --tls-key-file=/k --user=default --password-file=/p";
        let store = "--archive-key-file=/s --archive-allow-unencrypted";
        let node = "--node-config=FILE --node-id=A --data-dir=/d --shards=2 --shard=1";
        for (line, expected) in [
            ("cluster status", format!("--endpoint=https://[fd00::1]:8001 {login}")),
            ("backup x --endpoint b:1", format!("{login} {store}")),
            ("restore", format!("{login} {store} {node} --source-in=/a --source-in=/b")),
            ("recover --data-dir x", login.to_owned()),
            ("archive find --key k", format!("{store} /a")),
            ("archive status x", store.to_owned()),
            ("backup --endpoint b:1", format!("{login} {store} /b/")),
            ("inspect backup", format!("{store} /b")),
            ("inspect wal", "/d/wal".to_owned()),
        ] {
            assert_eq!(added(NODE, line), expected, "{line}");
        }
    }

    #[test]
    fn login_on_the_command_line_replaces_that_of_the_file() {
        let admin = "endpoint = ['a:1', 'b:1']\nuser = 'ops'\npassword-file = '/p'";
        assert_eq!(added(admin, "export x"), "--endpoint=a:1,b:1 --user=ops --password-file=/p");
        assert_eq!(added(admin, "export x --password y"), "--endpoint=a:1,b:1 --user=ops");
        assert_eq!(added(admin, "export x --user y"), "--endpoint=a:1,b:1");
    }
}
