/* Entries as Python sees them: tuples of seven numbers and a value. */
#include "parts.h"

#define FIELDS 8

bool has_arguments(const char *name, Py_ssize_t given, Py_ssize_t least, Py_ssize_t most)
{
    if (given < least || given > most)
        PyErr_Format(PyExc_TypeError, "%s() takes %zd to %zd arguments, not %zd", name, least, most, given);
    return least <= given && given <= most;
}

int number_parse(PyObject *object, uint64_t *number)
{
#if SIZEOF_LONG == 8 /* three times as fast as the other */
    *number = PyLong_AsUnsignedLong(object);
#else
    *number = PyLong_AsUnsignedLongLong(object);
#endif
    return *number == UINT64_MAX && PyErr_Occurred() ? -1 : 0;
}

/* Whether `value` is a `Value`. None of them refers to a table, and none runs Python code when it is freed. */
static bool is_value(PyObject *value)
{
    PyTypeObject *type = Py_TYPE(value);
    if (PyBytes_Check(value)) /* a `Packed` has no attributes */
        return type->tp_dictoffset == 0 && type->tp_finalize == NULL && type->tp_basicsize == PyBytes_Type.tp_basicsize;
    return value == Py_None || type == &PyFloat_Type || type == &PyBool_Type || is_key(value);
}

/* Read a tuple. The value is borrowed from it. It runs no Python code. */
int entry_parse(PyObject *tuple, Entry *entry)
{
    if (!PyTuple_CheckExact(tuple) || PyTuple_GET_SIZE(tuple) != FIELDS || !is_value(PyTuple_GET_ITEM(tuple, 7))) {
        PyErr_SetString(PyExc_TypeError, "an entry is a tuple of seven numbers and a stored value");
        return -1;
    }
    uint64_t numbers[FIELDS - 1];
    for (int i = 0; i < FIELDS - 1; i++)
        if (number_parse(PyTuple_GET_ITEM(tuple, i), &numbers[i]) < 0)
            return -1;
    *entry = (Entry){numbers[0], numbers[1], numbers[2], numbers[3], numbers[4], numbers[5], numbers[6],
                     PyTuple_GET_ITEM(tuple, 7)};
    return 0;
}

/* A new tuple. Fields that are equal share one int. */
PyObject *entry_tuple(const Entry *entry)
{
    static const int usually_equals[FIELDS - 1] = {0, 1, 0, 1, 4, 0, 6};
    uint64_t numbers[FIELDS - 1] = {entry->stamp,   entry->origin, entry->touch, entry->toucher,
                                    entry->expires, entry->as_of,  entry->state};
    PyObject *value = Py_NewRef(entry->value); /* first: the collector may run, and change the table */
    PyObject *tuple = PyTuple_New(FIELDS);
    if (tuple == NULL) {
        Py_DECREF(value);
        return NULL;
    }
    PyTuple_SET_ITEM(tuple, FIELDS - 1, value);
    for (int i = 0; i < FIELDS - 1; i++) {
        int earlier = usually_equals[i];
        bool shares = earlier < i && numbers[earlier] == numbers[i];
        PyObject *item = shares ? Py_NewRef(PyTuple_GET_ITEM(tuple, earlier)) : PyLong_FromUnsignedLongLong(numbers[i]);
        if (item == NULL) {
            Py_DECREF(tuple);
            return NULL;
        }
        PyTuple_SET_ITEM(tuple, i, item);
    }
    PyObject_GC_UnTrack(tuple); /* it is in no cycle; so the collector also skips a dict of a million unsaved entries */
    return tuple;
}

void record_read(const Record *record, Entry *entry)
{
    const Annex *annex = record->has_annex ? record->annex : NULL;
    *entry = (Entry){record->stamp, record->origin, annex ? annex->touch : record->stamp,
                     annex ? annex->toucher : record->origin, record->expires, record->as_of, record->state,
                     record_value(record)};
}

/* The stored entry, as a new tuple. `record` is no longer valid afterwards. */
PyObject *record_entry(const Record *record)
{
    Entry entry;
    record_read(record, &entry);
    return entry_tuple(&entry);
}

/* As `record_entry`, the entry that lookups find. */
PyObject *record_visible(const Record *record)
{
    PyObject *former = record_former(record);
    return former != NULL ? Py_NewRef(former) : record_entry(record);
}

PyObject *raise_key_error(PyObject *key)
{
    PyObject *arguments = PyTuple_Pack(1, key); /* or a tuple would be taken for several arguments */
    if (arguments != NULL)
        PyErr_SetObject(PyExc_KeyError, arguments);
    Py_XDECREF(arguments);
    return NULL;
}
