//! Time and memory budget of library functions.
