import java.io.IOException;
import java.util.Set;
import java.util.stream.Collectors;
import redis.clients.jedis.HostAndPort;
import redis.clients.jedis.JedisPubSub;
import redis.clients.jedis.RedisClient;
import redis.clients.jedis.RedisClusterClient;
import redis.clients.jedis.RedisSentinelClient;
import redis.clients.jedis.UnifiedJedis;
import redis.clients.jedis.builders.AbstractClientBuilder;
import redis.clients.jedis.csc.CacheConfig;
import redis.clients.jedis.exceptions.JedisException;

/** Runs counters, a subscriber and a client-side cache with Jedis. */
final class JedisService {
  private JedisService() {}

  private static AbstractClientBuilder<?, ? extends UnifiedJedis> builder() {
    Set<HostAndPort> addresses =
        Workloads.ADDRESSES.stream().map(HostAndPort::from).collect(Collectors.toSet());
    return switch (Workloads.CONNECTION) {
      case "sentinel" -> RedisSentinelClient.builder().masterName("mymaster").sentinels(addresses);
      case "cluster" -> RedisClusterClient.builder().nodes(addresses);
      default -> RedisClient.builder().hostAndPort(addresses.iterator().next());
    };
  }

  /** Returns when the connection is lost, because Jedis does not subscribe again by itself. */
  private static void subscribe(UnifiedJedis client) {
    JedisPubSub subscriber = new JedisPubSub() {
      @Override
      public void onMessage(String channel, String message) {
        Workloads.receive(channel, message);
      }
    };
    try {
      client.subscribe(subscriber, "news");
    } catch (JedisException error) {
      System.err.println(error);
    }
  }

  public static void main(String[] arguments) throws IOException {
    UnifiedJedis client = builder().build();
    Workloads.counters(client::incr);
    Workloads.sender("publish", "news", message -> client.publish("news", message));
    UnifiedJedis cached = builder().cacheConfig(CacheConfig.builder().build()).build();
    Workloads.clientSideCache("cache", () -> client.incr("page"), () -> cached.get("page"));
    Workloads.repeat(() -> subscribe(client));
    Workloads.run();
  }
}
