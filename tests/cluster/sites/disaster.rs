//! The loss of the main site.
