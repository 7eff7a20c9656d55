/* The loops that a save runs over its values: it encodes their records, indexes them, looks for the records that they
 * outdate, and notes uses. `crdtcache.storage.value_log` has the code that is the reference, and gets all that is unusual.
 *
 * They hold the GIL, so callers pass a few hundred values at a time.
 */
#include "value_log.h"

#define LARGEST_CONTENT 65536 /* Python hashes a larger value without the GIL */

typedef struct {
    PyObject *pair, *key; /* borrowed */
    Entry entry;          /* a tombstone for a key that is forgotten */
    unsigned char id[ID_BYTES];
    bool has_id;
} Change;

/* Read a tuple of (key, entry or None), and prefetch their buckets. The caller frees the result. NULL with an exception. */
static Change *parse_changes(PyObject *buckets, PyObject *pairs)
{
    Change *changes = PyMem_Calloc(PyTuple_GET_SIZE(pairs), sizeof *changes);
    if (changes == NULL)
        PyErr_NoMemory();
    for (Py_ssize_t i = 0; changes != NULL && i < PyTuple_GET_SIZE(pairs); i++) {
        Change *change = &changes[i];
        PyObject *entry;
        change->pair = PyTuple_GET_ITEM(pairs, i);
        change->entry = (Entry){.state = DEAD, .value = Py_None};
        if (!PyArg_UnpackTuple(change->pair, "a change", 2, 2, &change->key, &entry)
            || (entry != Py_None && entry_parse(entry, &change->entry) < 0)) {
            PyMem_Free(changes);
            return NULL;
        }
        change->has_id = identify(change->key, &change->entry, change->id);
    }
    for (Py_ssize_t i = 0; changes != NULL && i < PyTuple_GET_SIZE(pairs); i++) /* in a short loop, the misses overlap */
        prefetch_bucket(buckets, changes[i].id);
    return changes;
}

/* `segment_file.encode_record`, together with the id. */
static PyObject *encode_record(const Change *change, int kind, const void *content, size_t content_size)
{
    unsigned char key[KEY_ROOM];
    size_t key_size = pack_key(change->key, key);
    size_t size = KEY_AT + key_size + content_size;
    PyObject *record = key_size ? PyBytes_FromStringAndSize(NULL, size) : PyErr_NoMemory();
    if (record == NULL)
        return NULL;
    unsigned char *bytes = (unsigned char *)PyBytes_AS_STRING(record);
    put_version(bytes + VERSION_AT, &change->entry);
    bytes[KIND_AT] = (unsigned char)kind;
    put_number(bytes + KEY_SIZE_AT, key_size, 4);
    memcpy(bytes + KEY_AT, key, key_size);
    memcpy(bytes + KEY_AT + key_size, content, content_size);
    put_number(bytes, digest_hash(bytes + VERSION_AT, size - VERSION_AT, 0), VERSION_AT);
    return Py_BuildValue("y#N", change->id, (Py_ssize_t)ID_BYTES, record);
}

/* `ValueLog._new_record`, which is given as `unusual`. */
static PyObject *new_record(PyObject *buckets, const Change *change, PyObject *unusual)
{
    PyObject *value = change->entry.value;
    if (change->has_id && find_item(buckets, change->id) != NULL)
        Py_RETURN_NONE;
    bool is_usual = change->has_id && weight(value) <= LARGEST_CONTENT;
    if (is_usual && PyUnicode_CheckExact(value) && PyUnicode_IS_ASCII(value))
        return encode_record(change, ASCII_KIND, PyUnicode_DATA(value), PyUnicode_GET_LENGTH(value));
    if (is_usual && PyBytes_Check(value)) {
        int kind = PyBytes_CheckExact(value) ? BYTES_KIND : PACKED_KIND;
        return encode_record(change, kind, PyBytes_AS_STRING(value), PyBytes_GET_SIZE(value));
    }
    return PyObject_CallObject(unusual, change->pair);
}

/* new_records(buckets, ((key, entry), ...), unusual) -> [(id, record), ...]: `ValueLog._new_records` */
PyObject *new_records(PyObject *module, PyObject *arguments)
{
    PyObject *buckets, *pairs, *unusual;
    if (!PyArg_ParseTuple(arguments, "O!O!O:new_records", &PyList_Type, &buckets, &PyTuple_Type, &pairs, &unusual))
        return NULL;
    Change *changes = parse_changes(buckets, pairs);
    PyObject *records = changes != NULL ? PyList_New(0) : NULL;
    for (Py_ssize_t i = 0; records != NULL && i < PyTuple_GET_SIZE(pairs); i++) {
        PyObject *record = new_record(buckets, &changes[i], unusual);
        if (record == NULL || (record != Py_None && PyList_Append(records, record) < 0))
            Py_CLEAR(records);
        Py_XDECREF(record);
    }
    PyMem_Free(changes);
    return records;
}

/* Steals the reference. */
static void replace_bucket(PyObject *buckets, const unsigned char *id, PyObject *bucket)
{
    PyList_SetItem(buckets, get_number(id, 4) % (uint64_t)PyList_GET_SIZE(buckets), bucket);
}

/* index_records(buckets, ((id, offset, size), ...), segment): `ValueIndex.add` */
PyObject *index_records(PyObject *module, PyObject *arguments)
{
    PyObject *buckets, *slots;
    unsigned long long segment, offset, size;
    if (!PyArg_ParseTuple(arguments, "O!O!K:index_records", &PyList_Type, &buckets, &PyTuple_Type, &slots, &segment))
        return NULL;
    for (Py_ssize_t i = 0; i < PyTuple_GET_SIZE(slots); i++) {
        const unsigned char *id;
        Py_ssize_t id_size;
        if (!PyArg_ParseTuple(PyTuple_GET_ITEM(slots, i), "y#KK", &id, &id_size, &offset, &size))
            return NULL;
        PyObject *old = id_size == ID_BYTES ? bucket_of(buckets, id) : Py_None;
        if (!PyBytes_CheckExact(old))
            return PyErr_Format(PyExc_ValueError, "an id or a bucket is malformed");
        PyObject *grown = PyBytes_FromStringAndSize(NULL, PyBytes_GET_SIZE(old) + ITEM_BYTES);
        if (grown == NULL)
            return NULL;
        memcpy(PyBytes_AS_STRING(grown), PyBytes_AS_STRING(old), PyBytes_GET_SIZE(old));
        unsigned char *item = (unsigned char *)PyBytes_AS_STRING(grown) + PyBytes_GET_SIZE(old);
        memcpy(item, id, ID_BYTES);
        put_number(item + OFFSET_AT, offset, 4);
        put_number(item + SIZE_AT, size, 4);
        put_number(item + SEGMENT_AT, segment << 32, ITEM_BYTES - SEGMENT_AT);
        replace_bucket(buckets, id, grown);
    }
    Py_RETURN_NONE;
}

/* note_uses(buckets, ((id, used), ...)): `ValueIndex.note_use` for each */
PyObject *note_uses(PyObject *module, PyObject *arguments)
{
    PyObject *buckets, *uses;
    if (!PyArg_ParseTuple(arguments, "O!O!:note_uses", &PyList_Type, &buckets, &PyTuple_Type, &uses))
        return NULL;
    for (Py_ssize_t i = 0; i < PyTuple_GET_SIZE(uses); i++) {
        const unsigned char *id;
        Py_ssize_t id_size;
        unsigned long long used;
        if (!PyArg_ParseTuple(PyTuple_GET_ITEM(uses, i), "y#K", &id, &id_size, &used))
            return NULL;
        const unsigned char *item = id_size == ID_BYTES ? find_item(buckets, id) : NULL;
        if (item == NULL || get_number(item + USED_AT, 4) >= used)
            continue;
        PyObject *old = bucket_of(buckets, id);
        PyObject *changed = PyBytes_FromStringAndSize(PyBytes_AS_STRING(old), PyBytes_GET_SIZE(old));
        if (changed == NULL)
            return NULL;
        Py_ssize_t at = (const char *)item - PyBytes_AS_STRING(old);
        put_number((unsigned char *)PyBytes_AS_STRING(changed) + at + USED_AT, used, 4);
        replace_bucket(buckets, id, changed);
    }
    Py_RETURN_NONE;
}

/* held_id(buckets, key, entry): `ValueIndex.held_id`, or None if the key is left to Python */
PyObject *held_id(PyObject *module, PyObject *arguments)
{
    PyObject *buckets, *key, *given;
    Entry entry;
    unsigned char id[ID_BYTES];
    if (!PyArg_ParseTuple(arguments, "O!OO:held_id", &PyList_Type, &buckets, &key, &given) || entry_parse(given, &entry) < 0)
        return NULL;
    if (!identify(key, &entry, id))
        Py_RETURN_NONE;
    return PyBytes_FromStringAndSize((const char *)id, find_item(buckets, id) != NULL ? ID_BYTES : 0);
}

static bool outdates(const Change *change, const char *item)
{
    bool is_of_key = memcmp(item, change->id, ID_BYTES / 2) == 0;
    return is_of_key && (change->entry.state == DEAD || memcmp(item, change->id, ID_BYTES) != 0);
}

static bool may_outdate(PyObject *buckets, const Change *change)
{
    PyObject *bucket = bucket_of(buckets, change->id);
    if (!change->has_id || !PyBytes_Check(bucket))
        return true;
    for (Py_ssize_t at = 0; at + ITEM_BYTES <= PyBytes_GET_SIZE(bucket); at += ITEM_BYTES)
        if (outdates(change, PyBytes_AS_STRING(bucket) + at))
            return true;
    return false;
}

/* outdating(buckets, ((key, entry or None), ...)) -> [(key, entry or None), ...]: `ValueIndex.outdating` */
PyObject *outdating(PyObject *module, PyObject *arguments)
{
    PyObject *buckets, *pairs;
    if (!PyArg_ParseTuple(arguments, "O!O!:outdating", &PyList_Type, &buckets, &PyTuple_Type, &pairs))
        return NULL;
    Change *changes = parse_changes(buckets, pairs);
    PyObject *found = changes != NULL ? PyList_New(0) : NULL;
    for (Py_ssize_t i = 0; found != NULL && i < PyTuple_GET_SIZE(pairs); i++)
        if (may_outdate(buckets, &changes[i]) && PyList_Append(found, changes[i].pair) < 0)
            Py_CLEAR(found);
    PyMem_Free(changes);
    return found;
}

/* remove_outdated(buckets, key, entry or None) -> (segment, size): `ValueIndex.remove_outdated`, or None to decline */
PyObject *remove_outdated(PyObject *module, PyObject *arguments)
{
    PyObject *buckets, *entry;
    Change change = {.entry.state = DEAD};
    if (!PyArg_ParseTuple(arguments, "O!OO:remove_outdated", &PyList_Type, &buckets, &change.key, &entry)
        || (entry != Py_None && entry_parse(entry, &change.entry) < 0))
        return NULL;
    PyObject *old = identify(change.key, &change.entry, change.id) ? bucket_of(buckets, change.id) : Py_None;
    Py_ssize_t size = PyBytes_Check(old) ? PyBytes_GET_SIZE(old) : 0, found = 0, count = 0;
    for (Py_ssize_t at = 0; at + ITEM_BYTES <= size; at += ITEM_BYTES)
        if (outdates(&change, PyBytes_AS_STRING(old) + at)) {
            found = at;
            count++;
        }
    if (count != 1)
        Py_RETURN_NONE;
    PyObject *shrunk = PyBytes_FromStringAndSize(NULL, size - ITEM_BYTES);
    if (shrunk == NULL)
        return NULL;
    const unsigned char *item = (const unsigned char *)PyBytes_AS_STRING(old) + found;
    unsigned long long segment = get_number(item + SEGMENT_AT, 4), record_size = get_number(item + SIZE_AT, 4);
    memcpy(PyBytes_AS_STRING(shrunk), PyBytes_AS_STRING(old), found);
    memcpy(PyBytes_AS_STRING(shrunk) + found, item + ITEM_BYTES, size - found - ITEM_BYTES);
    replace_bucket(buckets, change.id, shrunk);
    return Py_BuildValue("KK", segment, record_size);
}
