//! `tracing`'s macros, with log targets that do not change when code moves.
//!
//! Operators select lines by target, as in `--log raftkv::node=debug`, so targets are part of the
//! released interface. `tracing` would use the module path, which names internal crates and
//! folders. These macros translate that path at compile time.

/// Pairs of a module path and the target that replaces it. The first matching prefix applies.
const TARGETS: &[(&str, &str)] = &[
    ("raftkv_archive::store::transport", "raftkv::archive"),
    ("raftkv_cli::commands", "raftkv::cli"),
    ("raftkv_config::sources::environment", "raftkv::cli::serve"),
    ("raftkv_config::warnings", "raftkv::config"),
    ("raftkv_frontends::backend::placement", "raftkv_frontends::placement"),
    ("raftkv_frontends::http::message", "raftkv_frontends::http"),
    ("raftkv_frontends::services", "raftkv_frontends"),
    ("raftkv_frontends::support::vital", "raftkv::vital"),
    ("raftkv_frontends", "raftkv_frontends"),
    ("raftkv_node::backup::archive", "raftkv::node::archive"),
    ("raftkv_node::disk::", "raftkv::node::"),
    ("raftkv_node::lifecycle::", "raftkv::node::"),
    ("raftkv_node::process", "raftkv::node"),
    ("raftkv_node::shared::", "raftkv::node::"),
    ("raftkv_replica::persist::new_cluster", "raftkv::persist::users_marker"),
    ("raftkv_replica", "raftkv"),
    ("raftkv_storage::disk", "raftkv_storage"),
    ("raftkv_storage", "raftkv_storage"),
    ("raftkv_transport::connection", "raftkv::transport"),
    ("raftkv_", "raftkv::"),
];

/// The log target of a module, padded with spaces.
#[derive(Debug)]
pub struct LogTarget([u8; 96]);

impl LogTarget {
    /// Translates a module path.
    pub const fn of(module: &str) -> Self {
        let (mut row, mut prefix, mut rest) = (0, "", module.as_bytes());
        while row < TARGETS.len() && prefix.is_empty() {
            if let Some(suffix) = strip_prefix(rest, TARGETS[row].0.as_bytes()) {
                (prefix, rest) = (TARGETS[row].1, suffix);
            }
            row += 1;
        }
        let mut text = [b' '; 96];
        let (start, end) = text.split_at_mut(prefix.len());
        start.copy_from_slice(prefix.as_bytes());
        end.split_at_mut(rest.len()).0.copy_from_slice(rest);
        Self(text)
    }

    /// Returns the target without its padding.
    pub const fn as_str(&self) -> &str {
        match str::from_utf8(self.0.trim_ascii_end()) {
            Ok(target) => target,
            Err(_) => panic!("a module path is valid UTF-8"),
        }
    }
}

/// As `slice::strip_prefix`, which is not `const`.
const fn strip_prefix<'a>(text: &'a [u8], prefix: &[u8]) -> Option<&'a [u8]> {
    match (text, prefix) {
        (_, []) => Some(text),
        ([a, text @ ..], [b, prefix @ ..]) if *a == *b => strip_prefix(text, prefix),
        _ => None,
    }
}

/// Defines each macro. `$d` is a dollar sign, which a nested macro needs for its own arguments.
macro_rules! with_target {
    ($d:tt $($name:ident as $exported:ident),*) => {$(
        #[doc(hidden)]
        #[macro_export]
        macro_rules! $exported {
            ($d($d arguments:tt)*) => {
                ::tracing::$name!(
                    target: (const { &$crate::log::LogTarget::of(module_path!()) }).as_str(),
                    $d($d arguments)*
                )
            };
        }
        pub use $exported as $name;
    )*};
}

with_target!($
    error as log_error, warn as log_warn, info as log_info, debug as log_debug, trace as log_trace,
    enabled as log_enabled, info_span as log_info_span
);

#[cfg(test)]
mod tests {
    use super::LogTarget;

    #[test]
    fn targets_are_those_of_the_released_module_paths() {
        for (module, target) in [
            ("raftkv_node::driver::monitor", "raftkv::node::driver::monitor"),
            ("raftkv_node::lifecycle", "raftkv::node::lifecycle"),
            ("raftkv_node::lifecycle::startup::join", "raftkv::node::startup::join"),
            ("raftkv_transport", "raftkv::transport"),
            ("raftkv_replica::persist::recovery", "raftkv::persist::recovery"),
            ("raftkv_storage::disk::wal::recovery", "raftkv_storage::wal::recovery"),
            ("raftkv_frontends::resp::server", "raftkv_frontends::resp::server"),
            ("another_crate::module", "another_crate::module"),
        ] {
            assert_eq!(LogTarget::of(module).as_str(), target);
        }
    }
}
