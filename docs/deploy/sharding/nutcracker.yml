# nutcracker (twemproxy) spreads keys over two raftkv clusters. See docs/scaling.md.
raftkv:
  listen: 127.0.0.1:6380
  redis: true
  # These three settings and the server names decide where each key lives. Never change them.
  hash: murmur
  hash_tag: "{}"
  distribution: ketama
  # Ejecting a shard would send its keys to the other one, which lacks their values.
  auto_eject_hosts: false
  # A single connection per shard keeps each client's pipelined commands in order.
  server_connections: 1
  # In milliseconds. Above raftkv's own request timeout, whose errors say more.
  timeout: 20000
  # address:port:weight name. Each address is a listener in haproxy.cfg.
  servers:
    - 127.0.0.1:6381:1 shard1
    - 127.0.0.1:6382:1 shard2
