# nutcracker (twemproxy) spreads keys over two raftkv clusters. See docs/reference/shards.md.
#
# To try it, run each line in its own terminal, and connect to port 6380:
#   raftkv dev --routing forward --data-dir data/shard1
#   raftkv dev --routing forward --data-dir data/shard2 --resp-port 7011 --http-port 8011 --grpc-port 9011
#   /usr/sbin/haproxy -f docs/deploy/sharding/haproxy.cfg
#   /usr/sbin/nutcracker -c docs/deploy/sharding/nutcracker.yml -a 127.0.0.1 -o /dev/stderr -p data/nutcracker.pid
#
# Run both proxies on each application host. nutcracker 0.5.0 closes the connection on a command that it lacks,
# such as HELLO, CLIENT, SELECT, INFO, RENAME and most added since Redis 7.0. ZUNION, ZINTER and ZDIFF can reach
# the wrong shard even with a hash tag; use their STORE forms.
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
