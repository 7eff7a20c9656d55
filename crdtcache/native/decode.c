/* Reads values. The bytes may come from anywhere, so each length is checked before its use. */
#include "input.h"

#define LONGEST_NAME 64

static PyObject *new_text(const Input *input, const char *bytes, Py_ssize_t length)
{
    PyObject *text = short_ascii((const uint8_t *)bytes, length);
    return text != NULL || PyErr_Occurred() ? text : PyUnicode_DecodeUTF8(bytes, length, input->text_errors);
}

/* For a few bytes, the call of `memcmp` takes longer than this loop. */
static bool is_name(PyObject *name, const char *bytes, Py_ssize_t length)
{
    if (name == NULL || PyUnicode_GET_LENGTH(name) != length)
        return false;
    const char *known = PyUnicode_DATA(name);
    if (length >= 8)
        return memcmp(known, bytes, length) == 0;
    while (length > 0 && known[length - 1] == bytes[length - 1])
        length--;
    return length == 0;
}

/* The names of tags are long, so it takes eight bytes at a time. */
static uint32_t hash_name(const char *bytes, uint64_t length)
{
    uint64_t hash = 0, word, done = 0;
    for (; done + 8 <= length; done += 8) {
        memcpy(&word, bytes + done, 8);
        hash = (hash ^ word) * 0x9e3779b97f4a7c15u;
        hash ^= hash >> 56;
    }
    for (; done < length; done++)
        hash = hash * 31 + (uint8_t)bytes[done];
    return (uint32_t)hash;
}

static PyObject *read_text(Input *input, uint64_t length, bool is_key)
{
    const char *bytes = take(input, length);
    if (bytes == NULL || !is_key || length > LONGEST_NAME)
        return bytes != NULL ? new_text(input, bytes, length) : NULL;
    PyObject **name = &input->format->names[hash_name(bytes, length) % NAMES];
    if (is_name(*name, bytes, length))
        return Py_NewRef(*name);
    PyObject *text = new_text(input, bytes, length);
    if (text != NULL && PyUnicode_IS_ASCII(text))
        Py_XSETREF(*name, Py_NewRef(text));
    return text;
}

static bool claim(Input *input, uint64_t count, int depth)
{
    if (depth >= DEEPEST || count > input->unclaimed)
        return false;
    input->unclaimed -= count;
    return true;
}

/* The container or object that an array of `items` and a trailer stands for. */
static PyObject *build(Input *input, int trailer, PyObject *items)
{
    if (trailer == TUPLE_TRAILER)
        return PyList_AsTuple(items);
    if (trailer == SET_TRAILER || trailer == FROZENSET_TRAILER)
        return trailer == SET_TRAILER ? PySet_New(items) : PyFrozenSet_New(items);
    if (input->data_only == NULL && PyContextVar_Get(input->format->data_only, NULL, &input->data_only) < 0)
        return NULL;
    PyObject *object = input->data_only == Py_False && PyList_GET_SIZE(items) == 2
                           ? object_build(input->format, PyList_GET_ITEM(items, 0), PyList_GET_ITEM(items, 1))
                           : NULL;
    return object != NULL || PyErr_Occurred() ? object : call_reader(input->format, trailer, items);
}

/* Skip the trailer that comes next, and return it. 0 if something else comes. */
static int take_trailer(Input *input)
{
    const uint8_t *next = input->next;
    bool is_trailer = input->is_rich && input->end - next >= 3 && next[0] == 0xc7 && next[1] == 0
                      && next[2] >= TUPLE_TRAILER && next[2] <= LIKE_TRAILER;
    return is_trailer ? take(input, 3)[2] : 0;
}

static PyObject *read_list(Input *input, uint64_t count, int depth)
{
    PyObject *list = claim(input, count, depth) ? PyList_New(count) : NULL;
    if (list == NULL)
        return NULL;
    PyObject_GC_UnTrack(list); /* until it is full, `gc.get_objects()` in a finalizer must not find it */
    int trailer = 0;
    for (uint64_t i = 0; i < count && (i + 1 < count || !(trailer = take_trailer(input))); i++) {
        PyObject *item = read_value(input, depth + 1, input->is_rich && count == 3 && i == 0); /* perhaps a class */
        if (item == NULL) {
            Py_DECREF(list);
            return NULL;
        }
        PyList_SET_ITEM(list, i, item);
    }
    Py_SET_SIZE(list, count - (trailer != 0));
    PyObject_GC_Track(list);
    if (trailer != 0)
        Py_SETREF(list, build(input, trailer, list));
    return list;
}

static PyObject *read_atom(Input *input, uint64_t size)
{
    const uint8_t *code = input->is_rich ? (const uint8_t *)take(input, 1 + size) : NULL;
    return code != NULL && *code > LIKE_TRAILER ? atom_read(input->format, &input->zone, *code, code + 1, size) : NULL;
}

static PyObject *read_dict(Input *input, uint64_t count, int depth)
{
    PyObject *dict = claim(input, count, depth) ? PyDict_New() : NULL;
    for (uint64_t i = 0; dict != NULL && i < count; i++) {
        PyObject *key = read_value(input, depth + 1, true);
        PyObject *item = key != NULL ? read_value(input, depth + 1, false) : NULL;
        if (item == NULL || PyDict_SetItem(dict, key, item) < 0)
            Py_CLEAR(dict);
        Py_XDECREF(key);
        Py_XDECREF(item);
    }
    return dict;
}

PyObject *read_value(Input *input, int depth, bool is_key)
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
    case 0xc7 ... 0xc9:
        return read_number(input, 1 << (head - 0xc7), &number) ? read_atom(input, number) : NULL;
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
    case 0xd4 ... 0xd8:
        return read_atom(input, 1 << (head - 0xd4));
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

static PyObject *read_whole(Format *format, PyObject *packed)
{
    const uint8_t *bytes = (const uint8_t *)PyBytes_AS_STRING(packed);
    Py_ssize_t size = PyBytes_GET_SIZE(packed);
    if (size == 0 || (bytes[0] != PLAIN_FORMAT && bytes[0] != RICH_FORMAT))
        return NULL;
    Input input = {format, bytes + 1, bytes + size, size, bytes[0] == RICH_FORMAT, "surrogatepass"};
    PyObject *value = read_value(&input, 0, false);
    if (input.next != input.end)
        Py_CLEAR(value);
    Py_XDECREF(input.data_only);
    Py_XDECREF(input.zone.tzinfo);
    Py_XDECREF(input.zone.bytes);
    return value;
}

/* An error that the bytes cause is left to Python. One that does not come again is a signal handler's, and is raised. */
PyObject *format_decode(Format *format, PyObject *packed)
{
    PyObject *value = read_whole(format, packed), *type, *error, *trace;
    if (value != NULL || !PyErr_Occurred() || !PyErr_ExceptionMatches(PyExc_Exception)
        || PyErr_ExceptionMatches(PyExc_MemoryError))
        return value;
    bool is_unreadable = PyErr_ExceptionMatches(format->error);
    PyErr_Fetch(&type, &error, &trace);
    value = is_unreadable ? NULL : read_whole(format, packed);
    if (value != NULL || !(is_unreadable || PyErr_Occurred())) {
        Py_XDECREF(value);
        PyErr_Restore(type, error, trace);
        return NULL;
    }
    if (PyErr_Occurred() && PyErr_ExceptionMatches(PyExc_Exception))
        PyErr_Clear();
    Py_XDECREF(type);
    Py_XDECREF(error);
    Py_XDECREF(trace);
    return NULL;
}

/* The key of a tag, or that of a result that a page shows: text, or a short tuple of text and whole numbers. */
static PyObject *read_tag_key(Input *input)
{
    if (input->next == input->end || *input->next >> 4 != 9) {
        PyObject *text = read_value(input, DEEPEST, true);
        if (text != NULL && !PyUnicode_CheckExact(text))
            Py_CLEAR(text);
        return text;
    }
    Py_ssize_t count = *(const uint8_t *)take(input, 1) & 0x0f;
    PyObject *parts[0x0f];
    Py_ssize_t size = 0;
    bool fits = true;
    while (fits && size < count && (parts[size] = read_value(input, DEEPEST, true)) != NULL) {
        fits = PyUnicode_CheckExact(parts[size]) || PyLong_CheckExact(parts[size]);
        size++;
    }
    PyObject *key = fits && size == count ? PyTuple_New(count) : NULL;
    for (Py_ssize_t i = 0; i < size; i++) {
        if (key != NULL)
            PyTuple_SET_ITEM(key, i, parts[i]);
        else
            Py_DECREF(parts[i]);
    }
    return key;
}

/* The length of an array of up to 65,535 items. */
static bool read_length(Input *input, uint64_t *length)
{
    uint64_t head;
    if (!read_number(input, 1, &head))
        return false;
    *length = head & 0x0f;
    return head >> 4 == 9 || (head == 0xdc && read_number(input, 2, length));
}

/* [tag, stamp, origin]. Nearly always, both numbers take eight bytes. */
static bool read_tag_version(Input *input, TagCheck is_valid, void *context)
{
    uint64_t stamp, origin;
    PyObject *tag = skip(input, 0x93) ? read_tag_key(input) : NULL;
    bool holds = tag != NULL && skip(input, 0xcf) && read_number(input, 8, &stamp)
                 && skip(input, 0xcf) && read_number(input, 8, &origin) && is_valid(context, tag, stamp, origin);
    Py_XDECREF(tag);
    return holds;
}

/* After the format: [value, whether it is packed, [tag version, ...]]. Returns the value as it is stored. */
static PyObject *read_envelope(Format *format, PyObject *envelope, TagCheck is_valid, void *context, bool *is_packed)
{
    const uint8_t *bytes = (const uint8_t *)PyBytes_AS_STRING(envelope);
    Input input = {format, bytes, bytes + PyBytes_GET_SIZE(envelope), 0};
    PyObject *value = take(&input, 1) && skip(&input, 0x93) ? read_value(&input, DEEPEST, false) : NULL;
    uint64_t count = 0;
    *is_packed = value != NULL && PyBytes_CheckExact(value) && skip(&input, 0xc3);
    bool holds = value != NULL && (*is_packed || skip(&input, 0xc2)) && read_length(&input, &count);
    for (uint64_t i = 0; holds && i < count; i++)
        holds = read_tag_version(&input, is_valid, context);
    if (!holds && PyErr_Occurred() && PyErr_ExceptionMatches(PyExc_UnicodeDecodeError))
        PyErr_Clear();
    if (!holds || input.next != input.end)
        Py_CLEAR(value);
    return value;
}

bool format_has_valid_tags(Format *format, PyObject *envelope, TagCheck is_valid, void *context)
{
    bool is_packed;
    PyObject *value = read_envelope(format, envelope, is_valid, context, &is_packed);
    Py_XDECREF(value);
    return value != NULL;
}

PyObject *format_decode_tagged(Format *format, PyObject *envelope, TagCheck is_valid, void *context)
{
    bool is_packed;
    PyObject *value = read_envelope(format, envelope, is_valid, context, &is_packed);
    if (value != NULL && is_packed)
        Py_SETREF(value, format_decode(format, value));
    return value;
}
