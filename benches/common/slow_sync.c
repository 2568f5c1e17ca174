/* Runs a program with slower syncs: slow_sync COUNTERS PROGRAM [ARGUMENT...]
 *
 * A seccomp filter hands each fsync, fdatasync and msync to a supervisor process, which waits and
 * then lets the call continue. Unlike LD_PRELOAD, this also works for Go programs, which make their
 * system calls without libc. It needs Linux 5.19 and no privileges. The program keeps this
 * process's id, and the supervisor ends with it.
 *
 * COUNTERS is a file of 24 bytes: the number of delayed calls, their total delay in ns, and the
 * delay of each further call in ns. The caller sets the last, and may change it at any time. */
#define _GNU_SOURCE
#include <err.h>
#include <errno.h>
#include <fcntl.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <pthread.h>
#include <signal.h>
#include <stdatomic.h>
#include <stddef.h>
#include <stdint.h>
#include <sys/ioctl.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

/* The number of syncs of one program that can wait at the same time. */
enum { THREADS = 16 };

static struct { _Atomic uint64_t calls, delay_ns, wanted_ns; } *counters;
static int listener;

static uint64_t now_ns(void) {
  struct timespec now;
  clock_gettime(CLOCK_MONOTONIC, &now);
  return (uint64_t)now.tv_sec * 1000000000 + now.tv_nsec;
}

static void *supervise(void *unused) {
  for (;;) {
    struct seccomp_notif call = {0};
    if (ioctl(listener, SECCOMP_IOCTL_NOTIF_RECV, &call) < 0) {
      /* A signal interrupted the caller, which will call again. */
      if (errno == ENOENT || errno == EINTR) continue;
      err(1, "cannot receive a sync");
    }
    const uint64_t start = now_ns(), ns = counters->wanted_ns;
    const struct timespec delay = {.tv_sec = ns / 1000000000, .tv_nsec = ns % 1000000000};
    nanosleep(&delay, NULL);
    counters->delay_ns += now_ns() - start;
    counters->calls++;
    struct seccomp_notif_resp reply = {.id = call.id, .flags = SECCOMP_USER_NOTIF_FLAG_CONTINUE};
    ioctl(listener, SECCOMP_IOCTL_NOTIF_SEND, &reply);
  }
  return unused;
}

static int install_filter(void) {
  struct sock_filter rules[] = {
      BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr)),
      BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_fsync, 3, 0),
      BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_fdatasync, 2, 0),
      BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_msync, 1, 0),
      BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),
      BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_USER_NOTIF),
  };
  struct sock_fprog filter = {.len = sizeof rules / sizeof *rules, .filter = rules};
  /* Without WAIT_KILLABLE_RECV, each of Go's preemption signals would start the delay again. */
  const int flags = SECCOMP_FILTER_FLAG_NEW_LISTENER | SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV;
  if (prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) < 0) return -1;
  return syscall(SYS_seccomp, SECCOMP_SET_MODE_FILTER, flags, &filter);
}

int main(int count, char **args) {
  if (count < 3) errx(2, "usage: slow_sync COUNTERS PROGRAM [ARGUMENT...]");
  const int file = open(args[1], O_RDWR | O_CLOEXEC);
  counters = mmap(NULL, sizeof *counters, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
  if (counters == MAP_FAILED) err(1, "cannot map %s", args[1]);
  if ((listener = install_filter()) < 0) err(1, "cannot install a seccomp filter");

  const pid_t program = getpid(), supervisor = fork();
  if (supervisor < 0) err(1, "cannot fork");
  if (supervisor > 0) {
    execvp(args[2], args + 2);
    err(1, "cannot run %s", args[2]);
  }
  if (prctl(PR_SET_PDEATHSIG, SIGKILL) < 0 || getppid() != program) return 1;
  /* By default a sleep may take 50 microseconds longer. */
  prctl(PR_SET_TIMERSLACK, 1);
  for (int started = 1; started < THREADS; started++) {
    pthread_t thread;
    if (pthread_create(&thread, NULL, supervise, NULL) != 0) errx(1, "cannot start a thread");
  }
  supervise(NULL);
}
