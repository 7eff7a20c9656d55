/* The formats of the value log and its index. `crdtcache.storage.value_log` explains them. */
#ifndef CRDTCACHE_VALUE_LOG_H
#define CRDTCACHE_VALUE_LOG_H

#include "parts.h"

/* A slot is an id, an offset and a size. An item of the index is a slot, the number of its segment, and four more bytes. */
enum { ID_BYTES = 16, OFFSET_AT = 16, SIZE_AT = 20, SLOT_BYTES = 24, SEGMENT_AT = 24, USED_AT = 28, ITEM_BYTES = 32 };

/* The fields of a record, which begins with its checksum. */
enum { VERSION_AT = 8, VERSION_BYTES = 16, KIND_AT = 24, KEY_SIZE_AT = 25, KEY_AT = 29 };

enum { PACKED_KIND, BYTES_KIND, ASCII_KIND, MSGPACK_KIND }; /* as in `crdtcache.core.value_bytes` */

#define KEY_ROOM 4096 /* a heavier key is left to Python */
#define PREFETCHED_LINES 4 /* of a bucket, which has about seven items */

static inline uint64_t get_number(const unsigned char *bytes, int size)
{
    uint64_t number = 0;
    while (size--)
        number = number << 8 | *bytes++;
    return number;
}

static inline void put_number(unsigned char *bytes, uint64_t number, int size)
{
    while (size--)
        *bytes++ = (unsigned char)(number >> 8 * size);
}

/* Write the MessagePack of `key` into KEY_ROOM bytes. Returns its size, or 0 if the key is left to Python. */
static inline size_t pack_key(PyObject *key, unsigned char *room)
{
    unsigned char *end = is_key(key) && weight(key) <= KEY_ROOM ? digest_write_key(room, key) : room;
    if (end == NULL)
        PyErr_Clear();
    return end != NULL ? (size_t)(end - room) : 0;
}

/* Borrowed. */
static inline PyObject *bucket_of(PyObject *buckets, const unsigned char *id)
{
    Py_ssize_t count = PyList_GET_SIZE(buckets);
    return count ? PyList_GET_ITEM(buckets, get_number(id, 4) % (uint64_t)count) : Py_None;
}

/* `ValueIndex.find`. The item is valid until Python code runs. */
static inline const unsigned char *find_item(PyObject *buckets, const unsigned char *id)
{
    PyObject *bucket = bucket_of(buckets, id);
    if (!PyBytes_Check(bucket))
        return NULL;
    const unsigned char *items = (const unsigned char *)PyBytes_AS_STRING(bucket);
    for (Py_ssize_t at = PyBytes_GET_SIZE(bucket) - ITEM_BYTES; at >= 0; at -= ITEM_BYTES)
        if (memcmp(items + at, id, ID_BYTES) == 0)
            return items + at;
    return NULL;
}

static inline void prefetch_bucket(PyObject *buckets, const unsigned char *id)
{
    for (int line = 0; line < PREFETCHED_LINES; line++)
        PREFETCH((void *)((uintptr_t)bucket_of(buckets, id) + 64 * line));
}

static inline void put_version(unsigned char *bytes, const Entry *entry)
{
    put_number(bytes, entry->stamp, 8);
    put_number(bytes + 8, entry->origin, 8);
}

/* `segment_file.id_of`. False if the key is left to Python. */
static inline bool identify(PyObject *key, const Entry *entry, unsigned char *id)
{
    unsigned char packed[KEY_ROOM], version[VERSION_BYTES];
    size_t size = pack_key(key, packed);
    put_version(version, entry);
    put_number(id, digest_hash(packed, size, 0), 8);
    put_number(id + 8, digest_hash(version, VERSION_BYTES, 0), 8);
    return size > 0;
}

#endif
