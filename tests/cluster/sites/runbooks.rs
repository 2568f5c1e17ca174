//! The runbooks of `docs/sites.md`.
