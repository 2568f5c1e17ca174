//! Facts about the benchmark machine and its processes, mostly from `/proc`.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use raftkv_test_support::process::{program, redis};

use crate::common::Fallible;

/// Describes the hardware, raftkv's build and the date in one sentence.
pub(crate) fn describe() -> Fallible<String> {
    let kernel = fs::read_to_string("/proc/sys/kernel/osrelease")?;
    let file_system = ["-n", "-o", "FSTYPE", "-T", &std::env::temp_dir().display().to_string()];
    Ok(format!(
        "{} cores of {}, {:.0} GiB, Linux {}, {}; {} of version {}, {}.",
        std::thread::available_parallelism()?,
        field("/proc/cpuinfo", "model name").unwrap_or_else(|_| "an unknown CPU".to_owned()),
        bytes_of("/proc/meminfo", "MemTotal")? / f64::from(1 << 30),
        kernel.trim().split('-').next().unwrap_or_default(),
        output_of(Command::new("findmnt").args(file_system))?,
        build_name()?,
        env!("CARGO_PKG_VERSION"),
        output_of(Command::new("date").args(["-u", "+%F"]))?,
    ))
}

fn build_name() -> Fallible<&'static str> {
    // The profiles `release` and `bench` share a directory, so only cargo's arguments differ.
    let args =
        fs::read_to_string(format!("/proc/{}/cmdline", std::os::unix::process::parent_id()))?;
    Ok(match std::env::var_os("RAFTKV_PROGRAM") {
        Some(_) => "the build in `RAFTKV_PROGRAM`, with the benchmark",
        None if program().ends_with("/debug/raftkv") => "a dev build",
        None if args.split(['\0', '=']).any(|word| word == "release") => "a release build",
        None => "an LTO build",
    })
}

/// Returns the path of the current Redis in `RAFTKV_SERVERS`, or else of the one on the `PATH`.
pub(crate) fn redis_server() -> PathBuf {
    let current = redis::program(redis::CURRENT, "redis-server");
    if current.exists() { current } else { "redis-server".into() }
}

/// Returns the version number that Redis or etcd prints.
pub(crate) fn version_of(program: &Path) -> Fallible<String> {
    let text = output_of(Command::new(program).arg("--version"))?;
    let mut words = text.split_whitespace().map(|word| word.trim_start_matches("v="));
    let number = words.find(|word| word.starts_with(|c: char| c.is_ascii_digit()));
    Ok(number.ok_or("the program prints no version")?.to_owned())
}

/// Runs a program that must succeed, and returns its standard output.
pub(crate) fn output_of(command: &mut Command) -> Fallible<String> {
    let output = command.output().map_err(|error| format!("cannot run {command:?}: {error}"))?;
    if !output.status.success() {
        return Err(format!("{command:?}: {}", String::from_utf8_lossy(&output.stderr)).into());
    }
    Ok(String::from_utf8(output.stdout)?.trim().to_owned())
}

/// Returns a size from a process's status, such as `RssAnon`, in bytes.
pub(crate) fn memory_of(pid: u32, name: &str) -> Fallible<f64> {
    bytes_of(&format!("/proc/{pid}/status"), name)
}

fn bytes_of(file: &str, name: &str) -> Fallible<f64> {
    Ok(field(file, name)?.trim_end_matches(" kB").parse::<f64>()? * 1024.0)
}

/// Returns the value on a line `NAME: VALUE`.
pub(crate) fn field(file: &str, name: &str) -> Fallible<String> {
    let text = fs::read_to_string(file)?;
    let line = text.lines().find_map(|line| line.strip_prefix(name)?.split_once(':'));
    Ok(line.ok_or_else(|| format!("{file} has no {name}"))?.1.trim().to_owned())
}

/// Returns the CPU time of a process or thread below `/proc`, with that of its ended children.
pub(crate) fn cpu_of(task: &str) -> Fallible<Duration> {
    let stat = fs::read_to_string(format!("/proc/{task}/stat"))
        .map_err(|error| format!("process {task} is gone: {error}"))?;
    // The name is in parentheses, and may contain spaces.
    let fields = stat.rsplit(')').next().unwrap_or_default().split_whitespace();
    let ticks = fields.skip(11).take(4).map(str::parse::<u64>).sum::<Result<u64, _>>()?;
    Ok(Duration::from_micros(ticks * 1_000_000 / rustix::param::clock_ticks_per_second()))
}

/// Returns the CPU time of each thread of a process, more exactly than [`cpu_of`].
pub(crate) fn thread_times(pid: u32) -> Fallible<BTreeMap<PathBuf, Duration>> {
    let time = |thread: PathBuf| {
        // A thread may end at any time.
        let stat = fs::read_to_string(thread.join("schedstat")).ok()?;
        Some((thread, Duration::from_nanos(stat.split(' ').next()?.parse().ok()?)))
    };
    Ok(fs::read_dir(format!("/proc/{pid}/task"))?.filter_map(|it| time(it.ok()?.path())).collect())
}

/// Returns all files below a directory.
pub(crate) fn files_below(dir: &Path) -> Fallible<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        files.extend(if path.is_dir() { files_below(&path)? } else { vec![path] });
    }
    Ok(files)
}
