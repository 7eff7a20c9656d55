/* The plain lookups and writes of a node, without a Python frame. `crdtcache.cache.shortcuts` explains the design.
 *
 * A function here that returns NULL without an exception declines: nothing has changed, and the Python method runs.
 */
#ifndef CRDTCACHE_FRONT_H
#define CRDTCACHE_FRONT_H

#include "parts.h"
#include "format.h"
#include <structmember.h>

typedef struct {
    PyObject_HEAD
    PyObject *acquire, *release, *settle;
    int depth;
    bool is_in_debt; /* a batch of writes waits for `settle` */
    uint64_t turns;  /* grows when the lock is taken, and when it becomes free */
} Lock;

#define BATCH 1024

typedef struct { PyObject *key; Entry entry; bool was_evicted; } Displaced;

/* The writes that are in the table, and that Python has not seen yet. */
typedef struct {
    int count, displaced_count;
    PyObject *keys[BATCH];
    uint64_t stamps[BATCH], as_ofs[BATCH];
    Displaced displaced[2 * BATCH]; /* evicted entries, and replaced ones other than own values */
} Batch;

/* The numbers of `crdtcache.core.batches.Terms`. */
typedef struct {
    unsigned long long origin, last, step, oldest_victim, newest_victim, least_as_of, longest_load;
    long long largest_victim, most_ghost_bytes;
    int shift, evictions, forgets, frees_bytes, keeps_values;
} Terms;

/* The first ones are the arguments of `Front`, and are described where Python passes them. */
enum { LOCK, FORMAT, SAME_PROCESS, MISSING, DEFAULT_TTL, VERSION, LOOK, OPEN, AS_KEY, SPAN_OF, BEGIN, MAKE_ROOM,
       GIVEN, TIME_GLOBALS = GIVEN, TIME_NAME, ASLEEP_NAME, TABLE, SPECIAL, WATCHED, HEARD, DRIVER, RANDOM, LAST_TTL, OBJECTS };

typedef struct {
    PyObject_HEAD
    PyObject *objects[OBJECTS];
    long long longest_key, largest_value, default_span, last_span;
    double jitter;
    unsigned char tagged; /* the first byte of a value with tags */
    int has_system_clock, patience;
    /* front.c */
    int64_t seen_ms, offset_ms; /* the system's clock at the last `LOOK`, and its correction */
    unsigned long long lease_ms;
    uint64_t seen_turn;
    /* lookups.c */
    int is_follower;
    char renews; /* `[]` may have to renew a stale value, so Python does it */
    long long until_sample; /* `crdtcache.cache.hot_keys.Countdown` */
    unsigned long long hits, misses;
    /* writes.c */
    Terms terms;
    uint64_t terms_turn; /* the terms hold while the lock has this number of turns */
    int served, pause;
    Batch *batch;
} Front;

#define LOCK_OF(front) ((Lock *)(front)->objects[LOCK])
#define FORMAT_OF(front) ((Format *)(front)->objects[FORMAT])

extern PyTypeObject LockType, FrontType, ShortcutType, CachedCallType;

static inline bool succeeded(PyObject *result)
{
    Py_XDECREF(result);
    return result != NULL;
}

/* The table; NULL if it is switched off, and in a child process that has not noticed its fork yet. */
static inline Table *table_of(const Front *front)
{
    bool is_same_process = *(volatile char *)PyMemoryView_GET_BUFFER(front->objects[SAME_PROCESS])->buf;
    return is_same_process ? (Table *)front->objects[TABLE] : NULL;
}

/* front.c */
bool front_now(Front *front, int64_t *now_ms); /* may run Python code; false with an exception */
bool is_plain_key(PyObject *key, long long longest);

/* lookups.c */
PyObject *front_get(Front *front, PyObject *key); /* MISSING for a miss */
bool front_is_fresh(Front *front, PyObject *key, int64_t stale_ms, double share); /* false if it is not certain */
PyObject *front_contains(Front *front, PyObject *key);

/* writes.c */
PyObject *front_set(Front *front, PyObject *key, PyObject *value, PyObject *ttl, bool wants_version);
PyObject *front_put_loaded(Front *front, PyObject *arguments);
PyObject *front_allow(Front *front, PyObject *arguments);
PyObject *front_batch(Front *front, PyObject *unused);
PyObject *front_end_batch(Front *front, PyObject *unused);

#endif
