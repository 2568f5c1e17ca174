//! Script settings and statistics, shared with the script thread.
