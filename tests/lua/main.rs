//! Lua scripting, tested in process.

mod api;
mod functions;
mod leader;
mod libraries;
mod limits;
mod sandbox;
mod scripts;
