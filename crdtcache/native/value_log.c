/* The two loops over a million values that a start would otherwise run in Python: it indexes the slots of the value log,
 * and reads the records. `crdtcache.storage.value_log` has the formats, and the code that is the reference.
 *
 * Nothing in a file is trusted. A record that is damaged or unusual is left to the Python code, which looks into the
 * case. Both loops run without the GIL, on memory that no other thread can change.
 */
#include "value_log.h"

#include <fcntl.h>
#include <unistd.h>

#define STATE_FIELD 6

/* ---- the index ---------------------------------------------------------------------------------------------------- */

typedef struct {
    unsigned long long number, end, held_bytes;
    const char *slots;
    Py_ssize_t size;
    bool is_cut; /* a slot points beyond the end of the file */
} Segment;

typedef struct { size_t size; unsigned char *items; } Bucket;

/* Add the size of each item to its bucket. Once the buckets have their memory, copy the items too. */
static void distribute(Segment *segment, Bucket *buckets, Py_ssize_t bucket_count)
{
    segment->held_bytes = 0;
    for (Py_ssize_t at = 0; at + SLOT_BYTES <= segment->size; at += SLOT_BYTES) {
        const unsigned char *slot = (const unsigned char *)segment->slots + at;
        uint64_t size = get_number(slot + SIZE_AT, 4);
        bool is_beyond = get_number(slot + OFFSET_AT, 4) + size > segment->end;
        segment->is_cut |= is_beyond;
        if (size == 0 || is_beyond)
            continue;
        Bucket *bucket = &buckets[get_number(slot, 4) % (uint64_t)bucket_count];
        if (bucket->items != NULL) {
            memcpy(bucket->items + bucket->size, slot, SLOT_BYTES);
            put_number(bucket->items + bucket->size + SEGMENT_AT, segment->number << 32, ITEM_BYTES - SEGMENT_AT);
        }
        bucket->size += ITEM_BYTES;
        segment->held_bytes += size;
    }
}

static void distribute_all(Segment *segments, Py_ssize_t count, Bucket *buckets, Py_ssize_t bucket_count)
{
    Py_BEGIN_ALLOW_THREADS
    for (Py_ssize_t i = 0; i < count; i++)
        distribute(&segments[i], buckets, bucket_count);
    Py_END_ALLOW_THREADS
}

static bool parse_segments(PyObject *given, Segment *segments)
{
    for (Py_ssize_t i = 0; i < PyTuple_GET_SIZE(given); i++) {
        PyObject *item = PyTuple_GET_ITEM(given, i), *slots;
        if (!PyTuple_Check(item)) {
            PyErr_SetString(PyExc_TypeError, "expected a tuple (number, slots, end)");
            return false;
        }
        if (!PyArg_ParseTuple(item, "KSK", &segments[i].number, &slots, &segments[i].end))
            return false;
        segments[i].slots = PyBytes_AS_STRING(slots);
        segments[i].size = PyBytes_GET_SIZE(slots);
    }
    return true;
}

/* A tuple with a string of bytes for each bucket, of the size that the first pass has found. */
static PyObject *allocate_buckets(Bucket *buckets, Py_ssize_t count)
{
    PyObject *strings = PyTuple_New(count);
    for (Py_ssize_t i = 0; strings != NULL && i < count; i++) {
        PyObject *string = PyBytes_FromStringAndSize(NULL, (Py_ssize_t)buckets[i].size);
        if (string == NULL) {
            Py_DECREF(strings);
            return NULL;
        }
        PyTuple_SET_ITEM(strings, i, string);
        buckets[i] = (Bucket){0, (unsigned char *)PyBytes_AS_STRING(string)};
    }
    return strings;
}

static PyObject *list_outcomes(const Segment *segments, Py_ssize_t count)
{
    PyObject *outcomes = PyList_New(0);
    for (Py_ssize_t i = 0; outcomes != NULL && i < count; i++) {
        PyObject *outcome = Py_BuildValue("KO", segments[i].held_bytes, segments[i].is_cut ? Py_True : Py_False);
        if (outcome == NULL || PyList_Append(outcomes, outcome) < 0)
            Py_CLEAR(outcomes);
        Py_XDECREF(outcome);
    }
    return outcomes;
}

/* index_slots(bucket_count, ((number, slots, end), ...)) -> (buckets, [(held_bytes, is_cut), ...]): `ValueIndex.load` */
PyObject *index_slots(PyObject *module, PyObject *arguments)
{
    Py_ssize_t bucket_count;
    PyObject *given, *strings = NULL, *outcomes = NULL;
    if (!PyArg_ParseTuple(arguments, "nO!:index_slots", &bucket_count, &PyTuple_Type, &given))
        return NULL;
    if (bucket_count < 1)
        return PyErr_Format(PyExc_ValueError, "an index needs a bucket");
    Py_ssize_t count = PyTuple_GET_SIZE(given);
    Segment *segments = PyMem_Calloc(count, sizeof *segments);
    Bucket *buckets = PyMem_Calloc(bucket_count, sizeof *buckets);
    if (segments == NULL || buckets == NULL) {
        PyErr_NoMemory();
    } else if (parse_segments(given, segments)) {
        distribute_all(segments, count, buckets, bucket_count);
        if ((strings = allocate_buckets(buckets, bucket_count)) != NULL) {
            distribute_all(segments, count, buckets, bucket_count);
            outcomes = list_outcomes(segments, count);
        }
    }
    PyObject *result = outcomes != NULL ? PyTuple_Pack(2, strings, outcomes) : NULL;
    Py_XDECREF(outcomes);
    Py_XDECREF(strings);
    PyMem_Free(buckets);
    PyMem_Free(segments);
    return result;
}

/* ---- the records -------------------------------------------------------------------------------------------------- */

typedef struct {
    Py_ssize_t place; /* of its key among the arguments */
    int descriptor;
    uint64_t offset, size;
    unsigned char id[ID_BYTES], version[VERSION_BYTES];
    unsigned char *record; /* in the buffer; NULL if it was not read, or lacks its checksum */
} Request;

typedef struct {
    PyObject *buckets, *descriptors, *keys, *entries, *packed;
    Py_ssize_t most_bytes; /* of all records together */
    Py_ssize_t largest;    /* a larger record is left to Python */
    int reads_ahead;
    Request *requests;
    Py_ssize_t request_count;
    size_t requested_bytes;
} Batch;

/* The descriptor of a segment, or -1 if it is not open. */
static int descriptor_of(PyObject *descriptors, uint64_t segment)
{
    PyObject *number = PyLong_FromUnsignedLongLong(segment);
    PyObject *found = number != NULL ? PyDict_GetItemWithError(descriptors, number) : NULL;
    long descriptor = found != NULL && PyLong_CheckExact(found) ? PyLong_AsLong(found) : -1;
    Py_XDECREF(number);
    PyErr_Clear();
    return descriptor <= INT_MAX ? (int)Py_MAX(descriptor, -1) : -1;
}

/* Begin a request for each ghost. The index is too large for the caches of the CPU, so its buckets are prefetched.
 * False with an exception. */
static bool identify_all(Batch *batch)
{
    for (Py_ssize_t place = 0; place < PyTuple_GET_SIZE(batch->keys); place++) {
        PyObject *given = PyTuple_GET_ITEM(batch->entries, place);
        Request *request = &batch->requests[batch->request_count];
        Entry entry;
        if (given == Py_None)
            continue;
        if (entry_parse(given, &entry) < 0)
            return false;
        if (entry.state != GHOST || !identify(PyTuple_GET_ITEM(batch->keys, place), &entry, request->id))
            continue;
        put_version(request->version, &entry);
        request->place = place;
        batch->request_count++;
        prefetch_bucket(batch->buckets, request->id);
    }
    return true;
}

/* Fill in where the record is. False if the index does not have it. */
static bool locate(const Batch *batch, Request *request)
{
    const unsigned char *item = find_item(batch->buckets, request->id);
    if (item == NULL)
        return false;
    request->offset = get_number(item + OFFSET_AT, 4);
    request->size = get_number(item + SIZE_AT, 4);
    request->descriptor = descriptor_of(batch->descriptors, get_number(item + SEGMENT_AT, 4));
    return true;
}

/* Keep the requests of the first keys, whose records together have up to `most_bytes`. Returns the number of those keys,
 * which is at least 1 if there are any. */
static Py_ssize_t plan(Batch *batch)
{
    int64_t left = batch->most_bytes;
    Request *end = batch->requests + batch->request_count;
    batch->request_count = 0;
    for (Request *request = batch->requests; request < end; request++) {
        if (!locate(batch, request))
            continue;
        left -= (int64_t)request->size;
        if (left < 0)
            return Py_MAX(request->place, 1);
        if (request->size > KEY_AT && (int64_t)request->size <= batch->largest && request->descriptor >= 0) {
            batch->requested_bytes += request->size;
            batch->requests[batch->request_count++] = *request;
        }
    }
    return PyTuple_GET_SIZE(batch->keys);
}

static int compare_positions(const void *one, const void *other)
{
    const Request *first = one, *second = other;
    if (first->descriptor != second->descriptor)
        return first->descriptor < second->descriptor ? -1 : 1;
    return (first->offset > second->offset) - (first->offset < second->offset);
}

/* The end of the run of requests that begins at `first`, whose records follow each other in one file. */
static Request *end_of_run(Request *first, const Request *end, uint64_t *size)
{
    Request *next = first;
    for (*size = 0; next < end && next->descriptor == first->descriptor && next->offset == first->offset + *size; next++)
        *size += next->size;
    return next;
}

/* Ask the disk for all records at once, so that the reads need not wait for it one by one. */
static void read_ahead(Request *first, const Request *end)
{
#ifdef POSIX_FADV_WILLNEED
    for (Request *next; first < end; first = next) {
        uint64_t size;
        next = end_of_run(first, end, &size);
        posix_fadvise(first->descriptor, (off_t)first->offset, (off_t)size, POSIX_FADV_WILLNEED);
    }
#endif
}

/* Read the records into `buffer`, each run with one call, and check their checksums. It needs no GIL. */
static void read_requests(Batch *batch, unsigned char *buffer)
{
    Request *request = batch->requests, *end = request + batch->request_count;
    unsigned char *record = buffer;
    qsort(request, batch->request_count, sizeof *request, compare_positions);
    if (batch->reads_ahead)
        read_ahead(request, end);
    while (request < end) {
        uint64_t size;
        Request *next = end_of_run(request, end, &size);
        bool was_read = pread(request->descriptor, record, size, (off_t)request->offset) == (ssize_t)size;
        for (; request < next; record += request++->size)
            if (was_read && get_number(record, 8) == digest_hash(record + VERSION_AT, request->size - VERSION_AT, 0))
                request->record = record;
    }
}

/* The size of the MessagePack head of `content`, if that is one whole string. Otherwise 0. */
static size_t text_head(const unsigned char *content, size_t size)
{
    if (size > 0 && (content[0] & 0xe0) == 0xa0)
        return (content[0] & 0x1fu) == size - 1;
    if (size == 0 || content[0] < 0xd9 || content[0] > 0xdb)
        return 0;
    size_t head = 1 + (1u << (content[0] - 0xd9));
    return head <= size && get_number(content + 1, (int)head - 1) == size - head ? head : 0;
}

/* `value_of`. NULL without an exception for a kind of value that is left to Python. */
static PyObject *make_value(int kind, const unsigned char *content, size_t size, PyObject *packed)
{
    const char *bytes = (const char *)content;
    if (kind == ASCII_KIND)
        return PyUnicode_DecodeASCII(bytes, size, NULL);
    if (kind == MSGPACK_KIND) {
        size_t head = text_head(content, size);
        return head ? PyUnicode_DecodeUTF8(bytes + head, size - head, NULL) : NULL;
    }
    PyObject *value = kind <= BYTES_KIND ? PyBytes_FromStringAndSize(bytes, size) : NULL;
    if (value != NULL && kind == PACKED_KIND)
        Py_SETREF(value, PyObject_CallOneArg(packed, value));
    return value;
}

/* The value in a record that has its checksum. NULL without an exception if it is that of another key or version. */
static PyObject *value_in(const Batch *batch, const Request *request)
{
    unsigned char key[KEY_ROOM];
    const unsigned char *record = request->record;
    size_t key_size = pack_key(PyTuple_GET_ITEM(batch->keys, request->place), key), content_at = KEY_AT + key_size;
    bool has_key = key_size && content_at <= request->size && get_number(record + KEY_SIZE_AT, 4) == key_size
                   && memcmp(record + KEY_AT, key, key_size) == 0;
    if (!has_key || memcmp(record + VERSION_AT, request->version, VERSION_BYTES) != 0)
        return NULL;
    PyObject *value = make_value(record[KIND_AT], record + content_at, request->size - content_at, batch->packed);
    if (value == NULL && PyErr_ExceptionMatches(PyExc_UnicodeDecodeError))
        PyErr_Clear();
    return value;
}

/* `ghost` as a live entry. It takes the reference to `value`. */
static PyObject *with_value(PyObject *ghost, PyObject *value)
{
    PyObject *state = PyLong_FromLong(LIVE), *entry = state != NULL ? PyTuple_New(STATE_FIELD + 2) : NULL;
    if (entry == NULL) {
        Py_XDECREF(state);
        Py_DECREF(value);
        return NULL;
    }
    for (int i = 0; i < STATE_FIELD; i++)
        PyTuple_SET_ITEM(entry, i, Py_NewRef(PyTuple_GET_ITEM(ghost, i)));
    PyTuple_SET_ITEM(entry, STATE_FIELD, state);
    PyTuple_SET_ITEM(entry, STATE_FIELD + 1, value);
    return entry;
}

static PyObject *list_entries(const Batch *batch, Py_ssize_t count)
{
    PyObject *found = PyList_New(count);
    for (Py_ssize_t place = 0; found != NULL && place < count; place++)
        PyList_SET_ITEM(found, place, Py_NewRef(Py_None));
    for (Py_ssize_t i = 0; found != NULL && i < batch->request_count; i++) {
        const Request *request = &batch->requests[i];
        PyObject *value = request->record != NULL ? value_in(batch, request) : NULL;
        PyObject *entry = value != NULL ? with_value(PyTuple_GET_ITEM(batch->entries, request->place), value) : NULL;
        if (entry != NULL ? PyList_SetItem(found, request->place, entry) < 0 : PyErr_Occurred() != NULL)
            Py_CLEAR(found);
    }
    return found;
}

/* Each batch gets a new buffer, whose place the values of the next batch then take. So glibc extends the heap of this
 * thread once for each batch. With a lasting buffer, it would call `mprotect` for each page. */
static PyObject *read_planned(Batch *batch, Py_ssize_t count)
{
    unsigned char *buffer = PyMem_Malloc(batch->requested_bytes);
    if (buffer == NULL)
        return PyErr_NoMemory();
    Py_BEGIN_ALLOW_THREADS
    read_requests(batch, buffer);
    Py_END_ALLOW_THREADS
    PyObject *found = list_entries(batch, count);
    PyMem_Free(buffer);
    return found;
}

/* read_records(keys, entries, buckets, descriptors by segment, most_bytes, largest, reads_ahead, Packed)
 *
 * Returns a list for the first of the keys. It has the entry with its value for each ghost that was read, else None. */
PyObject *read_records(PyObject *module, PyObject *arguments)
{
    Batch batch = {0};
    if (!PyArg_ParseTuple(arguments, "O!O!O!O!nnpO:read_records", &PyTuple_Type, &batch.keys, &PyTuple_Type, &batch.entries,
                          &PyList_Type, &batch.buckets, &PyDict_Type, &batch.descriptors, &batch.most_bytes,
                          &batch.largest, &batch.reads_ahead, &batch.packed))
        return NULL;
    PyObject *found = NULL;
    Py_ssize_t count = PyTuple_GET_SIZE(batch.keys);
    if (PyTuple_GET_SIZE(batch.entries) != count) {
        PyErr_SetString(PyExc_ValueError, "each key needs an entry or None");
    } else if ((batch.requests = PyMem_Calloc(count, sizeof *batch.requests)) == NULL) {
        PyErr_NoMemory();
    } else if (identify_all(&batch)) {
        found = read_planned(&batch, plan(&batch));
    }
    PyMem_Free(batch.requests);
    return found;
}
