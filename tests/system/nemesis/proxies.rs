//! The `raftkv proxy` processes of a run with `--proxy`. They run on the clients' host, so network
//! faults affect only their links to the nodes.

use std::time::Duration;

use raftkv_test_support::process::proxy::Proxy;

use super::places::Places;

/// Two faults at once can stop a majority, and the recovery may then take all of
/// [`RECOVERY`](super::group::RECOVERY), which is as long as the default timeout.
const TIMEOUT_FLAG: &str = "--timeout=20s";
/// A client never gives up before its proxy does.
pub(crate) const REPLY_TIMEOUT: Duration = Duration::from_secs(40);

/// Starts a proxy that is given all members, and one that must learn them from the first.
pub(crate) fn start(places: &Places) -> Vec<Proxy> {
    let members = Vec::from_iter(places.members().iter().map(|slot| places.resp[*slot]));
    [&members[..], &members[..1]].map(|nodes| Proxy::ready(nodes, &[TIMEOUT_FLAG])).into()
}

/// Checks that the faults have made the proxies move connections, and that none was given up.
pub(crate) fn check(proxies: &[Proxy]) -> Result<(), String> {
    let [moves, resumed, disconnected] = ["moves_total", "resumed_total", "disconnected_total"]
        .map(|name| proxies.iter().map(|proxy| proxy.metric(name)).sum::<u64>());
    println!("proxies: {moves} moves, {resumed} connections resumed, {disconnected} disconnected");
    match (resumed, disconnected) {
        (0, _) => Err("no fault has affected a connection of the proxies".into()),
        (_, 0) => Ok(()),
        _ => Err("the proxies have disconnected clients".into()),
    }
}
