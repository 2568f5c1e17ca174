//! Environment variables that are ignored for certain values.

/// Returns the name of a port's environment variable, unless it holds a service link. Kubernetes
/// and Docker set `RAFTKV_HTTP_PORT=tcp://10.0.0.1:8001` for a service named raftkv-http. That is
/// the port of the service, which need not be ours.
pub(crate) fn port_variable(name: &'static str) -> Option<&'static str> {
    let value = std::env::var(name).unwrap_or_default();
    let is_link = matches!(value.split_once("://"), Some(("tcp" | "udp" | "sctp", _)));
    (!is_link).then_some(name)
}

/// Returns the name of a variable, unless it is set to nothing, as templates do for "not given".
pub(crate) fn unless_empty(name: &'static str) -> Option<&'static str> {
    std::env::var_os(name).is_none_or(|value| !value.is_empty()).then_some(name)
}
