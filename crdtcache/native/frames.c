/* Reads the frame that an idle link carries: one slice with one live write. `crdtcache.core.wire.frames` is the
 * reference, and takes all that is declined here. Cold Python code needs an eighth of a receiver's time for it.
 *
 *     [ms, [SLICE, origin, lo, hi, last, [clear mark], [], [key],
 *           [[origin], nil, stamp, expiry or nil, nil, nil, is packed, [value]], [], is for the gateway]]
 */
#include "input.h"

enum { SLICE = 2, LIVE = 0 };
enum { ARRAY = 0x90, NIL = 0xc0, YES = 0xc3, BYTES = 0xc4, UINT8 = 0xcc, UINT64 = 0xcf }; /* heads of MessagePack */

static bool read_unsigned(Input *input, uint64_t *number)
{
    if (!read_number(input, 1, number))
        return false;
    return *number < 0x80 || (UINT8 <= *number && *number <= UINT64 && read_number(input, 1 << (*number - UINT8), number));
}

static bool read_column(Input *input, uint64_t *number)
{
    return skip(input, BYTES) && skip(input, 8) && read_number(input, 8, number);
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

static PyObject *read_frame(Input *in, PyObject *packed, Py_ssize_t longest)
{
    uint64_t ms, origin, lo, hi, last, cleared_at, cleared_by, writer, stamp, expiry = 0;
    bool is_usual = skip(in, ARRAY + 2) && read_unsigned(in, &ms);
    bool is_for_gateway = is_usual && skip(in, ARRAY + 11);
    is_usual = is_usual && (is_for_gateway || skip(in, ARRAY + 10)) && skip(in, SLICE) && read_unsigned(in, &origin)
               && read_unsigned(in, &lo) && read_unsigned(in, &hi) && read_unsigned(in, &last) && skip(in, ARRAY + 2)
               && read_unsigned(in, &cleared_at) && read_unsigned(in, &cleared_by) && skip(in, ARRAY) && skip(in, ARRAY + 1);
    PyObject *key = is_usual ? read_key(in) : NULL;
    is_usual = key != NULL && skip(in, ARRAY + 8) && skip(in, ARRAY + 1) && read_unsigned(in, &writer) && skip(in, NIL)
               && read_column(in, &stamp) && (skip(in, NIL) || read_column(in, &expiry)) && skip(in, NIL) && skip(in, NIL)
               && origin != 0 && writer == origin && lo < stamp && stamp <= hi && last <= hi;
    PyObject *value = is_usual ? read_scalar(in, packed, longest) : NULL, *frame = NULL;
    if (value != NULL && skip(in, ARRAY) && (!is_for_gateway || skip(in, YES)) && in->next == in->end)
        frame = Py_BuildValue("K(KKKK(KK)())O(KKKKKKiO)O", ms, origin, lo, hi, last, cleared_at, cleared_by, key, stamp,
                              origin, stamp, origin, expiry, stamp, LIVE, value, is_for_gateway ? Py_True : Py_False);
    Py_XDECREF(key);
    Py_XDECREF(value);
    return frame;
}

PyObject *decode_one_write(PyObject *module, PyObject *const *arguments, Py_ssize_t count)
{
    if (count != 3)
        return PyErr_Format(PyExc_TypeError, "decode_one_write() takes a frame, a class and a limit");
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
