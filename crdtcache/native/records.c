/* The records of a table, and the hash index that finds them by key.
 *
 * The records are dense: the last one moves into the place of one that is forgotten. So a table that shrinks gives its
 * memory back. The index grows and shrinks by one bucket at a time, so no call rehashes the whole table.
 * Source: Litwin, "Linear Hashing: A New Tool for File and Table Addressing" (1980).
 */
#include "parts.h"

#define LEAST_BUCKETS 16
#define MOST_RECORDS (UINT32_MAX / 2)
#define MAX_KEY_DEPTH 4
#define LEAST_SKIPS 4096

/* It differs between processes, as the hash of a str does. So nobody can choose ints that share a bucket. */
static uint64_t salt;

int records_load_salt(void)
{
    PyObject *text = PyUnicode_FromString("salt");
    if (text == NULL)
        return -1;
    salt = (uint64_t)PyObject_Hash(text);
    Py_DECREF(text);
    return 0;
}

static bool is_key_within(PyObject *key, int depth)
{
    if (!PyTuple_CheckExact(key))
        return PyUnicode_CheckExact(key) || PyBytes_CheckExact(key) || PyLong_CheckExact(key);
    for (Py_ssize_t i = 0; depth && i < PyTuple_GET_SIZE(key); i++)
        if (!is_key_within(PyTuple_GET_ITEM(key, i), depth - 1))
            return false;
    return depth > 0;
}

bool is_key(PyObject *key) { return is_key_within(key, MAX_KEY_DEPTH); }

/* The hash of an int is the int itself, so its bits are mixed. */
static int hash_key(PyObject *key, uint32_t *mixed)
{
    Py_hash_t hash = PyUnicode_CheckExact(key) ? PyUnicode_Type.tp_hash(key) : PyObject_Hash(key);
    uint64_t bits = ((uint64_t)hash ^ salt) * 0x9E3779B97F4A7C15u;
    *mixed = (uint32_t)((bits ^ bits >> 32) * 0x9E3779B97F4A7C15u >> 32);
    return hash == -1 ? -1 : 0;
}

static Number *bucket_of(const Table *table, uint32_t hash)
{
    size_t position = hash & table->bucket_mask;
    return &table->buckets[position < table->bucket_count ? position : position & table->bucket_mask >> 1];
}

static bool is_same_text(PyObject *one, PyObject *other)
{
    size_t length = (size_t)PyUnicode_GET_LENGTH(one), width = PyUnicode_KIND(one);
    return length == (size_t)PyUnicode_GET_LENGTH(other) && width == PyUnicode_KIND(other)
           && memcmp(PyUnicode_DATA(one), PyUnicode_DATA(other), length * width) == 0;
}

int table_find(Table *table, PyObject *key, Record **found)
{
    uint32_t hash;
    *found = NULL;
    if (hash_key(key, &hash) < 0)
        return -1;
    for (Number number = *bucket_of(table, hash); number;) {
        Record *record = record_at(table, number);
        number = record->chain;
        if (record->hash != hash)
            continue;
        int equal = record->key == key;
        if (!equal && PyUnicode_CheckExact(key)) {
            equal = PyUnicode_CheckExact(record->key) && is_same_text(key, record->key);
        } else if (!equal) {
            uint64_t changes = table->changes;
            PyObject *current = Py_NewRef(record->key);
            equal = PyObject_RichCompareBool(current, key, Py_EQ);
            Py_DECREF(current);
            if (equal < 0)
                return -1;
            if (table->changes != changes) { /* by `__eq__`, or by another thread meanwhile: begin again */
                number = *bucket_of(table, hash);
                continue;
            }
        }
        if (equal) {
            *found = record;
            break;
        }
    }
    return 0;
}

void records_prefetch(const Table *table, PyObject *key, bool is_soon)
{
    uint32_t hash;
    hash_key(key, &hash);
    const Number *bucket = bucket_of(table, hash);
    if (is_soon && *bucket != NO_RECORD)
        PREFETCH(record_at(table, *bucket));
    else
        PREFETCH(bucket);
}

/* Put the records of a chain into the buckets where they belong now. */
static void index_chain(Table *table, Number number)
{
    while (number) {
        Record *record = record_at(table, number);
        Number *bucket = bucket_of(table, record->hash);
        number = record->chain;
        record->chain = *bucket;
        *bucket = record->number;
    }
}

static bool resize_buckets(Table *table, size_t room)
{
    Number *buckets = PyMem_Realloc(table->buckets, room * sizeof(Number));
    if (buckets != NULL) {
        table->buckets = buckets;
        table->bucket_room = room;
    }
    return buckets != NULL;
}

/* Keep five buckets for four records. Without memory for more, the chains only become longer. */
static void grow_index(Table *table)
{
    for (int step = 0; step < 2 && table->bucket_count < (size_t)table->count + table->count / 4; step++) {
        if (table->bucket_count == table->bucket_room && !resize_buckets(table, table->bucket_room / 4 * 5))
            return;
        if (table->bucket_count > table->bucket_mask)
            table->bucket_mask = 2 * table->bucket_mask + 1;
        Number *split = &table->buckets[table->bucket_count & table->bucket_mask >> 1], chain = *split;
        *split = table->buckets[table->bucket_count++] = NO_RECORD;
        PREFETCH(record_at(table, split[LEAST_BUCKETS / 2])); /* for a later split */
        index_chain(table, chain);
    }
}

static void shrink_index(Table *table)
{
    while (table->bucket_count > 2 * (size_t)table->count + LEAST_BUCKETS) {
        Number chain = table->buckets[--table->bucket_count];
        if (table->bucket_count == table->bucket_mask / 2 + 1)
            table->bucket_mask /= 2;
        index_chain(table, chain);
    }
    if (table->bucket_room > 2 * table->bucket_count)
        resize_buckets(table, table->bucket_count / 4 * 5);
}

int records_open(Table *table)
{
    table->buckets = PyMem_Calloc(LEAST_BUCKETS, sizeof(Number));
    if (table->buckets == NULL) {
        PyErr_NoMemory();
        return -1;
    }
    table->bucket_count = table->bucket_room = LEAST_BUCKETS;
    table->bucket_mask = LEAST_BUCKETS - 1;
    return 0;
}

/* Forget all records. The other parts must be reset by the caller. */
void records_close(Table *table)
{
    char **chunks = table->chunks;
    snapshots_detach(table);
    for (Number number = 1; number <= table->count; number++) {
        Record *record = record_at(table, number);
        Py_DECREF(record->key); /* keys and values have no finalizers: see `entry_parse` */
        Py_DECREF(record_value(record));
        if (record->has_annex) {
            Py_XDECREF(record->annex->former);
            PyMem_Free(record->annex);
        }
    }
    while (table->chunk_count)
        PyMem_Free(chunks[--table->chunk_count]);
    PyMem_Free(chunks);
    table->chunks = NULL;
    table->chunk_room = table->count = 0;
    table->arrivals = (List){NO_RECORD, NO_RECORD};
    table->changes++;
    if (table->buckets != NULL) {
        table->bucket_count = LEAST_BUCKETS;
        table->bucket_mask = LEAST_BUCKETS - 1;
        memset(table->buckets, 0, LEAST_BUCKETS * sizeof(Number));
        shrink_index(table);
    }
}

static bool add_chunk(Table *table)
{
    if (table->chunk_count == table->chunk_room) {
        size_t room = 2 * table->chunk_room + 4;
        char **chunks = PyMem_Realloc(table->chunks, room * sizeof(char *));
        if (chunks == NULL)
            return false;
        table->chunks = chunks;
        table->chunk_room = room;
    }
    char *chunk = PyMem_Malloc(table->record_size << CHUNK_BITS);
    if (chunk != NULL)
        table->chunks[table->chunk_count++] = chunk;
    return chunk != NULL;
}

/* A record for a key that has none, with the value None and zeros. NULL with an exception. */
Record *records_add(Table *table, PyObject *key)
{
    uint32_t hash;
    Number number = table->count + 1;
    if (hash_key(key, &hash) < 0)
        return NULL;
    if (number > MOST_RECORDS || (number >> CHUNK_BITS == table->chunk_count && !add_chunk(table))) {
        PyErr_NoMemory();
        return NULL;
    }
    Record *record = record_at(table, number);
    Number *bucket = bucket_of(table, hash);
    *record = (Record){.key = Py_NewRef(key), .value = Py_NewRef(Py_None), .hash = hash, .chain = *bucket};
    if (table->is_sieve)
        record->links[BY_HAND] = (Links){NO_RECORD, NO_RECORD};
    record->number = *bucket = table->count = number;
    table->changes++;
    list_append(table, &table->arrivals, BY_ARRIVAL, record);
    grow_index(table);
    return record;
}

/* Where the index refers to `record`. */
static Number *reference_to(Table *table, const Record *record)
{
    Number *reference = bucket_of(table, record->hash);
    while (*reference != record->number)
        reference = &record_at(table, *reference)->chain;
    return reference;
}

static void relink(Table *table, List *list, Order order, Record *record)
{
    list_insert(table, list, order, record, record->links[order]);
}

/* Move a record into the place of one that is gone. */
static void move_record(Table *table, const Record *from, Record *to)
{
    Number number = *reference_to(table, from) = to->number;
    memcpy(to, from, table->record_size);
    to->number = number;
    relink(table, &table->arrivals, BY_ARRIVAL, to);
    if (to->group != HIDDEN)
        relink(table, &table->groups[to->group], BY_USE, to);
    if (to->group != HIDDEN && !is_apart(to->group) && table->is_sieve)
        relink(table, &table->queues[to->side], BY_HAND, to);
    if (to->ring != NO_RING)
        relink(table, expiry_list(table, to), BY_EXPIRY, to);
    if (table->tree != NULL)
        relink(table, digest_list(table, to), BY_DIGEST, to);
}

/* Forget a record that is in no list but that of arrivals, and has no former entry. */
void records_remove(Table *table, Record *record)
{
    snapshots_copy(table, record->number);
    snapshots_copy(table, table->count);
    Py_DECREF(record->key);
    Py_DECREF(record_value(record));
    if (record->has_annex)
        PyMem_Free(record->annex);
    list_remove(table, &table->arrivals, BY_ARRIVAL, record);
    *reference_to(table, record) = record->chain;
    if (record->number != table->count)
        move_record(table, record_at(table, table->count), record);
    table->count--;
    table->changes++;
    if (table->chunk_count > (table->count >> CHUNK_BITS) + 2) /* one is in reserve, for a table at its limit */
        PyMem_Free(table->chunks[--table->chunk_count]);
    shrink_index(table);
}

/* Append the keys of a list of records to `keys`, until that has `most`. It runs no Python code.
 * A scan may have a million records left to hide. So a call that wants only some keys gives up after many of those. */
int keys_append(Table *table, PyObject *keys, List list, Order order, bool backwards, Py_ssize_t most)
{
    Py_ssize_t skips_left = Py_MAX(most, LEAST_SKIPS);
    for (Number number = backwards ? list.last : list.first; number && skips_left && PyList_GET_SIZE(keys) < most;) {
        Record *record = record_at(table, number);
        if (order == BY_USE && !record_is_visible(table, record))
            skips_left--;
        else if (PyList_Append(keys, record->key) < 0)
            return -1;
        number = backwards ? record->links[order].earlier : record->links[order].later;
    }
    return 0;
}
