import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.io.PrintStream;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.Consumer;
import java.util.function.Function;
import java.util.function.Supplier;

/**
 * Runs a service's workloads until standard input closes, and prints their operations in the format
 * of services/history.rs.
 */
final class Workloads {
  /** Is "address", "sentinel" or "cluster", and says what {@link #ADDRESSES} lead to. */
  static final String CONNECTION = System.getenv("CONNECTION");

  static final List<String> ADDRESSES = List.of(System.getenv("ADDRESSES").split(","));

  private static final int COUNTERS = 4;
  private static final long REST_MILLIS = 10;
  private static final long HOLD_MILLIS = 30;
  private static final PrintStream OUTPUT = System.out;
  private static final List<Runnable> STEPS = new ArrayList<>();

  /** Counts the lines of standard input. Each round has its own locks. */
  private static final AtomicInteger ROUND = new AtomicInteger();

  /** A lock, or a semaphore with one permit. */
  interface Locks {
    /** Returns the action that releases the lock, or null if it stayed taken for a while. */
    Runnable tryAcquire(String key) throws InterruptedException;
  }

  private Workloads() {}

  /**
   * Adds workloads that each increment a key of their own. The first is often busy when a fault
   * comes, and the last is nearly always idle.
   */
  static void counters(Function<String, Long> increment) {
    for (int number = 0; number < COUNTERS; number++) {
      String name = "counter-" + number;
      long restMillis = number * number * REST_MILLIS;
      add("increment", name, () -> {
        record("increment", name, () -> increment.apply(name));
        sleep(restMillis);
      });
    }
  }

  /** Adds a contender for the round's lock of this kind. */
  static void lock(String kind, String contender, Locks locks) {
    String name = kind + "-" + contender;
    add("hold", name, () -> hold(name, kind + "-" + ROUND.get(), locks));
  }

  private static void hold(String name, String key, Locks locks) {
    long start = System.nanoTime();
    Runnable release;
    try {
      release = locks.tryAcquire(key);
    } catch (InterruptedException | RuntimeException error) {
      print("acquire", name, start, describe(error));
      return;
    }
    if (release != null) {
      record("hold", name, () -> sleep(HOLD_MILLIS), key);
      record("release", name, release, key);
      sleep(HOLD_MILLIS);
    }
  }

  /** Adds a workload that sends 1, 2, 3 and so on. The operation is "publish" or "append". */
  static void sender(String operation, String name, Consumer<String> send) {
    AtomicInteger sent = new AtomicInteger();
    add("receive", name, () -> {
      String message = String.valueOf(sent.incrementAndGet());
      record(operation, name, () -> send.accept(message), message);
    });
  }

  /** Reports a message that a listener has received. */
  static void receive(String name, String message) {
    print("receive", name, System.nanoTime(), message);
  }

  /** Reports that the library has given up a listener. */
  static void listenerEnded(String name, Throwable error) {
    print("listen", name, System.nanoTime(), describe(error));
  }

  /** Adds a workload that changes a value, and must see the change in its next read. */
  static void cache(String name, Consumer<String> write, Supplier<String> read) {
    AtomicInteger written = new AtomicInteger();
    add("refresh", name, () -> record("refresh", name, () -> {
      String value = String.valueOf(written.incrementAndGet());
      write.accept(value);
      return value.equals(read.get()) ? "fresh" : "stale";
    }));
  }

  /** Like {@link #cache}, but reads until it sees the change. A lost invalidation stops it. */
  static void clientSideCache(String name, Supplier<Long> increment, Supplier<String> read) {
    add("refresh", name, () -> record("refresh", name, () -> {
      for (long value = increment.get(); Long.parseLong(read.get()) < value; ) {
        sleep(REST_MILLIS);
      }
      return "fresh";
    }));
  }

  /** Repeats each workload's step in a thread of its own. */
  static void run() throws IOException {
    STEPS.forEach(Workloads::repeat);
    BufferedReader input = new BufferedReader(new InputStreamReader(System.in));
    while (input.readLine() != null) {
      ROUND.incrementAndGet();
    }
    // Shutdown hooks would close the clients while the workloads still use them.
    synchronized (OUTPUT) {
      Runtime.getRuntime().halt(0);
    }
  }

  /** Repeats a step in a new thread. */
  static void repeat(Runnable step) {
    new Thread(() -> {
      while (true) {
        step.run();
        sleep(REST_MILLIS);
      }
    }).start();
  }

  private static void add(String operation, String name, Runnable step) {
    OUTPUT.println("expect " + operation + " " + name);
    STEPS.add(step);
  }

  private static void record(String operation, String name, Runnable call, String result) {
    record(operation, name, () -> {
      call.run();
      return result;
    });
  }

  private static void record(String operation, String name, Callable<Object> call) {
    long start = System.nanoTime();
    try {
      print(operation, name, start, call.call());
    } catch (Exception error) {
      print(operation, name, start, describe(error));
    }
  }

  private static void print(String operation, String name, long start, Object result) {
    OUTPUT.println(operation + " " + name + " " + start + " " + System.nanoTime() + " " + result);
  }

  private static String describe(Throwable error) {
    StringBuilder text = new StringBuilder("error");
    for (Throwable cause = error; cause != null; cause = cause.getCause()) {
      text.append(' ').append(cause);
    }
    return text.toString().replace('\n', ' ');
  }

  private static void sleep(long millis) {
    try {
      Thread.sleep(millis);
    } catch (InterruptedException error) {
      throw new IllegalStateException(error);
    }
  }
}
