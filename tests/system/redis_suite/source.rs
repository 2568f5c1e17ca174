//! Locates the suite's source: a given directory, or Debian's source package, downloaded once into
//! cargo's target directory.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// A release of Redis, and the checksum of its source in Debian's signed index.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Release {
    version: &'static str,
    sha256: &'static str,
}

pub(crate) const REDIS_7: Release = Release {
    version: "7.0.15",
    sha256: "4b1dc4ee6d622a09fff9c6777191209750fb5e5a725ef78ea012d6eef4c22982",
};
pub(crate) const REDIS_8: Release = Release {
    version: "8.0.2",
    sha256: "caf3c0069f06fc84c5153bd2a348b204c578de80490c73857bee01d9b5d7401f",
};

/// Names a directory with the source, as `--source` does.
const VARIABLE: &str = "REDIS_SUITE_SOURCE";

/// Permission errors that Redis 7.2 reworded. Patching them keeps the rest of their tests.
const REWORDED: [(&str, &str); 3] = [
    ("*NOPERM*keys*", "*NOPERM*key*"),
    ("*NOPERM*channels*", "*NOPERM*channel*"),
    ("assert_equal \"This user has", "assert_match \"User * has"),
];

/// Debian's source pools: that of the release, and that of its security updates.
const POOLS: [&str; 2] = [
    "http://deb.debian.org/debian/pool/main/r/redis",
    "http://deb.debian.org/debian-security/pool/updates/main/r/redis",
];

/// The protocol of the suite's connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Protocol {
    /// RESP2, unless a test sends HELLO 3.
    Resp2,
    /// RESP3 on every connection.
    Resp3,
}

/// A Redis source tree of the expected version. `tclsh` is known to be available.
#[derive(Debug)]
pub(crate) struct Source {
    dir: PathBuf,
    release: &'static Release,
}

impl Source {
    /// Finds the source, or fetches it if it may. The error says what is missing.
    pub(crate) fn find(
        release: &'static Release,
        given: Option<&Path>,
        may_fetch: bool,
    ) -> Result<Self, String> {
        if !is_success(Command::new("tclsh").arg("/dev/null")) {
            return Err("needs tclsh".to_owned());
        }
        let wanted = release.version;
        let given =
            given.map(Path::to_path_buf).or_else(|| Some(std::env::var_os(VARIABLE)?.into()));
        let dir = given.unwrap_or_else(|| cache().join(format!("redis-{wanted}")));
        if !dir.exists() && dir.starts_with(cache()) && may_fetch {
            fetch(release)?;
        }
        let header = dir.join("src/version.h");
        let version = std::fs::read_to_string(&header).map_err(|error| {
            format!("needs the source of Redis ({}: {error})", header.display())
        })?;
        if !version.contains(&format!("\"{wanted}\"")) {
            return Err(format!("{} is not of Redis {wanted}", dir.display()));
        }
        Ok(Self { dir: dir.canonicalize().unwrap(), release })
    }

    /// Prepares a working directory for the suite, which writes only below `tests/tmp`. Returns the
    /// option that selects the protocol, if it needs one.
    pub(crate) fn link_into(&self, dir: &Path, protocol: Protocol) -> Option<&'static str> {
        let tests = dir.join("tests");
        std::fs::create_dir_all(tests.join("tmp")).unwrap();
        link_tree(&self.dir.join("tests"), &tests);
        // The file is tagged as unfit for an external server, but only its second block is.
        patch(&tests.join("unit/pubsubshard.tcl"), |text| text.replacen(" external:skip", "", 1));
        // Redis 8.6 added six fields to XINFO STREAM.
        patch(&tests.join("unit/type/stream-cgroups.tcl"), |text| {
            text.replace("[llength $reply] 18", "[llength $reply] 30")
        });
        // These are tagged because they change users or need a new server. With `servers.tcl`, each
        // block has its own.
        for file in ["unit/auth.tcl", "unit/acl.tcl", "unit/acl-v2.tcl", "unit/info.tcl"] {
            let edit = |text: &str| {
                let text =
                    [include_str!("servers.tcl"), &text.replace("external:skip", "")].concat();
                REWORDED.iter().fold(text, |text, (old, new)| text.replace(old, new))
            };
            patch(&tests.join(file), edit);
        }
        if *self.release == REDIS_8 {
            return (protocol == Protocol::Resp3).then_some("--force-resp3");
        } else if protocol == Protocol::Resp3 {
            let client = tests.join("support/redis.tcl");
            patch(&client, |text| [text, include_str!("resp3.tcl")].join("\n"));
        }
        None
    }
}

/// Mirrors a directory tree with symbolic links to its files. Existing entries are skipped.
fn link_tree(from: &Path, to: &Path) {
    for entry in std::fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let (original, link) = (entry.path(), to.join(entry.file_name()));
        if link.exists() {
            continue;
        }
        if original.is_dir() {
            std::fs::create_dir(&link).unwrap();
            link_tree(&original, &link);
        } else {
            std::os::unix::fs::symlink(original, link).unwrap();
        }
    }
}

/// Replaces a link by an edited copy of its file.
fn patch(link: &Path, edit: impl FnOnce(&str) -> String) {
    let text = std::fs::read_to_string(link).unwrap();
    std::fs::remove_file(link).unwrap();
    std::fs::write(link, edit(&text)).unwrap();
}

fn cache() -> PathBuf {
    Path::new(env!("CARGO_TARGET_TMPDIR")).join("redis-suite")
}

/// Downloads the source, and moves it into the cache atomically.
fn fetch(Release { version, sha256 }: &Release) -> Result<(), String> {
    std::fs::create_dir_all(cache()).unwrap();
    let dir = tempfile::tempdir_in(cache()).unwrap();
    let archive = dir.path().join("redis.tar.gz");
    let curl = ["--fail", "--silent", "--show-error", "--location", "--max-time", "300", "-o"];
    let get = |url: &String| is_success(Command::new("curl").args(curl).arg(&archive).arg(url));
    let mut urls = POOLS.iter().map(|pool| format!("{pool}/redis_{version}.orig.tar.gz"));
    urls.find(get).ok_or("the source of Redis cannot be fetched")?;
    let sum = Command::new("sha256sum").arg(&archive).output().unwrap();
    if !sum.stdout.starts_with(sha256.as_bytes()) {
        return Err("the download is not the Redis source".to_owned());
    }
    let mut tar = Command::new("tar");
    if !is_success(tar.arg("--extract").arg("--file").arg(&archive).arg("-C").arg(dir.path())) {
        return Err("the source of Redis cannot be unpacked".to_owned());
    }
    let tree = format!("redis-{version}");
    // The rename fails harmlessly if a concurrent run has filled the cache first.
    let _ = std::fs::rename(dir.path().join(&tree), cache().join(&tree));
    Ok(())
}

fn is_success(command: &mut Command) -> bool {
    command.stdin(Stdio::null()).status().is_ok_and(|status| status.success())
}
