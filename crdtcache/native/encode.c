/* Writes values in the shortest form, as the msgpack package does. */
#include "format.h"

#define FIRST_BYTES 4096 /* on the stack */
#define SEEN_SLOTS 1024

typedef struct {
    Format *format;
    uint8_t *start, *next, *end, *heap;
    Py_ssize_t limit;
    bool *keeps_classes;
    PyObject **seen; /* a hash table of the mutable parts so far, which is cleared at its first use */
    int seen_count;
    Zone zone;
} Output;

static bool write_value(Output *output, PyObject *value, int depth, bool may_substitute);

static bool grow(Output *output, Py_ssize_t size)
{
    Py_ssize_t used = output->next - output->start;
    if (size > output->limit - used)
        return false;
    Py_ssize_t room = used + size + Py_MIN(used, output->limit - used - size);
    uint8_t *heap = PyMem_Realloc(output->heap, room);
    if (heap == NULL)
        return PyErr_NoMemory();
    if (output->heap == NULL)
        memcpy(heap, output->start, used);
    output->start = output->heap = heap;
    output->next = heap + used;
    output->end = heap + room;
    return true;
}

static inline bool reserve(Output *output, Py_ssize_t size)
{
    return output->end - output->next >= size || grow(output, size);
}

static inline bool write_number(Output *output, uint8_t head, uint64_t number, int size)
{
    if (!reserve(output, 1 + size))
        return false;
    *output->next++ = head;
    while (size--)
        *output->next++ = (uint8_t)(number >> 8 * size);
    return true;
}

/* `head` is that of the form with one byte. Those with 2, 4 and 8 bytes follow it. */
static bool write_sized(Output *output, uint8_t head, uint64_t number, uint64_t magnitude)
{
    int form = (magnitude > UINT8_MAX) + (magnitude > UINT16_MAX) + (magnitude > UINT32_MAX);
    return write_number(output, head + form, number, 1 << form);
}

static bool write_bytes(Output *output, const void *bytes, Py_ssize_t size)
{
    if (!reserve(output, size))
        return false;
    memcpy(output->next, bytes, size);
    output->next += size;
    return true;
}

static bool write_text(Output *output, PyObject *text)
{
    Py_ssize_t size = PyUnicode_GET_LENGTH(text);
    if (size > output->limit)
        return false;
    const char *bytes = PyUnicode_IS_ASCII(text) ? PyUnicode_DATA(text) : PyUnicode_AsUTF8AndSize(text, &size);
    if (bytes == NULL) {
        PyErr_Clear(); /* a lone surrogate */
        return false;
    }
    bool has_head = size < 32 ? write_number(output, 0xa0 | size, 0, 0) : write_sized(output, 0xd9, size, size);
    return has_head && write_bytes(output, bytes, size);
}

static bool write_count(Output *output, uint8_t short_head, uint8_t head, Py_ssize_t count)
{
    if (count < 16)
        return write_number(output, short_head | count, 0, 0);
    return count <= UINT16_MAX ? write_number(output, head, count, 2) : write_number(output, head + 1, count, 4);
}

static bool write_extension(Output *output, int code, const void *payload, Py_ssize_t size)
{
    int form = size == 1 ? 0xd4 : size == 2 ? 0xd5 : size == 4 ? 0xd6 : size == 8 ? 0xd7 : size == 16 ? 0xd8 : 0;
    bool has_head = form ? write_number(output, form, 0, 0) : write_sized(output, 0xc7, size, size);
    output->start[0] = RICH_FORMAT;
    return has_head && write_number(output, code, 0, 0) && write_bytes(output, payload, size);
}

/* False if the mutable `part` may have been met before. Python then decides on a pickle (`shared_parts`). */
static bool is_first_sight(Output *output, PyObject *part)
{
    if (output->seen_count++ == 0)
        memset(output->seen, 0, SEEN_SLOTS * sizeof *output->seen);
    size_t slot = ((uint32_t)((uintptr_t)part >> 4) * 2654435761u >> 16) % SEEN_SLOTS;
    for (; output->seen[slot] != NULL; slot = (slot + 1) % SEEN_SLOTS)
        if (output->seen[slot] == part)
            return false;
    output->seen[slot] = part;
    return output->seen_count < SEEN_SLOTS * 3 / 4;
}

/* Python code may run meanwhile and change the container, so it cannot be trusted to keep `part` alive. */
static bool write_part(Output *output, PyObject *part, int depth)
{
    bool is_mutable = Py_TYPE(part)->tp_hash == PyObject_HashNotImplemented;
    if (is_mutable && output->keeps_classes == NULL && !is_first_sight(output, part))
        return false;
    Py_INCREF(part);
    bool is_written = write_value(output, part, depth + 1, true);
    Py_DECREF(part);
    return is_written;
}

/* A list or tuple, and after its items the `trailer`, if that is not 0. */
static bool write_array(Output *output, PyObject *items, int trailer, int depth)
{
    Py_ssize_t count = Py_SIZE(items);
    bool fits = write_count(output, 0x90, 0xdc, count + (trailer != 0));
    for (Py_ssize_t i = 0; fits && i < count; i++)
        fits = Py_SIZE(items) == count && write_part(output, PySequence_Fast_GET_ITEM(items, i), depth);
    return fits && (trailer == 0 || write_extension(output, trailer, "", 0));
}

static bool write_dict(Output *output, PyObject *dict, int depth)
{
    PyObject *key, *item;
    Py_ssize_t count = PyDict_GET_SIZE(dict), written = 0;
    bool fits = write_count(output, 0x80, 0xde, count);
    for (Py_ssize_t position = 0; fits && PyDict_Next(dict, &position, &key, &item); written++) {
        Py_INCREF(item);
        fits = write_part(output, key, depth) && write_part(output, item, depth);
        Py_DECREF(item);
    }
    return fits && written == count;
}

/* The items in the order of `_write_set`. It declines if they must be encoded to be sorted. */
static PyObject *sorted_items(PyObject *set)
{
    PyObject *items = PySequence_List(set);
    if (items == NULL || PyList_GET_SIZE(items) < 2)
        return items;
    PyTypeObject *type = Py_TYPE(PyList_GET_ITEM(items, 0));
    bool is_uniform = type == &PyUnicode_Type || type == &PyLong_Type || type == &PyBytes_Type;
    for (Py_ssize_t i = 1; is_uniform && i < PyList_GET_SIZE(items); i++)
        is_uniform = Py_IS_TYPE(PyList_GET_ITEM(items, i), type);
    if (!is_uniform || PyList_Sort(items) < 0)
        Py_CLEAR(items);
    return items;
}

/* What `substitute` gives for `value`: (object, whether the format is rich, whether the class is kept). */
static bool write_substitute(Output *output, PyObject *value, int depth)
{
    Format *format = output->format;
    PyObject *answer = PyObject_CallOneArg(format->substitute, value), *other;
    int is_rich, keeps_class;
    bool fits = answer != NULL && PyArg_ParseTuple(answer, "Opp", &other, &is_rich, &keeps_class);
    if (fits && is_rich)
        output->start[0] = RICH_FORMAT;
    if (fits && !keeps_class)
        *output->keeps_classes = false;
    fits = fits && write_value(output, other, depth, false);
    Py_XDECREF(answer);
    return fits;
}

/* A value of a type that MessagePack lacks. */
static bool write_rich(Output *output, PyObject *value, int depth, bool may_substitute)
{
    uint8_t payload[LONGEST_ATOM];
    Py_ssize_t size;
    int code = atom_write(output->format, &output->zone, value, payload, &size);
    if (code != 0)
        return code > 0 && write_extension(output, code, payload, size);
    if (depth >= DEEPEST)
        return false;
    if (PyTuple_CheckExact(value))
        return write_array(output, value, TUPLE_TRAILER, depth);
    bool is_set = PyAnySet_CheckExact(value), fits;
    PyObject *name = NULL, *parts = is_set ? sorted_items(value) : object_state(output->format, value, &name, &code);
    if (parts == NULL)
        return !PyErr_Occurred() && may_substitute && output->keeps_classes && write_substitute(output, value, depth);
    if (is_set)
        fits = write_array(output, parts, PySet_CheckExact(value) ? SET_TRAILER : FROZENSET_TRAILER, depth);
    else
        fits = write_number(output, 0x93, 0, 0) && write_part(output, name, depth)
               && write_value(output, parts, depth + 1, true) && write_extension(output, code, "", 0);
    Py_XDECREF(name);
    Py_DECREF(parts);
    return fits;
}

/* An `ExtType`, which a substitute contains. One of the application does not make the format rich. */
static bool write_given_extension(Output *output, PyObject *extension)
{
    unsigned char code;
    PyObject *payload;
    uint8_t form = output->start[0];
    if (output->keeps_classes == NULL || !PyArg_ParseTuple(extension, "bS", &code, &payload))
        return false;
    bool fits = write_extension(output, code, PyBytes_AS_STRING(payload), PyBytes_GET_SIZE(payload));
    output->start[0] = form;
    return fits;
}

static bool write_int(Output *output, PyObject *value, int depth, bool may_substitute)
{
    int overflow;
    int64_t number = PyLong_AsLongLongAndOverflow(value, &overflow);
    if (overflow) {
        uint64_t large = PyLong_AsUnsignedLongLong(value);
        if (!PyErr_Occurred())
            return write_number(output, 0xcf, large, 8);
        PyErr_Clear();
        return write_rich(output, value, depth, may_substitute);
    }
    if (-32 <= number && number <= INT8_MAX)
        return write_number(output, (uint8_t)number, 0, 0);
    return number > 0 ? write_sized(output, 0xcc, number, number)
                      : write_sized(output, 0xd0, number, ~(uint64_t)number << 1);
}

static bool write_value(Output *output, PyObject *value, int depth, bool may_substitute)
{
    if (PyUnicode_CheckExact(value))
        return write_text(output, value);
    if (PyLong_CheckExact(value))
        return write_int(output, value, depth, may_substitute);
    if (value == Py_None || PyBool_Check(value))
        return write_number(output, value == Py_None ? 0xc0 : value == Py_False ? 0xc2 : 0xc3, 0, 0);
    if (PyFloat_CheckExact(value)) {
        union { double real; uint64_t bits; } number = {PyFloat_AS_DOUBLE(value)};
        return write_number(output, 0xcb, number.bits, 8);
    }
    if (PyBytes_CheckExact(value)) {
        Py_ssize_t size = PyBytes_GET_SIZE(value);
        return write_sized(output, 0xc4, size, size) && write_bytes(output, PyBytes_AS_STRING(value), size);
    }
    if (PyList_CheckExact(value))
        return depth < DEEPEST && write_array(output, value, 0, depth);
    if (PyDict_CheckExact(value))
        return depth < DEEPEST && write_dict(output, value, depth);
    if (Py_IS_TYPE(value, output->format->extension))
        return write_given_extension(output, value);
    return write_rich(output, value, depth, may_substitute);
}

PyObject *format_encode(Format *format, PyObject *value, Py_ssize_t limit, bool *keeps_classes)
{
    uint8_t first[FIRST_BYTES];
    PyObject *seen[SEEN_SLOTS];
    limit = Py_MAX(0, Py_MIN(limit, INT32_MAX)); /* MessagePack has no longer forms */
    Output output = {format, first, first, first + Py_MIN(limit, FIRST_BYTES), NULL, limit, keeps_classes, seen};
    PyObject *packed = NULL;
    if (write_number(&output, PLAIN_FORMAT, 0, 0) && write_value(&output, value, 0, true))
        packed = PyBytes_FromStringAndSize((const char *)output.start, output.next - output.start);
    PyMem_Free(output.heap);
    Py_XDECREF(output.zone.tzinfo);
    Py_XDECREF(output.zone.bytes);
    if (packed != NULL)
        Py_SETREF(packed, PyObject_CallOneArg((PyObject *)format->packed, packed));
    return packed;
}
