//! The switch of sites.
