/* The usual reading of `crdtcache.process.clocks.CorrectedClock`: neither clock has jumped since the last one.
 * Python is the reference. It makes all other readings, and so alone decides on corrections. */
#include "fast_path.h"

#define MS 1000000

enum { TIME_MODULE, PROCESS_FLAG, SOURCE, CORRECTION, READING_TYPE, IN_PYTHON, ARGUMENTS };

static PyObject *wall_name, *monotonic_name, *shift_name, *state_name;

int clock_init(void)
{
    bool is_made = (wall_name = PyUnicode_InternFromString("time_ns"))
                   && (monotonic_name = PyUnicode_InternFromString("monotonic_ns"))
                   && (shift_name = PyUnicode_InternFromString("shift_ns"))
                   && (state_name = PyUnicode_InternFromString("state"));
    return is_made ? 0 : -1;
}

/* False if `object` is NULL, or no number that can be added to another one. Steals the reference. */
static bool take_number(PyObject *object, long long *number)
{
    int overflow = 1;
    *number = object != NULL && PyLong_CheckExact(object) ? PyLong_AsLongLongAndOverflow(object, &overflow) : 0;
    Py_XDECREF(object);
    return !overflow && LLONG_MIN / 2 < *number && *number < LLONG_MAX / 2;
}

/* False if a test has replaced this function of `time`. */
static bool read_time(PyObject *time, PyObject *name, long long *ns)
{
    PyObject *function = PyDict_GetItemWithError(PyModule_GetDict(time), name);
    return function != NULL && PyCFunction_CheckExact(function) && take_number(PyObject_CallNoArgs(function), ns);
}

/* The two numbers of `Correction.state`. */
static bool read_correction(PyObject *correction, long long *offset_ms, long long *correction_ms)
{
    PyObject *state = PyObject_GetAttr(correction, state_name);
    bool is_read = state != NULL && take_number(PySequence_GetItem(state, 0), offset_ms)
                   && take_number(PySequence_GetItem(state, 1), correction_ms);
    Py_XDECREF(state);
    return is_read;
}

static bool read_usual(PyObject *const *given, long long *wall_ms, long long *mono_ns)
{
    long long wall_ns, shift_ns, offset_ms, correction_ms;
    bool is_same_process = *(volatile char *)PyMemoryView_GET_BUFFER(given[PROCESS_FLAG])->buf;
    if (!is_same_process || !read_time(given[TIME_MODULE], wall_name, &wall_ns)
        || !read_time(given[TIME_MODULE], monotonic_name, mono_ns)
        || !take_number(PyObject_GetAttr(given[SOURCE], shift_name), &shift_ns)
        || !read_correction(given[CORRECTION], &offset_ms, &correction_ms))
        return false;
    *mono_ns += shift_ns;
    *wall_ms = wall_ns / MS + correction_ms;
    return llabs(wall_ns / MS - *mono_ns / MS - offset_ms) <= 1; /* each clock is rounded down */
}

static PyObject *new_reading(PyTypeObject *type, long long wall_ms, long long mono_ns)
{
    PyObject *fields = Py_BuildValue("((LL))", wall_ms, mono_ns);
    PyObject *reading = fields != NULL ? PyTuple_Type.tp_new(type, fields, NULL) : NULL;
    Py_XDECREF(fields);
    return reading;
}

/* read_clock(`time`, a view of `same_process`, the `SystemClock`, the `Correction`, the class `Reading`, the Python
 * function that this call stands for). With None for the class, the result is the wall time alone. */
PyObject *read_clock(PyObject *module, PyObject *const *given, Py_ssize_t count)
{
    if (count != ARGUMENTS || !PyModule_Check(given[TIME_MODULE]) || !PyMemoryView_Check(given[PROCESS_FLAG]))
        return PyErr_Format(PyExc_TypeError, "read_clock() takes the parts of a corrected clock");
    long long wall_ms, mono_ns;
    if (!read_usual(given, &wall_ms, &mono_ns))
        return PyErr_Occurred() ? NULL : PyObject_CallNoArgs(given[IN_PYTHON]);
    PyTypeObject *type = (PyTypeObject *)given[READING_TYPE];
    bool wants_both = PyType_Check(type) && PyType_IsSubtype(type, &PyTuple_Type);
    return wants_both ? new_reading(type, wall_ms, mono_ns) : PyLong_FromLongLong(wall_ms);
}
