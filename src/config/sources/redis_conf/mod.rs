//! Translation of a redis.conf into a raftkv.toml, whose comments list what has no equivalent.
//!
//! The result may end up in a service's log, so it has no password. It names a password file or an
//! ACL file instead, and a node does not start until the operator has written that.

mod directives;
mod parse;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::Path;

pub use directives::key_for;
use directives::reason_for;
pub(crate) use parse::is_redis_conf;
use parse::{Directive, Directives, Reader};

/// The key that keeps a translation from being used until the operator has completed it.
pub(crate) const UNTRANSLATED_KEY: &str = "not-translated";

/// Returns why the command does not take a key with this value, if it does not.
type Check<'a> = &'a dyn Fn(&str, &str) -> Result<(), String>;

/// The error for a redis.conf that was given as the configuration file.
#[derive(Debug, thiserror::Error)]
#[error(
    "--config: {path} is a Redis configuration file, and raftkv reads TOML. Its translation is on \
     standard output: save that as raftkv.toml, and read its comments"
)]
pub struct RedisConf {
    path: String,
    pub toml: String,
}

pub(crate) fn translate(path: &Path, text: &str, read: Reader<'_>, check: Check<'_>) -> RedisConf {
    let mut conf = Directives::default();
    conf.add(path, text, read);
    let mut output = TomlOutput { check, settings: Vec::new(), omitted: BTreeMap::new() };
    if check("node-id", "A").is_ok() {
        let note = "Give each node its own id, and set grpc-peers and auto-join.";
        output.set("", "node-id", "A", note);
    }
    let dir = Path::new(conf.last("dir").map_or("", Directive::value)).join("raftkv-data");
    let note =
        "A new directory. 'raftkv import' copies the data of Redis into the running cluster.";
    output.set("dir", "data-dir", &dir.to_string_lossy(), note);
    output.add_listener(&conf);
    output.add_users(&conf);
    output.add_others(&conf);
    if conf.last("rename-command").is_some() {
        let reason = reason_for("rename-command").unwrap_or_default();
        conf.problems.push(format!("rename-command: {reason}"));
    }
    let path = path.display().to_string();
    RedisConf { toml: output.render(&path, &conf.problems), path }
}

struct TomlOutput<'a> {
    check: Check<'a>,
    /// Each key, its value and a comment.
    settings: Vec<(&'static str, String, &'static str)>,
    /// The directives without an equivalent, by reason.
    omitted: BTreeMap<String, Vec<String>>,
}

impl TomlOutput<'_> {
    fn set(&mut self, directive: &str, key: &'static str, value: &str, note: &'static str) {
        match (self.check)(key, value) {
            Ok(()) => {
                self.settings.retain(|setting| setting.0 != key);
                self.settings.push((key, value.to_owned(), note));
            }
            Err(reason) => self.omit(directive, &reason),
        }
    }

    fn omit(&mut self, directive: &str, reason: &str) {
        self.omitted.entry(reason.to_owned()).or_default().push(directive.to_owned());
    }

    /// Translates the address, the port, TLS and the routing mode.
    fn add_listener(&mut self, conf: &Directives) {
        if let Some(bind) = conf.last("bind") {
            self.add_host(&bind.values);
        } else {
            self.omit("bind (absent)", "Redis listens on all addresses, raftkv only on its host");
        }
        let port = |name| conf.last(name).map(Directive::value).filter(|port| *port != "0");
        let plain = conf.last("port").map_or(Some("6379"), |_| port("port"));
        let monitor = conf.all.iter().find(|it| it.name == "sentinel" && it.value() == "monitor");
        let key = if monitor.is_some() { "sentinel-port" } else { "resp-port" };
        if let Some(port) = port("tls-port").or(plain) {
            self.set("port", key, port, "");
        }
        if let Some(name) = monitor.and_then(|monitor| monitor.values.get(1)) {
            self.set("sentinel monitor", "sentinel-master-name", name, "");
        }
        for name in ["tls-cert-file", "tls-key-file", "tls-ca-cert-file", "tls-auth-clients"] {
            let default = (name == "tls-auth-clients").then_some("yes");
            let note = "The certificate must name the node id; 'raftkv certs' creates such files.";
            let note = if name == "tls-cert-file" { note } else { "" };
            match (conf.last(name).map(Directive::value), port("tls-port")) {
                (Some(_), None) => self.omit(name, "unused without tls-port"),
                (value, Some(_)) => match value.or(default) {
                    Some(value) => self.set(name, name, value, note),
                    None => self.omit(&format!("{name} (absent)"), "raftkv needs it for TLS"),
                },
                (None, None) => {}
            }
        }
        if port("tls-port").is_some() && plain.is_some() {
            self.omit(
                "port",
                "there is one Redis port; with tls-mode mixed it also takes plaintext",
            );
        }
        let is_cluster = conf.last("cluster-enabled").map(Directive::value);
        let is_cluster = is_cluster.is_some_and(|value| value.eq_ignore_ascii_case("yes"));
        self.set("cluster-enabled", "routing", if is_cluster { "redirect" } else { "forward" }, "");
    }

    /// Chooses the first address that other machines can reach, if there is one.
    fn add_host(&mut self, addresses: &[String]) {
        let hosts = addresses.iter().map(|address| match address.trim_start_matches('-') {
            "*" => "0.0.0.0",
            "::*" => "::",
            host => host,
        });
        let hosts: Vec<_> = hosts.collect();
        let is_loopback = |host: &str| {
            host == "localhost" || host.parse().is_ok_and(|it: IpAddr| it.is_loopback())
        };
        let note = "This address needs TLS and a password, or else insecure-listen = true.";
        let public = hosts.iter().find(|host| !is_loopback(host));
        let (host, note) = public.map_or((hosts[0], ""), |host| (*host, note));
        self.set("bind", "host", host, note);
        for other in hosts.iter().filter(|other| **other != host) {
            self.omit(&format!("bind {other}"), "raftkv listens on one address");
        }
    }

    fn add_users(&mut self, conf: &Directives) {
        if conf.last("requirepass").is_some_and(|it| !it.value().is_empty()) {
            let note = "Write the password from requirepass into this file.";
            self.set("requirepass", "requirepass-file", "raftkv.password", note);
        }
        if conf.last("user").is_some() {
            let note = "Copy the lines that begin with 'user' into this file.";
            self.set("user", "aclfile", "raftkv.acl", note);
        }
    }

    fn add_others(&mut self, conf: &Directives) {
        const DONE: &str = "bind cluster-enabled dir port rename-command requirepass \
                            tls-auth-clients tls-ca-cert-file tls-cert-file tls-key-file tls-port \
                            user";
        let last: BTreeMap<_, _> = conf.all.iter().map(|it| (&*it.name, it.value())).collect();
        for (name, value) in last {
            match (name, &*value.to_ascii_lowercase(), key_for(name)) {
                _ if DONE.split(' ').any(|done| done == name) => {}
                // These values ask for what raftkv does anyway.
                (_, "", _) | ("maxmemory-policy", "noeviction", _) | ("databases", "16", _) => {}
                ("timeout", "0", _) => {}
                ("maxmemory-policy", policy, _) => self.add_policy(policy),
                ("loglevel", level, _) => {
                    let level = match level {
                        "verbose" | "notice" => "info",
                        "warning" => "warn",
                        "nothing" => "off",
                        "debug" => "debug",
                        _ => "info",
                    };
                    self.set(name, "log", level, "");
                }
                ("log-format", "json", _) => self.set(name, "log-format", "json", ""),
                (_, _, Some(key)) => self.set(name, key, value, ""),
                _ => self.omit(name, reason_for(name).unwrap_or("no such setting")),
            }
        }
    }

    /// Translates `maxmemory-policy`. Any `volatile-*` policy becomes `volatile-lru`, because
    /// applications rely on keys without a TTL never being evicted.
    fn add_policy(&mut self, policy: &str) {
        const NAME: &str = "maxmemory-policy";
        const ADVICE: &str = "raftkv NEVER EVICTS a key outside cache-prefixes and \
                              cache-databases; declare your cache there, or writes that add data \
                              are refused at maxmemory";
        if policy.starts_with("volatile-") {
            self.set(NAME, NAME, "volatile-lru", ADVICE);
        } else {
            self.omit(NAME, ADVICE);
        }
    }

    fn render(mut self, path: &str, problems: &[String]) -> String {
        let mut lines = vec![comment(&format!("raftkv.toml, translated from {path}"))];
        lines.extend(problems.iter().map(|it| comment(&format!("NOT TRANSLATED: {it}"))));
        lines.extend((!problems.is_empty()).then(|| format!("{UNTRANSLATED_KEY} = true")));
        lines.push(String::new());
        for (key, value, note) in &self.settings {
            lines.extend((!note.is_empty()).then(|| comment(note)));
            // A JSON string without control characters is a TOML string.
            let is_number = value.parse::<u32>().is_ok_and(|it| it.to_string() == *value);
            let value =
                if is_number { value.clone() } else { serde_json::json!(value).to_string() };
            lines.push(format!("{key} = {value}"));
        }
        if !self.omitted.is_empty() {
            lines.push("\n# No equivalent in this file:".to_owned());
        }
        for (reason, names) in &mut self.omitted {
            names.dedup();
            lines.push("#".to_owned());
            lines.extend(names.chunks(4).map(|names| comment(&names.join(", "))));
            lines.push(comment(&format!("    {reason}")));
        }
        lines.join("\n")
    }
}

/// Text from the file must not end the comment.
fn comment(text: &str) -> String {
    format!("# {}", text.replace(char::is_control, "?"))
}
