//! The libraries that scripts can use.
