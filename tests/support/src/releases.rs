//! The table of releases, `tests/support/releases.txt`.

use raftkv_storage::keyspace::FeatureLevel;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Release {
    pub version: &'static str,
    pub commit: &'static str,
    /// The highest feature level that the release supports.
    pub level: FeatureLevel,
}

impl Release {
    /// Returns all releases, oldest first.
    pub fn all() -> impl Iterator<Item = Self> {
        include_str!("../releases.txt").lines().filter(|line| !line.starts_with('#')).map(|line| {
            let [version, commit, level] = Vec::from_iter(line.split_whitespace())[..] else {
                panic!("expected a version, a commit and a feature level: {line:?}");
            };
            Self { version, commit, level: FeatureLevel(level.parse().unwrap()) }
        })
    }

    pub fn latest() -> Self {
        Self::all().last().unwrap()
    }

    /// Returns the releases before the latest one, oldest first.
    pub fn older() -> impl Iterator<Item = Self> {
        Self::all().filter(|release| *release != Self::latest())
    }

    /// Returns the data directory format of the release's highest feature level.
    pub fn format(self) -> u8 {
        u8::try_from(self.level.0 + 2).unwrap()
    }

    /// Returns the path of the program that `.ci/build-released` has built.
    pub fn program(self) -> String {
        let directory = std::env::var("RAFTKV_RELEASED");
        let directory = directory.expect("set RAFTKV_RELEASED=$(.ci/build-released)");
        format!("{directory}/raftkv-{}", self.commit)
    }
}
