/* The writer of shared memory, in a replica. */
#include "parts.h"

#ifdef __linux__

#include "shared_memory_file.h"

#include <pthread.h>

#define RUN_BYTES 65536

/* Copies that follow each other in the ring, and wait to be written by one system call. No slot names them yet. */
typedef struct {
    uint64_t position, size;
    int count;
    struct { Word *bucket; uint64_t slot; } copies[RUN_BYTES / sizeof(Copy)];
    char bytes[RUN_BYTES];
} Run;

static pid_t this_process; /* `getpid` is a system call, and each change of the table would make two */

static void note_process(void) { this_process = getpid(); }

/* NULL in a forked child, whose table is not the one that the followers follow. */
static SharedMemory *writer_of(const Table *table)
{
    SharedMemory *shared = (SharedMemory *)table->shared_memory;
    return shared != NULL && Py_IS_TYPE(shared, &SharedMemoryWriterType) && shared->process == this_process ? shared : NULL;
}

static void raise_floor(SharedMemory *shared, uint64_t floor)
{
    if (floor > atomic_load_explicit(&shared->header->floor, memory_order_relaxed)) {
        atomic_store(&shared->header->floor, floor);
        atomic_thread_fence(memory_order_seq_cst);
    }
}

/* Give some memory below the floor back, unless newer copies lie there already. */
static void free_chunks(SharedMemory *shared, uint64_t count)
{
    if (shared->head > shared->capacity)
        shared->freed = Py_MAX(shared->freed, (shared->head - shared->capacity + CHUNK - 1) / CHUNK * CHUNK);
    for (; count > 0 && shared->freed + CHUNK <= atomic_load(&shared->header->floor); count--, shared->freed += CHUNK)
        if (shared->freed % shared->capacity >= filter_size(shared->buckets))
            fallocate(shared->descriptor, FALLOC_FL_PUNCH_HOLE | FALLOC_FL_KEEP_SIZE,
                      ring_offset(shared->buckets) + shared->freed % shared->capacity, CHUNK);
}

/* Changes push the oldest copies out of the ring, and followers must ask for these again. A small ring would turn within
 * seconds. So a small table gets room for outdated copies too, as soon as followers begin to ask. */
static uint64_t slack_of(const SharedMemory *shared, uint64_t value_bytes)
{
    if (value_bytes >= SMALL_TABLE)
        return 0;
    uint64_t wanted = Py_MIN(4 * value_bytes, 32 * shared->asked_bytes);
    return Py_MIN(wanted, SMALL_TABLE - value_bytes);
}

/* The memory that the ring may take beside a table with so many bytes of values. It grows only with the copies that
 * followers ask for, so values that nobody reads are not kept twice. */
static uint64_t window_of(const SharedMemory *shared, uint64_t value_bytes)
{
    uint64_t room = shared->capacity - filter_size(shared->buckets);
    return Py_MIN(room, LEAST_WINDOW + Py_MIN(value_bytes, shared->asked_bytes) + slack_of(shared, value_bytes));
}

/* The bytes of a stored value. Returns its kind, or -1 if it is not copied. `*owner` holds the bytes. */
static int describe(PyObject *value, struct iovec *content, uint64_t *number, PyObject **owner)
{
    int overflow = 0;
    *content = (struct iovec){number, 0};
    if (PyUnicode_CheckExact(value) && PyUnicode_IS_ASCII(value)) {
        *content = (struct iovec){PyUnicode_DATA(value), PyUnicode_GET_LENGTH(value)};
        return ASCII;
    }
    if (PyUnicode_CheckExact(value) && (value = *owner = PyUnicode_AsUTF8String(value)) == NULL) {
        PyErr_Clear();
        return -1;
    }
    if (PyBytes_Check(value)) {
        *content = (struct iovec){PyBytes_AS_STRING(value), PyBytes_GET_SIZE(value)};
        return *owner != NULL ? UTF8 : PyBytes_CheckExact(value) ? BYTES : PACKED;
    }
    if (value == Py_None || PyBool_Check(value))
        return value == Py_None ? NOTHING : value == Py_True ? YES : NO;
    content->iov_len = sizeof *number;
    if (PyFloat_CheckExact(value)) {
        double real = PyFloat_AS_DOUBLE(value);
        memcpy(number, &real, sizeof real);
        return REAL;
    }
    *number = PyLong_CheckExact(value) ? PyLong_AsLongLongAndOverflow(value, &overflow) : 0;
    return PyLong_CheckExact(value) && !overflow ? INTEGER : -1;
}

/* Make room for a copy. Returns its position, or 0. The ring takes no more memory than `window`. */
static uint64_t reserve(SharedMemory *shared, uint64_t size, uint64_t window)
{
    uint64_t position = shared->head;
    if (position % shared->capacity + size > shared->capacity)
        position += shared->capacity - position % shared->capacity;
    if (position % shared->capacity == 0)
        position += filter_size(shared->buckets);
    if (size > window || size > INT32_MAX / 2 || position / 8 > POSITION_MASK)
        return 0;
    shared->head = (position + size + 7) / 8 * 8;
    raise_floor(shared, shared->head > window ? shared->head - window : 0);
    free_chunks(shared, CHUNKS_FREED + size / CHUNK);
    return position;
}

/* Not through a mapping: without memory this call fails, where a store would raise SIGBUS. */
static bool write_at(SharedMemory *shared, uint64_t position, const struct iovec *parts, int count, uint64_t size)
{
    off_t offset = ring_offset(shared->buckets) + position % shared->capacity;
    return pwritev(shared->descriptor, parts, count, offset) == (ssize_t)size;
}

/* Let readers find a copy that is written, in the slot of the oldest one. */
static void fill_slot(Word *bucket, uint64_t content)
{
    Word *chosen = bucket;
    for (Word *slot = bucket; slot < bucket + WAYS; slot++)
        if (position_of(*slot) < position_of(*chosen))
            chosen = slot;
    atomic_store(chosen, content);
}

static void end_run(SharedMemory *shared, Run *run)
{
    if (run->count && write_at(shared, run->position, &(struct iovec){run->bytes, run->size}, 1, run->size))
        for (int i = 0; i < run->count; i++)
            fill_slot(run->copies[i].bucket, run->copies[i].slot);
    run->size = run->count = 0;
}

/* Write the parts of a copy, or leave them to `run` if there is one. Returns whether it could. */
static bool append(SharedMemory *shared, const Address *address, const struct iovec parts[3], uint64_t window, Run *run)
{
    uint64_t size = parts[0].iov_len + parts[1].iov_len + parts[2].iov_len;
    uint64_t position = reserve(shared, size, window);
    uint64_t slot = address->tag | position / 8;
    if (position == 0)
        return false;
    if (run != NULL && (position != run->position + run->size || run->size + size > RUN_BYTES)) {
        end_run(shared, run);
        run->position = position;
    }
    if (run == NULL || size > RUN_BYTES) {
        bool is_written = write_at(shared, position, parts, 3, size);
        if (is_written)
            fill_slot(address->bucket, slot);
        return is_written;
    }
    for (int i = 0; i < 3 && parts[i].iov_len; i++) { /* only the value can be empty */
        memcpy(run->bytes + run->size, parts[i].iov_base, parts[i].iov_len);
        run->size += parts[i].iov_len;
    }
    while (run->size % 8)
        run->bytes[run->size++] = 0;
    PREFETCH(address->bucket);
    run->copies[run->count].bucket = address->bucket;
    run->copies[run->count++].slot = slot;
    return true;
}

/* Publish a copy of `entry`, at once or at the end of `run`. Returns whether it could. */
static bool publish(SharedMemory *shared, Table *table, Address *address, Entry entry, Run *run)
{
    uint64_t number, window = window_of(shared, budget_value_bytes(table));
    PyObject *owner = NULL;
    struct iovec value = {NULL, 0};
    int kind = entry.state == DEAD ? TOMBSTONE : describe(entry.value, &value, &number, &owner);
    Copy copy = {entry.stamp, entry.origin, entry.touch, entry.toucher, entry.expires, entry.as_of,
                 (uint32_t)value.iov_len, (uint16_t)address->size, (uint16_t)kind};
    if (kind == TOMBSTONE) {
        copy.value_size = copy.key_size;
        copy.key_size = 0;
    }
    struct iovec parts[] = {{&copy, sizeof copy}, {address->bytes, address->size}, value};
    bool is_published = kind >= 0 && append(shared, address, parts, window, run);
    Py_XDECREF(owner);
    return is_published;
}

static void withdraw(SharedMemory *shared, PyObject *key)
{
    Address address;
    if (!locate(shared, key, &address)) {
        raise_floor(shared, shared->head);
        return;
    }
    for (Word *slot = address.bucket; slot < address.bucket + WAYS; slot++)
        if ((*slot & ~POSITION_MASK) == address.tag)
            atomic_store(slot, 0);
}

void shared_memory_put(Table *table, Record *record)
{
    SharedMemory *shared = writer_of(table);
    Address address;
    if (shared != NULL && record->state != LIVE)
        record->is_shared = true; /* for `shared_memory_put_change` */
    if (shared == NULL || record->state != LIVE || !record_is_visible(table, record)
        || !locate(shared, record->key, &address))
        return;
    for (Word *slot = address.bucket; slot < address.bucket + WAYS; slot++)
        if ((*slot & ~POSITION_MASK) == address.tag && position_of(*slot) >= shared->header->floor && record->is_shared)
            return;
    Entry entry;
    record_read(record, &entry);
    shared->asked_bytes += sizeof(Copy) + address.size + weight(entry.value);
    if (publish(shared, table, &address, entry, NULL))
        record->is_shared = true;
}

static void put_change(Table *table, Record *record, int64_t now_ms, Run *run)
{
    Entry entry;
    record_read(record, &entry);
    bool has_expired = entry.state <= DEAD && entry.expires && (int64_t)entry.expires <= now_ms;
    if (has_expired)
        entry.state = DEAD;
    bool is_value = entry.state == LIVE && record_is_visible(table, record);
    if (!(is_value || entry.state == DEAD) || key_named(record->key) != record->key)
        return;
    int64_t changed_ms = has_expired ? entry.expires : Py_MAX(entry.stamp, entry.touch) >> COUNTER_BITS;
    bool is_small = !is_value || weight(entry.value) <= SMALL_BYTES;
    bool is_wanted = record->is_shared || (is_small && changed_ms > now_ms - RECENT_MS);
    SharedMemory *shared = is_wanted ? writer_of(table) : NULL;
    Address address;
    if (shared != NULL && locate(shared, record->key, &address) && publish(shared, table, &address, entry, run))
        record->is_shared = true;
}

void shared_memory_put_change(Table *table, Record *record, int64_t now_ms) { put_change(table, record, now_ms, NULL); }

int shared_memory_put_changes(Table *table, PyObject *keys, int64_t now_ms)
{
    SharedMemory *shared = writer_of(table);
    if (shared == NULL)
        return 0;
    Run *run = PyList_GET_SIZE(keys) > 1 ? PyMem_Malloc(sizeof *run) : NULL;
    if (run != NULL)
        run->position = run->size = run->count = 0;
    int status = 0;
    for (Py_ssize_t i = 0; status == 0 && i < PyList_GET_SIZE(keys); i++) {
        Record *record = NULL;
        if (is_key(PyList_GET_ITEM(keys, i))) /* so no Python code runs, which could change an entry of the run */
            status = table_find(table, PyList_GET_ITEM(keys, i), &record);
        if (record != NULL)
            put_change(table, record, now_ms, run);
    }
    if (run != NULL)
        end_run(shared, run);
    PyMem_Free(run);
    return status;
}

static void raise_traceless(SharedMemory *shared, uint64_t as_of)
{
    if (as_of > shared->filter->traceless)
        shared->filter->traceless = as_of;
}

/* The registers of a counter count for its key. */
static void count_key(SharedMemory *shared, const Record *record, int sign)
{
    Address address;
    PyObject *key = key_named(record->key);
    if (!locate(shared, key, &address)) {
        if (weight(key) <= LONGEST_KEY) /* memory was short, so the filter lacks a key that readers can look for */
            raise_traceless(shared, UINT64_MAX);
        return;
    }
    for (int i = 0; i < 2; i++) {
        Count *count = &shared->filter->counts[address.counts[i]];
        if (*count < UINT8_MAX)
            atomic_store_explicit(count, *count + sign, memory_order_release);
    }
}

void shared_memory_prefetch(const Table *table, PyObject *key)
{
    const SharedMemory *shared = (SharedMemory *)table->shared_memory;
    Address address;
    bool is_mapped = writer_of(table) != NULL || (shared != NULL && Py_IS_TYPE(shared, &SharedMemoryReaderType));
    if (is_mapped && shared->filter != NULL && locate(shared, key, &address)) {
        PREFETCH(address.bucket);
        PREFETCH(&shared->filter->counts[address.counts[0]]);
    }
}

void shared_memory_add_key(Table *table, const Record *record)
{
    SharedMemory *shared = writer_of(table);
    if (shared != NULL)
        count_key(shared, record, 1);
}

void shared_memory_remove_key(Table *table, const Record *record)
{
    SharedMemory *shared = writer_of(table);
    if (shared != NULL) {
        raise_traceless(shared, record->as_of); /* first, because a reader looks at it last */
        count_key(shared, record, -1);
    }
}

/* note_clear(stamp). A load must see the clear as the latest change of a key that is deleted or absent. */
static PyObject *writer_note_clear(SharedMemory *shared, PyObject *argument)
{
    uint64_t stamp = PyLong_AsUnsignedLongLong(argument);
    if (PyErr_Occurred())
        return NULL;
    if (shared->process == this_process) {
        raise_traceless(shared, stamp);
        atomic_store(&shared->header->tombstone_floor, shared->head);
    }
    Py_RETURN_NONE;
}

static int set_word(Word *word, PyObject *value)
{
    uint64_t number = value != NULL ? PyLong_AsUnsignedLongLongMask(value) : (uint64_t)PyErr_BadArgument();
    if (PyErr_Occurred())
        return -1;
    *word = number;
    return 0;
}

static int set_clock(SharedMemory *shared, PyObject *value, void *unused) { return set_word(&shared->header->clock, value); }

static int set_trusted_until(SharedMemory *shared, PyObject *value, void *unused)
{
    return set_word(&shared->filter->trusted_until_ms, value);
}

/* put(table, key, entry or None): replace the copy under a key that has no record, such as the sum of a counter. */
static PyObject *writer_put(PyObject *self, PyObject *arguments)
{
    Table *table;
    PyObject *key, *given;
    Entry entry;
    Address address;
    if (!PyArg_ParseTuple(arguments, "O!OO:put", &TableType, &table, &key, &given)
        || (given != Py_None && entry_parse(given, &entry) < 0))
        return NULL;
    SharedMemory *shared = writer_of(table);
    if (shared != NULL && is_key(key) && locate(shared, key, &address)) {
        withdraw(shared, key);
        if (given != Py_None)
            publish(shared, table, &address, entry, NULL);
    }
    Py_RETURN_NONE;
}

void shared_memory_drop(Table *table, Record *record)
{
    SharedMemory *shared = record->is_shared ? writer_of(table) : NULL;
    record->is_shared = false;
    if (shared != NULL)
        withdraw(shared, record->key);
}

void shared_memory_drop_all(Table *table)
{
    SharedMemory *shared = writer_of(table);
    if (shared != NULL)
        raise_floor(shared, shared->head);
}

/* SharedMemoryWriter(descriptor of an empty file, most values, most bytes, seed, the table, `Filter.traceless`).
 * It keeps a duplicate of the descriptor. */
static PyObject *writer_new(PyTypeObject *type, PyObject *arguments, PyObject *keywords)
{
    int descriptor;
    unsigned long long values, bytes, seed, traceless;
    Table *table;
    if (!PyArg_ParseTuple(arguments, "iKKKO!K:SharedMemoryWriter", &descriptor, &values, &bytes, &seed, &TableType,
                          &table, &traceless))
        return NULL;
    if (this_process == 0 && pthread_atfork(NULL, NULL, note_process) != 0)
        return PyErr_NoMemory();
    note_process();
    uint64_t buckets = 1 + Py_MIN(values, 1u << 26) * 2 / WAYS;
    uint64_t capacity = LEAST_WINDOW + Py_MIN(bytes, sizeof(size_t) < 8 ? 1u << 28 : (uint64_t)1 << 36) / CHUNK * CHUNK;
    capacity += filter_size(buckets);
    if (ftruncate(descriptor, ring_offset(buckets) + capacity) < 0)
        return PyErr_SetFromErrno(PyExc_OSError);
    SharedMemory *shared =
        shared_memory_map(type, descriptor, ring_offset(buckets) + filter_size(buckets), PROT_READ | PROT_WRITE);
    if (shared != NULL && (shared->descriptor = fcntl(descriptor, F_DUPFD_CLOEXEC, 3)) < 0) {
        PyErr_SetFromErrno(PyExc_OSError);
        Py_CLEAR(shared);
    }
    if (shared == NULL)
        return NULL;
    shared->process = this_process;
    shared->header->magic = MAGIC;
    shared->header->seed = shared->seed = seed;
    shared->header->buckets = shared->buckets = buckets;
    shared->header->capacity = shared->capacity = capacity;
    shared->header->filter_size = filter_size(buckets);
    shared->header->floor = shared->head = filter_size(buckets); /* so an empty slot is below the floor */
    shared->filter = (Filter *)((char *)shared->header + ring_offset(buckets));
    shared->filter->traceless = traceless;
    for (Number number = 1; number <= table->count; number++)
        count_key(shared, record_in_scan(table, number, 1, true), 1);
    return (PyObject *)shared;
}

/* shrink(the bytes of the table's values). Frees some chunks, and returns whether there are more to free. It keeps the GIL,
 * so it needs no lock. */
static PyObject *writer_shrink(SharedMemory *shared, PyObject *argument)
{
    uint64_t window = window_of(shared, PyLong_AsUnsignedLongLong(argument));
    if (PyErr_Occurred())
        return NULL;
    if (shared->process != this_process)
        Py_RETURN_FALSE;
    raise_floor(shared, shared->head > window ? shared->head - window : 0);
    free_chunks(shared, CHUNKS_FREED);
    return PyBool_FromLong(shared->freed + CHUNK <= atomic_load(&shared->header->floor));
}

/* Shared memory that nobody keeps up to date must show nothing. */
static void writer_free(SharedMemory *shared)
{
    if (shared->process == this_process) {
        raise_traceless(shared, UINT64_MAX);
        raise_floor(shared, UINT64_MAX);
    }
    if (shared->process != 0)
        close(shared->descriptor);
    shared_memory_free(shared);
}

PyTypeObject SharedMemoryWriterType = {
    PyVarObject_HEAD_INIT(NULL, 0)
    .tp_name = "crdtcache.native.SharedMemoryWriter",
    .tp_doc = "The shared memory of a replica's table.",
    .tp_basicsize = sizeof(SharedMemory),
    .tp_flags = Py_TPFLAGS_DEFAULT,
    .tp_new = writer_new,
    .tp_dealloc = (destructor)writer_free,
    .tp_getset = (PyGetSetDef[]){{"clock", (getter)get_clock, (setter)set_clock},
                                 {"trusted_until_ms", NULL, (setter)set_trusted_until}, {NULL}},
    .tp_methods = (PyMethodDef[]){{"shrink", (PyCFunction)writer_shrink, METH_O},
                                  {"note_clear", (PyCFunction)writer_note_clear, METH_O},
                                  {"put", writer_put, METH_VARARGS}, {NULL}},
    .tp_members = (PyMemberDef[]){{"descriptor", T_INT, offsetof(SharedMemory, descriptor), READONLY}, {NULL}},
};

#endif
