/* Keys by the names that they begin with: the index of `crdtcache.core.table.prefixes`, and the clear of a namespace. */
#include "parts.h"

#define BUCKETS 4096
#define KEY_BYTES 64
#define SPARSE_BYTES 512
#define STEP_RECORDS 65536 /* the most that one step of a scan checks */
#define STEP_HIDDEN 4096   /* and the most that it hides */

/* `keys.named`: the counter of a register, and any other key itself. */
PyObject *key_named(PyObject *key)
{
    PyObject *first = PyTuple_CheckExact(key) && PyTuple_GET_SIZE(key) == 3 ? PyTuple_GET_ITEM(key, 0) : Py_None;
    bool is_register = PyBytes_CheckExact(first) && PyBytes_GET_SIZE(first) == 5
                       && memcmp(PyBytes_AS_STRING(first), "count", 5) == 0 && PyLong_CheckExact(PyTuple_GET_ITEM(key, 2));
    return is_register ? PyTuple_GET_ITEM(key, 1) : key;
}

/* `keys.text_of`, as ASCII text or as bytes of UTF-8. None if it is empty. */
static PyObject *text_of(PyObject *key)
{
    key = key_named(key);
    bool is_tuple = PyTuple_CheckExact(key) && PyTuple_GET_SIZE(key) > 0;
    PyObject *text = is_tuple ? PyTuple_GET_ITEM(key, 0) : key;
    if (!PyUnicode_CheckExact(text))
        Py_RETURN_NONE;
    text = is_tuple ? PyUnicode_FromFormat("%U:", text) : Py_NewRef(text);
    if (text != NULL && !PyUnicode_IS_ASCII(text))
        Py_SETREF(text, PyUnicode_AsEncodedString(text, "utf-8", "replace"));
    return text;
}

/* `_bucket_of`; -1 if the text has fewer colons. */
static long bucket_of(PyObject *text, long depth)
{
    bool is_bytes = PyBytes_CheckExact(text);
    const char *start = is_bytes ? PyBytes_AS_STRING(text) : PyUnicode_DATA(text), *next = start;
    const char *end = start + (is_bytes ? PyBytes_GET_SIZE(text) : PyUnicode_GET_LENGTH(text));
    for (; depth > 0; depth--, next++)
        if ((next = memchr(next, ':', end - next)) == NULL)
            return -1;
    return (long)(digest_hash(start, next - start, 0) % BUCKETS);
}

/* The end of `Buckets.discard`. */
static int shrink(PyObject *level, PyObject *number, PyObject *keys)
{
    Py_ssize_t count = PyDict_GET_SIZE(keys);
    if (count == 0)
        return PyDict_DelItem(level, number);
    if (count & (count - 1))
        return 0;
    PyObject *size = PyObject_CallMethod(keys, "__sizeof__", NULL), *key;
    bool is_sparse = size != NULL && PyLong_AsSsize_t(size) > SPARSE_BYTES * count;
    Py_XDECREF(size);
    PyObject *copy = is_sparse ? PyDict_New() : NULL;
    for (Py_ssize_t position = 0; copy != NULL && PyDict_Next(keys, &position, &key, NULL);)
        if (PyDict_SetItem(copy, key, Py_None) < 0)
            Py_CLEAR(copy);
    int status = copy != NULL ? PyDict_SetItem(level, number, copy) : PyErr_Occurred() ? -1 : 0;
    Py_XDECREF(copy);
    return status;
}

/* Returns by how many keys the bucket has grown. The caller looks for an exception. */
static Py_ssize_t change_bucket(PyObject *level, PyObject *number, PyObject *key, bool is_new)
{
    PyObject *keys = Py_XNewRef(PyDict_GetItemWithError(level, number));
    if (keys == NULL && is_new && (keys = PyDict_New()) != NULL && PyDict_SetItem(level, number, keys) < 0)
        Py_CLEAR(keys);
    if (keys == NULL)
        return 0;
    Py_ssize_t before = PyDict_GET_SIZE(keys);
    if (is_new)
        PyDict_SetItem(keys, key, Py_None);
    else if (PyDict_Contains(keys, key) == 1 && PyDict_DelItem(keys, key) == 0)
        shrink(level, number, keys);
    Py_ssize_t grown = PyDict_GET_SIZE(keys) - before;
    Py_DECREF(keys);
    return grown;
}

void prefixes_change(Table *table, PyObject *key, bool is_new)
{
    if (PyDict_GET_SIZE(table->levels) == 0)
        return;
    int was_collecting = PyGC_Disable(); /* it would run finalizers in the middle of a change */
    PyObject *text = text_of(key), *depth, *level;
    bool is_whole = text != NULL;
    for (Py_ssize_t position = 0; is_whole && text != Py_None && PyDict_Next(table->levels, &position, &depth, &level);) {
        long bucket = bucket_of(text, PyLong_AsLong(depth));
        PyObject *number = bucket >= 0 ? PyLong_FromLong(bucket) : NULL;
        int64_t grown = number != NULL ? KEY_BYTES * change_bucket(level, number, key, is_new) : 0;
        table->overhead += grown;
        table->bytes += grown;
        Py_XDECREF(number);
        is_whole = !PyErr_Occurred();
    }
    Py_XDECREF(text);
    if (!is_whole) { /* there is no memory: the next use builds the index again */
        PyErr_Clear();
        PyDict_Clear(table->levels);
    }
    if (was_collecting)
        PyGC_Enable();
}

/* -- the clear of a namespace ------------------------------------------------------------------------------------- */

static bool belongs(PyObject *key, PyObject *name)
{
    key = key_named(key);
    Py_ssize_t length = PyUnicode_GET_LENGTH(name);
    if (PyUnicode_CheckExact(key))
        return PyUnicode_GET_LENGTH(key) > length && PyUnicode_READ_CHAR(key, length) == ':'
               && (length == 0 || PyUnicode_READ_CHAR(key, length - 1) == PyUnicode_READ_CHAR(name, length - 1))
               && PyUnicode_Tailmatch(key, name, 0, length, -1) == 1;
    return PyTuple_CheckExact(key) && PyTuple_GET_SIZE(key) == 2 && PyUnicode_CheckExact(PyTuple_GET_ITEM(key, 0))
           && !PyUnicode_CheckExact(PyTuple_GET_ITEM(key, 1)) && PyUnicode_Compare(PyTuple_GET_ITEM(key, 0), name) == 0;
}

static bool is_cleared(PyObject *key, uint64_t as_of, uint64_t origin, const Clear *clear)
{
    return (as_of < clear->stamp || (as_of == clear->stamp && origin <= clear->origin)) && belongs(key, clear->name);
}

static int hide_if_cleared(Table *table, Record *record, const Clear *clear, PyObject *hidden)
{
    Entry entry = {.as_of = record->as_of, .origin = record->origin};
    if (record_former(record) != NULL && entry_parse(record_former(record), &entry) < 0)
        return -1;
    if (!is_cleared(record->key, entry.as_of, entry.origin, clear))
        return 0;
    table_hide(table, record);
    return PyList_Append(hidden, record->key);
}

/* _hide_cleared(a dict of keys or None for all, name, clear version): `Table.hide_cleared`. */
PyObject *prefixes_hide_cleared(Table *table, PyObject *arguments)
{
    Clear clear;
    PyObject *keys, *key;
    if (!PyArg_ParseTuple(arguments, "OU(KK)", &keys, &clear.name, &clear.stamp, &clear.origin))
        return NULL;
    if (keys != Py_None && !PyDict_CheckExact(keys))
        return PyErr_Format(PyExc_TypeError, "expected a bucket of the index, or None");
    PyObject *hidden = PyList_New(0);
    int status = hidden != NULL ? 0 : -1;
    for (Number number = keys == Py_None ? table->arrivals.first : NO_RECORD; status == 0 && number != NO_RECORD;) {
        Record *record = record_in_scan(table, number, 1, true); /* most have arrived in the order of their numbers */
        number = record->links[BY_ARRIVAL].later;
        status = hide_if_cleared(table, record, &clear, hidden);
    }
    for (Py_ssize_t position = 0; status == 0 && keys != Py_None && PyDict_Next(keys, &position, &key, NULL);) {
        Record *record = NULL;
        if (is_key(key) && (status = table_find(table, key, &record)) == 0 && record != NULL)
            status = hide_if_cleared(table, record, &clear, hidden);
    }
    if (status < 0)
        Py_CLEAR(hidden);
    return hidden;
}

/* -- the same in steps ---------------------------------------------------------------------------------------------
 *
 * Until a scan ends, each lookup checks its record against the clear, and so misses at once. A scan runs downwards:
 * records only move to lower numbers, so it overlooks none.
 */

bool scans_will_hide(const Table *table, const Record *record)
{
    for (const Clear *clear = table->scans; clear < table->scans + table->scan_count; clear++)
        if (is_cleared(record->key, record->as_of, record->origin, clear))
            return true;
    return false;
}

/* _begin_scan(name, clear version). Returns the keys that it has hidden at once; None if too many scans are under way.
 *
 * Former values and the copies in shared memory are read without that check, so they go now. If there are many such copies,
 * all shared memory is dropped, which takes no time. */
PyObject *scans_begin(Table *table, PyObject *arguments)
{
    Clear clear;
    if (!PyArg_ParseTuple(arguments, "U(KK)", &clear.name, &clear.stamp, &clear.origin))
        return NULL;
    PyObject *hidden = PyList_New(0);
    if (hidden == NULL)
        return NULL;
    if (table->scan_count == MOST_SCANS || !PyUnicode_CheckExact(clear.name)) { /* a subclass may have a finalizer */
        Py_DECREF(hidden);
        Py_RETURN_NONE;
    }
    bool has_copies = table->shared_memory != NULL && table->shared_memory != Py_None;
    for (Number number = table->count; number > 0 && (has_copies || table->former_count); number--) {
        Record *record = record_in_scan(table, number, -1, has_copies);
        if (((has_copies && record->is_shared) || record_former(record) != NULL)
            && hide_if_cleared(table, record, &clear, hidden) < 0) {
            Py_DECREF(hidden);
            return NULL;
        }
        if (has_copies && PyList_GET_SIZE(hidden) == STEP_HIDDEN) {
            shared_memory_drop_all(table);
            has_copies = false;
        }
    }
    Py_INCREF(clear.name);
    clear.next = table->count;
    table->scans[table->scan_count++] = clear;
    return hidden;
}

/* `Table.scan_step`. */
PyObject *scans_step(Table *table, PyObject *unused)
{
    PyObject *hidden = PyList_New(0);
    if (hidden == NULL || table->scan_count == 0)
        return hidden;
    Clear *clear = &table->scans[table->scan_count - 1];
    clear->next = Py_MIN(clear->next, table->count);
    for (int left = STEP_RECORDS; left > 0 && clear->next > 0 && PyList_GET_SIZE(hidden) < STEP_HIDDEN; left--) {
        if (hide_if_cleared(table, record_in_scan(table, clear->next, -1, true), clear, hidden) < 0) {
            Py_DECREF(hidden);
            return NULL;
        }
        clear->next--;
    }
    if (clear->next == 0) {
        table->scan_count--;
        Py_DECREF(clear->name);
    }
    return hidden;
}

void scans_end(Table *table)
{
    while (table->scan_count > 0) {
        PyObject *name = table->scans[--table->scan_count].name;
        Py_DECREF(name);
    }
}
