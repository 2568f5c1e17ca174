//! Exchange of subscriber counts between nodes.
