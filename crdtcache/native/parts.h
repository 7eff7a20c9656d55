/* What the files of the table use of each other. Other files need only `table.h`. */
#ifndef CRDTCACHE_PARTS_H
#define CRDTCACHE_PARTS_H

#include "shared_memory.h"
#include "table.h"

#ifdef __GNUC__
#define PREFETCH(address) __builtin_prefetch(address)
#else
#define PREFETCH(address) ((void)0)
#endif

#define CHUNK_BITS 9 /* records are allocated 512 at a time, so growth never copies them */
#define CHUNK_MASK ((1u << CHUNK_BITS) - 1)

static inline Record *record_at(const Table *table, Number number)
{
    return (Record *)(table->chunks[number >> CHUNK_BITS] + (number & CHUNK_MASK) * table->record_size);
}

/* `record_at` in a loop over all numbers, upwards (`step` 1) or downwards (-1). It prefetches what comes soon. */
static inline Record *record_in_scan(const Table *table, Number number, int step, bool reads_keys)
{
    Number far = number + 64 * step, near = number + 24 * step; /* below 1, they wrap around */
    if (far - 1 < table->count) {
        PREFETCH(record_at(table, far));
        PREFETCH((char *)record_at(table, far) + 64);
        if (reads_keys)
            PREFETCH(record_at(table, near)->key);
    }
    return record_at(table, number);
}

static inline PyObject *record_former(const Record *record) { return record->has_annex ? record->annex->former : NULL; }

/* snapshot.c */
extern PyTypeObject SnapshotType;
PyObject *snapshot_take(Table *table, PyObject *arguments, PyObject *keywords);
void snapshots_copy(Table *table, Number number); /* before the key of this record changes, or its links do */
void snapshots_detach(Table *table);              /* before all records are freed */

static inline void links_change(Table *table, Order order, const Record *record, Links neighbours)
{
    if ((order == BY_USE || order == BY_ARRIVAL) && table->snapshots != NULL) {
        snapshots_copy(table, record->number);
        snapshots_copy(table, neighbours.earlier);
        snapshots_copy(table, neighbours.later);
    }
}

/* Put a record that is in no list of this order between two neighbours. NO_RECORD stands for an end of the list. */
static inline void list_insert(Table *table, List *list, Order order, Record *record, Links between)
{
    links_change(table, order, record, between);
    record->links[order] = between;
    *(between.earlier ? &record_at(table, between.earlier)->links[order].later : &list->first) = record->number;
    *(between.later ? &record_at(table, between.later)->links[order].earlier : &list->last) = record->number;
}

static inline void list_append(Table *table, List *list, Order order, Record *record)
{
    list_insert(table, list, order, record, (Links){list->last, NO_RECORD});
}

static inline void list_remove(Table *table, List *list, Order order, Record *record)
{
    Links links = record->links[order];
    links_change(table, order, record, links);
    *(links.earlier ? &record_at(table, links.earlier)->links[order].later : &list->first) = links.later;
    *(links.later ? &record_at(table, links.later)->links[order].earlier : &list->last) = links.earlier;
}

/* records.c */
int records_load_salt(void);
int records_open(Table *table);
void records_close(Table *table);
Record *records_add(Table *table, PyObject *key);
void records_prefetch(const Table *table, PyObject *key, bool is_soon); /* its bucket, or soon its record; for a str */
void records_remove(Table *table, Record *record);
int keys_append(Table *table, PyObject *keys, List list, Order order, bool backwards, Py_ssize_t most);

/* entries.c */
int entry_parse(PyObject *tuple, Entry *entry);
PyObject *entry_tuple(const Entry *entry);
PyObject *record_entry(const Record *record);
PyObject *record_visible(const Record *record);
int number_parse(PyObject *object, uint64_t *number);
PyObject *raise_key_error(PyObject *key);
bool has_arguments(const char *name, Py_ssize_t given, Py_ssize_t least, Py_ssize_t most);

/* budget.c */
int64_t budget_count(Table *table, uint64_t state, int64_t weights, int sign);
int64_t budget_live(const Table *table);
int64_t budget_value_bytes(const Table *table);
bool budget_is_filled(const Table *table, int64_t eighths);

/* order.c */
void order_enter(Table *table, Record *record, bool used);
void order_show(Table *table, Record *record);
bool order_hide(Table *table, Record *record, bool evicted);
void order_hide_all(Table *table);
void order_promote(Table *table, Record *record);
void order_grew(Table *table, int64_t count, int64_t size);
void order_inherit(Table *table, Record *record, bool used);
void order_demote(Table *table, Record *record);
void order_mark_session_new(Table *table, Record *record);
void order_make_old(Table *table, int64_t count);
bool order_is_used(const Table *table, const Record *record);

/* expiry.c */
int expiry_reserve(Table *table);
void expiry_set(Table *table, Record *record, uint64_t expires, bool is_scheduled);
List *expiry_list(Table *table, const Record *record);
void expiry_reset(Table *table);
static inline bool expiry_may_be_due(const Table *table, uint64_t now_ms) { return table->earliest_ms <= now_ms; }
PyObject *expiry_due(Table *table, uint64_t now_ms, Py_ssize_t most);

/* digest.c */
typedef struct { uint64_t delta; uint16_t leaf; } Difference;
int digest_load_hash(void);
uint64_t digest_hash(const void *bytes, size_t size, uint64_t seed);
unsigned char *digest_write_key(unsigned char *end, PyObject *key);
int digest_open(Table *table);
void digest_reset(Table *table);
int digest_compare(const Table *table, PyObject *key, const Record *current, const Entry *entry, Difference *difference);
void digest_follow(Table *table, Record *record, Difference difference, int arrivals);
List *digest_list(Table *table, const Record *record);

/* changes.c */
int table_put(Table *table, PyObject *key, Record *current, const Entry *entry, bool used, int64_t *grown);
int table_show(Table *table, Record *record, PyObject *entry);
bool table_hide(Table *table, Record *record);
void table_hide_all(Table *table);
int table_rebuild(Table *table, bool forget);

/* prefixes.c */
PyObject *key_named(PyObject *key);
void prefixes_change(Table *table, PyObject *key, bool is_new); /* `Prefixes.change`; it runs no Python code */
PyObject *prefixes_hide_cleared(Table *table, PyObject *arguments);
PyObject *scans_begin(Table *table, PyObject *arguments);
PyObject *scans_step(Table *table, PyObject *unused);
void scans_end(Table *table);

/* value_log.c */
PyObject *index_slots(PyObject *module, PyObject *arguments);
PyObject *read_records(PyObject *module, PyObject *arguments);

/* value_log_writes.c */
PyObject *new_records(PyObject *module, PyObject *arguments);
PyObject *index_records(PyObject *module, PyObject *arguments);
PyObject *note_uses(PyObject *module, PyObject *arguments);
PyObject *held_id(PyObject *module, PyObject *arguments);
PyObject *remove_outdated(PyObject *module, PyObject *arguments);
PyObject *outdating(PyObject *module, PyObject *arguments);

/* views.c: an object that shows one part of a table. */
typedef struct {
    PyObject_HEAD
    Table *table;
    int part; /* of a `View` */
} Part;

#define TABLE_OF(part) (((Part *)(part))->table)

#define METHOD(function) ((PyCFunction)(void (*)(void))(function))

extern PyTypeObject PartType, ViewType, BudgetType, WheelType, DigestType;

#endif
