/* Many entries in one call, for slices, fills and checkpoints. */
#include "parts.h"

/* Read (key, entry), and find the record of the key. */
static int find_pair(Table *table, PyObject *pair, Entry *entry, Record **held)
{
    if (!PyTuple_CheckExact(pair) || PyTuple_GET_SIZE(pair) != 2) {
        PyErr_SetString(PyExc_TypeError, "expected a tuple (key, entry)");
        return -1;
    }
    return entry_parse(PyTuple_GET_ITEM(pair, 1), entry) < 0 ? -1 : table_find(table, PyTuple_GET_ITEM(pair, 0), held);
}

/* `Table.add`, without the index of prefixes. */
PyObject *columns_add(Table *table, PyObject *given)
{
    PyObject *pairs = PySequence_Tuple(given); /* a copy, which no `__eq__` can change */
    int status = pairs != NULL ? 0 : -1;
    int64_t added = 0, value_bytes = 0, grown;
    while (status == 0 && added < PyTuple_GET_SIZE(pairs)) {
        PyObject *pair = PyTuple_GET_ITEM(pairs, added++);
        Record *held;
        Entry entry;
        status = find_pair(table, pair, &entry, &held);
        if (status == 0 && (status = table_put(table, PyTuple_GET_ITEM(pair, 0), held, &entry, false, &grown)) == 0)
            value_bytes += weight(entry.value);
    }
    order_grew(table, added, value_bytes);
    Py_XDECREF(pairs);
    return status == 0 ? Py_NewRef(Py_None) : NULL;
}
