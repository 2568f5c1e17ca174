//! Finds the masters of a Redis Cluster in CLUSTER NODES.
//!
//! The view with the highest configuration epoch names the masters. A failover needs the votes of
//! most of them, so it cannot go unnoticed while all of them confirm that view.

use std::collections::BTreeMap;
use std::net::IpAddr;

use anyhow::{Context, ensure};

use super::layout::{Layout, Shard, Slots};
use super::probes::{Probes, SERVERS_MAX};
use crate::import::source::connection::Value;
use crate::import::source::server::Address;

pub(super) struct RedisCluster {
    seed: Address,
    /// Set once all masters have answered.
    naming: Option<Naming>,
    masters: Vec<Address>,
    nodes: Vec<Address>,
}

#[derive(Clone, Debug, PartialEq)]
struct Master {
    id: String,
    slots: Slots,
    address: Option<Address>,
}

/// One node's reply to CLUSTER NODES.
#[derive(Clone, Debug, Default)]
struct NodeView {
    /// The masters that have slots, ordered by their first slot.
    masters: Vec<Master>,
    nodes: Vec<Address>,
    epoch: u64,
    has_failed_master: bool,
    is_migrating: bool,
}

/// The host at which a node is reached: the values of `cluster-preferred-endpoint-type`.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Naming {
    Ip,
    Hostname,
    /// The host that was asked, such as a load balancer with one port for each node.
    SameHost,
}

impl Naming {
    /// Returns the namings to try, beginning with the one that CLUSTER SLOTS gives to clients.
    fn candidates(seed: &Address, probes: &mut Probes) -> &'static [Self] {
        let slots = probes.call(seed, &[b"CLUSTER", b"SLOTS"]).unwrap_or(Value::Null);
        match slots.items().first().and_then(|range| range.items().get(2)?.items().first()) {
            Some(Value::Null) => &[Self::SameHost, Self::Hostname, Self::Ip],
            // Certificates usually name the host.
            Some(host) if host.text().parse::<IpAddr>().is_ok() && !probes.uses_tls() => {
                &[Self::Ip, Self::Hostname]
            }
            _ => &[Self::Hostname, Self::Ip],
        }
    }
}

/// Parses `IP:PORT@BUS_PORT[,HOSTNAME]`.
fn parse_address(text: &str, asked: &Address, naming: Naming) -> Option<Address> {
    let mut parts = text.split(',');
    let (ip, port) = parts.next()?.split('@').next()?.rsplit_once(':')?;
    let name = parts.next().filter(|name| !name.is_empty() && !name.contains('='));
    let host = match naming {
        Naming::Ip => ip,
        Naming::Hostname => name.unwrap_or(ip),
        Naming::SameHost => "",
    };
    asked.reported(host, port)
}

impl NodeView {
    fn parse(text: &str, asked: &Address, naming: Naming) -> Option<Self> {
        let mut view = Self::default();
        for line in text.lines().filter(|line| !line.is_empty()) {
            let words: Vec<&str> = line.split_ascii_whitespace().collect();
            let [id, address, flags, _, _, _, epoch, _, ranges @ ..] = &words[..] else {
                return None;
            };
            let address = parse_address(address, asked, naming);
            view.nodes.extend(address.clone());
            let mut slots = Slots::new();
            for &range in ranges {
                let (first, last) = range.split_once('-').unwrap_or((range, range));
                match range.starts_with('[') {
                    true => view.is_migrating = true,
                    false => slots.push(first.parse().ok()?..=last.parse().ok()?),
                }
            }
            if !slots.is_empty() {
                slots.sort_by_key(|range| *range.start());
                view.epoch = view.epoch.max(epoch.parse().ok()?);
                view.has_failed_master |= flags.split(',').any(|flag| flag == "fail");
                view.masters.push(Master { id: (*id).to_owned(), slots, address });
            }
        }
        view.masters.sort_by_key(|master| *master.slots[0].start());
        (view.masters.len() <= SERVERS_MAX).then_some(view)
    }

    fn of(node: &Address, probes: &mut Probes, naming: Naming) -> anyhow::Result<Self> {
        let reply = probes.call(node, &[b"CLUSTER", b"NODES"]);
        let reply = reply.context("cannot list the Redis Cluster's shards with CLUSTER NODES")?;
        Self::parse(reply.text(), node, naming)
            .with_context(|| format!("the reply of {node} to CLUSTER NODES is malformed"))
    }

    fn agrees<T: PartialEq>(&self, other: &Self, on: fn(&Master) -> &T) -> bool {
        self.masters.iter().map(on).eq(other.masters.iter().map(on))
    }
}

impl RedisCluster {
    pub(super) fn new(seed: Address) -> Self {
        Self { seed, naming: None, masters: Vec::new(), nodes: Vec::new() }
    }

    pub(super) fn locate(&mut self, probes: &mut Probes) -> anyhow::Result<Layout> {
        if let Some(naming) = self.naming {
            return self.locate_by(naming, probes);
        }
        // The importer may be in another network than the clients.
        let mut first_error = None;
        for &naming in Naming::candidates(&self.seed, probes) {
            (self.masters, self.nodes) = Default::default();
            match self.locate_by(naming, probes) {
                Ok(layout) => {
                    self.naming = Some(naming);
                    return Ok(layout);
                }
                Err(error) => _ = first_error.get_or_insert(error),
            }
        }
        Err(first_error.expect("there is a candidate"))
    }

    fn locate_by(&mut self, naming: Naming, probes: &mut Probes) -> anyhow::Result<Layout> {
        let mut views = BTreeMap::new();
        for master in &self.masters {
            views.insert(master.clone(), NodeView::of(master, probes, naming));
        }
        let newest = match views.values().flatten().max_by_key(|view| view.epoch) {
            Some(view) => view.clone(),
            None => self.ask_any_node(probes, naming)?,
        };
        ensure!(!newest.masters.is_empty(), "the Redis Cluster at {} has no slots", self.seed);
        self.masters = newest.masters.iter().filter_map(|it| it.address.clone()).collect();
        self.nodes = newest.nodes.iter().take(SERVERS_MAX).cloned().collect();
        // The same for whichever node the URL names.
        let import_id = self.nodes.iter().min().unwrap_or(&self.seed).import_id();
        let mut layout =
            Layout { shards: Vec::new(), doubt: None, is_resharding: false, import_id };
        for Master { slots, address, .. } in newest.masters.clone() {
            let shard = format!("the Redis Cluster's master of slot {}", slots[0].start());
            let address = address.with_context(|| format!("{shard} has no address"))?;
            let is_taken = layout.shards.iter().any(|other| other.address == address);
            ensure!(!is_taken, "{shard} has the address of another master, {address}");
            let view =
                views.remove(&address).unwrap_or_else(|| NodeView::of(&address, probes, naming));
            let view = view.with_context(|| format!("cannot read {shard}"))?;
            let info = probes.info(&address)?;
            layout.is_resharding |= view.is_migrating || !view.agrees(&newest, |it| &it.slots);
            if view.has_failed_master || info.is_replica() || !view.agrees(&newest, |it| &it.id) {
                layout.doubt = Some("the Redis Cluster is replacing a master".to_owned());
            }
            layout.shards.push(Shard { slots, ..Shard::new(address, info) });
        }
        if layout.is_resharding {
            layout.doubt = Some("the Redis Cluster is moving slots between its shards".to_owned());
        }
        Ok(layout)
    }

    fn ask_any_node(&self, probes: &mut Probes, naming: Naming) -> anyhow::Result<NodeView> {
        let mut others = self.nodes.iter().filter(|node| !self.masters.contains(node));
        let view = others
            .find_map(|node| NodeView::of(node, probes.unless_failing(node).ok()?, naming).ok());
        view.map_or_else(|| NodeView::of(&self.seed, probes, naming), Ok)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn view_has_the_masters_in_slot_order_at_addresses_that_the_importer_can_reach() {
        let text = "b 10.0.0.2:7001@17001,two.example master,fail - 0 0 7 connected 100-16383\n\
                    c 10.0.0.3:7002@17002,,shard-id=x slave b 0 0 9 connected\n\
                    a 127.0.0.1:7000@17000 myself,master - 0 0 1 connected 0-98 99 [99->-b]\n\
                    d :0@0 master,noaddr - 0 0 8 disconnected\n";
        let asked = Address { host: "redis.example".into(), port: 7000 };
        let masters = |naming| {
            let view = NodeView::parse(text, &asked, naming).unwrap();
            assert!(view.is_migrating && view.has_failed_master);
            assert_eq!((view.epoch, view.nodes.len()), (7, 3));
            assert_eq!(view.masters[0].slots, [0..=98, 99..=99]);
            view.masters.into_iter().map(|it| it.address.unwrap().to_string()).collect::<Vec<_>>()
        };
        assert_eq!(masters(Naming::Ip), ["redis.example:7000", "10.0.0.2:7001"]);
        assert_eq!(masters(Naming::Hostname), ["redis.example:7000", "two.example:7001"]);
        assert!(
            NodeView::parse("a :1@2 master - 0 0 1 connected 0-99999", &asked, Naming::Ip)
                .is_none()
        );
    }
}
