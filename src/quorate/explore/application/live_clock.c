/* A preloaded library with which the search moves the clocks of running processes. live_clock.py compiles and drives it.

   QUORATE_CLOCK names a file with a `struct shared`. The library adds its offsets to the clocks, and translates the
   deadlines of timed waits back. A process also follows the monotonic offset if QUORATE_CLOCK_TIMERS is set. It then
   gets a helper thread, which ends the waits that a move has made due, and tells the search when the next one is due.
   If the value is "server", the process tells the search nothing, and its waits on conditions stay in real time.

   libfaketime cannot do this: it rereads its offset file, but does not wake a thread that is already asleep. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <linux/futex.h>
#include <poll.h>
#include <pthread.h>
#include <semaphore.h>
#include <signal.h>
#include <stdarg.h>
#include <stdatomic.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/mman.h>
#include <sys/select.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <sys/timerfd.h>
#include <threads.h>
#include <time.h>
#include <unistd.h>

#if !__GLIBC_PREREQ(2, 30) || !(defined __x86_64__ || defined __aarch64__)
#error "needs glibc 2.30 or later, on x86-64 or AArch64"
#endif

constexpr int64_t MILLISECOND = 1'000'000;
constexpr int64_t SECOND = 1000 * MILLISECOND;
constexpr int64_t SECONDS_MAX = 4'000'000'000; /* Longer times are cut, so that sums of nanoseconds cannot overflow. */
constexpr int WAITERS_MAX = 1024;
#define WAKE_SIGNAL (SIGRTMIN + 9)

/* Declares `real`, the C library's function. Other libraries may call us before our constructor has run. */
#define REAL(name) \
    static typeof(name) *real; \
    if (!real) real = dlsym(RTLD_NEXT, #name)

/* Times are in nanoseconds. _Shared in live_clock.py has the same layout. */
static struct shared {
    _Atomic int64_t wall_offset;
    _Atomic int64_t monotonic_offset;
    _Atomic int64_t horizon; /* The search must not skip beyond this monotonic time. It resets this at each move. */
    _Atomic int32_t moves; /* A futex, which the search increments and wakes after each move. */
    _Atomic int32_t has_hidden_timer; /* Whether a process has a timer that a move cannot fire. */
} unmoved, *shared = &unmoved;

static bool has_timers, is_server;
static typeof(clock_gettime) *real_clock_gettime;

/* ---- Clocks */

/* This does not use dlsym, which allocates memory, because allocators such as jemalloc read the clock as they start. */
static long system_call(long number, long a, long b, long c, long d, long e, long f) {
#ifdef __x86_64__
    register long r10 __asm__("r10") = d, r8 __asm__("r8") = e, r9 __asm__("r9") = f;
    long result;
    __asm__ volatile("syscall"
                     : "=a"(result)
                     : "a"(number), "D"(a), "S"(b), "d"(c), "r"(r10), "r"(r8), "r"(r9)
                     : "rcx", "r11", "memory");
#else
    register long x8 __asm__("x8") = number, result __asm__("x0") = a, x1 __asm__("x1") = b, x2 __asm__("x2") = c;
    register long x3 __asm__("x3") = d, x4 __asm__("x4") = e, x5 __asm__("x5") = f;
    __asm__ volatile("svc 0" : "+r"(result) : "r"(x8), "r"(x1), "r"(x2), "r"(x3), "r"(x4), "r"(x5) : "memory");
#endif
    long status = result;
    if (status >= 0 || status < -4095) return status;
    errno = -status;
    return -1;
}

static int64_t nanoseconds(const struct timespec *time) {
    return time->tv_sec > SECONDS_MAX ? SECONDS_MAX * SECOND : time->tv_sec * SECOND + time->tv_nsec;
}

static struct timespec timespec_of(int64_t time) {
    return time < 0 ? (struct timespec){0} : (struct timespec){time / SECOND, time % SECOND};
}

static int64_t offset_of(clockid_t clock) {
    switch (clock) {
    case CLOCK_REALTIME:
    case CLOCK_REALTIME_COARSE:
        return shared->wall_offset;
    case CLOCK_MONOTONIC:
    case CLOCK_MONOTONIC_COARSE:
    case CLOCK_MONOTONIC_RAW:
    case CLOCK_BOOTTIME:
        return has_timers ? shared->monotonic_offset : 0;
    default:
        return 0;
    }
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    int status = real_clock_gettime ? real_clock_gettime(clock, time)
                                    : system_call(SYS_clock_gettime, clock, (long)time, 0, 0, 0, 0);
    if (status == 0) *time = timespec_of(nanoseconds(time) + offset_of(clock));
    return status;
}

static int64_t now(clockid_t clock) {
    struct timespec time;
    clock_gettime(clock, &time);
    return nanoseconds(&time);
}

int gettimeofday(struct timeval *time, void *zone) {
    if (zone) system_call(SYS_gettimeofday, 0, (long)zone, 0, 0, 0, 0);
    struct timeval *volatile wanted = time; /* The header claims that it is never null, but the kernel allows that. */
    int64_t present = now(CLOCK_REALTIME);
    if (wanted) *wanted = (struct timeval){present / SECOND, present % SECOND / 1000};
    return 0;
}

time_t time(time_t *result) {
    time_t seconds = now(CLOCK_REALTIME) / SECOND;
    if (result) *result = seconds;
    return seconds;
}

int timespec_get(struct timespec *time, int base) {
    return base == TIME_UTC && clock_gettime(CLOCK_REALTIME, time) == 0 ? base : 0;
}

/* Files keep their real times, or reloaders would see them change. The exception is the change time of a deleted file,
   through which a worker of gunicorn 20 reports that it is alive. */
static int with_moved_change_time(int status, struct stat64 *file) {
    if (status == 0 && file->st_nlink == 0) file->st_ctime += shared->wall_offset / SECOND;
    return status;
}

int fstat64(int descriptor, struct stat64 *file) {
    return with_moved_change_time(system_call(SYS_fstat, descriptor, (long)file, 0, 0, 0, 0), file);
}

int __fxstat64(int version, int descriptor, struct stat64 *file) { return fstat64(descriptor, file); }

/* ---- The helper thread. Deadlines are times of the moved monotonic clock. */

enum state { FREE, FILLING, WAITING, INSPECTED };

static struct waiter {
    _Atomic int state;
    pid_t thread;
    pthread_cond_t *condition; /* If this is null, a signal ends the wait. */
    int64_t deadline;
    int64_t latest_end;
    int64_t offset; /* The monotonic offset for which the kernel's timeout is right. */
    sigset_t old_mask;
} waiters[WAITERS_MAX];

static _Atomic int waiters_used;
static _Atomic bool has_helper;
static __thread volatile bool was_woken __attribute__((tls_model("initial-exec")));

static bool change_state(struct waiter *waiter, int from, int to) {
    return atomic_compare_exchange_strong(&waiter->state, &from, to);
}

static void note_hidden_timer(void) {
    if (!is_server) shared->has_hidden_timer = true;
}

static void limit_horizon(int64_t time) {
    if (is_server) return;
    int64_t horizon = shared->horizon;
    while (time < horizon && !atomic_compare_exchange_weak(&shared->horizon, &horizon, time)) continue;
}

static void note_wake(int number) { was_woken = true; }

/* A program may have reset all signals, and ours would then end it. */
static bool handles_wake_signal(void) {
    struct sigaction action;
    return sigaction(WAKE_SIGNAL, nullptr, &action) == 0 && action.sa_handler == note_wake;
}

/* Ends the wait if it is overdue. Returns the nanoseconds until it needs another look. */
static int64_t inspect(struct waiter *waiter) {
    limit_horizon(waiter->latest_end);
    if (waiter->offset == shared->monotonic_offset) return INT64_MAX;
    int64_t left = waiter->deadline - now(CLOCK_MONOTONIC);
    if (left > 0) return left;
    if (waiter->condition) pthread_cond_broadcast(waiter->condition);
    else if (handles_wake_signal()) system_call(SYS_tgkill, getpid(), waiter->thread, WAKE_SIGNAL, 0, 0, 0);
    else note_hidden_timer();
    return 20 * MILLISECOND; /* The thread misses the call if it is not asleep yet. */
}

static void *help(void *unused) {
    for (;;) {
        int32_t moves = shared->moves;
        int64_t pause = 3600 * SECOND;
        for (struct waiter *waiter = waiters; waiter < waiters + waiters_used; waiter++) {
            if (!change_state(waiter, WAITING, INSPECTED)) continue;
            int64_t next_look = inspect(waiter);
            waiter->state = WAITING;
            if (next_look < pause) pause = next_look;
        }
        struct timespec timeout = timespec_of(pause);
        system_call(SYS_futex, (long)&shared->moves, FUTEX_WAIT, moves, (long)&timeout, 0, 0);
    }
    return unused;
}

static void start_helper(void) {
    sigset_t all, old;
    pthread_t thread;
    sigaction(WAKE_SIGNAL, &(struct sigaction){.sa_handler = note_wake, .sa_flags = SA_ONSTACK}, nullptr);
    sigfillset(&all);
    pthread_sigmask(SIG_SETMASK, &all, &old);
    if (pthread_create(&thread, nullptr, help, nullptr) != 0) note_hidden_timer();
    pthread_sigmask(SIG_SETMASK, &old, nullptr);
}

static struct waiter *free_waiter(void) {
    for (int index = 0; index < WAITERS_MAX; index++) {
        if (!change_state(&waiters[index], FREE, FILLING)) continue;
        int used = waiters_used;
        while (used <= index && !atomic_compare_exchange_weak(&waiters_used, &used, index + 1)) continue;
        return &waiters[index];
    }
    note_hidden_timer();
    return nullptr;
}

/* Registers a wait. The result may be null. */
static struct waiter *begin_wait(int64_t deadline, pthread_cond_t *condition) {
    int64_t offset = shared->monotonic_offset, length = deadline - now(CLOCK_MONOTONIC);
    if (!has_timers || length <= 0 || (is_server && condition)) return nullptr;
    /* A skip may extend a wait by an eighth, so that one skip can serve several timers. */
    int64_t latest_end = deadline + length / 8;
    limit_horizon(latest_end);
    if (!atomic_exchange(&has_helper, true)) start_helper();
    struct waiter *waiter = free_waiter();
    if (!waiter) return nullptr;
    waiter->thread = gettid();
    waiter->condition = condition;
    waiter->deadline = deadline;
    waiter->latest_end = latest_end;
    waiter->offset = offset;
    if (!condition) {
        sigset_t wake;
        sigemptyset(&wake);
        sigaddset(&wake, WAKE_SIGNAL);
        pthread_sigmask(SIG_UNBLOCK, &wake, &waiter->old_mask);
    }
    waiter->state = WAITING;
    return waiter;
}

static void end_wait(void *registered) {
    struct waiter *waiter = registered;
    if (!waiter) return;
    int error = errno;
    /* After a fork in a signal handler, the child finds the waiter free. */
    while (!change_state(waiter, WAITING, FILLING) && waiter->state != FREE) sched_yield();
    /* This system call also delivers a late signal, which could otherwise interrupt the program's next call. */
    if (!waiter->condition) pthread_sigmask(SIG_SETMASK, &waiter->old_mask, nullptr);
    waiter->state = FREE;
    errno = error;
}

static void attach(const char *variable) {
    const char *path = getenv(variable), *timers = getenv("QUORATE_CLOCK_TIMERS");
    bool writes = timers && strcmp(timers, "server") != 0;
    int file = path ? open(path, (writes ? O_RDWR : O_RDONLY) | O_CLOEXEC) : -1;
    if (file < 0) return;
    void *memory = mmap(nullptr, sizeof *shared, PROT_READ | (writes ? PROT_WRITE : 0), MAP_SHARED, file, 0);
    close(file);
    if (memory == MAP_FAILED) return;
    shared = memory;
    has_timers = timers != nullptr;
    is_server = !writes;
}

static void forget_parent(void) {
    for (int index = 0; index < waiters_used; index++) waiters[index].state = FREE;
    has_helper = false;
    /* Quorate's servers are forked from a process that has got its variables only after its start. */
    if (shared == &unmoved) attach("QUORATE_FORKED_CLOCK");
}

__attribute__((constructor)) static void start(void) {
    real_clock_gettime = dlsym(RTLD_NEXT, "clock_gettime");
    attach("QUORATE_CLOCK");
    pthread_atfork(nullptr, nullptr, forget_parent);
}

/* ---- Timed waits */

static int64_t after(int64_t length) { return now(CLOCK_MONOTONIC) + length; }

static int64_t at(clockid_t clock, const struct timespec *time) { return after(nanoseconds(time) - now(clock)); }

/* Returns a deadline as a time of the kernel's monotonic clock. */
static struct timespec for_kernel(int64_t deadline) { return timespec_of(deadline - offset_of(CLOCK_MONOTONIC)); }

static int milliseconds(struct timespec length) { return (nanoseconds(&length) + MILLISECOND - 1) / MILLISECOND; }

/* Evaluates a call that waits until `time`, and repeats it if the helper has interrupted it. The call can use `left`,
   the remaining time, and `until`, the deadline on the kernel's monotonic clock. */
#define WAIT(time, call) \
    ({ \
        int64_t deadline = (time); \
        long result; \
        do { \
            was_woken = false; \
            struct waiter *waiter = begin_wait(deadline, nullptr); \
            struct timespec left = timespec_of(deadline - now(CLOCK_MONOTONIC)), until = for_kernel(deadline); \
            (void)left, (void)until; \
            pthread_cleanup_push(end_wait, waiter); \
            result = (call); \
            pthread_cleanup_pop(true); \
        } while (result < 0 && errno == EINTR && was_woken); \
        result; \
    })

int pthread_cond_clockwait(pthread_cond_t *condition, pthread_mutex_t *mutex, clockid_t clock,
                           const struct timespec *time) {
    REAL(pthread_cond_clockwait);
    int64_t deadline = at(clock, time);
    struct waiter *waiter = begin_wait(deadline, condition);
    struct timespec until = for_kernel(deadline);
    int error;
    pthread_cleanup_push(end_wait, waiter);
    error = real(condition, mutex, CLOCK_MONOTONIC, &until);
    pthread_cleanup_pop(true);
    if (error != 0 || now(CLOCK_MONOTONIC) < deadline) return error;
    /* This thread may have consumed a real signal, which a thread that times out must leave to the others. */
    pthread_cond_signal(condition);
    return ETIMEDOUT;
}

int pthread_cond_timedwait(pthread_cond_t *condition, pthread_mutex_t *mutex, const struct timespec *time) {
    bool is_monotonic = condition->__data.__wrefs & 2; /* glibc has no function that returns a condition's clock. */
    return pthread_cond_clockwait(condition, mutex, is_monotonic ? CLOCK_MONOTONIC : CLOCK_REALTIME, time);
}

int cnd_timedwait(cnd_t *condition, mtx_t *mutex, const struct timespec *time) {
    int error = pthread_cond_timedwait((pthread_cond_t *)condition, (pthread_mutex_t *)mutex, time);
    return error == 0 ? thrd_success : error == ETIMEDOUT ? thrd_timedout : thrd_error;
}

int pthread_mutex_clocklock(pthread_mutex_t *mutex, clockid_t clock, const struct timespec *time) {
    REAL(pthread_mutex_clocklock);
    struct timespec until = timespec_of(nanoseconds(time) - offset_of(clock));
    return real(mutex, clock, &until);
}

int pthread_mutex_timedlock(pthread_mutex_t *mutex, const struct timespec *time) {
    return pthread_mutex_clocklock(mutex, CLOCK_REALTIME, time);
}

int sem_clockwait(sem_t *semaphore, clockid_t clock, const struct timespec *time) {
    REAL(sem_clockwait);
    return WAIT(at(clock, time), real(semaphore, CLOCK_MONOTONIC, &until));
}

int sem_timedwait(sem_t *semaphore, const struct timespec *time) {
    return sem_clockwait(semaphore, CLOCK_REALTIME, time);
}

static bool is_valid(const struct timespec *time) {
    return time->tv_sec >= 0 && time->tv_nsec >= 0 && time->tv_nsec < SECOND;
}

int nanosleep(const struct timespec *length, struct timespec *rest) {
    REAL(nanosleep);
    return is_valid(length) ? WAIT(after(nanoseconds(length)), real(&left, rest)) : real(length, rest);
}

int clock_nanosleep(clockid_t clock, int flags, const struct timespec *time, struct timespec *rest) {
    REAL(clock_nanosleep);
    if (!is_valid(time) || clock == CLOCK_PROCESS_CPUTIME_ID || clock < 0) return real(clock, flags, time, rest);
    bool is_absolute = flags & TIMER_ABSTIME;
    struct timespec length = is_absolute ? timespec_of(nanoseconds(time) - now(clock)) : *time;
    return nanosleep(&length, is_absolute ? nullptr : rest) == 0 ? 0 : errno;
}

int thrd_sleep(const struct timespec *length, struct timespec *rest) { return nanosleep(length, rest); }

int usleep(useconds_t microseconds) {
    struct timespec length = timespec_of(microseconds * 1000LL);
    return nanosleep(&length, nullptr);
}

unsigned sleep(unsigned seconds) {
    struct timespec length = {seconds, 0};
    return nanosleep(&length, &length) == 0 ? 0 : length.tv_sec;
}

/* Returns the signal mask for a call that sets its own, in `copy`. */
static const sigset_t *wakeable(const sigset_t *mask, sigset_t *copy) {
    if (!mask) return nullptr;
    *copy = *mask;
    sigdelset(copy, WAKE_SIGNAL);
    return copy;
}

int ppoll(struct pollfd *descriptors, nfds_t count, const struct timespec *length, const sigset_t *mask) {
    REAL(ppoll);
    sigset_t copy;
    if (!length) return real(descriptors, count, nullptr, mask);
    return WAIT(after(nanoseconds(length)), real(descriptors, count, &left, wakeable(mask, &copy)));
}

int poll(struct pollfd *descriptors, nfds_t count, int timeout) {
    struct timespec length = timespec_of(timeout * MILLISECOND);
    return ppoll(descriptors, count, timeout < 0 ? nullptr : &length, nullptr);
}

int __poll_chk(struct pollfd *descriptors, nfds_t count, int timeout, size_t size) {
    if (size / sizeof *descriptors < count) abort();
    return poll(descriptors, count, timeout);
}

int pselect(int count, fd_set *reads, fd_set *writes, fd_set *errors, const struct timespec *length,
            const sigset_t *mask) {
    REAL(pselect);
    sigset_t copy;
    if (!length) return real(count, reads, writes, errors, nullptr, mask);
    return WAIT(after(nanoseconds(length)), real(count, reads, writes, errors, &left, wakeable(mask, &copy)));
}

int select(int count, fd_set *reads, fd_set *writes, fd_set *errors, struct timeval *timeout) {
    if (!timeout) return pselect(count, reads, writes, errors, nullptr, nullptr);
    struct timespec length = {timeout->tv_sec, timeout->tv_usec * 1000};
    int64_t end = after(nanoseconds(&length));
    int ready = pselect(count, reads, writes, errors, &length, nullptr);
    struct timespec rest = timespec_of(end - now(CLOCK_MONOTONIC));
    *timeout = (struct timeval){rest.tv_sec, rest.tv_nsec / 1000};
    return ready;
}

int epoll_pwait(int descriptor, struct epoll_event *events, int count, int timeout, const sigset_t *mask) {
    REAL(epoll_pwait);
    sigset_t copy;
    if (timeout <= 0) return real(descriptor, events, count, timeout, mask);
    return WAIT(after(timeout * MILLISECOND), real(descriptor, events, count, milliseconds(left), wakeable(mask, &copy)));
}

int epoll_wait(int descriptor, struct epoll_event *events, int count, int timeout) {
    return epoll_pwait(descriptor, events, count, timeout, nullptr);
}

int epoll_pwait2(int descriptor, struct epoll_event *events, int count, const struct timespec *length,
                 const sigset_t *mask) {
    if (!length) return epoll_pwait(descriptor, events, count, -1, mask);
    return epoll_pwait(descriptor, events, count, length->tv_sec >= INT_MAX / 1000 ? INT_MAX : milliseconds(*length), mask);
}

/* The kernel fires the following timers in real time, so silence must not be skipped once a program has set one. */
static void note_kernel_timer(bool is_armed) {
    if (has_timers && is_armed) note_hidden_timer();
}

unsigned alarm(unsigned seconds) {
    REAL(alarm);
    note_kernel_timer(seconds != 0);
    return real(seconds);
}

int setitimer(__itimer_which_t kind, const struct itimerval *timer, struct itimerval *old) {
    REAL(setitimer);
    note_kernel_timer(kind == ITIMER_REAL && timer && timerisset(&timer->it_value));
    return real(kind, timer, old);
}

int timer_settime(timer_t id, int flags, const struct itimerspec *timer, struct itimerspec *old) {
    /* Before glibc 2.36, dlsym may return an older version of this function, which has another type of id. */
    typeof(timer_settime) *real = dlvsym(RTLD_NEXT, "timer_settime", "GLIBC_2.3.3");
    if (!real) real = dlsym(RTLD_NEXT, "timer_settime");
    note_kernel_timer(nanoseconds(&timer->it_value) != 0);
    return real(id, flags, timer, old);
}

int sigtimedwait(const sigset_t *signals, siginfo_t *information, const struct timespec *length) {
    REAL(sigtimedwait);
    note_kernel_timer(length && nanoseconds(length) != 0);
    return real(signals, information, length);
}

/* An absolute time is on the moved clock, so it is turned into a relative one. */
int timerfd_settime(int descriptor, int flags, const struct itimerspec *timer, struct itimerspec *old) {
    REAL(timerfd_settime);
    int64_t time = nanoseconds(&timer->it_value);
    note_kernel_timer(time != 0);
    if (time == 0 || !(flags & TFD_TIMER_ABSTIME)) return real(descriptor, flags, timer, old);
    /* The timer's clock is not known here, but no machine has been up for half as long as Unix time has run. */
    clockid_t clock = time > now(CLOCK_REALTIME) / 2 ? CLOCK_REALTIME : CLOCK_MONOTONIC;
    int64_t left = time - now(clock);
    return real(descriptor, 0, &(struct itimerspec){timer->it_interval, timespec_of(left > 0 ? left : 1)}, old);
}

/* The standard libraries of Rust and C++, and Abseil, wait on futexes through this function. */
long syscall(long number, ...) {
    long a[6];
    va_list arguments;
    va_start(arguments, number);
    for (int index = 0; index < 6; index++) a[index] = va_arg(arguments, long);
    va_end(arguments);

    if (number == SYS_clock_gettime) return clock_gettime(a[0], (struct timespec *)a[1]);
    int operation = (int)a[1] & FUTEX_CMD_MASK;
    const struct timespec *time = (const struct timespec *)a[3];
    if (number == SYS_futex && operation == FUTEX_WAIT && time) {
        return WAIT(after(nanoseconds(time)), system_call(number, a[0], a[1], a[2], (long)&left, 0, 0));
    }
    if (number == SYS_futex && operation == FUTEX_WAIT_BITSET && time) {
        clockid_t clock = a[1] & FUTEX_CLOCK_REALTIME ? CLOCK_REALTIME : CLOCK_MONOTONIC;
        long on_monotonic_clock = a[1] & ~FUTEX_CLOCK_REALTIME;
        return WAIT(at(clock, time), system_call(number, a[0], on_monotonic_clock, a[2], (long)&until, 0, a[5]));
    }
    return system_call(number, a[0], a[1], a[2], a[3], a[4], a[5]);
}

/* ---- For the search */

/* Makes the helpers of all processes look at a clock's new offsets, and publish its horizon again. */
void quorate_clock_moved(struct shared *clock) {
    clock->moves++;
    system_call(SYS_futex, (long)&clock->moves, FUTEX_WAKE, INT_MAX, 0, 0, 0);
}
