/* Reads MessagePack without extensions. The bytes may come from anywhere, so each length is checked before its use. */
#include "plain.h"

#define LONGEST_NAME 32

typedef struct {
    Plain *plain;
    const uint8_t *next, *end;
    uint64_t unclaimed; /* each element takes a byte, so all containers together cannot have more than these */
} Input;

static PyObject *read_value(Input *input, int depth, bool is_key);

/* The next `count` bytes, or NULL if there are fewer. */
static const char *take(Input *input, uint64_t count)
{
    if (count > (uint64_t)(input->end - input->next))
        return NULL;
    input->next += count;
    return (const char *)input->next - count;
}

static bool read_number(Input *input, int size, uint64_t *number)
{
    const uint8_t *bytes = (const uint8_t *)take(input, size);
    *number = 0;
    for (int i = 0; bytes != NULL && i < size; i++)
        *number = *number << 8 | bytes[i];
    return bytes != NULL;
}

static PyObject *new_text(const char *bytes, Py_ssize_t length)
{
    PyObject *text = PyUnicode_DecodeUTF8(bytes, length, NULL);
    if (text == NULL && PyErr_ExceptionMatches(PyExc_UnicodeDecodeError))
        PyErr_Clear();
    return text;
}

static PyObject *read_text(Input *input, uint64_t length, bool is_key)
{
    const char *bytes = take(input, length);
    if (bytes == NULL || !is_key || length > LONGEST_NAME)
        return bytes != NULL ? new_text(bytes, length) : NULL;
    uint32_t hash = 0;
    for (uint64_t i = 0; i < length; i++)
        hash = hash * 31 + (uint8_t)bytes[i];
    PyObject **name = &input->plain->names[hash % PLAIN_NAMES];
    if (*name != NULL && PyUnicode_GET_LENGTH(*name) == (Py_ssize_t)length
        && memcmp(PyUnicode_DATA(*name), bytes, length) == 0)
        return Py_NewRef(*name);
    PyObject *text = new_text(bytes, length);
    if (text != NULL && PyUnicode_IS_ASCII(text))
        Py_XSETREF(*name, Py_NewRef(text));
    return text;
}

static bool claim(Input *input, uint64_t count, int depth)
{
    if (depth >= PLAIN_DEPTH || count > input->unclaimed)
        return false;
    input->unclaimed -= count;
    return true;
}

static PyObject *read_list(Input *input, uint64_t count, int depth)
{
    PyObject *list = claim(input, count, depth) ? PyList_New(count) : NULL;
    if (list == NULL)
        return NULL;
    PyObject_GC_UnTrack(list); /* until it is full, `gc.get_objects()` in a finalizer must not find it */
    for (uint64_t i = 0; i < count; i++) {
        PyObject *item = read_value(input, depth + 1, false);
        if (item == NULL) {
            Py_DECREF(list);
            return NULL;
        }
        PyList_SET_ITEM(list, i, item);
    }
    PyObject_GC_Track(list);
    return list;
}

static PyObject *read_dict(Input *input, uint64_t count, int depth)
{
    PyObject *dict = claim(input, count, depth) ? PyDict_New() : NULL;
    for (uint64_t i = 0; dict != NULL && i < count; i++) {
        PyObject *key = read_value(input, PLAIN_DEPTH, true); /* at that depth, a container is declined */
        PyObject *item = key != NULL ? read_value(input, depth + 1, false) : NULL;
        if (item == NULL || PyDict_SetItem(dict, key, item) < 0)
            Py_CLEAR(dict);
        Py_XDECREF(key);
        Py_XDECREF(item);
    }
    return dict;
}

static PyObject *read_value(Input *input, int depth, bool is_key)
{
    uint64_t head, number;
    const char *bytes;
    if (!read_number(input, 1, &head))
        return NULL;
    switch (head) {
    case 0x00 ... 0x7f:
    case 0xe0 ... 0xff:
        return PyLong_FromLong((int8_t)head);
    case 0x80 ... 0x8f:
        return read_dict(input, head & 0x0f, depth);
    case 0x90 ... 0x9f:
        return read_list(input, head & 0x0f, depth);
    case 0xa0 ... 0xbf:
        return read_text(input, head & 0x1f, is_key);
    case 0xc0:
        Py_RETURN_NONE;
    case 0xc2 ... 0xc3:
        return PyBool_FromLong(head & 1);
    case 0xc4 ... 0xc6:
        bytes = read_number(input, 1 << (head - 0xc4), &number) ? take(input, number) : NULL;
        return bytes != NULL ? PyBytes_FromStringAndSize(bytes, number) : NULL;
    case 0xcb:
        bytes = take(input, 8);
        return bytes != NULL ? PyFloat_FromDouble(PyFloat_Unpack8(bytes, false)) : NULL;
    case 0xcc ... 0xcf:
        return read_number(input, 1 << (head - 0xcc), &number) ? PyLong_FromUnsignedLongLong(number) : NULL;
    case 0xd0 ... 0xd3: {
        int size = 1 << (head - 0xd0);
        uint64_t sign = (uint64_t)1 << (8 * size - 1);
        return read_number(input, size, &number) ? PyLong_FromLongLong((int64_t)((number ^ sign) - sign)) : NULL;
    }
    case 0xd9 ... 0xdb:
        return read_number(input, 1 << (head - 0xd9), &number) ? read_text(input, number, is_key) : NULL;
    case 0xdc ... 0xdd:
        return read_number(input, 2 << (head - 0xdc), &number) ? read_list(input, number, depth) : NULL;
    case 0xde ... 0xdf:
        return read_number(input, 2 << (head - 0xde), &number) ? read_dict(input, number, depth) : NULL;
    default:
        return NULL;
    }
}

PyObject *plain_decode(Plain *plain, PyObject *packed)
{
    const uint8_t *bytes = (const uint8_t *)PyBytes_AS_STRING(packed);
    Py_ssize_t size = PyBytes_GET_SIZE(packed);
    if (size == 0 || bytes[0] != plain->format)
        return NULL;
    Input input = {plain, bytes + 1, bytes + size, size};
    PyObject *value = read_value(&input, 0, false);
    if (input.next != input.end)
        Py_CLEAR(value);
    return value;
}

/* Skip the next byte if it is `head`. */
static bool skip(Input *input, uint8_t head)
{
    return input->next < input->end && *input->next == head && take(input, 1) != NULL;
}

/* [tag, stamp, origin]. Nearly always, both numbers take eight bytes. */
static bool read_mark(Input *input, MarkCheck is_valid, void *context)
{
    uint64_t stamp, origin;
    PyObject *tag = skip(input, 0x93) ? read_value(input, PLAIN_DEPTH, true) : NULL;
    bool holds = tag != NULL && PyUnicode_CheckExact(tag) && skip(input, 0xcf) && read_number(input, 8, &stamp)
                 && skip(input, 0xcf) && read_number(input, 8, &origin) && is_valid(context, tag, stamp, origin);
    Py_XDECREF(tag);
    return holds;
}

/* After the format: [value, whether it is packed, [mark, ...]]. */
PyObject *plain_decode_tagged(Plain *plain, PyObject *envelope, MarkCheck is_valid, void *context)
{
    const uint8_t *bytes = (const uint8_t *)PyBytes_AS_STRING(envelope);
    Input input = {plain, bytes, bytes + PyBytes_GET_SIZE(envelope), 0};
    PyObject *value = take(&input, 1) && skip(&input, 0x93) ? read_value(&input, PLAIN_DEPTH, false) : NULL;
    uint64_t head;
    bool is_packed = value != NULL && PyBytes_CheckExact(value) && skip(&input, 0xc3);
    bool holds = value != NULL && (is_packed || skip(&input, 0xc2)) && read_number(&input, 1, &head) && head >> 4 == 9;
    for (uint64_t i = 0; holds && i < (head & 0x0f); i++)
        holds = read_mark(&input, is_valid, context);
    if (!holds || input.next != input.end)
        Py_CLEAR(value);
    else if (is_packed)
        Py_SETREF(value, plain_decode(plain, value));
    return value;
}
