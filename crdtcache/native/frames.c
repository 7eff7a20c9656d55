/* Reads the frames that a quiet link carries: acks, and deltas with one write, touch, increment, loaded value or delete.
 * `crdtcache.core.wire.frames` is the reference, and takes all that is declined here. Cold Python code needs an eighth
 * of a receiver's time for them.
 *
 *     frame:   [ms, ack or delta, ...]
 *     ack:     [ACK, member, origin, upto, last]
 *     delta:   [DELTA, origin, lo, hi, last, [clear version], [], [key], columns, [span, if any], up to three flags]
 *     columns: [[writer], nil, stamp, expiry or nil, touch or nil, state or nil, is packed, [value], [load time] if any]
 *     touch:   [[0, stamp, toucher]]
 *     span:    [0, first, latest, nil or [as of, stamp, writer]]
 */
#include "input.h"

enum { DELTA = 2, DELTA_FIELDS = 10, FLAGS = 3, COLUMNS = 8 };
enum { ACK = 20, ACK_FIELDS = 5, MOST_MESSAGES = 14 };
enum { LIVE = 0, DEAD = 2, COUNT = 4 };
/* The heads of MessagePack. */
enum { ARRAY = 0x90, NIL = 0xc0, NO = 0xc2, YES = 0xc3, BYTES = 0xc4, UINT8 = 0xcc, UINT64 = 0xcf };

static bool read_unsigned(Input *input, uint64_t *number)
{
    if (!read_number(input, 1, number))
        return false;
    return *number < 0x80 || (UINT8 <= *number && *number <= UINT64 && read_number(input, 1 << (*number - UINT8), number));
}

static bool read_column(Input *input, int size, uint64_t *number)
{
    return skip(input, BYTES) && skip(input, (uint8_t)size) && read_number(input, size, number);
}

/* A scalar, or a short tuple of them. The caller checks that it is a key. */
static PyObject *read_key(Input *input)
{
    bool is_array = input->next < input->end && (*input->next & 0xf0) == ARRAY;
    input->unclaimed = 15;
    PyObject *key = read_value(input, DEEPEST - is_array, false);
    if (key != NULL && PyList_CheckExact(key))
        Py_SETREF(key, PyList_AsTuple(key));
    return key;
}

static PyObject *read_scalar(Input *input, PyObject *packed, Py_ssize_t longest)
{
    bool is_packed = skip(input, YES);
    bool is_there = (is_packed || skip(input, NIL)) && skip(input, ARRAY + 1) && input->end - input->next <= longest;
    PyObject *value = is_there ? read_value(input, DEEPEST, false) : NULL;
    if (value != NULL && is_packed)
        Py_SETREF(value, PyBytes_CheckExact(value) ? PyObject_CallOneArg(packed, value) : NULL);
    return value;
}

/* The value of a tombstone: None, or the earlier version that it has removed. */
static PyObject *read_removed(Input *in, uint64_t stamp)
{
    uint64_t removed, writer;
    if (!skip(in, NIL) || !skip(in, ARRAY + 1))
        return NULL;
    if (skip(in, NIL))
        Py_RETURN_NONE;
    bool is_valid = skip(in, ARRAY + 2) && read_unsigned(in, &removed) && read_unsigned(in, &writer) && writer != 0
                    && removed < stamp;
    return is_valid ? Py_BuildValue("KK", removed, writer) : NULL;
}

static bool read_touch(Input *in, uint64_t *touch, uint64_t *toucher)
{
    return skip(in, ARRAY + 1) && skip(in, ARRAY + 3) && skip(in, 0) && read_unsigned(in, touch)
           && read_unsigned(in, toucher) && *toucher != 0;
}

/* The entry in the columns. Its stamp is also stored in `stamp`. */
static PyObject *read_entry(Input *in, PyObject *packed, Py_ssize_t longest, uint64_t *stamp)
{
    uint64_t writer, expiry = 0, state = LIVE, load_time = 0;
    bool has_load_time = skip(in, ARRAY + COLUMNS + 1);
    if (!((has_load_time || skip(in, ARRAY + COLUMNS)) && skip(in, ARRAY + 1) && read_unsigned(in, &writer)
          && writer != 0 && skip(in, NIL) && read_column(in, 8, stamp)))
        return NULL;
    uint64_t touch = *stamp, toucher = writer;
    if (!((skip(in, NIL) || read_column(in, 8, &expiry)) && (skip(in, NIL) || read_touch(in, &touch, &toucher))
          && (skip(in, NIL) || read_column(in, 1, &state)) && (state == LIVE || state == DEAD || state == COUNT)))
        return NULL;
    PyObject *value = state == DEAD ? read_removed(in, *stamp) : read_scalar(in, packed, longest), *entry = NULL;
    if (value != NULL && (!has_load_time || (skip(in, ARRAY + 1) && read_unsigned(in, &load_time) && load_time < *stamp)))
        entry = Py_BuildValue("KKKKKKKO", *stamp, writer, touch, toucher, expiry, *stamp - load_time, state, value);
    Py_XDECREF(value);
    return entry;
}

/* `ItemColumns.odd` of a delta of `origin` in (lo, hi], whose entry has the stamp `written`. */
static PyObject *read_span(Input *in, uint64_t origin, uint64_t lo, uint64_t hi, uint64_t written)
{
    uint64_t first, latest, as_of, stamp, writer;
    if (skip(in, ARRAY))
        return lo < written && written <= hi ? PyDict_New() : NULL;
    if (!(skip(in, ARRAY + 1) && skip(in, ARRAY + 4) && skip(in, 0) && read_unsigned(in, &first)
          && read_unsigned(in, &latest) && lo < first && first <= latest && latest <= hi))
        return NULL;
    if (skip(in, NIL))
        return Py_BuildValue("{i(KKO)}", 0, first, latest, Py_None);
    bool is_valid = skip(in, ARRAY + 3) && read_unsigned(in, &as_of) && read_unsigned(in, &stamp)
                    && read_unsigned(in, &writer) && writer != 0 && as_of <= stamp
                    && (stamp < latest || (stamp == latest && writer == origin));
    return is_valid ? Py_BuildValue("{i(KK(KKK))}", 0, first, latest, as_of, stamp, writer) : NULL;
}

static bool read_flags(Input *in, uint64_t count, PyObject **flags)
{
    for (uint64_t i = 0; i < count; i++) {
        if (skip(in, YES))
            flags[i] = Py_True;
        else if (!skip(in, NO))
            return false;
    }
    return true;
}

/* (the first fields of a `Delta`, key, entry, span, flags) */
static PyObject *read_delta(Input *in, PyObject *packed, Py_ssize_t longest)
{
    uint64_t head, origin, lo, hi, last, cleared_at, cleared_by, stamp = 0;
    if (!(read_number(in, 1, &head) && ARRAY + DELTA_FIELDS <= head
          && head <= ARRAY + DELTA_FIELDS + FLAGS && skip(in, DELTA) && read_unsigned(in, &origin) && origin != 0
          && read_unsigned(in, &lo) && read_unsigned(in, &hi) && read_unsigned(in, &last) && last <= hi
          && skip(in, ARRAY + 2) && read_unsigned(in, &cleared_at) && read_unsigned(in, &cleared_by) && skip(in, ARRAY)
          && skip(in, ARRAY + 1)))
        return NULL;
    PyObject *key = read_key(in);
    PyObject *entry = key != NULL ? read_entry(in, packed, longest, &stamp) : NULL;
    PyObject *span = entry != NULL ? read_span(in, origin, lo, hi, stamp) : NULL;
    PyObject *flags[FLAGS] = {Py_False, Py_False, Py_False}, *delta = NULL;
    if (span != NULL && read_flags(in, head - ARRAY - DELTA_FIELDS, flags))
        delta = Py_BuildValue("(KKKK(KK)())OOO(OOO)", origin, lo, hi, last, cleared_at, cleared_by, key, entry, span,
                              flags[0], flags[1], flags[2]);
    Py_XDECREF(key);
    Py_XDECREF(entry);
    Py_XDECREF(span);
    return delta;
}

/* The fields of an `Ack`. */
static PyObject *read_ack(Input *in)
{
    uint64_t member, origin, upto, last;
    bool is_valid = skip(in, ACK) && read_unsigned(in, &member) && read_unsigned(in, &origin)
                    && read_unsigned(in, &upto) && read_unsigned(in, &last);
    return is_valid ? Py_BuildValue("KKKK", member, origin, upto, last) : NULL;
}

/* (ms, list of messages) */
static PyObject *read_frame(Input *in, PyObject *packed, Py_ssize_t longest)
{
    uint64_t head, ms;
    if (!(read_number(in, 1, &head) && ARRAY < head && head <= ARRAY + 1 + MOST_MESSAGES && read_unsigned(in, &ms)))
        return NULL;
    PyObject *messages = PyList_New(0);
    for (uint64_t left = head - ARRAY - 1; messages != NULL && left > 0; left--) {
        PyObject *message = skip(in, ARRAY + ACK_FIELDS) ? read_ack(in) : read_delta(in, packed, longest);
        if (message == NULL || PyList_Append(messages, message) < 0)
            Py_CLEAR(messages);
        Py_XDECREF(message);
    }
    PyObject *frame = messages != NULL && in->next == in->end ? Py_BuildValue("KO", ms, messages) : NULL;
    Py_XDECREF(messages);
    return frame;
}

PyObject *decode_small_frame(PyObject *module, PyObject *const *arguments, Py_ssize_t count)
{
    if (count != 3)
        return PyErr_Format(PyExc_TypeError, "decode_small_frame() takes a frame, a class and a limit");
    Py_ssize_t longest = PyNumber_AsSsize_t(arguments[2], NULL);
    if (longest == -1 && PyErr_Occurred())
        return NULL;
    if (!PyBytes_Check(arguments[0]))
        Py_RETURN_NONE;
    const uint8_t *bytes = (const uint8_t *)PyBytes_AS_STRING(arguments[0]);
    Input input = {.next = bytes, .end = bytes + PyBytes_GET_SIZE(arguments[0])};
    PyObject *frame = read_frame(&input, arguments[1], longest);
    if (frame == NULL && PyErr_Occurred() && PyErr_ExceptionMatches(PyExc_UnicodeDecodeError))
        PyErr_Clear();
    return frame != NULL || PyErr_Occurred() ? frame : Py_NewRef(Py_None);
}
