/* With LD_PRELOAD, a process tree sees a wall clock that is SHIFT_SECONDS ahead. File times stay as they are.
 * libfaketime would do this too, but it breaks Python's time.sleep. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <pthread.h>
#include <semaphore.h>
#include <sys/time.h>
#include <time.h>

/* Declares `original`, the C library's own version of a function. */
#define FIND_ORIGINAL(function) \
    static __typeof__(function) *original; \
    if (!original) original = dlsym(RTLD_NEXT, #function)

int clock_gettime(clockid_t clock, struct timespec *reading) {
    FIND_ORIGINAL(clock_gettime);
    if (original(clock, reading) != 0) return -1;
    if (clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE) reading->tv_sec += SHIFT_SECONDS;
    return 0;
}

int gettimeofday(struct timeval *reading, void *zone) {
    FIND_ORIGINAL(gettimeofday);
    if (original(reading, zone) != 0) return -1;
    reading->tv_sec += SHIFT_SECONDS;
    return 0;
}

time_t time(time_t *copy) {
    FIND_ORIGINAL(time);
    time_t seconds = original(NULL) + SHIFT_SECONDS;
    if (copy) *copy = seconds;
    return seconds;
}

/* The kernel compares a deadline with the real clock. One on the monotonic clock is far smaller, and stays as it is. */
static struct timespec unshifted(struct timespec deadline) {
    if (deadline.tv_sec > time(NULL) / 2) deadline.tv_sec -= SHIFT_SECONDS;
    return deadline;
}

int sem_timedwait(sem_t *semaphore, const struct timespec *deadline) {
    FIND_ORIGINAL(sem_timedwait);
    struct timespec real_deadline = unshifted(*deadline);
    return original(semaphore, &real_deadline);
}

int pthread_cond_timedwait(pthread_cond_t *condition, pthread_mutex_t *mutex, const struct timespec *deadline) {
    FIND_ORIGINAL(pthread_cond_timedwait);
    struct timespec real_deadline = unshifted(*deadline);
    return original(condition, mutex, &real_deadline);
}
