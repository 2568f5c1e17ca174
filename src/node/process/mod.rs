//! The resources of the process: its clocks, its CPU time, its I/O threads and its service manager.

pub(crate) mod clock;
pub(crate) mod cpu_probe;
pub(crate) mod host;
pub(crate) mod io_threads;
mod supervisor;
