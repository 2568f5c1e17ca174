//! The process' arguments, and the erasure of their secrets from the process list.
//!
//! After [`hide_secrets`], `std::env::args_os` returns the erased arguments. Use [`original`].

use std::any::TypeId;
use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use std::sync::LazyLock;

use clap::Command;
use raftkv_config::Secret;
use raftkv_storage::platform;

/// Returns the arguments with which the process was started.
pub(crate) fn original() -> &'static [OsString] {
    static ORIGINAL: LazyLock<Vec<OsString>> = LazyLock::new(|| std::env::args_os().collect());
    &ORIGINAL
}

/// Overwrites the values of secret flags, and the logins in URLs. Call it before any thread starts.
pub(crate) fn hide_secrets(program: &Command) {
    let args = Vec::from_iter(original().iter().map(|arg| arg.as_bytes()));
    let shown = without_secrets(&args, &secret_flags(program));
    if shown != args {
        platform::process().overwrite_arguments(&args, &shown);
    }
}

/// Returns the secret flags of a command and of its subcommands, such as `--password`.
fn secret_flags(command: &Command) -> Vec<String> {
    // A renamed command serves as a password.
    let own = command.get_arguments().filter(|arg| {
        arg.get_value_parser().type_id() == TypeId::of::<Secret>()
            || arg.get_long() == Some("source-psync-command")
    });
    let own = own.filter_map(|arg| Some(format!("--{}", arg.get_long()?)));
    own.chain(command.get_subcommands().flat_map(secret_flags)).collect()
}

/// Returns the arguments with an asterisk for each byte of a secret.
fn without_secrets(args: &[&[u8]], flags: &[String]) -> Vec<Vec<u8>> {
    let is_secret = |word: &[u8]| flags.iter().any(|flag| flag.as_bytes() == word);
    let mut shown = Vec::from_iter(args.iter().map(|arg| arg.to_vec()));
    for (previous, arg) in args.iter().zip(shown.iter_mut().skip(1)) {
        let equals = arg.iter().position(|byte| *byte == b'=');
        let scheme = arg.windows(3).position(|bytes| bytes == b"://");
        let login_end = arg.iter().rposition(|byte| *byte == b'@');
        let secret = match (equals, scheme.zip(login_end)) {
            _ if is_secret(previous) => 0..arg.len(),
            (Some(equals), _) if is_secret(&arg[..equals]) => equals + 1..arg.len(),
            (_, Some((scheme, end))) if scheme < end => scheme + 3..end,
            _ => continue,
        };
        arg[secret].fill(b'*');
    }
    shown
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Program, invocation};

    #[test]
    fn only_secrets_are_erased() {
        let flags = secret_flags(&invocation::definition::<Program>());
        for (line, expected) in [
            ("serve --requirepass a=b --host h", "serve --requirepass *** --host h"),
            ("--password=a=b --password-file f", "--password=*** --password-file f"),
            ("--archive-secret-access-key ab", "--archive-secret-access-key **"),
            ("--source-password -a", "--source-password **"),
            ("--source-sentinel-password=a", "--source-sentinel-password=*"),
            ("--source-psync-command ab", "--source-psync-command **"),
            ("import redis://u:p@/s@h:1 a@b://c", "import redis://******@h:1 a@b://c"),
        ] {
            let line = format!("raftkv {line}");
            let shown =
                without_secrets(&Vec::from_iter(line.split(' ').map(str::as_bytes)), &flags);
            assert_eq!(String::from_utf8(shown[1..].join(&b' ')).unwrap(), expected);
        }
    }
}
