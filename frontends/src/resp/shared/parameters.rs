//! CONFIG parameter table: names, aliases, current values, and validation as in Redis.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use raftkv_storage::keyspace::cache::CacheScope;
use raftkv_storage::keyspace::memory::parse_size;
use raftkv_storage::keyspace::pubsub::EventSetting;
use raftkv_storage::keyspace::reply::TOO_MANY_STEPS;
use raftkv_storage::keyspace::script::TIME_LIMIT_MS_MAX;
use raftkv_storage::keyspace::{ClusterLimits, ClusterSettings, Reply, glob};

use super::mailbox::OutputLimit;
use super::tracking::KEYS_MAX;
use crate::backend::{Routing, Services};
use crate::resp::codec::scanner;
use crate::resp::errors;
use crate::resp::options::Options;

/// The most bytes of the `save` parameter, which is stored only for CONFIG GET.
const SAVE_BYTES_MAX: usize = 1024;
/// INFO computes each percentile for each command.
const PERCENTILES_MAX: usize = 32;

/// The type and range of a parameter's value.
#[derive(Clone, Copy, Debug)]
enum ValueKind {
    /// An integer in this range.
    Integer(i64, i64),
    /// A size with an optional unit, and its minimum in bytes.
    Memory(i64),
    /// A size from 1 MiB up to the limit that the node was started with.
    RequestSize(usize),
    /// A size, or `default`.
    MemoryOrDefault,
    /// `yes` or `no`.
    YesNo,
    /// One of these.
    OneOf(&'static [&'static str]),
    /// Classes of events, a letter each.
    Events,
    /// Pairs of seconds and changes.
    SavePoints,
    /// Groups of a client class, a hard limit, a soft limit and its seconds.
    OutputLimits,
    /// Numbers from 0 to 100.
    Percentiles,
    /// Any bytes, which are not stored here.
    Password,
    /// A setting of [`ClusterSettings`], by name.
    Cluster(&'static str),
}

/// The value that returns a limit to what the flags say.
pub(crate) const DEFAULT: &str = "default";
pub(crate) const MAXMEMORY: &str = "maxmemory";
pub(crate) const PASSWORD: &str = "requirepass";
/// The value of [`PASSWORD`] if there is one. Only its hash is known.
pub(crate) const REDACTED: &str = "(redacted)";
pub(crate) const CHANNELS_DEFAULT: &str = "acl-pubsub-default";
pub(crate) const ACL_LOG_LENGTH: &str = "acllog-max-len";
pub(crate) const TRACKING: &str = "tracking-table-max-keys";
pub(crate) const EVENTS: &str = "notify-keyspace-events";
pub(crate) const OUTPUT_LIMIT: &str = "client-output-buffer-limit";
pub(crate) const BULK_LIMIT: &str = "proto-max-bulk-len";
pub(crate) const REQUEST_LIMIT: &str = "client-query-buffer-limit";
pub(crate) const IDLE_TIMEOUT: &str = "timeout";
pub(crate) const BUSY_THRESHOLD: &str = "busy-reply-threshold";
pub(crate) const LATENCY_THRESHOLD: &str = "latency-monitor-threshold";
pub(crate) const LATENCY_TRACKING: &str = "latency-tracking";
pub(crate) const PERCENTILES: &str = "latency-tracking-info-percentiles";
pub(crate) const SLOWLOG_THRESHOLD: &str = "slowlog-log-slower-than";
pub(crate) const SLOWLOG_LENGTH: &str = "slowlog-max-len";
pub(crate) const SCRIPT_TIME: &str = "script-time-limit";
pub(crate) const SCRIPT_MEMORY: &str = "script-memory-limit";

/// The classes of [`OUTPUT_LIMIT`] with Redis' defaults. No client is in the `slave` class.
const CLIENT_CLASSES: [(&str, OutputLimit); 3] = [
    ("normal", OutputLimit { hard_bytes: 0, soft_bytes: 0, soft_seconds: 0 }),
    ("slave", OutputLimit { hard_bytes: 256 << 20, soft_bytes: 64 << 20, soft_seconds: 60 }),
    ("pubsub", OutputLimit::PUBSUB),
];

const COUNT: ValueKind = ValueKind::Integer(0, i64::MAX);
const COUNT_32: ValueKind = ValueKind::Integer(0, i32::MAX as i64);
const SIZE: ValueKind = ValueKind::Memory(0);

impl ValueKind {
    /// Returns the new value in canonical form, or Redis' text for the error.
    fn check(self, value: &[u8], current: &str) -> Result<String, String> {
        match self {
            Self::Password => Ok(REDACTED.to_owned()),
            Self::Cluster(name) => Ok(ClusterSettings::default().with(name, value)?.get(name)),
            Self::YesNo => one_of(&["yes", "no"], value)
                .ok_or_else(|| "argument must be 'yes' or 'no'".to_owned()),
            Self::OneOf(names) => one_of(names, value).ok_or_else(|| {
                format!("argument(s) must be one of the following: {}", names.join(", "))
            }),
            Self::Integer(least, most) => match scanner::integer(value) {
                None => Err("argument couldn't be parsed into an integer".to_owned()),
                Some(number) => between(Some(number), least, most),
            },
            Self::Memory(least) => match parse_size(value) {
                None => Err("argument must be a memory value".to_owned()),
                Some(bytes) => between(i64::try_from(bytes).ok(), least, i64::MAX),
            },
            Self::RequestSize(most) => match parse_size(value) {
                Some(bytes) if bytes > most as u64 => Err(format!(
                    "argument must be at most {most}; to raise that, restart every node with a \
                     higher --max-value-bytes"
                )),
                _ => Self::Memory(1 << 20).check(value, current),
            },
            Self::MemoryOrDefault => {
                one_of(&[DEFAULT], value).map_or_else(|| SIZE.check(value, current), Ok)
            }
            Self::OutputLimits => {
                let merged = format!("{current} {}", String::from_utf8_lossy(value));
                let limits @ [normal, ..] = output_limits(&merged)?;
                if normal.hard_bytes > 0 || normal.soft_bytes > 0 {
                    return Err("the normal class takes no limit: its replies count towards the \
                                client buffer limit, which follows --node-memory"
                        .to_owned());
                }
                Ok(show_output_limits(limits))
            }
            Self::Events => {
                EventSetting::parse(value).map(|setting| setting.to_string()).ok_or_else(|| {
                    "Invalid event class character. Use 'Ag$lshzxeKEtmdnocaSTIV'.".to_owned()
                })
            }
            Self::Percentiles => percentiles(value).map_err(str::to_owned),
            Self::SavePoints => {
                save_points(value).ok_or_else(|| "Invalid save parameters".to_owned())
            }
        }
    }
}

fn one_of(names: &[&str], value: &[u8]) -> Option<String> {
    let is_meant = |name: &&&str| name.as_bytes().eq_ignore_ascii_case(value);
    names.iter().find(is_meant).map(|name| (*name).to_owned())
}

fn between(number: Option<i64>, least: i64, most: i64) -> Result<String, String> {
    number
        .filter(|number| (least..=most).contains(number))
        .map(|number| number.to_string())
        .ok_or_else(|| format!("argument must be between {least} and {most} inclusive"))
}

/// Applies a value of `client-output-buffer-limit` to the limits of [`CLIENT_CLASSES`], starting
/// from their defaults.
pub(crate) fn output_limits(value: &str) -> Result<[OutputLimit; 3], &'static str> {
    let mut limits = CLIENT_CLASSES.map(|(_, default)| default);
    let mut words = value.split_ascii_whitespace();
    while let Some(class) = words.next() {
        let [Some(hard), Some(soft), Some(seconds)] = std::array::from_fn(|_| words.next()) else {
            return Err("Wrong number of arguments in buffer limit configuration.");
        };
        let class = if class.eq_ignore_ascii_case("replica") { "slave" } else { class };
        let at = CLIENT_CLASSES.iter().position(|(name, _)| name.eq_ignore_ascii_case(class));
        let at = at.ok_or("Invalid client class specified in buffer limit configuration.")?;
        let (Some(hard_bytes), Some(soft_bytes), Ok(soft_seconds)) =
            (parse_size(hard.as_bytes()), parse_size(soft.as_bytes()), seconds.parse())
        else {
            return Err(
                "Error in hard, soft or soft_seconds setting in buffer limit configuration.",
            );
        };
        limits[at] = OutputLimit { hard_bytes, soft_bytes, soft_seconds };
    }
    Ok(limits)
}

fn show_output_limits(limits: [OutputLimit; 3]) -> String {
    let classes = CLIENT_CLASSES.iter().zip(limits).map(|((name, _), limit)| {
        format!("{name} {} {} {}", limit.hard_bytes, limit.soft_bytes, limit.soft_seconds)
    });
    classes.collect::<Vec<_>>().join(" ")
}

fn save_points(value: &[u8]) -> Option<String> {
    if value.is_empty() {
        return Some(String::new());
    }
    let text = std::str::from_utf8(value).ok().filter(|text| text.len() <= SAVE_BYTES_MAX)?;
    let numbers = text.split(' ').map(|word| word.parse().ok()).collect::<Option<Vec<i64>>>()?;
    let (pairs, rest) = numbers.as_chunks::<2>();
    let is_valid = rest.is_empty() && pairs.iter().all(|[time, count]| *time >= 1 && *count >= 0);
    let words: Vec<_> = numbers.iter().map(i64::to_string).collect();
    is_valid.then(|| words.join(" "))
}

fn percentiles(value: &[u8]) -> Result<String, &'static str> {
    let mut shown = Vec::new();
    for word in value.split(|byte| *byte == b' ').filter(|word| !word.is_empty()) {
        let number = std::str::from_utf8(word).ok().and_then(|word| word.parse::<f64>().ok());
        let number = number.ok_or("Invalid latency-tracking-info-percentiles parameters")?;
        if !(0.0..=100.0).contains(&number) {
            return Err(
                "latency-tracking-info-percentiles parameters should sit between [0.0,100.0]",
            );
        } else if shown.len() == PERCENTILES_MAX {
            return Err("latency-tracking-info-percentiles takes at most 32 numbers");
        }
        shown.push(((number.abs() * 1e6).round() / 1e6).to_string());
    }
    Ok(shown.join(" "))
}

/// The name, the default and the valid values of a settable parameter.
type Row = (&'static str, &'static str, ValueKind);

const fn cluster_setting(name: &'static str, default: &'static str) -> Row {
    (name, default, ValueKind::Cluster(name))
}

/// The parameters that CONFIG SET changes for the whole cluster.
const REPLICATED: &[Row] = &[
    cluster_setting(CacheScope::DATABASES, ""),
    cluster_setting(CacheScope::PREFIXES, ""),
    cluster_setting(ClusterSettings::LANGUAGE, "english"),
    cluster_setting(ClusterSettings::POLICY, "noeviction"),
    (CHANNELS_DEFAULT, "resetchannels", ValueKind::OneOf(&["allchannels", "resetchannels"])),
    (EVENTS, "", ValueKind::Events),
    (MAXMEMORY, "0", ValueKind::MemoryOrDefault),
    (PASSWORD, "", ValueKind::Password),
];

/// The [`ClusterLimits`]. [`Parameters::new`] fills in the empty defaults, and the largest request
/// sizes. The smallest sizes still admit the CONFIG SET that raises them again.
const LIMITS: &[Row] = &[
    (BULK_LIMIT, "", ValueKind::RequestSize(0)),
    (BUSY_THRESHOLD, "", COUNT),
    (OUTPUT_LIMIT, "", ValueKind::OutputLimits),
    (REQUEST_LIMIT, "", ValueKind::RequestSize(0)),
    (SCRIPT_MEMORY, "", ValueKind::Memory(1 << 20)),
    (SCRIPT_TIME, "", ValueKind::Integer(1, TIME_LIMIT_MS_MAX as i64)),
    (ACL_LOG_LENGTH, "128", ValueKind::Integer(0, 100_000)),
    (IDLE_TIMEOUT, "0", COUNT_32),
    (LATENCY_THRESHOLD, "0", COUNT),
    (LATENCY_TRACKING, "yes", ValueKind::YesNo),
    (PERCENTILES, "50 99 99.9", ValueKind::Percentiles),
    (SLOWLOG_LENGTH, "128", COUNT),
    (SLOWLOG_THRESHOLD, "10000", ValueKind::Integer(-1, i64::MAX)),
    (TRACKING, "", COUNT),
];

/// The parameters that CONFIG SET only records for CONFIG GET.
const RECORDED: &[Row] = &[
    ("hash-max-listpack-entries", "512", COUNT),
    ("hash-max-listpack-value", "64", SIZE),
    ("hll-sparse-max-bytes", "3000", SIZE),
    ("list-compress-depth", "0", COUNT_32),
    ("list-max-listpack-size", "-2", ValueKind::Integer(i32::MIN as i64, i32::MAX as i64)),
    ("sanitize-dump-payload", "no", ValueKind::OneOf(&["no", "yes", "clients"])),
    ("save", "", ValueKind::SavePoints),
    ("set-max-intset-entries", "512", COUNT),
    ("set-max-listpack-entries", "128", COUNT),
    ("set-max-listpack-value", "64", SIZE),
    ("stream-node-max-bytes", "4096", SIZE),
    ("stream-node-max-entries", "100", COUNT),
    ("zset-max-listpack-entries", "128", COUNT),
    ("zset-max-listpack-value", "64", SIZE),
];

const SETTABLE: [(ConfigEffect, &[Row]); 3] = [
    (ConfigEffect::Replicated, REPLICATED),
    (ConfigEffect::Replicated, LIMITS),
    (ConfigEffect::Recorded, RECORDED),
];

/// The effect of CONFIG SET on a parameter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConfigEffect {
    /// It changes the setting of the whole cluster.
    Replicated,
    /// It only changes the reply of CONFIG GET.
    Recorded,
}

impl ConfigEffect {
    /// Returns the effect for a name or an alias, or `None` if CONFIG SET cannot change it.
    #[must_use]
    pub fn of(name: &[u8]) -> Option<Self> {
        let name = resolve_alias(name);
        let is_meant = |row: &Row| name.eq_ignore_ascii_case(row.0.as_bytes());
        SETTABLE.iter().find(|(_, rows)| rows.iter().any(is_meant)).map(|(effect, _)| *effect)
    }
}

fn resolve_alias(name: &[u8]) -> &[u8] {
    let alias = ALIASES.iter().find(|(alias, _)| name.eq_ignore_ascii_case(alias.as_bytes()));
    alias.map_or(name, |(_, of)| of.as_bytes())
}

/// Returns the name in [`ClusterLimits`] for a name or an alias, if it is such a limit.
pub(crate) fn cluster_limit(name: &[u8]) -> Option<&'static str> {
    let name = resolve_alias(name);
    ClusterLimits::NAMES.iter().copied().find(|limit| name.eq_ignore_ascii_case(limit.as_bytes()))
}

/// Immutable parameters. The log is synced before a write is acknowledged. `maxmemory` is immutable
/// until the store reports a limit.
const FIXED: &[(&str, &str)] = &[
    ("aclfile", ""),
    ("appendfsync", "always"),
    ("appendonly", "yes"),
    ("cluster-enabled", ""),
    ("cluster-slot-stats-enabled", "no"),
    ("databases", ""),
    ("io-threads", ""),
    ("locale-collate", ""),
    (MAXMEMORY, "0"),
    ("replica-read-only", "yes"),
    ("stream-idmp-duration", "100"),
    ("stream-idmp-maxsize", "100"),
    ("tcp-keepalive", "300"),
];

/// Aliases of the parameters above.
const ALIASES: &[(&str, &str)] = &[
    ("hash-max-ziplist-entries", "hash-max-listpack-entries"),
    ("hash-max-ziplist-value", "hash-max-listpack-value"),
    ("list-max-ziplist-size", "list-max-listpack-size"),
    ("lua-time-limit", BUSY_THRESHOLD),
    ("slave-read-only", "replica-read-only"),
    ("zset-max-ziplist-entries", "zset-max-listpack-entries"),
    ("zset-max-ziplist-value", "zset-max-listpack-value"),
];

/// The parameters and their values, by name and by alias.
#[derive(Debug)]
pub(crate) struct Parameters(Mutex<Names>);

type Names = BTreeMap<&'static str, Parameter>;

#[derive(Clone, Debug)]
struct Parameter {
    value: String,
    /// The valid values; `None` if the parameter is immutable.
    kind: Option<ValueKind>,
}

impl Parameters {
    pub(crate) fn new(options: &Options, port: u16, routing: Routing, services: &Services) -> Self {
        let (scripts, acl_file) = (&services.scripts, services.access.file_path());
        let settable = |(name, value, kind): &Row| {
            (*name, Parameter { value: (*value).to_owned(), kind: Some(*kind) })
        };
        let fixed = |(name, value): &(&'static str, &str)| {
            (*name, Parameter { value: (*value).to_owned(), kind: None })
        };
        let mut all: BTreeMap<_, _> =
            SETTABLE.iter().flat_map(|(_, rows)| rows.iter()).map(settable).collect();
        all.extend(FIXED.iter().map(fixed));
        let own = [("maxclients", options.max_connections.to_string()), ("port", port.to_string())];
        all.extend(own.map(|(name, value)| (name, Parameter { value, kind: None })));
        let sizes =
            [(BULK_LIMIT, options.max_bulk_bytes), (REQUEST_LIMIT, options.max_request_bytes)];
        all.extend(sizes.map(|(name, bytes)| {
            (
                name,
                Parameter { value: bytes.to_string(), kind: Some(ValueKind::RequestSize(bytes)) },
            )
        }));
        let defaults = [
            ("aclfile", acl_file.map(|path| path.display().to_string()).unwrap_or_default()),
            ("io-threads", services.io_threads.max(1).to_string()),
            (TRACKING, KEYS_MAX.to_string()),
            ("cluster-enabled", if routing == Routing::Forward { "no" } else { "yes" }.to_owned()),
            ("databases", if services.has_strict_slots { "1" } else { "16" }.to_owned()),
            (OUTPUT_LIMIT, show_output_limits(CLIENT_CLASSES.map(|(_, default)| default))),
            (BUSY_THRESHOLD, scripts.busy_threshold_ms().to_string()),
            (SCRIPT_TIME, scripts.time_limit_ms().to_string()),
            (SCRIPT_MEMORY, scripts.memory_limit_bytes().to_string()),
        ];
        for (name, value) in defaults {
            all.entry(name).and_modify(|parameter| parameter.value = value);
        }
        let aliases = ALIASES.iter().map(|(alias, name)| (*alias, all[name].clone()));
        all.extend(aliases.collect::<Vec<_>>());
        Self(Mutex::new(all))
    }

    /// Returns a copy that other connections cannot change.
    pub(crate) fn snapshot(&self) -> Self {
        Self(Mutex::new(self.0.lock().clone()))
    }

    /// CONFIG GET: returns each matching parameter once. An exact name is echoed as the client
    /// spelled it.
    pub(crate) fn get(&self, asked: &[&[u8]]) -> Reply {
        let (all, mut steps) = (self.0.lock(), glob::STEPS_MAX);
        let mut shown: BTreeMap<&str, &[u8]> = BTreeMap::new();
        for wanted in asked {
            if is_pattern(wanted) {
                let pattern = wanted.to_ascii_lowercase();
                let mut fits = |name: &str| glob::matches(&pattern, name.as_bytes(), &mut steps);
                for name in all.keys().filter(|name| fits(name)) {
                    shown.entry(name).or_insert(name.as_bytes());
                }
                if steps == 0 {
                    return TOO_MANY_STEPS;
                }
            } else if let Some((name, _)) = find(&all, wanted) {
                shown.entry(name).or_insert(wanted);
            }
        }
        let pair = |(name, shown)| (Reply::bulk(shown), Reply::bulk(&all[name].value));
        Reply::Map(shown.into_iter().map(pair).collect())
    }

    /// Validates the arguments of CONFIG SET: as in Redis, all names before any value.
    pub(crate) fn validate(&self, args: &[&[u8]]) -> Result<Vec<(&'static str, String)>, Reply> {
        let all = self.0.lock();
        let (pairs, rest) = args.as_chunks::<2>();
        if !rest.is_empty() {
            return Err(errors::syntax());
        }
        let failed = |name: &[u8], why: &str| Err(refusal(name, why));
        let mut wanted: Vec<(&str, Option<ValueKind>, &[u8])> = Vec::new();
        for [typed, value] in pairs {
            let Some((name, parameter)) = find(&all, typed) else {
                let before = "ERR Unknown option or number of arguments for CONFIG SET - '";
                return Err(Reply::error_quoting(before, typed, "'"));
            };
            if parameter.kind.is_none() && parameter.value.as_bytes() != *value {
                return failed(typed, "can't set immutable config");
            }
            if wanted.iter().any(|(earlier, ..)| *earlier == name) {
                return failed(typed, "duplicate parameter");
            }
            wanted.push((name, parameter.kind, *value));
        }
        let mut changes = Vec::with_capacity(wanted.len());
        for (name, kind, value) in wanted {
            let default = cluster_limit(name.as_bytes()).and_then(|_| one_of(&[DEFAULT], value));
            match kind.map(|kind| default.map_or_else(|| kind.check(value, &all[name].value), Ok)) {
                Some(Ok(value)) => changes.push((name, value)),
                Some(Err(why)) => return failed(name.as_bytes(), &why),
                None => {}
            }
        }
        Ok(changes)
    }

    /// Returns `value` if this node can use it, and otherwise the parameter's current value. That
    /// is the case for [`DEFAULT`], and for a request size that only a larger node accepts.
    pub(super) fn valid_or_current(&self, name: &str, value: &str) -> String {
        let Parameter { value: current, kind } = self.0.lock()[name].clone();
        kind.and_then(|kind| kind.check(value.as_bytes(), &current).ok()).unwrap_or(current)
    }

    /// Stores validated values under their names and aliases.
    pub(crate) fn store(&self, changes: Vec<(&'static str, String)>) {
        let mut all = self.0.lock();
        for (name, mut value) in changes {
            let name = ALIASES.iter().find(|(alias, _)| *alias == name).map_or(name, |(_, of)| of);
            // Redis does not show `n`, `o` or `c` beside `A`.
            if name == EVENTS && value.starts_with('A') {
                value.retain(|class| !"noc".contains(class));
            }
            let aliases = ALIASES.iter().filter(|(_, of)| *of == name).map(|(alias, _)| *alias);
            for name in aliases.chain([name]) {
                if let Some(parameter) = all.get_mut(name) {
                    parameter.value.clone_from(&value);
                }
            }
        }
    }

    /// Returns the current value of a parameter in the table.
    pub(crate) fn value(&self, name: &str) -> String {
        self.0.lock()[name].value.clone()
    }

    /// Returns the percentiles that INFO shows.
    pub(crate) fn percentiles(&self) -> Vec<f64> {
        self.0.lock()[PERCENTILES].value.split(' ').filter_map(|word| word.parse().ok()).collect()
    }

    /// Records the store's current `maxmemory`, and makes the parameter settable.
    pub(crate) fn show_maxmemory(&self, bytes: u64) {
        let parameter =
            Parameter { value: bytes.to_string(), kind: Some(ValueKind::MemoryOrDefault) };
        self.0.lock().insert(MAXMEMORY, parameter);
    }
}

/// Returns the error of a CONFIG SET whose argument `name` is invalid.
pub(crate) fn refusal(name: &[u8], reason: &str) -> Reply {
    let before = "ERR CONFIG SET failed (possibly related to argument '";
    Reply::error_quoting(before, name, &format!("') - {reason}"))
}

pub(crate) fn is_pattern(name: &[u8]) -> bool {
    name.iter().any(|byte| matches!(byte, b'[' | b'*' | b'?'))
}

fn find<'a>(all: &'a Names, name: &[u8]) -> Option<(&'static str, &'a Parameter)> {
    let name = name.to_ascii_lowercase();
    let (name, parameter) = all.get_key_value(std::str::from_utf8(&name).ok()?)?;
    Some((*name, parameter))
}
