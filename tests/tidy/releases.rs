//! The manual and the package version agree with the table of releases.

use raftkv_storage::keyspace::FeatureLevel;
use raftkv_test_support::releases::Release;

const PAGE: &str = include_str!("../../docs/reference/feature-levels.md");

/// Returns the cells of each row in the page's table whose header begins with `header`.
fn rows(header: &str) -> impl Iterator<Item = Vec<&'static str>> {
    let lines = PAGE.lines().skip_while(move |line| !line.starts_with(header)).skip(2);
    lines.map_while(|line| Some(line.strip_prefix('|')?.split('|').map(str::trim).collect()))
}

#[test]
fn manual_lists_every_release() {
    let documented = rows("| Release |").map(|cells| Release {
        version: cells[0].split(' ').next().unwrap(),
        commit: cells[1],
        level: FeatureLevel(cells[2].parse().unwrap()),
    });
    assert_eq!(Vec::from_iter(documented), Vec::from_iter(Release::all()));
}

#[test]
fn manual_lists_every_feature_level() {
    let documented = rows("| Level |").map(|cells| cells[0].parse::<u32>().unwrap());
    assert_eq!(Vec::from_iter(documented), Vec::from_iter(1..=FeatureLevel::LATEST.0));
}

#[test]
fn current_version_is_unreleased_and_named_in_the_manual() {
    let current = env!("CARGO_PKG_VERSION");
    assert!(Release::all().all(|it| it.version != current), "raise the version in Cargo.toml");
    for page in [PAGE, include_str!("../../docs/operate/upgrades.md")] {
        assert!(page.contains(current), "{:?} does not name {current}", page.lines().next());
    }
}

#[test]
fn previous_level_is_that_of_the_latest_release() {
    let Release { version, level, .. } = Release::latest();
    assert_eq!((FeatureLevel::PREVIOUS_RELEASE, FeatureLevel::PREVIOUS), (version, level));
}
