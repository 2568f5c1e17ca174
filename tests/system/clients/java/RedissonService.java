import java.io.IOException;
import java.time.Duration;
import java.util.concurrent.TimeUnit;
import org.redisson.Redisson;
import org.redisson.api.RLock;
import org.redisson.api.RSemaphore;
import org.redisson.api.RTopic;
import org.redisson.api.RedissonClient;
import org.redisson.config.Config;

/** Runs counters, a lock, a semaphore and a topic listener with Redisson. */
final class RedissonService {
  private RedissonService() {}

  private static RedissonClient connect() {
    String[] urls = Workloads.ADDRESSES.stream().map("redis://"::concat).toArray(String[]::new);
    Config config = new Config();
    switch (Workloads.CONNECTION) {
      case "sentinel" ->
          config.useSentinelServers().setMasterName("mymaster").addSentinelAddress(urls);
      // After a change of leader, Redisson replaces its connections to the new leader, and by
      // default resends the scripts that were in flight on them.
      case "cluster" -> config.useClusterServers().addNodeAddress(urls).setRetryAttempts(0);
      default -> config.useSingleServer().setAddress(urls[0]);
    }
    return Redisson.create(config);
  }

  private static void addLocks(String contender, RedissonClient client) {
    Workloads.lock("lock", contender, key -> {
      RLock lock = client.getLock(key);
      return lock.tryLock(5, TimeUnit.SECONDS) ? lock::unlock : null;
    });
    Workloads.lock("semaphore", contender, key -> {
      RSemaphore semaphore = client.getSemaphore(key);
      semaphore.trySetPermits(1);
      return semaphore.tryAcquire(Duration.ofSeconds(5)) ? semaphore::release : null;
    });
  }

  public static void main(String[] arguments) throws IOException {
    RedissonClient client = connect();
    Workloads.counters(key -> client.getAtomicLong(key).incrementAndGet());
    addLocks("a", client);
    addLocks("b", connect());
    RTopic topic = client.getTopic("news");
    Workloads.sender("publish", "news", topic::publish);
    topic.addListener(String.class, (channel, message) -> Workloads.receive("news", message));
    Workloads.run();
  }
}
