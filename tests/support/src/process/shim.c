/* LD_PRELOAD library that skews a node's wall clock, slows its syncs and routes its connections.
 *
 * The settings come from a memory-mapped file, so reading them needs no system call. The monotonic
 * clock is left alone, because the kernel guarantees that it never jumps. */
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <dlfcn.h>
#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/socket.h>
#include <time.h>
#include <unistd.h>

struct trouble {
  volatile int64_t clock_ms; /* how far ahead the clock is */
  volatile int64_t sync_ms;  /* the extra time that each sync takes */
  volatile int64_t stall_ms; /* how long the event loop stalls after it has read its clocks */
};

static const struct trouble none;
static const struct trouble *trouble = &none;

__attribute__((constructor)) static void begin(void) {
  const char *path = getenv("NEMESIS_TROUBLE");
  int file = path ? open(path, O_RDONLY | O_CLOEXEC) : -1;
  if (file < 0) return;
  void *mapped = mmap(NULL, sizeof(struct trouble), PROT_READ, MAP_SHARED, file, 0);
  if (mapped != MAP_FAILED) trouble = mapped;
  close(file);
}

static int64_t monotonic_ms(void) {
  struct timespec now;
  clock_gettime(CLOCK_MONOTONIC, &now);
  return (int64_t)now.tv_sec * 1000 + now.tv_nsec / 1000000;
}

/* Ends early when the delay is lowered. Reads the clock, because sleeps overrun under load. */
static void wait_for_disk(void) {
  const struct timespec step = {.tv_nsec = 1000 * 1000};
  const int64_t start = monotonic_ms();
  while (trouble->sync_ms > 0 && monotonic_ms() - start <= trouble->sync_ms) nanosleep(&step, NULL);
}

int fdatasync(int file) {
  static int (*real)(int);
  if (!real) real = dlsym(RTLD_NEXT, "fdatasync");
  wait_for_disk();
  return real(file);
}

int fsync(int file) {
  static int (*real)(int);
  if (!real) real = dlsym(RTLD_NEXT, "fsync");
  wait_for_disk();
  return real(file);
}

int msync(void *start, size_t length, int flags) {
  static int (*real)(void *, size_t, int);
  if (!real) real = dlsym(RTLD_NEXT, "msync");
  wait_for_disk();
  return real(start, length, flags);
}

/* Connects from the address in NEMESIS_SOURCE, by which a proxy on loopback identifies the node.
 * A connection to the host in NEMESIS_REMOTE goes to the relay on 127.0.0.2 instead. */
int connect(int file, const struct sockaddr *to, socklen_t length) {
  static int (*real)(int, const struct sockaddr *, socklen_t);
  if (!real) real = dlsym(RTLD_NEXT, "connect");
  const char *source = getenv("NEMESIS_SOURCE");
  if (source && to->sa_family == AF_INET) {
    struct sockaddr_in from = {.sin_family = AF_INET, .sin_addr.s_addr = inet_addr(source)};
    if (bind(file, (struct sockaddr *)&from, sizeof from) < 0) return -1;
  }
  const char *remote = getenv("NEMESIS_REMOTE");
  if (remote && to->sa_family == AF_INET) {
    struct sockaddr_in relay = *(const struct sockaddr_in *)to;
    if (relay.sin_addr.s_addr == inet_addr(remote)) {
      relay.sin_addr.s_addr = inet_addr("127.0.0.2");
      return real(file, (struct sockaddr *)&relay, sizeof relay);
    }
  }
  return real(file, to, length);
}

int clock_gettime(clockid_t clock, struct timespec *time) {
  static int (*real)(clockid_t, struct timespec *);
  if (!real) real = dlsym(RTLD_NEXT, "clock_gettime");
  int result = real(clock, time);
  if (result == 0 && clock == CLOCK_REALTIME) {
    int64_t ns = time->tv_nsec + trouble->clock_ms % 1000 * 1000000;
    time->tv_sec += trouble->clock_ms / 1000;
    if (ns < 0) { ns += 1000000000; time->tv_sec -= 1; }
    if (ns >= 1000000000) { ns -= 1000000000; time->tv_sec += 1; }
    time->tv_nsec = ns;
  }
  if (clock == CLOCK_BOOTTIME && trouble->stall_ms > 0) usleep(trouble->stall_ms * 1000);
  return result;
}
