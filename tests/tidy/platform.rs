//! Portability rule: calls that differ between Linux and macOS stay in `storage/src/platform`.

use crate::imports::paths;
use crate::sources::{assert_none, production};

/// The items of `rustix` and `libc` that work alike on both systems. Check a new one with
/// `.ci/check-macos` and the macOS manual before adding it.
const PORTABLE: &str = "libc::SIGBUS libc::STDERR_FILENO libc::_exit libc::write \
    rustix::fs::fstatvfs rustix::fs::statvfs rustix::io::Errno rustix::io::ioctl_fionread \
    rustix::process::Pid rustix::process::Resource rustix::process::Rlimit \
    rustix::process::Signal rustix::process::getrlimit rustix::process::kill_process \
    rustix::process::setrlimit rustix::process::geteuid rustix::process::getpgrp \
    rustix::event::PollFd rustix::event::PollFlags rustix::event::poll \
    rustix::termios::tcgetpgrp rustix::termios::tcgetwinsize";

/// Text that only platform-specific code contains.
const MARKERS: [&str; 4] = ["\"/proc", "\"/sys/", "\"/dev/shm", "target_os"];

fn platform_specific(source: &str) -> Vec<String> {
    let is_portable = |path: &[String]| {
        PORTABLE.split(' ').any(|item| {
            let item: Vec<String> = item.split("::").map(String::from).collect();
            path.starts_with(&item)
        })
    };
    let calls = paths(source).into_iter().filter(|path| match path.first().map(String::as_str) {
        Some("libc" | "rustix") => !is_portable(path),
        _ => path.windows(2).any(|pair| pair == ["os", "linux"]),
    });
    let markers = MARKERS.into_iter().filter(|marker| source.contains(marker));
    calls.map(|path| path.join("::")).chain(markers.map(String::from)).collect()
}

#[test]
fn platform_specific_calls_stay_in_the_platform_module() {
    let mut files = production(&["src", "storage/src", "frontends/src"]);
    files.retain(|(file, _)| !file.starts_with("storage/src/platform/"));
    assert_none(files.iter().flat_map(|(file, source)| {
        let found = platform_specific(source).into_iter();
        found.map(move |item| format!("{file} uses {item}; move it to storage/src/platform"))
    }));
}

#[test]
fn rule_finds_linux_only_code() {
    assert_eq!(platform_specific("use rustix::fs::{fstatvfs, statx};"), ["rustix::fs::statx"]);
    assert_eq!(platform_specific("use std::os::linux::fs;"), ["std::os::linux::fs"]);
    assert_eq!(platform_specific("fn f() { read(\"/proc/stat\") }"), ["\"/proc"]);
    assert!(platform_specific("use rustix::io::Errno;").is_empty());
}
