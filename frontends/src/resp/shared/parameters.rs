//! CONFIG parameters: their current values, and validation as in Redis.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use raftkv_storage::keyspace::memory::parse_size;
use raftkv_storage::keyspace::pubsub::EventSetting;
use raftkv_storage::keyspace::reply::TOO_MANY_STEPS;
use raftkv_storage::keyspace::{ClusterLimits, ClusterSettings, Reply, glob};
use raftkv_support::parameters::{
    ALIASES, BULK_LIMIT, BUSY_THRESHOLD, EVENTS, MAXMEMORY, OUTPUT_LIMIT, PERCENTILES,
    REQUEST_LIMIT, Row, SCRIPT_MEMORY, SCRIPT_TIME, SETTABLE, SIZE, TRACKING, ValueKind,
    resolve_alias,
};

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

/// The value that returns a limit to what the flags say.
pub(crate) const DEFAULT: &str = "default";
/// The value of [`PASSWORD`] if there is one. Only its hash is known.
pub(crate) const REDACTED: &str = "(redacted)";

/// The classes of [`OUTPUT_LIMIT`] with Redis' defaults. No client is in the `slave` class.
const CLIENT_CLASSES: [(&str, OutputLimit); 3] = [
    ("normal", OutputLimit { hard_bytes: 0, soft_bytes: 0, soft_seconds: 0 }),
    ("slave", OutputLimit { hard_bytes: 256 << 20, soft_bytes: 64 << 20, soft_seconds: 60 }),
    ("pubsub", OutputLimit::PUBSUB),
];

/// Returns the new value in canonical form, or Redis' text for the error.
fn check_value(kind: ValueKind, value: &[u8], current: &str) -> Result<String, String> {
    match kind {
        ValueKind::Password => Ok(REDACTED.to_owned()),
        ValueKind::Cluster(name) => Ok(ClusterSettings::default().with(name, value)?.get(name)),
        ValueKind::YesNo => {
            one_of(&["yes", "no"], value).ok_or_else(|| "argument must be 'yes' or 'no'".to_owned())
        }
        ValueKind::OneOf(names) => one_of(names, value).ok_or_else(|| {
            format!("argument(s) must be one of the following: {}", names.join(", "))
        }),
        ValueKind::Integer(least, most) => match scanner::integer(value) {
            None => Err("argument couldn't be parsed into an integer".to_owned()),
            Some(number) => between(Some(number), least, most),
        },
        ValueKind::Memory(least) => match parse_size(value) {
            None => Err("argument must be a memory value".to_owned()),
            Some(bytes) => between(i64::try_from(bytes).ok(), least, i64::MAX),
        },
        ValueKind::RequestSize(most) => match parse_size(value) {
            Some(bytes) if bytes > most as u64 => Err(format!(
                "argument must be at most {most}; to raise that, restart every node with a \
                 higher --max-value-bytes"
            )),
            _ => check_value(ValueKind::Memory(1 << 20), value, current),
        },
        ValueKind::MemoryOrDefault => {
            one_of(&[DEFAULT], value).map_or_else(|| check_value(SIZE, value, current), Ok)
        }
        ValueKind::OutputLimits => {
            let merged = format!("{current} {}", String::from_utf8_lossy(value));
            let limits @ [normal, ..] = output_limits(&merged)?;
            if normal.hard_bytes > 0 || normal.soft_bytes > 0 {
                return Err("the normal class takes no limit: its replies count towards the \
                            client buffer limit, which follows --node-memory"
                    .to_owned());
            }
            Ok(show_output_limits(limits))
        }
        ValueKind::Events => {
            EventSetting::parse(value).map(|setting| setting.to_string()).ok_or_else(|| {
                "Invalid event class character. Use 'Ag$lshzxeKEtmdnocaSTIV'.".to_owned()
            })
        }
        ValueKind::Percentiles => percentiles(value).map_err(str::to_owned),
        ValueKind::SavePoints => {
            save_points(value).ok_or_else(|| "Invalid save parameters".to_owned())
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

    /// As [`Parameters::snapshot`], but may omit the parameters that CONFIG GET does not ask for.
    pub(crate) fn snapshot_for(&self, asked: &[&[u8]]) -> Self {
        if asked.iter().any(|name| is_pattern(name)) {
            return self.snapshot();
        }
        let all = self.0.lock();
        let found = asked.iter().filter_map(|name| find(&all, name));
        Self(Mutex::new(found.map(|(name, parameter)| (name, parameter.clone())).collect()))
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
            match kind
                .map(|kind| default.map_or_else(|| check_value(kind, value, &all[name].value), Ok))
            {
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
        kind.and_then(|kind| check_value(kind, value.as_bytes(), &current).ok()).unwrap_or(current)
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
