/* Plain containers as MessagePack, after one byte that names the format: the common case of `crdtcache.values.format`.
 *
 * Both directions only ever succeed or decline. To decline is to return NULL without an exception. The Python code then
 * takes the value, so it alone words every error.
 */
#ifndef CRDTCACHE_PLAIN_H
#define CRDTCACHE_PLAIN_H

#define PY_SSIZE_T_CLEAN
#include <Python.h>
#include <stdbool.h>
#include <stdint.h>

#define PLAIN_DEPTH 32 /* deeper values are declined */
#define PLAIN_NAMES 256

typedef struct {
    PyObject_HEAD
    PyTypeObject *packed; /* the subclass of bytes that holds an encoded value */
    unsigned char format;
    PyObject *names[PLAIN_NAMES]; /* recent keys of dicts; their copies share them, and need not hash them again */
} Plain;

extern PyTypeObject PlainType;

/* A fresh copy of the value in the bytes object `packed`. The collector may run. */
PyObject *plain_decode(Plain *plain, PyObject *packed);

/* The same for the envelope of `crdtcache.values.tagged`, if `is_valid` accepts each of its marks. */
typedef bool (*MarkCheck)(void *context, PyObject *tag, uint64_t stamp, uint64_t origin);
PyObject *plain_decode_tagged(Plain *plain, PyObject *envelope, MarkCheck is_valid, void *context);

/* `value`, encoded in at most `limit` bytes. The collector may run. */
PyObject *plain_encode(Plain *plain, PyObject *value, Py_ssize_t limit);

#endif
