//! Subscriber counts of this node and its peers.
