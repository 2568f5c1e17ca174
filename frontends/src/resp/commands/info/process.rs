//! Process memory and CPU time for INFO, from Linux's `/proc`.
//!
//! These files never block. If they are missing, the functions return `None`.

use std::fs::read_to_string;

/// In one second, as far as `/proc` tells anybody (`USER_HZ`).
const TICKS: f64 = 100.0;

/// Sizes, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Memory {
    /// What the process takes of the machine's memory now.
    pub(super) resident: u64,
    /// The most that was.
    pub(super) peak: u64,
}

/// Time that the process has computed, in seconds.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Time {
    /// In the kernel.
    pub(super) system: f64,
    /// In its own program.
    pub(super) user: f64,
}

pub(super) fn memory() -> Option<Memory> {
    let text = read_to_string("/proc/self/status").ok()?;
    Some(Memory { resident: size(&text, "VmRSS:")?, peak: size(&text, "VmHWM:")? })
}

/// Returns how much memory the machine has, in bytes.
pub(super) fn memory_of_machine() -> Option<u64> {
    size(&read_to_string("/proc/meminfo").ok()?, "MemTotal:")
}

pub(super) fn time() -> Option<Time> {
    time_in(&read_to_string("/proc/self/stat").ok()?)
}

/// Finds a size among lines like `VmRSS:   1234 kB`.
fn size(text: &str, name: &str) -> Option<u64> {
    let line = text.lines().find_map(|line| line.strip_prefix(name))?;
    let kilobytes: u64 = line.trim().strip_suffix(" kB")?.parse().ok()?;
    kilobytes.checked_mul(1024)
}

/// The second field is a name in parentheses, which may have anything in it; of those behind it,
/// the 12th and the 13th are the two times.
fn time_in(text: &str) -> Option<Time> {
    let (_, fields) = text.rsplit_once(')')?;
    let mut ticks = fields.split_ascii_whitespace().skip(11).map(str::parse::<f64>);
    let mut next = || ticks.next()?.ok().map(|ticks| ticks / TICKS);
    let user = next()?;
    Some(Time { system: next()?, user })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_found_behind_any_name() {
        let text = "7 (a ) b) R 1 7 7 0 -1 4194304 90 0 0 0 250 75 8 9 20 0 1 0 100 200 300";
        assert_eq!(time_in(text), Some(Time { system: 0.75, user: 2.5 }));
        assert_eq!(time_in("7 (a) R 1 7"), None);
        assert_eq!(time_in(""), None);
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn the_system_knows_this_process() {
        let memory = memory().unwrap();
        assert!(0 < memory.resident && memory.resident <= memory.peak, "{memory:?}");
        assert!(memory.peak < memory_of_machine().unwrap());
        assert!(time().is_some());
    }
}
