/* What a stamp is made of. `crdtcache.core.clock` explains these constants, and a test compares them with it. */
#ifndef CRDTCACHE_STAMPS_H
#define CRDTCACHE_STAMPS_H

#include <stdbool.h>
#include <stdint.h>

#define COUNTER_BITS 16 /* below the Unix ms */
#define STEP 64         /* between two stamps; the numbers in between are kinds and marks */
#define PIN 32
#define GUARDING 24
#define FINAL 8
#define SESSION 4

static inline int64_t stamp_ms(uint64_t stamp) { return (int64_t)(stamp >> COUNTER_BITS); }

/* 0 for a plain value. That of a value with tags is never 0. */
static inline unsigned stamp_kind(uint64_t stamp) { return stamp % STEP; }

/* `Clock.issue`. */
static inline uint64_t next_stamp(uint64_t last, int64_t now_ms)
{
    uint64_t next = (last | (STEP - 1)) + 1, wall = (uint64_t)now_ms << COUNTER_BITS;
    return wall > next ? wall : next;
}

/* Whether a touch flags a session, or sets its deadline. */
static inline bool is_touch_of_session(uint64_t touch) { return touch & SESSION || stamp_kind(touch) == FINAL; }

/* Whether this is the `as_of` of a load, a fill or a save. Their marks are odd (`crdtcache.core.order`). */
static inline bool has_mark(uint64_t as_of) { return as_of % 2; }

/* Whether it is that of a load. */
static inline bool has_mark_of_load(uint64_t as_of) { return stamp_kind(as_of) == STEP - 1; }

/* `crdtcache.core.order.stamp_hash`. */
static inline uint32_t stamp_hash(uint64_t stamp) { return stamp % 4294967291u; }

#endif
