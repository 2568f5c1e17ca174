import java.io.IOException;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.Lock;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.cache.annotation.CacheEvict;
import org.springframework.cache.annotation.Cacheable;
import org.springframework.cache.annotation.EnableCaching;
import org.springframework.context.ApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.data.redis.cache.RedisCacheManager;
import org.springframework.data.redis.cache.RedisCacheWriter;
import org.springframework.data.redis.connection.RedisConnectionFactory;
import org.springframework.data.redis.connection.stream.Consumer;
import org.springframework.data.redis.connection.stream.ReadOffset;
import org.springframework.data.redis.connection.stream.StreamOffset;
import org.springframework.data.redis.core.StringRedisTemplate;
import org.springframework.data.redis.listener.ChannelTopic;
import org.springframework.data.redis.listener.RedisMessageListenerContainer;
import org.springframework.data.redis.stream.StreamMessageListenerContainer;
import org.springframework.data.redis.stream.StreamMessageListenerContainer.StreamReadRequest;
import org.springframework.integration.redis.util.RedisLockRegistry;

/** Runs counters, locks, listeners and a cache with Spring Boot and Lettuce. */
@EnableAutoConfiguration
@EnableCaching
class SpringService {
  /** A record in a database, behind the cache. */
  static class Page {
    private String text;

    @Cacheable(cacheNames = "pages", key = "'home'")
    public String read() {
      return text;
    }

    @CacheEvict(cacheNames = "pages", key = "'home'")
    public void write(String text) {
      this.text = text;
    }
  }

  @Bean
  Page page() {
    return new Page();
  }

  /** By default the cache does not wait for an eviction, so no server could promise its effect. */
  @Bean
  RedisCacheManager cacheManager(RedisConnectionFactory connections) {
    RedisCacheWriter writer = RedisCacheWriter.create(connections, it -> it.immediateWrites());
    return RedisCacheManager.builder(writer).build();
  }

  private static Map<String, Object> properties() {
    String addresses = String.join(",", Workloads.ADDRESSES);
    Map<String, Object> properties = new HashMap<>();
    properties.put("spring.main.banner-mode", "off");
    // Jedis puts a pool on the class path, which Spring Boot would then use for Lettuce.
    properties.put("spring.data.redis.lettuce.pool.enabled", false);
    switch (Workloads.CONNECTION) {
      case "sentinel" -> {
        properties.put("spring.data.redis.sentinel.master", "mymaster");
        properties.put("spring.data.redis.sentinel.nodes", addresses);
      }
      case "cluster" -> {
        properties.put("spring.data.redis.cluster.nodes", addresses);
        // By default, commands wait a minute for a node that has died.
        properties.put("spring.data.redis.timeout", "5s");
      }
      default -> properties.put("spring.data.redis.url", "redis://" + addresses);
    }
    return properties;
  }

  private static void addLock(String contender, RedisConnectionFactory connections) {
    RedisLockRegistry registry = new RedisLockRegistry(connections, "locks");
    Workloads.lock("lock", contender, key -> {
      Lock lock = registry.obtain(key);
      return lock.tryLock(5, TimeUnit.SECONDS) ? lock::unlock : null;
    });
  }

  /** Starts a stream consumer. Spring ends a consumer at its first error, so another follows. */
  private static void consume(StreamMessageListenerContainer<String, ?> container, String stream) {
    StreamOffset<String> offset = StreamOffset.create(stream, ReadOffset.lastConsumed());
    StreamReadRequest<String> request = StreamReadRequest.builder(offset)
        .errorHandler(error -> {
          Workloads.listenerEnded(stream, error);
          consume(container, stream);
        })
        .consumer(Consumer.from("group", "consumer"))
        .build();
    container.register(request, order -> {
      Workloads.receive(stream, (String) ((Map<?, ?>) order.getValue()).get("number"));
    });
  }

  public static void main(String[] arguments) throws IOException {
    SpringApplication application = new SpringApplication(SpringService.class);
    application.setDefaultProperties(properties());
    ApplicationContext context = application.run(arguments);
    StringRedisTemplate redis = context.getBean(StringRedisTemplate.class);
    Workloads.counters(redis.opsForValue()::increment);

    RedisConnectionFactory connections = context.getBean(RedisConnectionFactory.class);
    addLock("a", connections);
    addLock("b", connections);

    Page page = context.getBean(Page.class);
    Workloads.cache("cache", page::write, page::read);

    Workloads.sender("publish", "news", message -> redis.convertAndSend("news", message));
    context.getBean(RedisMessageListenerContainer.class).addMessageListener(
        (message, pattern) -> Workloads.receive("news", new String(message.getBody())),
        ChannelTopic.of("news"));

    Workloads.sender(
        "append", "orders", number -> redis.opsForStream().add("orders", Map.of("number", number)));
    var consumers = StreamMessageListenerContainer.create(connections);
    for (String stream : List.of("orders", "always-empty")) {
      redis.opsForStream().createGroup(stream, "group");
      consume(consumers, stream);
    }
    consumers.start();
    Workloads.run();
  }
}
