//! `cargo package --workspace`, without the verification build, which takes minutes. In its place,
//! this checks that each crate has all its sources and the files that they include.

use std::path::{Path, PathBuf};
use std::process::Command;

use super::documents::{checkout, output, read};

/// The limit of crates.io.
const CRATE_BYTES_MAX: u64 = 10_000_000;

pub(super) fn check() {
    let target = tempfile::tempdir().unwrap();
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args("package --workspace --no-verify --allow-dirty --locked --offline".split(' '));
    // Needed where a mirror replaces crates.io.
    cargo.args(["--registry", "crates-io"]);
    output(cargo.arg("--target-dir").arg(target.path()).current_dir(checkout(".")));
    for (name, source) in product_crates() {
        let name = format!("{name}-{}", env!("CARGO_PKG_VERSION"));
        let archive = target.path().join(format!("package/{name}.crate"));
        assert!(archive.metadata().unwrap().len() < CRATE_BYTES_MAX, "{name} is too large");
        output(Command::new("tar").arg("-xzf").arg(archive).current_dir(&target));
        let packaged = target.path().join(&name);
        assert_eq!(read(packaged.join("LICENSE")), read(checkout("LICENSE")));
        if source.join("lib.rs").exists() {
            check_folder(&source, &packaged);
        } else {
            check_folder(&source.join("src"), &packaged.join("src"));
        }
    }
}

/// Returns the name and directory of each crate of the product.
fn product_crates() -> Vec<(String, PathBuf)> {
    let mut folders = ["frontends", "proto", "storage", "storage/types"].map(checkout).to_vec();
    folders.extend(checkout("src").read_dir().unwrap().map(|entry| entry.unwrap().path()));
    folders.retain(|folder| folder.is_dir());
    let name = |folder: &Path| format!("raftkv-{}", folder.file_name().unwrap().display());
    let crates = folders.into_iter().map(|folder| (name(&folder).replace('_', "-"), folder));
    crates.chain([("raftkv".to_owned(), checkout("."))]).collect()
}

fn check_folder(source: &Path, packaged: &Path) {
    for entry in source.read_dir().unwrap() {
        let name = entry.unwrap().file_name();
        let (source, copy) = (source.join(&name), packaged.join(&name));
        if source.is_dir() {
            // A folder with a manifest is another crate.
            if !source.join("Cargo.toml").exists() {
                check_folder(&source, &copy);
            }
            continue;
        }
        let is_hidden = name.as_encoded_bytes().starts_with(b".");
        assert!(is_hidden || copy.is_file(), "{} is not packaged", source.display());
        if !is_hidden && source.extension().is_some_and(|extension| extension == "rs") {
            for file in included_files(&read(&source)) {
                let is_packaged = packaged.join(file).is_file();
                assert!(is_packaged, "{} includes {file}, which is not packaged", source.display());
            }
        }
    }
}

fn included_files(source: &str) -> impl Iterator<Item = &str> {
    let calls =
        ["include_str!(", "include_bytes!("].into_iter().flat_map(|it| source.split(it).skip(1));
    calls.filter_map(|rest| rest.trim_start().strip_prefix('"')?.split('"').next())
}
