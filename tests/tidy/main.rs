//! Source checks that rustfmt and clippy do not cover: layering, determinism and conventions.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

mod conventions;
mod features;
mod ignored;
mod imports;
mod jobs;
mod layers;
mod links;
mod page_lengths;
mod platform;
mod reference;
mod releases;
mod sources;
