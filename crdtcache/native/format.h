/* Values as MessagePack, after one byte that names the format. `crdtcache.values.format` is the reference.
 *
 * Both directions succeed or decline. To decline is to return NULL without an exception. The Python code then takes
 * the value, so it alone words every error. A part that has no code here is passed to the Python function for that
 * part, so one unusual field does not slow the rest of a value.
 */
#ifndef CRDTCACHE_FORMAT_H
#define CRDTCACHE_FORMAT_H

#define PY_SSIZE_T_CLEAN
#include <Python.h>
#include <stdbool.h>
#include <stdint.h>

#define DEEPEST 64 /* deeper values are declined */
#define NAMES 256

enum { PLAIN_FORMAT = 1, RICH_FORMAT };

/* The codes of extensions. A trailer has no payload, and ends the array that stands for another container. */
enum { TUPLE_TRAILER = 1, SET_TRAILER, FROZENSET_TRAILER, NAMED_TRAILER, LIKE_TRAILER };
enum { DECIMAL_ATOM = 17, DATETIME_ATOM, DATE_ATOM, TIME_ATOM, TIMEDELTA_ATOM, UUID_ATOM };

/* The arguments of `Format` are described where Python passes them. It lives as long as the process. */
typedef struct {
    PyObject_HEAD
    PyObject *arguments; /* owns the references of the next three lines */
    PyTypeObject *packed, *extension, *decimal, *uuid;
    PyObject *error, *substitute, *zone_bytes, *readers, *writers, *classes, *layouts, *data_only;
    PyObject *uuid_int, *uuid_is_safe, *unknown_safety;
    int has_atoms; /* false if atoms.c has failed its self-check, and leaves all atoms to Python */
    PyObject *names[NAMES]; /* recent keys of dicts; their copies share them, and need not hash them again */
} Format;

extern PyTypeObject FormatType;

/* A fresh copy of the value in the bytes object `packed`. Code of the application may run. */
PyObject *format_decode(Format *format, PyObject *packed);

/* The same for the envelope of `crdtcache.values.tag_envelope`, if `is_valid` accepts each of its tag versions. */
typedef bool (*TagCheck)(void *context, PyObject *tag, uint64_t stamp, uint64_t origin);
PyObject *format_decode_tagged(Format *format, PyObject *envelope, TagCheck is_valid, void *context);
bool format_has_valid_tags(Format *format, PyObject *envelope, TagCheck is_valid, void *context);

/* `value`, encoded in at most `limit` bytes. `*keeps_classes` becomes false if a part will come back as an object of
 * another class. If `keeps_classes` is NULL, a value that needs `substitute` is declined: no `encode=` runs then.
 * So is one that holds a mutable part twice. */
PyObject *format_encode(Format *format, PyObject *value, Py_ssize_t limit, bool *keeps_classes);

/* frames.c: a function of the module. */
PyObject *decode_small_frame(PyObject *module, PyObject *const *arguments, Py_ssize_t count);

/* atoms.c: the extensions of `crdtcache.values.value_types`. */
#define LONGEST_ATOM 128

/* The last time zone in a value, and its bytes. Rows nearly always have the same one. */
typedef struct { PyObject *tzinfo, *bytes; } Zone;

int atoms_load(void);
PyObject *atom_read(Format *format, Zone *zone, int code, const uint8_t *payload, Py_ssize_t size);
/* Returns the code; 0 if `value` is no atom that is known here; -1 with an exception. */
int atom_write(Format *format, Zone *zone, PyObject *value, uint8_t payload[LONGEST_ATOM], Py_ssize_t *size);

/* objects.c: objects of registered classes, by their `crdtcache.values.attributes.Layout`. Both may decline. */
PyObject *object_build(Format *format, PyObject *name, PyObject *state);
/* `*name` is a new reference. */
PyObject *object_state(Format *format, PyObject *object, PyObject **name, int *trailer);

/* `readers[code](argument)`. It declines an unknown code. */
PyObject *call_reader(Format *format, int code, PyObject *argument);

/* A short text of ASCII, without the set-up of a codec. It declines any other. */
static inline PyObject *short_ascii(const uint8_t *bytes, Py_ssize_t length)
{
    uint8_t bits = length > 64 ? 0x80 : 0;
    for (Py_ssize_t i = 0; bits < 0x80 && i < length; i++)
        bits |= bytes[i];
    if (bits >= 0x80)
        return NULL;
    if (length == 1)
        return PyUnicode_FromOrdinal(bits); /* which is shared */
    PyObject *text = PyUnicode_New(length, 0x7f);
    if (text != NULL)
        memcpy(PyUnicode_DATA(text), bytes, length);
    return text;
}

/* `slot` is a member descriptor. An empty slot is declined. */
static inline PyObject *get_slot(PyObject *slot, PyObject *object)
{
    PyObject *value = Py_TYPE(slot)->tp_descr_get(slot, object, NULL);
    if (value == NULL)
        PyErr_Clear();
    return value;
}

static inline bool set_slot(PyObject *slot, PyObject *object, PyObject *value)
{
    return Py_TYPE(slot)->tp_descr_set(slot, object, value) == 0;
}

#endif
