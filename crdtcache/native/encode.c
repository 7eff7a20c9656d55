/* Writes small containers of exactly the built-in types, in the shortest form, as the msgpack package does. */
#include "plain.h"

#define MOST_BYTES 8192 /* for larger values, the cost of calling msgpack does not matter */

typedef struct { uint8_t *next, *end; } Output;

static bool write_number(Output *output, uint8_t head, uint64_t number, int size)
{
    if (output->end - output->next <= size)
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

static bool write_bytes(Output *output, const char *bytes, Py_ssize_t size)
{
    if (output->end - output->next < size)
        return false;
    memcpy(output->next, bytes, size);
    output->next += size;
    return true;
}

static bool write_int(Output *output, PyObject *value)
{
    int overflow;
    int64_t number = PyLong_AsLongLongAndOverflow(value, &overflow);
    if (overflow)
        return false;
    if (-32 <= number && number <= INT8_MAX)
        return write_number(output, (uint8_t)number, 0, 0);
    return number > 0 ? write_sized(output, 0xcc, number, number)
                      : write_sized(output, 0xd0, number, ~(uint64_t)number << 1);
}

static bool write_text(Output *output, PyObject *text)
{
    Py_ssize_t size;
    const char *bytes = PyUnicode_GET_LENGTH(text) < MOST_BYTES ? PyUnicode_AsUTF8AndSize(text, &size) : NULL;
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
    return count < MOST_BYTES && write_number(output, head, count, 2);
}

/* No Python code runs until this has failed, so the containers cannot change meanwhile. */
static bool write_value(Output *output, PyObject *value, int depth)
{
    if (PyUnicode_CheckExact(value))
        return write_text(output, value);
    if (PyLong_CheckExact(value))
        return write_int(output, value);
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
    if (PyList_CheckExact(value) && depth < PLAIN_DEPTH) {
        bool fits = write_count(output, 0x90, 0xdc, PyList_GET_SIZE(value));
        for (Py_ssize_t i = 0; fits && i < PyList_GET_SIZE(value); i++)
            fits = write_value(output, PyList_GET_ITEM(value, i), depth + 1);
        return fits;
    }
    if (PyDict_CheckExact(value) && depth < PLAIN_DEPTH) {
        PyObject *key, *item;
        bool fits = write_count(output, 0x80, 0xde, PyDict_GET_SIZE(value));
        for (Py_ssize_t place = 0; fits && PyDict_Next(value, &place, &key, &item);)
            fits = write_value(output, key, depth + 1) && write_value(output, item, depth + 1);
        return fits;
    }
    return false;
}

PyObject *plain_encode(Plain *plain, PyObject *value, Py_ssize_t limit)
{
    uint8_t bytes[MOST_BYTES];
    Output output = {bytes, bytes + Py_MAX(0, Py_MIN(limit, MOST_BYTES))};
    if (!write_number(&output, plain->format, 0, 0) || !write_value(&output, value, 0))
        return NULL;
    PyObject *content = PyBytes_FromStringAndSize((const char *)bytes, output.next - bytes);
    PyObject *packed = content != NULL ? PyObject_CallOneArg((PyObject *)plain->packed, content) : NULL;
    Py_XDECREF(content);
    return packed;
}
